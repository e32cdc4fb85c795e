//! Validates and resolves group configuration. Values must be within the bounds set by the broker's
//! keys, and the session timeout must be longer than the heartbeat interval. Both rules apply to
//! single groups and to the defaults for all groups.
//!
//! The bounds are checked when a value is set, but may be narrowed later. As in Kafka, the group
//! then uses the nearest allowed value.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use ottla_coordinator::context::StreamsConfig;
use ottla_coordinator::{GroupConfig, TimingConfig};

use super::Config;
use super::key::{Key, Value};
use super::keys::{broker_key, group_key};
use super::source::{Layers, StaticValues};
use super::topic::broker_wide_value;

/// A group key and the broker keys that bound it.
struct Range {
    key: &'static str,
    /// The broker key that holds the default for all groups.
    default: &'static str,
    min: Option<&'static str>,
    max: Option<&'static str>,
    /// Check the bounds only if the group sets this key, not when it inherits the default.
    only_when_set: bool,
}

/// Defines the range of the group key `{protocol}.{setting}`, whose bounds are the broker keys
/// `group.{protocol}.min.{setting}` and `group.{protocol}.max.{setting}`.
macro_rules! range {
    ($protocol:literal, $setting:literal) => {
        Range {
            key: concat!($protocol, ".", $setting),
            default: concat!("group.", $protocol, ".", $setting),
            min: Some(concat!("group.", $protocol, ".min.", $setting)),
            max: Some(concat!("group.", $protocol, ".max.", $setting)),
            only_when_set: false,
        }
    };
}

impl Range {
    const fn only_when_set(mut self) -> Range {
        self.only_when_set = true;
        self
    }
}

/// The bounded keys, in the order in which Kafka validates them.
const RANGES: &[Range] = &[
    range!("consumer", "heartbeat.interval.ms"),
    range!("consumer", "session.timeout.ms"),
    range!("consumer", "assignment.interval.ms").only_when_set(),
    range!("share", "heartbeat.interval.ms"),
    range!("share", "session.timeout.ms"),
    range!("share", "record.lock.duration.ms"),
    range!("share", "delivery.count.limit"),
    range!("share", "partition.max.record.locks"),
    range!("share", "assignment.interval.ms").only_when_set(),
    range!("streams", "heartbeat.interval.ms"),
    range!("streams", "session.timeout.ms"),
    Range {
        min: None,
        max: Some("group.streams.max.standby.replicas"),
        ..range!("streams", "num.standby.replicas")
    },
    range!("streams", "assignment.interval.ms").only_when_set(),
    Range {
        max: None,
        ..range!("streams", "task.offset.interval.ms")
    },
    Range {
        min: None,
        max: Some("group.streams.max.warmup.replicas"),
        ..range!("streams", "num.warmup.replicas")
    },
];

/// Pairs of a session timeout and the heartbeat interval that it must exceed.
const SESSIONS: &[(&str, &str)] = &[
    (
        "consumer.session.timeout.ms",
        "consumer.heartbeat.interval.ms",
    ),
    ("share.session.timeout.ms", "share.heartbeat.interval.ms"),
    (
        "streams.session.timeout.ms",
        "streams.heartbeat.interval.ms",
    ),
];

pub(super) const ASSIGNOR: &str = "streams.assignor.name";

/// Why a group configuration is invalid, in Kafka's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupConfigError {
    #[error("{key} must be in the range {min} to {max} inclusive.")]
    OutOfRange {
        key: &'static str,
        min: i64,
        max: i64,
    },
    #[error("{key} must be greater than or equal to {bound}")]
    TooSmall { key: &'static str, bound: String },
    #[error("{key} must be less than or equal to {bound}")]
    TooLarge { key: &'static str, bound: String },
    #[error(
        "{ASSIGNOR} '{0}' is not a registered task assignor. Registered assignors are: [sticky]."
    )]
    UnknownAssignor(String),
    #[error("{session} must be greater than {heartbeat}")]
    SessionTooShort {
        session: &'static str,
        heartbeat: &'static str,
    },
}

/// The configuration values of one group, or the defaults for all groups.
pub(crate) struct Values<'a> {
    layers: Layers<'a>,
    set: BTreeMap<&'a str, &'a str>,
}

