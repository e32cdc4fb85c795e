//! Decides which topic settings, group keys and group offsets a copy takes from its source.

use ottla_client::configuration::Changed;
use ottla_client::mirror::MIRROR_OF;

use crate::definition::Keys;

/// Settings that are copied even if the source topic inherits them from its brokers. With this
/// cluster's defaults, a copy could lose records that the source keeps, or treat producers
/// differently after a promotion.
const EFFECTIVE: [&str; 10] = [
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "ottla.state.window.ms",
    "retention.bytes",
    "retention.ms",
];

/// Prefixes of the settings that are specific to one cluster's brokers and storage.
const CLUSTER_SPECIFIC: [&str; 7] = [
    MIRROR_OF,
    "follower.replication.",
    "leader.replication.",
    "local.retention.",
    "min.insync.replicas",
    "remote.",
    "unclean.leader.election.enable",
];

fn is_shared(key: &str) -> bool {
    !CLUSTER_SPECIFIC.iter().any(|start| key.starts_with(start))
}

pub fn is_followed(key: &str, is_set_on_topic: bool) -> bool {
    EFFECTIVE.contains(&key) || is_set_on_topic && is_shared(key)
}

/// Returns whether a copy may override this setting. These settings control how much history a
/// topic keeps, and its table.
fn may_be_overridden(key: &str) -> bool {
    let prefixes = ["ottla.state.", "ottla.table", "retention."];
    prefixes.iter().any(|prefix| key.starts_with(prefix))
}

/// Serializes the source's values of the settings that a copy may override. A local value that
/// differs from the recorded one was set locally.
pub fn record(wanted: &Keys) -> String {
    let pairs = wanted.iter().filter(|(key, _)| may_be_overridden(key));
    Vec::from_iter(pairs.map(|(key, value)| format!("{key}={value}"))).join(",")
}

/// Returns the settings of a copy that were set locally and not by its link.
pub fn own<'a>(here: &'a Keys, record: &'a str) -> impl Iterator<Item = (&'a String, &'a String)> {
    let is_followed = |key: &str, value: &str| {
        record
            .split(',')
            .any(|pair| pair.split_once('=') == Some((key, value)))
    };
    here.iter()
        .filter(move |(key, value)| may_be_overridden(key) && !is_followed(key, value))
}

/// Returns the changes that turn the settings of a copy into `wanted`.
pub fn changes(here: &Keys, wanted: &Keys) -> Changed {
    let gone = here
        .keys()
        .filter(|key| is_shared(key) && !wanted.contains_key(*key));
    let other = wanted
        .iter()
        .filter(|(key, value)| here.get(*key) != Some(value));
    let other = other.map(|(key, value)| (key.clone(), Some(value.clone())));
    gone.map(|key| (key.clone(), None)).chain(other).collect()
}

/// Returns the changes that give a group the source's keys. Both arguments have all keys that their
/// cluster knows, so a key that only this cluster knows keeps its value.
pub fn group_changes(here: &Changed, mut source: Changed) -> Changed {
    source.retain(|key, value| here.get(key).and_then(Option::as_ref) != value.as_ref());
    source
}

/// Returns whether a group's local offset `here` is replaced. An offset moves backwards only if the
/// link itself committed it. Any other offset was committed by a consumer of the copy.
pub fn should_replace_offset(here: Option<i64>, wanted: i64, last_put: Option<i64>) -> bool {
    here.is_none_or(|here| here <= wanted || Some(here) == last_put)
}
