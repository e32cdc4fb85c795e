//! Decides which topic settings, group keys and group offsets a copy takes from its source.

use std::collections::BTreeSet;

use ottla_client::cluster::ListedGroup;
use ottla_client::configuration::{Changed, SOURCE_DEFAULT, SOURCE_TOPIC};
use ottla_client::group::configs;
use ottla_protocol::link::{OWN_KEYS, is_kept, own_keys};
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;

use crate::definition::{FENCE_MESSAGE_BYTES, Keys};

pub(crate) const TIERED: &str = "remote.storage.enable";
pub(crate) const MIN_ISR: &str = "min.insync.replicas";
pub(crate) const MESSAGE_BYTES: &str = "max.message.bytes";
const POLICY: &str = "cleanup.policy";
const RETENTION: [&str; 2] = ["retention.bytes", "retention.ms"];
/// The settings that a copy takes from a tiered source, if this cluster has a tier.
pub(crate) const TIERING: [&str; 3] = [TIERED, "local.retention.bytes", "local.retention.ms"];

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

/// A whole link always copies these too, because their defaults differ between releases of Kafka.
const TIMESTAMP_LIMITS: [&str; 2] = [
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
];
/// Kafka before 4.0 has this key for both limits.
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";

/// A whole link also copies these if they are configured on the source's brokers. The remaining
/// keys that topics inherit describe the brokers' disks.
const CONFIGURED: [&str; 9] = [
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.zstd.level",
    "max.decompressed.message.bytes",
    "min.cleanable.dirty.ratio",
    MIN_ISR,
    "segment.bytes",
    "segment.jitter.ms",
    "segment.ms",
];

/// Prefixes of the settings that are specific to one cluster's brokers and storage.
const CLUSTER_SPECIFIC: [&str; 7] = [
    "follower.replication.",
    "leader.replication.",
    "local.retention.",
    "min.insync.replicas",
    "ottla.mirror.",
    "remote.",
    "unclean.leader.election.enable",
];

fn is_shared(key: &str) -> bool {
    !CLUSTER_SPECIFIC.iter().any(|start| key.starts_with(start))
}

pub fn is_followed(key: &str, is_set_on_topic: bool) -> bool {
    EFFECTIVE.contains(&key) || is_set_on_topic && is_shared(key)
}

/// Returns the settings that a copy takes from a source topic, apart from tiering. They never
/// include a fence.
pub fn source_settings(described: &[DescribeConfigsResourceResult], is_whole: bool) -> Keys {
    let mut settings = Keys::new();
    let mut difference = None;
    for one in described {
        let (key, Some(value)) = (one.name.as_str(), one.value.as_deref()) else {
            continue;
        };
        let is_configured = one.config_source != SOURCE_DEFAULT && CONFIGURED.contains(&key);
        let is_added = is_whole && (is_configured || TIMESTAMP_LIMITS.contains(&key));
        match (key, value) {
            (TIMESTAMP_DIFFERENCE, _) if is_whole => difference = Some(value),
            // The lowest value must not replace a safer default of this cluster.
            (MESSAGE_BYTES, FENCE_MESSAGE_BYTES) | (MIN_ISR, "1") => {}
            _ if is_added || is_followed(key, one.config_source == SOURCE_TOPIC) => {
                settings.insert(key.to_owned(), value.to_owned());
            }
            _ => {}
        }
    }
    for (key, difference) in TIMESTAMP_LIMITS
        .into_iter()
        .filter_map(|key| Some((key, difference?)))
    {
        if settings
            .get(key)
            .is_none_or(|it| it.parse() == Ok(i64::MAX))
        {
            settings.insert(key.to_owned(), difference.to_owned());
        }
    }
    settings
}

/// Leaves out a `min.insync.replicas` that a copy with this many replicas could never meet.
pub fn fit_min_isr(wanted: &mut Keys, replicas: usize) {
    let fits = |value: &String| value.parse().is_ok_and(|min: usize| min <= replicas);
    wanted.retain(|key, value| key != MIN_ISR || fits(value));
}

/// Returns whether a group of this type can have settings that affect it.
pub(crate) fn has_keys(listed: &ListedGroup) -> bool {
    let kind = listed.kind.as_deref().unwrap_or_default();
    configs::depends_on_keys(listed) || kind.eq_ignore_ascii_case("consumer")
}

/// Returns whether a copy without a list of own keys may override this setting. These settings
/// control how much history a topic keeps, and its table.
fn may_be_overridden(key: &str) -> bool {
    let prefixes = ["ottla.state.", "ottla.table", "retention."];
    prefixes.iter().any(|prefix| key.starts_with(prefix))
}

/// Serializes the source's values of the settings that [`own`] compares.
pub fn record(wanted: &Keys) -> String {
    let pairs = wanted.iter().filter(|(key, _)| may_be_overridden(key));
    Vec::from_iter(pairs.map(|(key, value)| format!("{key}={value}"))).join(",")
}

