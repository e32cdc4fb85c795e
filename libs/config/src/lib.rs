//! Broker and topic configuration, derived from one row per key in `KEYS`. This crate has the typed
//! [`Config`] of a broker and [`TopicConfig`] of a topic, their sources (default < file <
//! environment < override, then the dynamic configs of the metadata log), the entries of
//! DescribeConfigs, and the validation of changes.
//!
//! Each key is defined once, in `keys/`, with its name, type, default, range, scope, description
//! and the field that it sets. A `Config` is immutable: a dynamic change creates a new one. Only
//! `load.rs` reads files and the environment, and nothing here reads a clock.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

pub mod alter;
pub mod archive;
mod blank;
mod build;
pub mod check;
pub mod client_metrics;
pub mod cordon;
pub mod describe;
pub mod disk_marks;
pub mod document;
pub mod group;
mod http_login;
pub mod java_options;
pub mod java_pattern;
mod key;
mod keys;
mod listeners;
pub mod load;
pub mod log_levels;
mod login_settings;
pub mod memory;
mod notice;
pub mod quotas;
pub mod rights;
pub mod sasl;
pub mod share;
mod source;
pub mod table;
pub mod text;
pub mod tier;
pub mod tls;
pub mod tokens;
mod topic;

pub use build::{ConfigError, ConfigErrors, Problem, parse_voter};
pub use key::{Dynamic, Effect, GrammarError, Key, KeyType, Rule, Value, ValueError};
pub use keys::{
    BROKER_KEYS, CLIENT_METRICS_KEYS, GROUP_KEYS, REMOVED_KEYS, REMOVED_TOPIC_KEYS, Removed,
    TOPIC_KEYS, broker_key, client_metrics_key, group_key, topic_key,
};
pub use listeners::{HttpListener, Listener, ListenerError, ListenerName, SecurityProtocol};
pub use notice::Notice;
pub use source::{Layers, Origin, StaticValue, StaticValues};
pub use topic::{
    CleanupPolicy, Compression, Durability, SubjectStrategy, TimestampType, TopicConfig, Validation,
};

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use ottla_coordinator::GroupLimits;
use ottla_protocol::record::RecordLimits;
use ottla_protocol::types::BrokerId;

use crate::disk_marks::DiskMarks;

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// Text on a terminal, JSON otherwise.
    #[default]
    Auto,
    Text,
    Json,
}

impl LogFormat {
    /// Parses a value of `ottla.log.format`.
    pub(crate) fn named(name: &str) -> LogFormat {
        match name {
            "text" => LogFormat::Text,
            "json" => LogFormat::Json,
            _ => LogFormat::Auto,
        }
    }
}

/// The settings for creating an internal topic that holds coordinator state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InternalTopic {
    pub partitions: i32,
    pub replication_factor: i16,
    pub segment_bytes: i32,
    /// `None` uses the same default as other topics.
    pub min_insync_replicas: Option<i32>,
}

/// The transaction settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionConfig {
    pub topic: InternalTopic,
    pub max_timeout_ms: i32,
    pub id_expiration_ms: i64,
    /// Whether partition leaders verify with the coordinator that a partition is in the
    /// transaction. This applies to clients that add partitions to a transaction themselves.
    pub verifies: bool,
}

/// A voter of the metadata quorum, with the address at which other nodes reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    pub id: BrokerId,
    pub host: String,
    pub port: u16,
}

/// The address of a controller whose node id is not known yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub host: String,
    pub port: u16,
}

