//! `KEYS`: all configuration keys, one row each, in one table per area. This module combines the
//! tables, looks keys up by name, knows the keys that Kafka removed, and suggests corrections for
//! unknown keys.
//!
//! Tests check these invariants: names are unique per resource, every row declares its effect,
//! every synonym is a broker key, and every default satisfies its key's rule.

mod archive;
mod controller;
mod groups;
mod log;
mod network;
mod other;
mod own;
mod quota;
mod removed;
mod replication;
mod security;
mod table;
mod table_catalog;
mod tiering;
mod topic;
mod topics;
mod transactions;

pub(super) use removed::why_removed;
pub use removed::{REMOVED_KEYS, REMOVED_TOPIC_KEYS, Removed};
pub use topic::{CLIENT_METRICS_KEYS, GROUP_KEYS, TOPIC_KEYS};

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::LazyLock;

use super::key::{Effect, Key, row};
use super::notice::Notice;
use super::source::Origin;

/// All broker keys by area. The titles are the section headings of the reference page.
pub const BROKER_KEYS: &[(&str, &[Key])] = &[
    ("Ottla-specific", own::KEYS),
    ("Archive", archive::KEYS),
    ("Tables", table::KEYS),
    ("Another catalog for tables", table_catalog::KEYS),
    ("Listeners, connections and requests", network::KEYS),
    ("Identity and metadata", controller::KEYS),
    ("Topics", topics::KEYS),
    ("Logs", log::KEYS),
    ("Replication", replication::KEYS),
    ("Groups and their offsets", groups::KEYS),
    ("Transactions", transactions::KEYS),
    ("Authorization and delegation tokens", security::KEYS),
    ("SASL", security::SASL_KEYS),
    ("TLS", security::SSL_KEYS),
    ("Quotas", quota::KEYS),
    ("Tiered storage", tiering::KEYS),
    ("Metrics and plug-ins", other::KEYS),
];

/// The reasons why keys have no effect. Each one completes the phrase "has no effect: …".
mod why {
    pub(super) const JAVA: &str = "it configures a Java class, and Ottla does not run in a JVM";
    pub(super) const PEERS: &str = "communication between brokers uses built-in timeouts and sizes";
    pub(super) const WINDOWS: &str = "replication throttles use a token bucket instead of windows";
    pub(super) const SHUTDOWN: &str = "a broker always transfers leadership before it stops";
    pub(super) const VOTERS: &str =
        "the nodes listed in controller.quorum.voters join automatically";
    pub(super) const FAILED_DIRS: &str = "a broker keeps running when a log directory fails";
    pub(super) const COMMITS: &str =
        "an offset commit waits for the replicas for as long as its client waits";
    pub(super) const LINGER: &str =
        "the coordinator appends immediately, and disk syncs are batched";
    pub(super) const BUFFERS: &str = "Ottla has no buffer that this key would size";
    pub(super) const EXPIRY: &str = "the broker checks for expired offsets every ten minutes";
    pub(super) const OFFSETS_CODEC: &str = "group and offset records are not compressed";
    pub(super) const ONE_ASSIGNOR: &str = "the default is the only assignor for this group type";
    pub(super) const SHARE_SNAPSHOTS: &str =
        "all share partitions of a coordinator get a snapshot together, after 10,000 records";
    pub(super) const TRANSACTION_WAITS: &str =
        "the partition leader waits for the coordinator's response instead of retrying";
    pub(super) const TRANSACTION_TIMERS: &str = "each transaction has its own timer";
    pub(super) const TRANSACTION_EXPIRY: &str =
        "the broker checks for expired transactional ids once an hour";
    pub(super) const TRANSACTION_LOADING: &str = "the log is always read in chunks of one megabyte";
    pub(super) const TWO_PHASE_COMMIT: &str = "two-phase commit is not supported yet";
    pub(super) const NEW_NAMES: &str =
        "a new certificate is always allowed to have different names";
    pub(super) const STORE_TYPE: &str = "the format is detected from the file's content";
    pub(super) const TLS_VERSION: &str = "the newest of ssl.enabled.protocols is preferred";
    pub(super) const LOGIN_CLASSES: &str =
        "Kafka's standard classes are built in, and a SASL listener rejects other classes";
    pub(super) const TICKETS: &str =
        "tickets from a keytab are renewed after half of their lifetime, without kinit";
    pub(super) const LOGIN_CODE: &str =
        "only Java's and Kafka's own are accepted, where another would change logins";
    pub(super) const ASSERTIONS: &str = "a broker obtains its token with a client id and secret";
    pub(super) const SCOPES: &str = "authorization uses a token's subject, not its scope";
    pub(super) const PROVIDER: &str = "requests to the identity provider use built-in timing";
    pub(super) const TIER_FOLLOWERS: &str =
        "a new follower always starts at the leader's local log start offset";
    pub(super) const TIER_INDEXES: &str =
        "the indexes of the remote tier are cached in memory, within ottla.tier.memory.bytes";
    pub(super) const TIER_QUOTAS: &str =
        "the quotas of the remote tier are not measured in windows";
    pub(super) const TIER_THREADS: &str = "one task schedules the work of the remote tier, and its requests use the threads of \
         remote.log.manager.copier.thread.pool.size";
    pub(super) const THREADS: &str =
        "threads are sized by ottla.worker.threads and ottla.io.threads";
    pub(super) const PURGATORY: &str = "delayed requests are removed as soon as they complete";
    pub(super) const RAFT: &str = "the metadata log uses built-in timeouts and sizes";
    pub(super) const METRICS: &str = "metrics are served at /metrics and not sampled in windows";
    pub(super) const JITTER: &str = "segment roll jitter is not supported yet";
    pub(super) const CHECKPOINTS: &str =
        "log start offsets are written together with the recovery points";
    pub(super) const NO_WARMUP: &str = "the sticky assignor makes no warm-up tasks";
    pub(super) const NO_OFFLOAD: &str = "an assignment is computed within its heartbeat";
}