/// Returns a copy's own keys, with commas. A copy from before feature level 2 has no such list. Its
/// own keys are those whose values differ from the `record` of the source's.
pub fn own(here: &Keys, record: &str) -> String {
    if let Some(listed) = here.get(OWN_KEYS) {
        return listed.clone();
    }
    let is_own = |(key, value): &(&String, &String)| {
        let pair = format!("{key}={value}");
        let differs = record.split(',').all(|followed| followed != pair);
        may_be_overridden(key) && differs || TIERING.contains(&key.as_str())
    };
    let own = here.iter().filter(is_own).map(|(key, _)| key.as_str());
    Vec::from_iter(own).join(",")
}

/// Returns the own keys of a promoted copy that becomes a copy again: those that a user has chosen.
/// It also keeps its retention if following would remove records, because it `has_older` ones than
/// its source, or because the source's settings keep less.
pub fn own_again(listed: &str, here: &Keys, source: &Keys, has_older: bool) -> String {
    let keeps_more = |key: &&str| {
        let theirs = limit(source, key).unwrap_or(0);
        limit(here, key).unwrap_or(i64::MAX) > theirs
    };
    let would_compact = is_compacting(source.get(POLICY)) && !is_compacting(here.get(POLICY));
    let mut own = BTreeSet::from_iter(own_keys(listed));
    if has_older || would_compact || RETENTION.iter().any(keeps_more) {
        own.extend(RETENTION);
    }
    Vec::from_iter(own).join(",")
}

/// Returns the limit that a retention key has in effect, or `None` if the key is not set.
fn limit(settings: &Keys, key: &str) -> Option<i64> {
    if !is_deleting(settings.get(POLICY)) {
        return Some(i64::MAX);
    }
    let value: i64 = settings.get(key)?.parse().ok()?;
    Some(if value < 0 { i64::MAX } else { value })
}

/// Returns a note if the own retention of a copy removes records that its source keeps.
pub fn shorter_retention(name: &str, here: &Keys, wanted: &Keys, own: &str) -> Option<String> {
    let raise = |key: &&str| {
        let (ours, theirs) = (limit(here, key)?, limit(wanted, key)?);
        let value = if theirs == i64::MAX { -1 } else { theirs };
        (is_kept(own, key) && ours < theirs).then(|| format!(" --set {key}={value}"))
    };
    let raised = String::from_iter(RETENTION.iter().filter_map(raise));
    if raised.is_empty() {
        return None;
    }
    let mut note = format!(
        "topic \"{name}\" has its own retention, which is shorter than the source's; `ottla topic \
         config {name}{raised}` raises it"
    );
    if here.contains_key(OWN_KEYS) {
        let others = own_keys(own).filter(|key| !key.starts_with("retention."));
        let change = match Vec::from_iter(others).join(",") {
            none if none.is_empty() => format!("--reset {OWN_KEYS}"),
            some => format!("--set {OWN_KEYS}={some:.2000}"),
        };
        note += &format!(
            "; `ottla topic config {name} {change}` makes it follow the source, and deletes the \
             records that the source has deleted"
        );
    }
    Some(note)
}

/// Returns the own keys of a topic that becomes a copy for the first time: all that it has. One
/// that has had records also keeps its defaults.
pub fn own_at_failback(here: &Keys, was_written: bool) -> String {
    let defaults = EFFECTIVE.into_iter().chain([TIERED]);
    let mut own = BTreeSet::from_iter(defaults.filter(|_| was_written));
    own.extend(here.keys().map(String::as_str));
    own.retain(|key| !key.starts_with("ottla.mirror."));
    Vec::from_iter(own).join(",")
}

/// Returns the settings that a new copy takes over from the deleted topic of its name.
pub(crate) fn kept(mut here: Keys) -> Keys {
    let listed = own(&here, "");
    let stays = |key: &&str| here.contains_key(*key) || key.starts_with("retention.");
    let own = BTreeSet::from_iter(own_keys(&listed).filter(stays));
    let has_list = here.contains_key(OWN_KEYS);
    here.retain(|key, _| {
        own.contains(key.as_str()) || !is_shared(key) && !key.starts_with("ottla.mirror.")
    });
    if has_list {
        here.insert(OWN_KEYS.to_owned(), Vec::from_iter(own).join(","));
    }
    here
}

/// Returns the settings of a new copy. `kept` are those that it takes over from a deleted topic.
pub(crate) fn first_settings(wanted: &Keys, kept: Keys, own: &str) -> Keys {
    let mut settings = wanted.clone();
    settings.retain(|key, _| is_shared(key) && own_keys(own).all(|own| own != key.as_str()));
    settings.extend(kept);
    if is_compacting(settings.get(POLICY)) {
        settings.remove(TIERED);
    }
    let changed = changes(&settings, wanted, own).into_iter();
    settings.extend(changed.filter_map(|(key, value)| Some((key, value?))));
    settings
}