/// The settings for running in a cluster: roles, the metadata quorum, and replication.
#[derive(Clone, Debug, Default)]
pub struct Replication {
    /// `process.roles`: a broker stores partitions, and a controller may vote in the metadata
    /// quorum.
    pub is_broker: bool,
    pub is_controller: bool,
    /// `controller.quorum.voters`. If empty, this node runs alone or finds the quorum through
    /// `bootstrap`.
    pub voters: Vec<Voter>,
    /// `controller.quorum.bootstrap.servers`, or empty if that lists only this node. The nodes at
    /// these addresses are taken as the voters.
    pub bootstrap: Vec<Address>,
    /// Whether this node is the only voter and lets other nodes join it.
    pub is_open: bool,
    /// Set by `ottla dev`: a new node forms its cluster without listening for an existing one.
    pub skips_listening: bool,
    /// The inter-broker listener, which replication uses.
    pub listener: Option<ListenerName>,
    /// The listener for connecting to controllers, even if this node does not bind it.
    pub controller_listener: Option<(ListenerName, SecurityProtocol)>,
    /// The time without heartbeats after which a broker is fenced and its partitions get new
    /// leaders, if the operator has set it. The default depends on the cluster's feature level.
    pub session_timeout_ms: Option<u64>,
    pub leader_rebalance: bool,
    pub leader_check_interval_seconds: u64,
    /// The number of replica fetchers for each leader: `num.replica.fetchers`, from 1 to 64.
    pub fetchers: u32,
    pub fetch_max_bytes: u64,
    pub fetch_response_max_bytes: u64,
    pub fetch_wait_max_ms: u64,
    pub lag_time_max_ms: u64,
    /// The address at which other nodes reach this node's controller listener.
    pub controller_address: Option<Address>,
    /// The controller listeners after the first that may be opened, with their advertised
    /// addresses. They serve only Kafka's administrative requests.
    pub admin_addresses: BTreeMap<ListenerName, Address>,
    /// Whether consumers are sent to a replica in their rack (KIP-392).
    pub is_rack_aware: bool,
    /// Kafka's replication throttles in bytes per second, if they are set.
    pub leader_rate: Option<u64>,
    pub follower_rate: Option<u64>,
    /// `ottla.move.max.bytes.per.second`.
    pub move_rate: u64,
    /// Whether `ottla.balance` is `continuous`.
    pub balances: bool,
    pub balance_offline_ms: u64,
}

/// The `log.cleaner.*` keys.
#[derive(Clone, Debug, Default)]
pub struct CleanerConfig {
    pub enable: bool,
    pub threads: i32,
    pub backoff_ms: u64,
    pub dedupe_buffer_size: usize,
    pub io_buffer_load_factor: f64,
    pub io_buffer_size: usize,
    pub io_max_bytes_per_second: f64,
}

/// The limits on client connections.
#[derive(Clone, Debug, Default)]
pub struct ConnectionLimits {
    pub in_all: u32,
    pub per_ip: u32,
    pub per_ip_overrides: BTreeMap<IpAddr, u32>,
    /// The maximum number of new connections per second.
    pub creation_rate: u32,
}

/// The settings for metrics, traces and client metrics.
#[derive(Clone, Debug, Default)]
pub struct MonitoringConfig {
    /// The maximum number of groups that `/metrics` reports individually.
    pub metrics_group_limit: usize,
    pub metrics_partition_limit: usize,
    pub telemetry_max_bytes: i32,
    /// The full URL to which spans are posted.
    pub traces_endpoint: Option<String>,
    pub traces_sample_ratio: f64,
}

/// The settings for writing appends to the disk of each log directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskWrites {
    /// The maximum unflushed bytes before producers are slowed down. `None` derives it from the
    /// memory size.
    pub dirty_max_bytes: Option<u64>,
    /// The maximum size of the write-ahead journal. 0 disables the journal.
    pub journal_bytes: u64,
    /// The minimum time between the starts of two journal commits.
    pub journal_interval_ms: u64,
}