/// Defines a topic or group key whose default for all topics or groups is the broker key
/// `broker_name`. The new key has that key's type, default, rule and description, and has no effect
/// if that key has none.
const fn inherited(name: &'static str, broker_name: &str) -> Key {
    let broker = find_at_compile_time(broker_name);
    let mut key = row(name, broker.key_type, broker.default, broker.doc);
    key.rule = broker.rule;
    key.synonyms = std::slice::from_ref(&broker.name);
    if let Effect::Nothing(_) = broker.effect {
        key.effect = broker.effect;
    }
    key
}

/// Like [`broker_key`], for use in the tables. An unknown name is a compile error.
const fn find_at_compile_time(name: &str) -> &'static Key {
    let mut tables = BROKER_KEYS;
    while let [(_, table), other_tables @ ..] = tables {
        let mut keys = *table;
        while let [key, other_keys @ ..] = keys {
            // `==` on strings is not available in a const function.
            if key.name.eq_ignore_ascii_case(name) {
                return key;
            }
            keys = other_keys;
        }
        tables = other_tables;
    }
    panic!("a synonym must be a broker key");
}

pub(super) fn all_broker_keys() -> impl Iterator<Item = &'static Key> {
    BROKER_KEYS.iter().flat_map(|(_, table)| table.iter())
}

type Index = BTreeMap<&'static str, &'static Key>;

fn index_of(keys: impl Iterator<Item = &'static Key>) -> Index {
    keys.map(|key| (key.name, key)).collect()
}

pub fn broker_key(name: &str) -> Option<&'static Key> {
    static INDEX: LazyLock<Index> = LazyLock::new(|| index_of(all_broker_keys()));
    INDEX.get(name).copied()
}

pub fn topic_key(name: &str) -> Option<&'static Key> {
    static INDEX: LazyLock<Index> = LazyLock::new(|| index_of(TOPIC_KEYS.iter()));
    INDEX.get(name).copied()
}

/// Returns the topic key for which the broker key `name` provides the default.
pub(super) fn inheriting_topic_key(name: &str) -> Option<&'static Key> {
    TOPIC_KEYS.iter().find(|key| key.synonyms.contains(&name))
}

/// Returns the definition of a broker key, or of the key that a listener-specific name overrides.
pub(super) fn broker_or_listener_key(name: &str) -> Option<&'static Key> {
    broker_key(name).or_else(|| listener_specific(name))
}

pub fn group_key(name: &str) -> Option<&'static Key> {
    GROUP_KEYS.iter().find(|key| key.name == name)
}

pub fn client_metrics_key(name: &str) -> Option<&'static Key> {
    CLIENT_METRICS_KEYS.iter().find(|key| key.name == name)
}

pub(super) const LISTENER_PREFIX: &str = "listener.name.";

/// Returns the broker key that a listener-specific key overrides, such as
/// `listener.name.internal.ssl.keystore.location` or
/// `listener.name.internal.plain.sasl.jaas.config`.
pub(super) fn listener_specific(name: &str) -> Option<&'static Key> {
    let rest = name.strip_prefix(LISTENER_PREFIX)?;
    let (_listener, rest) = rest.split_once('.')?;
    broker_key(rest).or_else(|| {
        rest.split_once('.')
            .and_then(|(_mechanism, key)| broker_key(key))
    })
}

