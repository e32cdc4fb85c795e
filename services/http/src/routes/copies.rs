//! The age and the lag of the cluster's backups and links.

use std::collections::BTreeMap;

use axum::Json;
use ottla_link::admin::{Status, names, status};
use ottla_metrics::ArchiveSample;
use ottla_protocol::private_tags::ARCHIVING_TAG;
use schemars::JsonSchema;
use serde::Serialize;

use super::each_broker;
use crate::problem::Answer;
use crate::session::UserSession;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Backups {
    /// Whether the brokers archive continuously. Backups of `ottla backup create` are not shown.
    enabled: bool,
    interval_ms: u128,
    /// The time of the newest backup. `null` if the brokers know of none.
    newest_ms: Option<i64>,
    /// The longest time for which an archived topic has had no backup.
    age_ms: i64,
    /// The number of committed records that are in no backup yet.
    lag_records: u64,
    /// The number of failed attempts to archive, since the brokers started.
    failures: u64,
    /// The brokers that did not respond, and whose lag and failures are not counted.
    missing_brokers: Vec<i32>,
}

pub(crate) async fn backups(node: UserSession) -> Answer<Json<Backups>> {
    let answers = each_broker::ask::<ArchiveSample>(&node, ARCHIVING_TAG, Vec::new()).await?;
    let all = || answers.iter().flat_map(|(_, sample)| sample);
    let missing = answers.iter().filter(|(_, sample)| sample.is_none());
    let archive = &node.broker()?.live_config().archive;
    Ok(Json(Backups {
        enabled: archive.url.is_some(),
        interval_ms: archive.interval.as_millis(),
        newest_ms: all().filter_map(|one| one.newest_backup_ms).max(),
        age_ms: all().map(|one| one.age_ms).max().unwrap_or(0),
        lag_records: all().map(|one| one.lag_records).sum(),
        failures: all().map(|one| one.failures).sum(),
        missing_brokers: missing.map(|(id, _)| *id).collect(),
    }))
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Links {
    links: Vec<Link>,
}

#[derive(Serialize, JsonSchema)]
struct Link {
    name: String,
    /// The bootstrap addresses of the source cluster.
    from: String,
    /// `following`, `paused`, `promoting` or `promoted`.
    state: &'static str,
    created_ms: i64,
    /// The current error of the link or of one of its partitions.
    error: Option<String>,
    notes: Vec<String>,
    topics: Vec<Mirror>,
}

#[derive(Serialize, JsonSchema)]
struct Mirror {
    topic: String,
    /// `null` if the lag of a partition is unknown.
    lag_records: Option<i64>,
    /// How far the copy is behind its source in time.
    lag_ms: i64,
}

pub(crate) async fn links(node: UserSession) -> Answer<Json<Links>> {
    node.ask(|cluster| {
        let mut links = Vec::new();
        for name in names(cluster)? {
            links.push(link(status(cluster, &name)?));
        }
        Ok(Json(Links { links }))
    })
    .await
}

fn link(status: Status) -> Link {
    let mut topics = BTreeMap::new();
    for one in &status.partitions {
        let (records, ms) = topics.entry(one.at.0.clone()).or_insert((Some(0), 0));
        let lag = match status.link.state.has_ended() {
            true => one.lag_records(),
            false => one.current_lag_records(),
        };
        *records = records.zip(lag).map(|(sum, lag)| sum + lag);
        *ms = one.lag_ms.max(*ms);
    }
    let mirror = |(topic, (lag_records, lag_ms))| Mirror {
        topic,
        lag_records,
        lag_ms,
    };
    Link {
        error: status.last_error().map(str::to_owned),
        topics: topics.into_iter().map(mirror).collect(),
        state: status.link.state.name(),
        created_ms: status.link.created_ms,
        name: status.link.name,
        from: status.link.from,
        notes: status.notes,
    }
}
