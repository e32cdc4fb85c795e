//! Lists and removes the stray folders of a broker: logs on disk that belong to none of its
//! replicas. Apache Kafka and earlier Ottla releases do not report them.

use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::health::StrayFolder;
use ottla_protocol::messages as api;
use ottla_protocol::private_tags::{REMOVE_STRAYS_TAG, STRAYS_TAG};

use super::survey::{request, tagged};
use crate::cluster::Cluster;
use crate::error::{Error, Outcome};

const DESCRIBE_CLUSTER: i16 = 60;
const POLL_EVERY: Duration = Duration::from_millis(200);

/// Returns the stray folders of a broker, or `None` if the broker does not report them.
pub fn list(cluster: &mut Cluster, broker: i32) -> Outcome<Option<Vec<StrayFolder>>> {
    if !cluster.connection(broker)?.serves(DESCRIBE_CLUSTER) {
        return Ok(None);
    }
    let ask = |version| request(version, Some(STRAYS_TAG));
    tagged(&cluster.on_broker(broker, i16::MAX, ask)?, STRAYS_TAG)
}

/// Asks the broker to remove `folders`, and waits until it lists none of them.
pub fn remove(cluster: &mut Cluster, broker: i32, folders: &[StrayFolder]) -> Outcome {
    let doing = format!("removing stray folders of broker {broker}");
    let json = serde_json::to_vec(folders).expect("strings and integers always serialize to JSON");
    let response = cluster.on_broker(broker, i16::MAX, |_version| {
        api::AlterReplicaLogDirsRequest::default()
            .with_unknown_tagged_field(REMOVE_STRAYS_TAG, json.into())
    })?;
    // The response has no top-level error code. A broker that lists strays supports the tag, so a
    // missing tag means that authorization failed.
    let tags = response.unknown_tagged_fields;
    if !tags.contains_key(&REMOVE_STRAYS_TAG) {
        let code = ErrorCode::CLUSTER_AUTHORIZATION_FAILED.0;
        let why = "this operation requires ALTER on the cluster";
        return Err(Error::broker(&doing, code, Some(why)));
    }
    let give_up_at = ottla_platform::now() + cluster.timeout();
    loop {
        let listed = list(cluster, broker)?.unwrap_or_default();
        let was_named = |left: &&StrayFolder| folders.iter().any(|one| one.folder == left.folder);
        let Some(left) = listed.iter().find(was_named) else {
            return Ok(());
        };
        if ottla_platform::now() >= give_up_at {
            let why = format!("{} still exists: {}", left.folder, left.reason);
            let code = ErrorCode::REQUEST_TIMED_OUT.0;
            return Err(Error::broker(&doing, code, Some(&why)));
        }
        ottla_platform::sleep(POLL_EVERY);
    }
}
