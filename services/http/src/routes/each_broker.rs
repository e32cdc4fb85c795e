//! Asks every broker for something that only it knows, with a private tag of DescribeCluster.

use std::time::Duration;

use ottla_protocol::messages::DescribeClusterRequest;
use serde::de::DeserializeOwned;

use crate::problem::Answer;
use crate::session::UserSession;
use crate::state::{CLIENT_ID, run_blocking};

/// A short timeout, so that a frozen broker does not hold up the answers of the others.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns each registered broker with its answer, if it gave one. The requests have this broker's
/// own rights, so the caller must have authorized the user.
pub(super) async fn ask<T: DeserializeOwned + Send + 'static>(
    node: &UserSession,
    tag: i32,
    query: Vec<u8>,
) -> Answer<Vec<(i32, Option<T>)>> {
    let image = node.broker()?.metadata.image();
    let shared = node.clone();
    run_blocking(&node.requests, move || {
        let mut cluster = shared.connect_as(None, CLIENT_ID, TIMEOUT)?;
        let alive = cluster.broker_ids()?;
        let request =
            DescribeClusterRequest::default().with_unknown_tagged_field(tag, query.into());
        let mut answer_of = |id: i32| {
            alive.contains(&id).then_some(())?;
            let response = cluster.on_broker(id, i16::MAX, |_| request.clone()).ok()?;
            serde_json::from_slice(response.unknown_tagged_fields.get(&tag)?).ok()
        };
        let ids = image.brokers.iter().map(|broker| broker.id.0);
        Ok(ids.map(|id| (id, answer_of(id))).collect())
    })
    .await
}
