//! Dynamic configuration changes: validates changes to a topic, broker, group or client metrics
//! resource, and computes the entries to store.
//!
//! The functions are pure: they take the stored entries and return the changes, which the caller
//! submits to the controller. Each key is first validated against its definition, and then the
//! resulting configuration against the rules that involve several keys.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use super::cordon::{self, CordonError};
use super::group::{self, GroupConfigError};
use super::key::{Dynamic, Key, KeyType, ValueError, split_list};
use super::keys::{
    self, REMOVED_TOPIC_KEYS, broker_key, client_metrics_key, group_key, suggest_topic_key,
    topic_key,
};
use super::{CLIENT_METRICS_KEYS, Config, GROUP_KEYS, TopicConfig};

/// The type of the resource that is configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Topic,
    /// One broker.
    Broker,
    /// All brokers: the broker resource with the empty name.
    BrokerDefault,
    Group,
    ClientMetrics,
}

/// Operations of IncrementalAlterConfigs, with the protocol's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Set,
    Delete,
    Append,
    Subtract,
}

impl Operation {
    pub fn from_code(code: i8) -> Option<Operation> {
        match code {
            0 => Some(Operation::Set),
            1 => Some(Operation::Delete),
            2 => Some(Operation::Append),
            3 => Some(Operation::Subtract),
            _ => None,
        }
    }
}

/// One requested change.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    pub key: &'a str,
    pub operation: Operation,
    pub value: Option<&'a str>,
}

