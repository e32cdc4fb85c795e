//! Which settings and which positions of groups a copy takes from its source.

use ottla_client::configuration::Changed;
use ottla_client::mirror::MIRROR_OF;

use crate::definition::Keys;

/// Followed also where the source's brokers set them: with this cluster's defaults a copy would
/// lose records that the source keeps, or treat producers otherwise after a promotion.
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

/// Beginnings of the keys that speak of one cluster's brokers and stores.
const OF_EACH_CLUSTER: [&str; 7] = [
    MIRROR_OF,
    "follower.replication.",
    "leader.replication.",
    "local.retention.",
    "min.insync.replicas",
    "remote.",
    "unclean.leader.election.enable",
];

fn is_shared(key: &str) -> bool {
    !OF_EACH_CLUSTER.iter().any(|start| key.starts_with(start))
}

pub fn is_followed(key: &str, is_set_on_topic: bool) -> bool {
    EFFECTIVE.contains(&key) || is_set_on_topic && is_shared(key)
}

/// These say how much of the past a topic has, so a copy may have values of its own.
fn may_be_own(key: &str) -> bool {
    key.starts_with("ottla.state.") || key.starts_with("retention.")
}

/// The source's values of those keys. A value here that differs from them was set here.
pub fn record(wanted: &Keys) -> String {
    let pairs = wanted.iter().filter(|(key, _)| may_be_own(key));
    Vec::from_iter(pairs.map(|(key, value)| format!("{key}={value}"))).join(",")
}

/// The settings of a copy that its link has not put there.
pub fn own<'a>(here: &'a Keys, record: &'a str) -> impl Iterator<Item = (&'a String, &'a String)> {
    let is_followed = |key: &str, value: &str| {
        record
            .split(',')
            .any(|pair| pair.split_once('=') == Some((key, value)))
    };
    here.iter()
        .filter(move |(key, value)| may_be_own(key) && !is_followed(key, value))
}

/// What turns the settings of a copy into the `wanted` ones.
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

/// Whether a group's position `here` is replaced. It goes back only from where the link itself has
/// put it: any other is the work of somebody who has read the copy.
pub fn moves_position(here: Option<i64>, wanted: i64, last_put: Option<i64>) -> bool {
    here.is_none_or(|here| here <= wanted || Some(here) == last_put)
}
