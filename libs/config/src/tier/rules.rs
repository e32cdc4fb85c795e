//! The rules between the keys of a tiered topic.
//!
//! Earlier releases stored these keys without checking them. A change is therefore refused only for
//! a rule that it breaks anew.

use super::AS_WHOLE_LOG;
use crate::TopicConfig;

/// Why a change to a topic's tiering is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TierRuleError {
    #[error(
        "remote.storage.enable=true needs tiered storage on the brokers: set \
         remote.log.storage.system.enable=true and ottla.archive.url on every broker, and restart \
         them"
    )]
    SystemOff,
    #[error(
        "remote.storage.enable=true needs an archive: set ottla.archive.url on every broker, and \
         restart them"
    )]
    NoArchive,
    #[error(
        "remote.storage.enable=true needs a higher level of the feature ottla.version: upgrade \
         every node, and then run `ottla cluster upgrade --finalize`"
    )]
    LevelTooLow,
    #[error(
        "a tiered topic cannot be compacted: use cleanup.policy=delete, or turn tiering off with \
         remote.storage.enable=false"
    )]
    Compacted,
    #[error(
        "local.retention.{unit} is {local}, which keeps more than retention.{unit} of {whole}; \
         lower it, or set it to -2 to keep the whole log on the brokers"
    )]
    LocalAboveWhole {
        unit: &'static str,
        local: i64,
        whole: u64,
    },
    #[error(
        "remote.copy.lag.{unit} is {lag}, which is above the local retention of {local}; lower \
         it, or set it to -1 to use the local retention"
    )]
    LagAboveLocal {
        unit: &'static str,
        lag: u64,
        local: u64,
    },
    #[error(
        "with remote.log.copy.disable=true, new records stay on the brokers, so \
         local.retention.{unit} must be -2 or equal to retention.{unit}"
    )]
    LocalLimitWithoutCopies { unit: &'static str },
    #[error(
        "turning tiering off deletes the records that only the remote tier has: to confirm, also \
         set remote.log.delete.on.disable=true; to keep them and stop copying, keep \
         remote.storage.enable=true and set remote.log.copy.disable=true"
    )]
    TurnedOff,
}

/// What the rules need to know besides the topic's configuration.
#[derive(Clone, Copy, Debug)]
pub struct Circumstances {
    /// Why no topic can be tiered at present, if so.
    pub obstacle: Option<TierRuleError>,
    /// Whether a partition of the topic has an index in the remote tier.
    pub has_tier: bool,
}

/// Checks a change of a topic's configuration. A new topic has no `before`.
pub fn check(
    before: Option<&TopicConfig>,
    after: &TopicConfig,
    Circumstances { obstacle, has_tier }: Circumstances,
) -> Result<(), TierRuleError> {
    let requested = before.filter(|before| before.tiering.is_requested);
    let was_compacted = before.is_some_and(|before| before.cleanup_policy.compact);
    if !after.tiering.is_requested {
        let was_in_effect = has_tier || obstacle.is_none() && !was_compacted;
        let adds_compaction = after.cleanup_policy.compact && !was_compacted;
        return match after.tiering.deletes_on_disable {
            false if requested.is_some() && was_in_effect => Err(TierRuleError::TurnedOff),
            false if has_tier && adds_compaction => Err(TierRuleError::Compacted),
            _ => Ok(()),
        };
    }
    match obstacle {
        Some(obstacle) if requested.is_none() => return Err(obstacle),
        Some(_) if !has_tier => return Ok(()),
        _ => {}
    }
    // The stored key has no effect on a topic that is and stays compacted.
    if requested.is_some() && was_compacted && after.cleanup_policy.compact {
        return Ok(());
    }
    let known = requested.map(broken_rules).unwrap_or_default();
    let mut broken = broken_rules(after).into_iter();
    broken
        .find(|rule| !known.contains(rule))
        .map_or(Ok(()), Err)
}