blank::with_blank! {
    /// The broker's typed configuration. Fields are named after their keys. Where Kafka uses -1 for
    /// "no limit", the field is an `Option`.
    #[derive(Clone, Debug)]
    pub struct Config {
        pub node_id: i32,
        /// The id for a new cluster. `None` keeps the id on disk, or generates one.
        pub cluster_id: Option<String>,
        /// Addresses on which Kafka clients are served. A port of 0 lets the system choose.
        pub listeners: Vec<Listener>,
        /// The addresses in Metadata responses, one per name in `listeners`. Port 0 stands for the
        /// bound port.
        pub advertised_listeners: Vec<Listener>,
        /// The listeners named in `controller.listener.names`. Other voters connect to the first
        /// one.
        pub controller_listeners: Vec<Listener>,
        pub replication: Replication,
        pub tls: tls::TlsConfig,
        pub sasl: sasl::Sasl,
        pub http_listeners: Vec<HttpListener>,
        pub registry_listeners: Vec<HttpListener>,
        pub http_hosts: Vec<String>,
        pub http_anonymous: bool,
        pub topics_file: Option<PathBuf>,
        pub log_dirs: Vec<PathBuf>,
        /// The entries of `log_dirs` that get no new partitions, or `*` for all.
        pub cordoned_log_dirs: Vec<String>,
        /// The total rate limit for replica moves between log directories.
        pub alter_log_dirs_bytes_per_second: u64,
        /// The free disk space thresholds for warning and for rejecting records.
        pub disk_marks: DiskMarks,
        /// `metadata.log.dir`; `None`: the first of `log_dirs`.
        pub metadata_log_dir: Option<PathBuf>,
        pub broker_rack: Option<String>,

        pub num_partitions: i32,
        pub group_limits: GroupLimits,
        /// Whether the consumer group protocol (KIP-848) is enabled.
        pub consumer_groups: bool,
        /// Whether the streams group protocol (KIP-1071) is enabled.
        pub streams_groups: bool,
        pub offsets_topic: InternalTopic,
        pub transactions: TransactionConfig,
        pub share: share::ShareBrokerConfig,
        pub quotas: quotas::QuotaConfig,
        pub tokens: tokens::TokenConfig,
        pub archive: archive::ArchiveConfig,
        pub tier: tier::TierConfig,
        pub table: table::TableConfig,
        pub default_replication_factor: i32,
        pub auto_create_topics: bool,
        pub delete_topics: bool,
        /// `ottla.deleted.topics.retention.ms`.
        pub deleted_topics_retention_ms: i64,
        /// Reject topic keys that were removed in Kafka 4, as Kafka 4 does, instead of accepting
        /// them with a warning.
        pub strict_topic_keys: bool,
        /// Refuse the requests that a default Kafka refuses and Ottla would serve.
        pub strict_requests: bool,
        /// Set by `ottla dev --memory`: the registry undeletes its topic when it is next used,
        /// because test suites clean up by deleting all topics.
        pub undeletes_schemas: bool,
        /// Set by `ottla dev` until it has stored its users and its seed. Meanwhile only the
        /// inter-broker listener accepts connections, and those of clients wait.
        pub holds_clients: std::sync::Arc<std::sync::atomic::AtomicBool>,
        /// The defaults for the keys that a topic does not override, before dynamic broker configs
        /// are applied.
        pub topic_defaults: TopicConfig,

        pub memory: memory::Memory,
        pub socket_request_max_bytes: u32,
        /// `None` keeps the operating system's default.
        pub socket_send_buffer_bytes: Option<u32>,
        pub socket_receive_buffer_bytes: Option<u32>,
        pub socket_listen_backlog_size: u32,
        /// `None`: idle connections are never closed.
        pub connections_max_idle_ms: Option<u64>,
        pub slow_sender_timeout_ms: u64,
        pub slow_reader_timeout_ms: u64,
        pub max_connections: ConnectionLimits,
        /// The limit on the bytes of requests that are being received or validated.
        pub queued_max_request_bytes: Option<u64>,
        pub fetch_max_bytes: u32,
        pub fetch_session_cache_slots: usize,
        pub max_request_partition_size_limit: u32,
        pub producer_id_expiration_ms: i64,

        pub num_recovery_threads_per_data_dir: usize,
        pub log_flush_offset_checkpoint_interval_ms: u64,
        pub log_retention_check_interval_ms: u64,
        pub log_cleaner: CleanerConfig,
        pub high_watermark_checkpoint_interval_ms: u64,

        /// The number of data-path threads, or 0 for one per core.
        pub worker_threads: usize,
        /// Threads for fsync, cold reads and recovery.
        pub io_threads: usize,
        /// The memory budget for caching recent batches, over all partitions.
        pub tail_memory_bytes: u64,
        /// The maximum number of open segment files. 0 derives it from the process's file
        /// descriptor limit.
        pub max_open_files: usize,
        pub disk_writes: DiskWrites,
        /// `ottla.decompression.max.bytes` and `.ratio`: how far a batch may expand.
        pub record_limits: RecordLimits,
        /// How long a write of durability class `interval` may stay unflushed.
        pub durability_interval_ms: u64,
        pub state_memory_bytes: usize,
        /// The period within which all sealed segments are reread and verified. `None` disables
        /// scrubbing.
        pub scrub_interval: Option<std::time::Duration>,
        pub scrub_max_bytes_per_second: f64,

        pub log_format: LogFormat,
        /// A level, or levels per module as in `info,ottla_broker::net=debug`.
        pub log_level: String,
        pub monitoring: MonitoringConfig,
        pub rights: rights::Rights,

        /// The static values with their origins, which DescribeConfigs reports as the static layer.
        pub static_values: StaticValues,
    }
}