fn is_compacting(policy: Option<&String>) -> bool {
    policy.is_some_and(|policy| policy.contains("compact"))
}

fn is_deleting(policy: Option<&String>) -> bool {
    policy.is_none_or(|policy| policy.contains("delete"))
}

fn after<'a>(here: &'a Keys, changed: &'a Changed, key: &str) -> Option<&'a String> {
    changed
        .get(key)
        .map_or_else(|| here.get(key), Option::as_ref)
}

/// Returns the changes that turn the settings of a copy into `wanted`, as far as its `own` keys and
/// its tier allow. A link never turns tiering off, because that would delete records.
pub fn changes(here: &Keys, wanted: &Keys, own: &str) -> Changed {
    let gone = here
        .keys()
        .filter(|key| is_shared(key) && !wanted.contains_key(*key));
    let other = wanted
        .iter()
        .filter(|(key, value)| here.get(*key) != Some(value));
    let other = other.map(|(key, value)| (key.clone(), Some(value.clone())));
    let mut changed: Changed = gone.map(|key| (key.clone(), None)).chain(other).collect();
    changed.retain(|key, _| !is_kept(own, key));
    let is_tiered = here.get(TIERED).is_some_and(|value| value == "true");
    if is_tiered && is_compacting(after(here, &changed, POLICY)) {
        changed.remove(POLICY);
    }
    // The source does not apply its retention, so a copy with another policy must not either.
    if !is_deleting(wanted.get(POLICY)) && is_deleting(after(here, &changed, POLICY)) {
        for key in RETENTION.into_iter().filter(|key| !is_kept(own, key)) {
            changed.remove(key);
            if here.get(key).is_none_or(|value| value != "-1") {
                changed.insert(key.to_owned(), Some("-1".to_owned()));
            }
        }
    }
    let has_own_tiering = own_keys(own).any(|key| key.starts_with("remote."));
    if has_own_tiering || is_compacting(after(here, &changed, POLICY)) {
        changed.retain(|key, _| !TIERING.contains(&key.as_str()));
    }
    fit_local_retention(here, &mut changed, own);
    changed
}

/// Keeps the whole log local if the source's local retention exceeds the copy's retention, because
/// the brokers would refuse the change.
fn fit_local_retention(here: &Keys, changed: &mut Changed, own: &str) {
    const AS_WHOLE_LOG: &str = "-2";
    for whole_key in RETENTION {
        let key = format!("local.{whole_key}");
        let number = |key: &str| after(here, changed, key)?.parse::<i64>().ok();
        let limits = number(&key).zip(number(whole_key).filter(|whole| *whole >= 0));
        let exceeds = limits.is_some_and(|(local, whole)| local == -1 || local > whole);
        if exceeds && !is_kept(own, &key) {
            changed.remove(&key);
            if here.get(&key).is_some_and(|value| value != AS_WHOLE_LOG) {
                changed.insert(key, Some(AS_WHOLE_LOG.to_owned()));
            }
        }
    }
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

#[cfg(test)]
mod tests {
    use ottla_client::cluster::str_bytes;

    use super::*;

    /// Each setting is `SOURCE:KEY=VALUE`, where 1 is the topic, 4 a broker's file and 5 a default.
    fn copied(settings: &str, is_whole: bool) -> String {
        let described = settings.split(' ').map(|one| {
            let (source, pair) = one.split_once(':').unwrap();
            let (key, value) = pair.split_once('=').unwrap();
            DescribeConfigsResourceResult::default()
                .with_config_source(source.parse().unwrap())
                .with_name(str_bytes(key))
                .with_value(Some(str_bytes(value)))
        });
        let copied = source_settings(&Vec::from_iter(described), is_whole).into_iter();
        Vec::from_iter(copied.map(|(key, value)| format!("{key}={value}"))).join(" ")
    }

    #[test]
    fn only_a_whole_link_copies_more_and_no_link_copies_a_fence() {
        let source = "1:max.message.bytes=78 5:message.timestamp.after.max.ms=9 \
            1:min.insync.replicas=2 5:retention.ms=1 5:segment.bytes=3 4:segment.ms=4 4:flush.ms=5";
        assert_eq!(copied(source, false), "retention.ms=1");
        let whole =
            "message.timestamp.after.max.ms=9 min.insync.replicas=2 retention.ms=1 segment.ms=4";
        assert_eq!(copied(source, true), whole);
    }

    #[test]
    fn the_timestamp_difference_of_older_releases_becomes_both_limits() {
        let source = format!("4:{TIMESTAMP_DIFFERENCE}=7 1:message.timestamp.after.max.ms=2");
        let limits = "message.timestamp.after.max.ms=2 message.timestamp.before.max.ms=7";
        assert_eq!(copied(&source, true), limits);
    }
}
