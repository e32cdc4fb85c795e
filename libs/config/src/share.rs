//! The settings with which a partition leader serves a share group.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use ottla_coordinator::share_partition::ShareLimits;

use crate::group::Values;
use crate::key::GrammarError;
use crate::{Config, InternalTopic};

/// The broker's settings for share partitions and the share coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareBrokerConfig {
    pub state_topic: InternalTopic,
    pub sessions_max: usize,
    /// How long a request waits for the share coordinator to store its change.
    pub write_timeout_ms: i32,
    pub creates_dead_letter_topics: bool,
    pub dead_letter_prefix: String,
}

/// Where a share partition without a start offset begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    Earliest,
    Latest,
    /// The first record whose timestamp is at most this many milliseconds old.
    ByDuration(i64),
}

impl OffsetReset {
    pub(crate) fn parse(text: &str) -> Result<OffsetReset, GrammarError> {
        let by_duration = || duration_ms(text.strip_prefix("by_duration:")?);
        match text {
            "earliest" => Ok(OffsetReset::Earliest),
            "latest" => Ok(OffsetReset::Latest),
            _ => by_duration()
                .map(OffsetReset::ByDuration)
                .ok_or(GrammarError(
                    "earliest, latest or by_duration: with an ISO 8601 duration such as P1DT2H",
                )),
        }
    }
}

/// Parses the ISO 8601 durations that Java accepts, `PnDTnHnMn.nS`, unless they are negative.
fn duration_ms(text: &str) -> Option<i64> {
    let pattern = r"(?i-u)^\+?P(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:(\d+(?:\.\d{0,9})?)S)?)?$";
    let parts = regex::Regex::new(pattern).ok()?.captures(text)?;
    let parts = parts.iter().skip(1).zip([86_400e3, 3_600e3, 60e3, 1e3]);
    let parts = parts.filter_map(|(part, ms)| Some(part?.as_str().parse::<f64>().ok()? * ms));
    parts.reduce(|sum, ms| sum + ms).map(|ms| ms as i64)
}

/// The effective settings of one share group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareGroupConfig {
    pub limits: ShareLimits,
    pub offset_reset: OffsetReset,
    pub is_read_committed: bool,
    pub dead_letter_topic: Option<String>,
    pub copies_dead_letters: bool,
}

impl ShareGroupConfig {
    /// Resolves the settings of a group with the entries `set`, within the broker's bounds.
    /// `has_dead_letters` says whether the cluster's `share.version` allows dead letters.
    pub fn effective<S: Borrow<str> + Ord>(
        set: &BTreeMap<S, S>,
        config: &Config,
        has_dead_letters: bool,
    ) -> ShareGroupConfig {
        let values = Values::of_group(set, config);
        let text = |key: &str| set.get(key).map_or("", |value| value.borrow().trim());
        let int = |key: &str| i32::try_from(values.clamped(key)).unwrap_or(i32::MAX);
        let topic = Some(text("errors.deadletterqueue.topic.name"));
        let topic = topic.filter(|name| has_dead_letters && !name.is_empty());
        let copies = text("errors.deadletterqueue.copy.record.enable");
        ShareGroupConfig {
            limits: ShareLimits {
                lock_duration_ms: int("share.record.lock.duration.ms"),
                delivery_count_limit: i16::try_from(int("share.delivery.count.limit"))
                    .unwrap_or(i16::MAX),
                max_record_locks: int("share.partition.max.record.locks"),
                allows_renew: !text("share.renew.acknowledge.enable").eq_ignore_ascii_case("false"),
                has_dead_letters: topic.is_some(),
                retry_backoff_ms: values.clamped("ottla.share.retry.backoff.ms"),
                retry_backoff_max_ms: values.clamped("ottla.share.retry.backoff.max.ms"),
            },
            offset_reset: OffsetReset::parse(text("share.auto.offset.reset"))
                .unwrap_or(OffsetReset::Latest),
            is_read_committed: text("share.isolation.level") == "read_committed",
            dead_letter_topic: topic.map(str::to_owned),
            copies_dead_letters: copies.eq_ignore_ascii_case("true"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_java() {
        for (text, ms) in [
            ("PT1H", Some(3_600_000)),
            ("P2DT3M0.5S", Some(172_980_500)),
            ("pt0s", Some(0)),
            ("P", None),
            ("P1M", None),
            ("-PT1H", None),
            ("PT1H ", None),
        ] {
            assert_eq!(duration_ms(text), ms, "{text}");
        }
    }
}