impl Config {
    /// Returns the directory of the metadata log and of the internal topics' state stores.
    pub fn metadata_dir(&self) -> Option<&PathBuf> {
        self.metadata_log_dir
            .as_ref()
            .or_else(|| self.log_dirs.first())
    }

    pub fn inter_broker_listener(&self) -> Option<&Listener> {
        let name = self.replication.listener.as_ref()?;
        self.listeners.iter().find(|one| one.name == *name)
    }

    pub fn is_controller_listener(&self, name: &ListenerName) -> bool {
        self.controller_listeners
            .iter()
            .any(|one| one.name == *name)
    }

    /// Returns true if the cluster has other nodes, or if other nodes may join.
    pub fn is_clustered(&self) -> bool {
        let own = BrokerId(self.node_id);
        let others = self.replication.voters.iter().any(|voter| voter.id != own);
        others || !self.replication.bootstrap.is_empty() || self.replication.is_open
    }

    /// Builds a configuration from overrides and the built-in defaults, for tests and embedding.
    pub fn from_pairs<'a>(
        pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Config, ConfigErrors> {
        let mut values = StaticValues::default();
        for (name, text) in pairs {
            values.set(name, text, Origin::Override);
        }
        build::build(values, &build::BuildOptions::default()).map(|(config, _)| config)
    }

    /// Returns this configuration with the dynamic configs of the metadata log applied. Read-only
    /// keys, and keys whose dynamic value no longer parses, keep their static value.
    pub fn with_dynamic<S: Borrow<str> + Ord>(
        &self,
        broker_dynamic: &BTreeMap<S, S>,
        cluster_dynamic: &BTreeMap<S, S>,
    ) -> Config {
        let mut config = self.clone();
        let layers = Layers::new(broker_dynamic, cluster_dynamic, &self.static_values);
        for key in keys::all_broker_keys().filter(|key| !key.is_read_only()) {
            if let (Effect::Sets(set), Some(value)) = (key.effect, layers.typed(key)) {
                set(&mut config, &value);
            }
        }
        config.topic_defaults = TopicConfig::from_layers(&layers);
        config.tls = tls::TlsConfig::new(self, &layers);
        config
    }
}

impl Default for Config {
    fn default() -> Config {
        Config::from_pairs([]).expect("the defaults are valid")
    }
}

fn clamp_to_brokers(wanted: i32, brokers: usize) -> i32 {
    wanted.min(i32::try_from(brokers.max(1)).unwrap_or(i32::MAX))
}

#[cfg(test)]
mod tests;