/// Why a change is refused. Where tools match on Kafka's message, it comes first.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum AlterError {
    #[error("unknown key {key}{}", hint(*suggestion))]
    UnknownKey {
        key: String,
        suggestion: Option<&'static str>,
    },
    #[error("{key} no longer exists in Kafka 4: {why}")]
    RemovedKey { key: String, why: &'static str },
    #[error("{}", problem.in_kafkas_words(key))]
    InvalidValue { key: String, problem: ValueError },
    #[error("{key} cannot be {value}: {why}")]
    UnsupportedValue {
        key: String,
        value: &'static str,
        why: &'static str,
    },
    #[error(
        "Cannot update these configs dynamically: [{key}]. The key is read-only: change it in the \
         configuration file and restart the broker"
    )]
    ReadOnly { key: String },
    #[error("{key} can be set for one broker only, not as a cluster-wide default")]
    NotADefault { key: String },
    #[error("Can't {operation} to key {key} because its type is not LIST.")]
    NotAList {
        key: String,
        operation: &'static str,
    },
    #[error("Null value not supported for : {key}")]
    NullValue { key: String },
    #[error("Null value not supported for topic configs: {key}")]
    NullInNewTopic { key: String },
    #[error("Apache Kafka does not have the key {key}, and ottla.strict.requests is set")]
    OwnKey { key: String },
    #[error("Apache Kafka does not let min.insync.replicas be set for one broker")]
    PerBroker,
    #[error("Error due to duplicate config keys")]
    DuplicateKey { key: String },
    #[error("min.compaction.lag.ms {min_ms} is above max.compaction.lag.ms {max_ms}")]
    CompactionLag { min_ms: i64, max_ms: i64 },
    #[error(transparent)]
    Group(#[from] GroupConfigError),
    #[error(transparent)]
    Cordon(#[from] CordonError),
    #[error("a controller can only uncordon directories; ask the broker itself to cordon {dir}")]
    CordonedByController { dir: String },
}

/// The key, the value and the reason for each value that cannot be set dynamically, although it is
/// accepted in existing files and topics.
const UNSUPPORTED_VALUES: &[(&str, &str, &str)] = &[(
    "compression.gzip.level",
    "0",
    "the level must be from 1 to 9, or -1 for the default",
)];

const THREAD_COUNTS: &[&str] = &[
    "background.threads",
    "log.cleaner.threads",
    "num.io.threads",
    "num.network.threads",
    "num.recovery.threads.per.data.dir",
    "num.replica.fetchers",
    "remote.log.manager.copier.thread.pool.size",
    "remote.log.manager.expiration.thread.pool.size",
    "remote.log.manager.follower.thread.pool.size",
    "remote.log.reader.threads",
];

fn hint(suggestion: Option<&'static str>) -> String {
    suggestion.map_or_else(String::new, |name| format!("; did you mean {name}?"))
}

/// The entries to store. `None` removes the key.
pub type Changes = BTreeMap<String, Option<String>>;

/// IncrementalAlterConfigs: applies the operations to the stored entries, and returns the changes
/// to store.
pub fn apply<S: Borrow<str> + Ord>(
    target: Target,
    current: &BTreeMap<S, S>,
    changes: &[Change<'_>],
    config: &Config,
) -> Result<Changes, AlterError> {
    let mut resolved = Changes::new();
    for change in changes {
        let now = current.get(change.key).map(S::borrow);
        let Some(value) = resolve(target, now, change, config)? else {
            continue;
        };
        if resolved.insert(change.key.to_owned(), value).is_some() {
            return Err(AlterError::DuplicateKey {
                key: change.key.to_owned(),
            });
        }
    }
    check_cross_key_rules(target, current, &resolved, config)?;
    Ok(resolved)
}

/// AlterConfigs, the older API: `wanted` replaces all stored entries.
pub fn replace<S: Borrow<str> + Ord>(
    target: Target,
    current: &BTreeMap<S, S>,
    wanted: &[(&str, Option<&str>)],
    config: &Config,
) -> Result<Changes, AlterError> {
    let mut resolved: Changes = current
        .keys()
        .map(|key| (key.borrow().to_owned(), None))
        .collect();
    let mut seen = std::collections::BTreeSet::new();
    for (key, value) in wanted {
        if !seen.insert(*key) {
            return Err(AlterError::DuplicateKey {
                key: (*key).to_owned(),
            });
        }
        let change = Change {
            key,
            operation: Operation::Set,
            value: *value,
        };
        if let Some(value) = resolve(target, None, &change, config)? {
            resolved.insert((*key).to_owned(), value);
        }
    }
    check_cross_key_rules(target, current, &resolved, config)?;
    Ok(resolved)
}

/// Validates the configuration of a new topic by the same rules as a change to it.
pub fn check_new_topic<'a>(
    configs: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    config: &Config,
) -> Result<BTreeMap<String, String>, AlterError> {
    let wanted: Vec<_> = configs.into_iter().collect();
    let nothing = BTreeMap::<String, String>::new();
    let changes =
        replace(Target::Topic, &nothing, &wanted, config).map_err(|error| match error {
            AlterError::NullValue { key } => AlterError::NullInNewTopic { key },
            other => other,
        })?;
    Ok(changes
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect())
}

/// Returns the value to store for a change. The outer `None` means that the key was removed from
/// Kafka, and is accepted but ignored.
fn resolve(
    target: Target,
    now: Option<&str>,
    change: &Change<'_>,
    config: &Config,
) -> Result<Option<Option<String>>, AlterError> {
    let name = change.key;
    if change.operation == Operation::Delete {
        // Any stored key can be deleted, even one that this version no longer knows.
        return Ok(Some(None));
    }
    let removed = REMOVED_TOPIC_KEYS
        .iter()
        .find(|removed| removed.name == name);
    if let Some(removed) = removed.filter(|_| target == Target::Topic) {
        if config.strict_topic_keys {
            return Err(AlterError::RemovedKey {
                key: name.to_owned(),
                why: removed.why,
            });
        }
        return Ok(None);
    }
    if target == Target::Topic && !config.has_topic_key(name) {
        let key = name.to_owned();
        return Err(AlterError::OwnKey { key });
    }
    let found = find_key(target, name);
    let wanted = || {
        change.value.ok_or_else(|| AlterError::NullValue {
            key: name.to_owned(),
        })
    };
    let is_unknown = matches!(found, Err(AlterError::UnknownKey { .. }));
    let of_brokers = matches!(target, Target::Broker | Target::BrokerDefault);
    if is_unknown && of_brokers && change.operation == Operation::Set {
        // Kafka accepts unknown broker keys because plug-ins read them. They are stored unchanged
        // and reported as sensitive.
        return Ok(Some(Some(wanted()?.to_owned())));
    }
    let key = found?;
    let wanted = wanted()?;
    if config.sasl.is_fixed(key.name) {
        let key = name.to_owned();
        return Err(AlterError::ReadOnly { key });
    }
    if of_brokers {
        refuse_placeholder(name, wanted)?;
    }
    let text = match change.operation {
        Operation::Set | Operation::Delete => wanted.trim().to_owned(),
        Operation::Append => edit_list(key, "APPEND", now, |items| {
            for item in split_list(wanted) {
                if !items.contains(&item) {
                    items.push(item);
                }
            }
        })?,
        Operation::Subtract => edit_list(key, "SUBTRACT", now, |items| {
            let gone = split_list(wanted);
            items.retain(|item| !gone.contains(item));
        })?,
    };
    check_value(key, name, &text)?;
    if of_brokers && config.strict_requests {
        check_as_kafka(target, key, name, now, &text, config)?;
    }
    if of_brokers && config.ignores_login_setting(name, &text) {
        let key = name.to_owned();
        return Err(AlterError::ReadOnly { key });
    }
    Ok(Some(Some(text)))
}

/// Refuses the changes of a broker key that Kafka refuses, although Ottla could apply them.
fn check_as_kafka(
    target: Target,
    key: &Key,
    name: &str,
    now: Option<&str>,
    text: &str,
    config: &Config,
) -> Result<(), AlterError> {
    let before = now
        .or_else(|| config.static_values.text(name))
        .or(key.default);
    let counts = [before.unwrap_or_default(), text].map(str::parse::<i64>);
    let allowed = |old: i64| (old / 2).max(1)..=old.saturating_mul(2);
    let is_large_step = matches!(counts, [Ok(old), Ok(new)] if !allowed(old).contains(&new));
    let (value, why) = match name {
        "min.insync.replicas" if target == Target::Broker => return Err(AlterError::PerBroker),
        _ if name.starts_with("ssl.") => ("a new value", "Kafka needs the prefix of a listener"),
        _ if THREAD_COUNTS.contains(&name) && is_large_step => {
            ("this count", "Kafka at most halves or doubles it at once")
        }
        _ => return Ok(()),
    };
    let key = name.to_owned();
    Err(AlterError::UnsupportedValue { key, value, why })
}

fn refuse_placeholder(name: &str, text: &str) -> Result<(), AlterError> {
    if crate::load::has_placeholder(text) {
        Err(AlterError::UnsupportedValue {
            key: name.to_owned(),
            value: "a placeholder",
            why: "placeholders for files and environment variables are allowed only in the \
                 broker's static configuration",
        })
    } else {
        Ok(())
    }
}

/// Validates a value. `name` is the key as written in the change, which may have a listener prefix.
fn check_value(key: &Key, name: &str, text: &str) -> Result<(), AlterError> {
    let value = key.parse(text);
    let unsupported = UNSUPPORTED_VALUES
        .iter()
        .find(|(known, unsupported, _)| *known == name && key.parse(unsupported) == value);
    if let Some((_, value, why)) = unsupported {
        return Err(AlterError::UnsupportedValue {
            key: name.to_owned(),
            value,
            why,
        });
    }
    match value {
        Ok(_) => Ok(()),
        Err(problem) => Err(AlterError::InvalidValue {
            key: name.to_owned(),
            problem,
        }),
    }
}

/// As in Kafka, a list that was never set starts from the key's built-in default.
fn edit_list(
    key: &Key,
    operation: &'static str,
    now: Option<&str>,
    edit: impl FnOnce(&mut Vec<String>),
) -> Result<String, AlterError> {
    if key.key_type != KeyType::List {
        return Err(AlterError::NotAList {
            key: key.name.to_owned(),
            operation,
        });
    }
    let mut items = split_list(now.or(key.default).unwrap_or_default());
    edit(&mut items);
    Ok(items.join(","))
}

/// Returns the definition of a key that may be changed on this target.
fn find_key(target: Target, name: &str) -> Result<&'static Key, AlterError> {
    let unknown = |suggestion| AlterError::UnknownKey {
        key: name.to_owned(),
        suggestion,
    };
    let names = |keys: &'static [Key]| keys.iter().map(|key| key.name);
    match target {
        Target::Topic => topic_key(name).ok_or_else(|| unknown(suggest_topic_key(name))),
        Target::Group => {
            group_key(name).ok_or_else(|| unknown(keys::suggest(name, names(GROUP_KEYS))))
        }
        Target::ClientMetrics => client_metrics_key(name)
            .ok_or_else(|| unknown(keys::suggest(name, names(CLIENT_METRICS_KEYS)))),
        Target::Broker | Target::BrokerDefault => {
            let key_name = || name.to_owned();
            let specific = keys::listener_specific(name);
            let Some(key) = broker_key(name).or(specific) else {
                let of_a_listener = name.starts_with(keys::LISTENER_PREFIX);
                return Err(match target {
                    Target::BrokerDefault if of_a_listener => {
                        AlterError::NotADefault { key: key_name() }
                    }
                    _ => unknown(keys::suggest_broker_key(name)),
                });
            };
            match key.dynamic {
                Dynamic::ReadOnly => Err(AlterError::ReadOnly { key: key_name() }),
                Dynamic::PerBroker if target == Target::BrokerDefault => {
                    Err(AlterError::NotADefault { key: key_name() })
                }
                _ => Ok(key),
            }
        }
    }
}

