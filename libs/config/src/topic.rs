//! The typed configuration of a topic. Each field is set by its row in `keys/topic.rs`. A topic's
//! override takes precedence over the broker-wide value of the key's synonyms, which takes
//! precedence over the built-in default.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::types::BrokerId;

use super::blank::with_blank;
use super::key::{Effect, Key, Value};
use super::keys::{self, broker_key};
use super::source::Layers;
use super::table::TopicTable;
use super::tier::TopicTiering;
use super::{Config, TOPIC_KEYS};

/// `cleanup.policy`. If neither flag is set, records are kept forever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CleanupPolicy {
    pub delete: bool,
    pub compact: bool,
}

/// The codec a topic's batches are stored with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// Keeps the codec that the producer used.
    #[default]
    Producer,
    Uncompressed,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TimestampType {
    #[default]
    CreateTime,
    LogAppendTime,
}

/// When an acknowledged record is on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// Before the acknowledgement. All waiting producers share one flush (group commit).
    #[default]
    Commit,
    /// At most `ottla.durability.interval.ms` after the acknowledgement.
    Interval,
    /// When the operating system writes back its page cache, as in Kafka.
    Memory,
}

/// How much of a batch is validated before it is appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Validation {
    /// The batch header and checksum.
    #[default]
    Header,
    /// Every record, as Kafka does.
    Strict,
}

/// Determines the subject under which the schemas of a topic's records must be registered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SubjectStrategy {
    /// `TOPIC-key` or `TOPIC-value`.
    #[default]
    Topic,
    /// The record's full name.
    Record,
    /// `TOPIC-` and the record's full name.
    TopicRecord,
}

/// The value of `leader.replication.throttled.replicas` or its counterpart for followers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ThrottledReplicas {
    is_all: bool,
    /// Pairs of partition and broker id.
    listed: BTreeSet<(i32, i32)>,
}

impl ThrottledReplicas {
    pub(crate) fn parse(items: &[String]) -> ThrottledReplicas {
        let pair = |item: &String| {
            let (partition, broker) = item.split_once(':')?;
            Some((partition.trim().parse().ok()?, broker.trim().parse().ok()?))
        };
        ThrottledReplicas {
            is_all: items.iter().any(|item| item == "*"),
            listed: items.iter().filter_map(pair).collect(),
        }
    }

    pub fn contains(&self, partition: i32, broker: BrokerId) -> bool {
        self.is_all || self.listed.contains(&(partition, broker.0))
    }
}

with_blank! {
    /// A topic's effective configuration. Units are in the names; limits that may be absent are
    /// options.
    #[derive(Clone, Debug, PartialEq)]
    pub struct TopicConfig {
        pub cleanup_policy: CleanupPolicy,
        /// For some partitions, the offset up to which compaction ignores the dirty ratio.
        pub compact_to: BTreeMap<i32, i64>,
        pub compression: Compression,
        pub compression_gzip_level: i32,
        pub compression_lz4_level: i32,
        pub compression_zstd_level: i32,
        pub delete_retention_ms: i64,
        pub file_delete_delay_ms: i64,
        /// Flush after this many records. `None` disables flushing by record count.
        pub flush_messages: Option<u64>,
        /// Flush when the oldest unflushed record is this old. `None` disables flushing by age.
        pub flush_ms: Option<u64>,
        pub follower_throttled: ThrottledReplicas,
        pub leader_throttled: ThrottledReplicas,
        pub index_interval_bytes: u32,
        pub max_compaction_lag_ms: i64,
        pub max_message_bytes: u32,
        /// `None` for the key's maximum, which is no limit.
        pub max_decompressed_message_bytes: Option<u32>,
        pub message_timestamp_after_max_ms: i64,
        pub message_timestamp_before_max_ms: i64,
        pub message_timestamp_type: TimestampType,
        pub min_cleanable_dirty_ratio: f64,
        pub min_compaction_lag_ms: i64,
        pub min_insync_replicas: i32,
        pub preallocate: bool,
        /// The size limit per partition, or `None` for no limit.
        pub retention_bytes: Option<u64>,
        pub retention_ms: Option<u64>,
        pub segment_bytes: u32,
        /// Replaces `segment_bytes`, and may be below its minimum.
        pub internal_segment_bytes: Option<u32>,
        pub segment_index_bytes: u32,
        pub segment_ms: i64,
        pub unclean_leader_election: bool,
        pub durability: Durability,
        pub validation: Validation,
        pub key_schema_validation: bool,
        pub value_schema_validation: bool,
        pub key_subject_strategy: SubjectStrategy,
        pub value_subject_strategy: SubjectStrategy,
        /// The topic is being restored. Retention and compaction are suspended until the restore
        /// ends.
        pub is_being_restored: bool,
        /// The topic goes back to the source of its link, and refuses producers.
        pub is_returned: bool,
        pub state_index: bool,
        pub state_snapshot_count: i32,
        pub state_snapshot_interval_ms: i64,
        pub state_snapshot_retention_ms: i64,
        pub state_window_ms: i64,
        pub tiering: TopicTiering,
        pub table: TopicTable,
    }
}