fn broken_rules(topic: &TopicConfig) -> Vec<TierRuleError> {
    let tiering = &topic.tiering;
    let mut broken = Vec::new();
    if topic.cleanup_policy.compact {
        broken.push(TierRuleError::Compacted);
    }
    let limits = [
        (
            "bytes",
            topic.retention_bytes,
            tiering.local_retention_bytes,
            tiering.copy_lag_bytes,
        ),
        (
            "ms",
            topic.retention_ms,
            tiering.local_retention_ms,
            tiering.copy_lag_ms,
        ),
    ];
    for (unit, whole, local, lag) in limits {
        let limit = match local {
            AS_WHOLE_LOG => whole,
            _ => u64::try_from(local).ok(),
        };
        if let Some(whole) = whole.filter(|whole| limit.is_none_or(|limit| limit > *whole)) {
            broken.push(TierRuleError::LocalAboveWhole { unit, local, whole });
        }
        if let (Ok(lag), Some(local)) = (u64::try_from(lag), limit)
            && lag > local
        {
            broken.push(TierRuleError::LagAboveLocal { unit, lag, local });
        }
        if tiering.is_copy_disabled && limit != whole {
            broken.push(TierRuleError::LocalLimitWithoutCopies { unit });
        }
    }
    broken
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::TierRuleError::*;
    use super::*;
    use crate::Config;

    const ON: &str = "remote.storage.enable=true";
    const READY: Circumstances = Circumstances {
        obstacle: None,
        has_tier: false,
    };

    fn topic(keys: &str) -> TopicConfig {
        let pairs = keys.split_whitespace().map(|pair| pair.split_once('='));
        let overrides: BTreeMap<&str, &str> = pairs.map(Option::unwrap).collect();
        let nothing = BTreeMap::new();
        TopicConfig::effective(&overrides, &nothing, &nothing, &Config::default())
    }

    fn change(before: &str, after: &str, how: Circumstances) -> Option<TierRuleError> {
        check(Some(&topic(before)), &topic(after), how).err()
    }

    #[test]
    fn the_limits_of_a_tiered_topic_must_fit_together() {
        let above = |unit, local, whole| Some(LocalAboveWhole { unit, local, whole });
        let lags = |unit, lag, local| Some(LagAboveLocal { unit, lag, local });
        let table = [
            ("", None),
            ("cleanup.policy=", None),
            ("cleanup.policy=delete,compact", Some(Compacted)),
            ("retention.ms=5 local.retention.ms=5", None),
            ("retention.ms=5 local.retention.ms=6", above("ms", 6, 5)),
            ("retention.ms=5 local.retention.ms=-1", above("ms", -1, 5)),
            ("retention.ms=-1 local.retention.ms=-1", None),
            ("local.retention.bytes=6", None),
            (
                "retention.bytes=0 local.retention.bytes=6",
                above("bytes", 6, 0),
            ),
            ("local.retention.ms=5 remote.copy.lag.ms=5", None),
            ("local.retention.ms=5 remote.copy.lag.ms=-1", None),
            ("retention.ms=5 remote.copy.lag.ms=6", lags("ms", 6, 5)),
            ("remote.copy.lag.bytes=6", None),
            (
                "local.retention.bytes=5 remote.copy.lag.bytes=6",
                lags("bytes", 6, 5),
            ),
            ("remote.log.copy.disable=true", None),
            (
                "remote.log.copy.disable=true local.retention.bytes=-1",
                None,
            ),
            (
                "remote.log.copy.disable=true local.retention.ms=5",
                Some(LocalLimitWithoutCopies { unit: "ms" }),
            ),
        ];
        for (keys, expected) in table {
            let tiered = format!("{ON} {keys}");
            assert_eq!(check(None, &topic(&tiered), READY).err(), expected);
            assert_eq!(change(ON, &tiered, READY), expected, "{keys}");
            assert_eq!(change(keys, &tiered, READY), expected, "{keys}");
            assert_eq!(change("", keys, READY), None, "{keys}");
        }
    }

    #[test]
    fn turning_off_must_be_confirmed() {
        let confirmed = "remote.log.delete.on.disable=true cleanup.policy=compact";
        let elsewhere = Circumstances {
            obstacle: Some(SystemOff),
            has_tier: true,
        };
        for how in [READY, elsewhere] {
            assert_eq!(change(ON, "", how), Some(TurnedOff));
            assert_eq!(change(ON, confirmed, how), None);
        }
        let compact = "cleanup.policy=compact";
        assert_eq!(change("", compact, elsewhere), Some(Compacted));
        let both = format!("{ON} {compact}");
        assert_eq!(change(ON, &both, elsewhere), Some(Compacted));
    }

    #[test]
    fn keys_that_were_stored_without_effect_block_nothing() {
        let off = Circumstances {
            obstacle: Some(SystemOff),
            has_tier: false,
        };
        let compacted = format!("{ON} cleanup.policy=compact local.retention.ms=9");
        assert_eq!(change("", ON, off), Some(SystemOff));
        assert_eq!(change(ON, &compacted, off), None);
        assert_eq!(change(ON, "", off), None);
        let shorter = format!("{compacted} retention.ms=5");
        assert_eq!(change(&compacted, &shorter, READY), None);
        assert_eq!(change(&compacted, "cleanup.policy=compact", READY), None);

        let unfit = format!("{ON} retention.ms=5 local.retention.ms=9");
        let unrelated = format!("{unfit} segment.ms=1000");
        assert_eq!(change(&unfit, &unrelated, READY), None);
        let worse = format!("{unfit} retention.ms=4");
        assert!(change(&unfit, &worse, READY).is_some());
    }
}