/// Checks the rules that involve several keys, on the resource's configuration after the changes.
fn check_cross_key_rules<S: Borrow<str> + Ord>(
    target: Target,
    current: &BTreeMap<S, S>,
    changes: &Changes,
    config: &Config,
) -> Result<(), AlterError> {
    if !matches!(target, Target::Topic | Target::Group) {
        let cordoned = changes.get(cordon::KEY).and_then(Option::as_deref);
        let cordoned = split_list(cordoned.unwrap_or_default());
        // A controller does not know the broker's directories, but it can uncordon some of them.
        if !config.replication.is_broker {
            let before = split_list(current.get(cordon::KEY).map_or("", S::borrow));
            return match cordoned.into_iter().find(|dir| !before.contains(dir)) {
                Some(dir) => Err(AlterError::CordonedByController { dir }),
                None => Ok(()),
            };
        }
        return Ok(cordon::check(&cordoned, &config.log_dirs)?);
    }
    let mut result: BTreeMap<&str, &str> = current
        .iter()
        .map(|(key, value)| (key.borrow(), value.borrow()))
        .collect();
    for (key, value) in changes {
        match value {
            Some(value) => result.insert(key, value),
            None => result.remove(key.as_str()),
        };
    }
    if target == Target::Group {
        let assignor = changes.get(group::ASSIGNOR).cloned().flatten();
        if let Some(unknown) = assignor.filter(|name| name != "sticky") {
            return Err(GroupConfigError::UnknownAssignor(unknown).into());
        }
        return Ok(group::check(result, config)?);
    }
    let nothing = BTreeMap::new();
    let topic = TopicConfig::effective(&result, &nothing, &nothing, config);
    let min_ms = topic.min_compaction_lag_ms;
    let max_ms = topic.max_compaction_lag_ms;
    if min_ms > max_ms {
        return Err(AlterError::CompactionLag { min_ms, max_ms });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