impl Default for TopicConfig {
    /// Returns the configuration of a topic whose keys all have their built-in defaults.
    fn default() -> TopicConfig {
        TopicConfig::from_layers(&Layers::static_only(&super::StaticValues::default()))
    }
}

impl TopicConfig {
    /// The configuration of a topic with these overrides, on a broker with these dynamic configs.
    /// Without dynamic broker configs this costs one clone and one parse per override.
    pub fn effective<S: Borrow<str> + Ord>(
        topic_overrides: &BTreeMap<S, S>,
        broker_dynamic: &BTreeMap<S, S>,
        cluster_dynamic: &BTreeMap<S, S>,
        config: &Config,
    ) -> TopicConfig {
        let mut topic = if broker_dynamic.is_empty() && cluster_dynamic.is_empty() {
            config.topic_defaults.clone()
        } else {
            let layers = Layers::new(broker_dynamic, cluster_dynamic, &config.static_values);
            TopicConfig::from_layers(&layers)
        };
        for (name, text) in topic_overrides {
            // Unknown and invalid overrides were rejected when they were set. If a later version is
            // stricter, it ignores them rather than making the topic unavailable.
            let Some(key) = keys::topic_key(name.borrow()) else {
                continue;
            };
            if let (Effect::SetsTopic(set), Ok(value)) = (key.effect, key.parse(text.borrow())) {
                set(&mut topic, &value);
            }
        }
        topic
    }

    /// Returns the configuration of a topic without overrides.
    pub(super) fn from_layers(layers: &Layers<'_>) -> TopicConfig {
        let mut topic = TopicConfig::blank();
        for key in TOPIC_KEYS.iter() {
            let Effect::SetsTopic(set) = key.effect else {
                continue;
            };
            let value = broker_wide_value(key, layers);
            set(&mut topic, &value.unwrap_or_else(|| key.default_value()));
        }
        topic
    }
}

/// Returns the value that a topic or group key inherits: from its first synonym that is set, or
/// else from the first that has a default. Returns `None` if no synonym has a value.
pub(super) fn broker_wide_value(key: &Key, layers: &Layers<'_>) -> Option<Value> {
    let synonyms = || key.synonyms.iter().filter_map(|name| broker_key(name));
    let explicit = |broker: &Key| Some(scaled(layers.explicit(broker)?, broker, key));
    let default = |broker: &Key| {
        let value = broker.default_value();
        (!value.is_null()).then(|| scaled(value, broker, key))
    };
    synonyms()
        .find_map(explicit)
        .or_else(|| synonyms().find_map(default))
}

/// Returns the factor that converts the value of the broker key `name` to the unit of the key that
/// inherits it.
pub(super) fn unit_factor(name: &str) -> i64 {
    match name.rsplit('.').next() {
        Some("hours") => 3_600_000,
        Some("minutes") => 60_000,
        _ => 1,
    }
}

/// Converts an inherited value. Hours and minutes become milliseconds, and a negative value means
/// no limit. A string key inherits the first item of a list.
fn scaled(value: Value, broker: &Key, key: &Key) -> Value {
    if let (Value::List(names), super::KeyType::String) = (&value, key.key_type) {
        return Value::Text(names.first().cloned().unwrap_or_default());
    }
    let factor = unit_factor(broker.name);
    if factor == 1 {
        return value;
    }
    debug_assert_eq!(key.key_type, super::KeyType::Long);
    match value.integer() {
        negative if negative < 0 => Value::Long(-1),
        count => Value::Long(count.saturating_mul(factor)),
    }
}
