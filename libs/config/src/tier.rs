//! The configuration of tiered storage, for a broker and for a topic.

pub mod rules;

use std::time::Duration;

use crate::{Config, TopicConfig};

/// The value of `local.retention.ms` and `local.retention.bytes` that selects the limit of the
/// whole log.
const AS_WHOLE_LOG: i64 = -2;

#[derive(Clone, Debug, Default)]
pub struct TierConfig {
    /// The value of `remote.log.storage.system.enable`; see [`Config::has_tier`].
    pub is_requested: bool,
    pub task_interval: Duration,
    pub request_timeout: Duration,
    pub fetch_max_wait_ms: i32,
    pub list_offsets_timeout: Duration,
    pub copy_bytes_per_second: Option<u64>,
    pub fetch_bytes_per_second: Option<u64>,
    pub copier_threads: usize,
    pub reader_threads: usize,
    pub pending_reads_max: usize,
    pub memory_bytes: u64,
    pub cache_bytes: u64,
    pub object_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicTiering {
    /// The value of `remote.storage.enable`.
    pub is_requested: bool,
    /// Whether the request has an effect. The replica manager sets it, because it depends on the
    /// broker and on the cluster's feature level.
    pub is_enabled: bool,
    pub is_copy_disabled: bool,
    pub deletes_on_disable: bool,
    pub(crate) local_retention_ms: i64,
    pub(crate) local_retention_bytes: i64,
    pub(crate) copy_lag_ms: i64,
    pub(crate) copy_lag_bytes: i64,
}

impl TopicTiering {
    /// Whether new records are copied to the tier.
    pub fn copies(&self) -> bool {
        self.is_enabled && !self.is_copy_disabled
    }
}

impl Config {
    /// Whether this broker runs tiered storage.
    pub fn has_tier(&self) -> bool {
        self.tier.is_requested && self.archive.url.is_some()
    }
}

impl TopicConfig {
    pub fn local_retention_ms(&self) -> Option<u64> {
        local_limit(self.tiering.local_retention_ms, self.retention_ms)
    }

    pub fn local_retention_bytes(&self) -> Option<u64> {
        local_limit(self.tiering.local_retention_bytes, self.retention_bytes)
    }

    /// Returns the age at which a segment is copied. 0 means at once.
    pub fn copy_lag_ms(&self) -> Option<u64> {
        at_most(self.tiering.copy_lag_ms, self.local_retention_ms())
    }

    /// Returns the bytes of newer records after which a segment is copied. 0 means at once.
    pub fn copy_lag_bytes(&self) -> Option<u64> {
        at_most(self.tiering.copy_lag_bytes, self.local_retention_bytes())
    }
}

/// A broker's default may exceed a topic's own limit for the whole log, so the lower one counts.
fn local_limit(value: i64, whole: Option<u64>) -> Option<u64> {
    match value {
        AS_WHOLE_LOG => whole,
        _ => at_most(value, whole),
    }
}

/// Returns the lower of two limits. A negative `value` is no limit.
fn at_most(value: i64, limit: Option<u64>) -> Option<u64> {
    u64::try_from(value).ok().into_iter().chain(limit).min()
}