/// Prefixes whose keys belong to a plug-in that Kafka would load.
const PLUGIN_PREFIXES: &[&str] = &["rlmm.config.", "rsm.config.", "config.providers."];

fn is_plugin_key(name: &str) -> bool {
    let mut prefixes = PLUGIN_PREFIXES.iter();
    prefixes.any(|prefix| name.starts_with(prefix))
}

/// Returns true if `name` is a current or removed broker key, a listener-specific key, or a
/// plug-in's key.
pub(super) fn is_broker_setting(name: &str) -> bool {
    broker_or_listener_key(name).is_some() || why_removed(name).is_some() || is_plugin_key(name)
}

/// Returns the notice for a key that is not in a broker table. Returns `None` for a plug-in's key
/// or a listener-specific key that has an effect.
pub(super) fn unknown_key_notice(name: &str, origin: &Origin) -> Option<Notice> {
    let key = name.to_owned();
    let origin = origin.clone();
    if let Some(why) = why_removed(name) {
        return Some(Notice::RemovedKey { key, origin, why });
    }
    if let Some(known) = listener_specific(name) {
        let why = known.why_without_effect()?;
        return Some(Notice::WithoutEffect {
            key: known.name,
            origin,
            why,
        });
    }
    if is_plugin_key(name) {
        return None;
    }
    Some(Notice::UnknownKey {
        key,
        origin,
        suggestion: suggest_broker_key(name),
    })
}

/// Suggests the broker key that was most likely intended by `name`.
pub(super) fn suggest_broker_key(name: &str) -> Option<&'static str> {
    if let Some(key) = topic_key(name) {
        return key.synonyms.first().copied();
    }
    suggest(name, all_broker_keys().map(|key| key.name))
}

pub(super) fn suggest_topic_key(name: &str) -> Option<&'static str> {
    let of_broker_key = inheriting_topic_key(name).map(|key| key.name);
    of_broker_key.or_else(|| suggest(name, TOPIC_KEYS.iter().map(|key| key.name)))
}

/// Returns the closest of `names`, if the edit distance is at most a third of the longer name's
/// length.
pub(super) fn suggest(
    name: &str,
    names: impl Iterator<Item = &'static str>,
) -> Option<&'static str> {
    let lower = name.to_ascii_lowercase().replace(['_', '-'], ".");
    names
        .map(|known| (strsim::damerau_levenshtein(&lower, known), known))
        .filter(|(distance, known)| distance * 3 <= known.len().max(lower.len()))
        .min()
        .map(|(_, known)| known)
}

/// Parses one entry of `max.connections.per.ip.overrides`: an address and its limit.
pub(super) fn parse_connection_override(entry: &str) -> Option<(IpAddr, u32)> {
    let (address, limit) = entry.rsplit_once(':')?;
    let address = address.trim().trim_start_matches('[').trim_end_matches(']');
    let address: IpAddr = address.parse().ok()?;
    Some((address.to_canonical(), limit.trim().parse().ok()?))
}

/// Explains what Ottla does instead of loading a Java class.
pub(super) fn java_class_meaning(class: &str) -> &'static str {
    match class.rsplit('.').next().unwrap_or(class) {
        "RackAwareReplicaSelector" => {
            "Ottla does not support fetching from the nearest replica; consumers read from \
             leaders only"
        }
        "OAuthBearerValidatorCallbackHandler" | "OAuthBearerLoginCallbackHandler" => {
            "its functionality is built in"
        }
        "JmxReporter" => "Ottla has no JMX; metrics are served over HTTP at /metrics",
        "DefaultKafkaPrincipalBuilder" => "its behavior is the default",
        _ => "Ottla cannot load Java classes, so this one is ignored",
    }
}

/// Returns a warning for a setting that risks data loss or weakens security. Used by
/// `ottla config check` and logged at startup.
pub(super) fn danger_of(name: &str, value: &str) -> Option<&'static str> {
    match (name, value.to_ascii_lowercase().as_str()) {
        ("unclean.leader.election.enable", "true") => Some(
            "a replica that lacks acknowledged records may become leader, and those records \
                 are then lost",
        ),
        ("ottla.durability", "memory") => {
            Some("acknowledged records that are not on disk yet are lost in a power failure")
        }
        ("allow.everyone.if.no.acl.found", "true") => {
            Some("any user may access a resource that has no ACL")
        }
        _ => None,
    }
}