impl<'a> Values<'a> {
    fn new(set: BTreeMap<&'a str, &'a str>, values: &'a StaticValues) -> Values<'a> {
        let layers = Layers::static_only(values);
        Values { layers, set }
    }

    pub(crate) fn of_group<S: Borrow<str>>(set: &'a BTreeMap<S, S>, config: &'a Config) -> Self {
        let set = set
            .iter()
            .map(|(key, value)| (key.borrow(), value.borrow()));
        Values::new(set.collect(), &config.static_values)
    }

    /// Returns the group's value, or else the default, within the bounds that the key has.
    pub(crate) fn clamped(&self, name: &str) -> i64 {
        let value = self.in_force(name);
        let Some(range) = RANGES.iter().find(|range| range.key == name) else {
            return value;
        };
        let min = range.min.map_or(i64::MIN, |min| self.broker(min));
        value
            .max(min)
            .min(range.max.map_or(i64::MAX, |max| self.broker(max)))
    }

    fn broker(&self, name: &str) -> i64 {
        let key = broker_key(name).expect("a bound is a broker key");
        integer(self.layers.typed(key), key)
    }

    fn own(&self, name: &str) -> Option<i64> {
        Some(self.own_value(name)?.integer())
    }

    fn own_value(&self, name: &str) -> Option<Value> {
        let key = group_key(name).expect("the caller names a group key");
        key.parse(self.set.get(name)?).ok()
    }

    fn in_force(&self, name: &str) -> i64 {
        let key = group_key(name).expect("a bounded key is a group key");
        let inherited = || integer(broker_wide_value(key, &self.layers), key);
        self.own(name).unwrap_or_else(inherited)
    }
}

fn integer(value: Option<Value>, key: &Key) -> i64 {
    value.unwrap_or_else(|| key.default_value()).integer()
}

fn check_range(
    range: &Range,
    key: &'static str,
    value: i64,
    values: &Values<'_>,
) -> Result<(), GroupConfigError> {
    let [min, max] =
        [range.min, range.max].map(|bound| bound.map(|name| (name, values.broker(name))));
    // The operator of the broker can change a bound, so a wrong default names the bound's key.
    let shown = |(name, limit): (&str, i64)| {
        if key == range.key {
            limit.to_string()
        } else {
            name.to_owned()
        }
    };
    match (min, max) {
        (Some((_, min)), Some((_, max))) if key == range.key && !(min..=max).contains(&value) => {
            Err(GroupConfigError::OutOfRange { key, min, max })
        }
        (Some(min), _) if value < min.1 => Err(GroupConfigError::TooSmall {
            key,
            bound: shown(min),
        }),
        (_, Some(max)) if value > max.1 => Err(GroupConfigError::TooLarge {
            key,
            bound: shown(max),
        }),
        _ => Ok(()),
    }
}

/// Validates the keys that are set on a group.
pub(super) fn check(set: BTreeMap<&str, &str>, config: &Config) -> Result<(), GroupConfigError> {
    let values = Values::new(set, &config.static_values);
    for range in RANGES {
        if !range.only_when_set || values.own(range.key).is_some() {
            check_range(range, range.key, values.in_force(range.key), &values)?;
        }
    }
    for (session, heartbeat) in SESSIONS {
        if values.in_force(session) <= values.in_force(heartbeat) {
            return Err(GroupConfigError::SessionTooShort { session, heartbeat });
        }
    }
    Ok(())
}

/// Validates the defaults for all groups. Returns each error with its broker key.
pub(super) fn check_defaults(
    static_values: &StaticValues,
) -> Vec<(&'static str, GroupConfigError)> {
    let values = Values::new(BTreeMap::new(), static_values);
    let mut wrong = Vec::new();
    for range in RANGES {
        let value = values.broker(range.default);
        if let Err(error) = check_range(range, range.default, value, &values) {
            wrong.push((range.default, error));
        }
    }
    let of = |key: &str| {
        let range = RANGES.iter().find(|range| range.key == key);
        range.expect("every key in SESSIONS is in RANGES").default
    };
    for (session, heartbeat) in SESSIONS {
        let session = of(session);
        let heartbeat = of(heartbeat);
        if values.broker(session) <= values.broker(heartbeat) {
            let error = GroupConfigError::SessionTooShort { session, heartbeat };
            wrong.push((session, error));
        }
    }
    wrong
}

/// Returns the coordinator's overrides for a group with the entries `set`, clamped to the broker's
/// bounds.
pub fn effective<S: Borrow<str> + Ord>(set: &BTreeMap<S, S>, config: &Config) -> GroupConfig {
    if set.is_empty() {
        return GroupConfig::default();
    }
    let values = Values::of_group(set, config);
    let bounded = |name: &str| {
        values.own(name)?;
        i32::try_from(values.clamped(name)).ok()
    };
    let timing = |protocol: &str| TimingConfig {
        session_timeout_ms: bounded(&format!("{protocol}.session.timeout.ms")),
        heartbeat_interval_ms: bounded(&format!("{protocol}.heartbeat.interval.ms")),
        assignment_interval_ms: bounded(&format!("{protocol}.assignment.interval.ms")),
    };
    GroupConfig {
        consumer: timing("consumer"),
        share: timing("share"),
        streams: StreamsConfig {
            timing: timing("streams"),
            initial_delay_ms: bounded("streams.initial.rebalance.delay.ms"),
            standby_replicas: bounded("streams.num.standby.replicas")
                .and_then(|count| count.try_into().ok()),
            rack_aware_tags: values
                .own_value("streams.rack.aware.assignment.tags")
                .map(|tags| tags.list().to_vec()),
        },
    }
}

/// The settings of a streams group that only its members use. Each heartbeat's response has them.
#[derive(Clone, Copy)]
pub struct StreamsMemberSettings {
    pub task_offset_interval_ms: i32,
    pub acceptable_recovery_lag: i64,
}

impl StreamsMemberSettings {
    pub fn of<S: Borrow<str>>(set: &BTreeMap<S, S>, config: &Config) -> Self {
        let values = Values::of_group(set, config);
        let interval_ms = values.clamped("streams.task.offset.interval.ms");
        StreamsMemberSettings {
            task_offset_interval_ms: i32::try_from(interval_ms).unwrap_or(i32::MAX),
            acceptable_recovery_lag: values.clamped("streams.acceptable.recovery.lag"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Origin;

    fn config(pairs: &[(&str, &str)]) -> Config {
        let mut config = Config::default();
        for (key, value) in pairs {
            config.static_values.set(*key, *value, Origin::Override);
        }
        config
    }

    fn refused(set: &[(&'static str, &'static str)]) -> Option<String> {
        let set = set.iter().copied().collect();
        check(set, &Config::default())
            .err()
            .map(|error| error.to_string())
    }

    #[test]
    fn values_lie_between_the_bounds_of_the_broker() {
        for (key, value, words) in [
            (
                "consumer.session.timeout.ms",
                "44999",
                "in the range 45000 to 60000",
            ),
            (
                "consumer.session.timeout.ms",
                "60001",
                "in the range 45000 to 60000",
            ),
            (
                "consumer.heartbeat.interval.ms",
                "4999",
                "in the range 5000 to 15000",
            ),
            (
                "consumer.assignment.interval.ms",
                "15001",
                "in the range 0 to 15000",
            ),
            ("share.delivery.count.limit", "11", "in the range 2 to 10"),
            (
                "streams.num.standby.replicas",
                "3",
                "less than or equal to 2",
            ),
        ] {
            let told = refused(&[(key, value)]).expect(key);
            assert!(
                told.starts_with(&format!("{key} must be {words}")),
                "{told}"
            );
        }
        assert_eq!(refused(&[("consumer.session.timeout.ms", "45000")]), None);
        assert_eq!(
            refused(&[("consumer.heartbeat.interval.ms", "15000")]),
            None
        );
        assert_eq!(refused(&[("streams.num.standby.replicas", "2")]), None);
    }

    #[test]
    fn a_session_outlasts_a_heartbeat_in_groups_and_in_their_defaults() {
        let narrow = config(&[
            ("group.consumer.min.session.timeout.ms", "1"),
            ("group.consumer.max.heartbeat.interval.ms", "50000"),
        ]);
        let set = BTreeMap::from([("consumer.session.timeout.ms", "5000")]);
        let error = check(set, &narrow).unwrap_err();
        let expected =
            "consumer.session.timeout.ms must be greater than consumer.heartbeat.interval.ms";
        assert_eq!(error.to_string(), expected);
        assert_eq!(check_defaults(&narrow.static_values), vec![]);
        let broken = config(&[
            ("group.consumer.max.heartbeat.interval.ms", "50000"),
            ("group.consumer.heartbeat.interval.ms", "50000"),
        ]);
        let wrong = check_defaults(&broken.static_values);
        assert_eq!(wrong.len(), 1);
        assert_eq!(wrong[0].0, "group.consumer.session.timeout.ms");
    }

    #[test]
    fn what_bounds_no_longer_allow_is_the_nearest_allowed_value() {
        let narrow = config(&[("group.consumer.max.session.timeout.ms", "50000")]);
        let set = BTreeMap::from([
            ("consumer.session.timeout.ms", "55000"),
            ("consumer.heartbeat.interval.ms", "6000"),
            ("share.heartbeat.interval.ms", "1"),
            ("unknown", "1"),
        ]);
        let share = effective(&set, &narrow).share;
        assert_eq!(share.heartbeat_interval_ms, Some(5_000));
        assert_eq!(share.session_timeout_ms, None);
        let group = effective(&set, &narrow).consumer;
        assert_eq!(group.session_timeout_ms, Some(50_000));
        assert_eq!(group.heartbeat_interval_ms, Some(6_000));
        assert_eq!(group.assignment_interval_ms, None);
    }
}
