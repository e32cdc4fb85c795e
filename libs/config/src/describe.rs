//! DescribeConfigs: every key of a resource with its value, the value's source, and its synonyms in
//! order of precedence.
//!
//! Sources and synonyms follow Kafka's rules, because tools depend on them: a topic's value is
//! `DynamicTopic` only if it was set on the topic itself. There is one deliberate difference: a
//! topic value that comes from `log.retention.hours` in the file is reported with that source,
//! whereas Kafka reports it as a default.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use super::key::{Key, KeyType, Value};
use super::keys::{self, broker_key};
use super::source::{Layers, Origin, StaticValue, StaticValues};
use super::topic::broker_wide_value;
use super::{CLIENT_METRICS_KEYS, Config, GROUP_KEYS, TOPIC_KEYS};

/// The source of a value, with the protocol's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum ConfigSource {
    DynamicTopic = 1,
    DynamicBroker = 2,
    DynamicDefaultBroker = 3,
    StaticBroker = 4,
    Default = 5,
    DynamicBrokerLogger = 6,
    DynamicClientMetrics = 7,
    DynamicGroup = 8,
}

/// One source a value could come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synonym {
    pub name: String,
    /// `None` for secrets.
    pub value: Option<String>,
    pub source: ConfigSource,
}

impl Synonym {
    fn new(name: &str, value: Option<String>, source: ConfigSource) -> Synonym {
        let name = name.to_owned();
        Synonym {
            name,
            value,
            source,
        }
    }

    /// Returns the synonym for the value `text` that `source` gives to `key`.
    fn of(key: &Key, text: &str, source: ConfigSource) -> Synonym {
        Synonym::new(key.name, display_value(key, text), source)
    }
}

/// One entry of a DescribeConfigs response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    pub name: String,
    /// `None` if the value is null or sensitive.
    pub value: Option<String>,
    pub source: ConfigSource,
    pub read_only: bool,
    pub sensitive: bool,
    /// Sorted by precedence, highest first. Includes the effective value.
    pub synonyms: Vec<Synonym>,
    /// `None` for an unknown key. Its value may be a secret and is not shown.
    pub key_type: Option<KeyType>,
    /// Empty for keys that are not in the key tables.
    pub doc: &'static str,
}

impl ConfigEntry {
    /// Returns the protocol's code for the type, or 0 if the type is unknown.
    pub fn type_code(&self) -> i8 {
        self.key_type.map_or(0, |key_type| key_type as i8)
    }
}

impl Config {
    /// Returns false for the topic keys that Kafka lacks, if clients may neither see nor set them.
    pub(crate) fn has_topic_key(&self, name: &str) -> bool {
        !self.strict_requests || !(name.starts_with("ottla.") || name.starts_with("confluent."))
    }
}

/// Describes one broker from its own dynamic configs, the cluster-wide defaults, and its static
/// configuration.
pub fn describe_broker<S: Borrow<str> + Ord>(
    broker_dynamic: &BTreeMap<S, S>,
    cluster_dynamic: &BTreeMap<S, S>,
    config: &Config,
) -> Vec<ConfigEntry> {
    let layers = Layers::new(broker_dynamic, cluster_dynamic, &config.static_values);
    let is_set = |key: &Key| !set_synonyms(key, &layers).is_empty();
    let known = keys::all_broker_keys()
        .filter(|key| !key.listed_when_set || is_set(key))
        .map(|key| broker_entry(key, &layers));
    let in_file = config.static_values.iter().map(|(name, _)| name);
    let in_file = in_file.filter(|name| keys::why_removed(name).is_none());
    let dynamic = broker_dynamic.keys().chain(cluster_dynamic.keys());
    let others: BTreeSet<&str> = in_file
        .chain(dynamic.map(Borrow::borrow))
        .filter(|name| broker_key(name).is_none())
        .collect();
    let others = others.into_iter().map(|name| unlisted_entry(name, &layers));
    known.chain(others).collect()
}

/// Describes the cluster-wide broker defaults. Only keys that are set are listed.
pub fn describe_broker_defaults<S: Borrow<str> + Ord>(
    cluster_dynamic: &BTreeMap<S, S>,
) -> Vec<ConfigEntry> {
    let file = StaticValues::default();
    let nothing = BTreeMap::<S, S>::new();
    let layers = Layers::new(&nothing, cluster_dynamic, &file);
    let set = cluster_dynamic.iter();
    set.map(|(name, text)| {
        let Some(key) = broker_key(name.borrow()) else {
            let mut entry = unlisted_entry(name.borrow(), &layers);
            entry.synonyms.truncate(1);
            return entry;
        };
        let synonym = Synonym::of(key, text.borrow(), ConfigSource::DynamicDefaultBroker);
        entry(key, synonym.value.clone(), vec![synonym])
    })
    .collect()
}

pub fn describe_topic<S: Borrow<str> + Ord>(
    topic_overrides: &BTreeMap<S, S>,
    broker_dynamic: &BTreeMap<S, S>,
    cluster_dynamic: &BTreeMap<S, S>,
    config: &Config,
) -> Vec<ConfigEntry> {
    let layers = Layers::new(broker_dynamic, cluster_dynamic, &config.static_values);
    let set = |name: &str| topic_overrides.get(name).map(S::borrow);
    let source = ConfigSource::DynamicTopic;
    TOPIC_KEYS
        .iter()
        .filter(|key| !key.listed_when_set || set(key.name).is_some())
        .filter(|key| config.has_topic_key(key.name))
        .map(|key| inheriting_entry(key, set(key.name), source, &layers))
        .collect()
}

pub fn describe_group<S: Borrow<str> + Ord>(
    group_overrides: &BTreeMap<S, S>,
    broker_dynamic: &BTreeMap<S, S>,
    cluster_dynamic: &BTreeMap<S, S>,
    config: &Config,
) -> Vec<ConfigEntry> {
    let layers = Layers::new(broker_dynamic, cluster_dynamic, &config.static_values);
    let set = |name: &str| group_overrides.get(name).map(S::borrow);
    let source = ConfigSource::DynamicGroup;
    let describe = |key: &'static Key| {
        let mut entry = inheriting_entry(key, set(key.name), source, &layers);
        if key.synonyms.is_empty() {
            // A group key without a corresponding broker key lists its own default as a synonym.
            let value = key.default.map(str::to_owned);
            let default = Synonym::new(key.name, value, ConfigSource::Default);
            entry.synonyms.push(default);
        }
        entry
    };
    let is_listed = |key: &&Key| !key.listed_when_set || set(key.name).is_some();
    GROUP_KEYS.iter().filter(is_listed).map(describe).collect()
}

pub fn describe_client_metrics<S: Borrow<str> + Ord>(
    overrides: &BTreeMap<S, S>,
) -> Vec<ConfigEntry> {
    let describe = |key: &'static Key| {
        let set = overrides.get(key.name).map(S::borrow);
        let synonym = set.map(|text| Synonym::of(key, text, ConfigSource::DynamicClientMetrics));
        let value = set
            .or(key.default)
            .and_then(|text| display_value(key, text));
        entry(key, value, synonym.into_iter().collect())
    };
    CLIENT_METRICS_KEYS.iter().map(describe).collect()
}

fn broker_entry(key: &'static Key, layers: &Layers<'_>) -> ConfigEntry {
    // Some settings exist in several units: `log.retention.ms`, `.minutes` and `.hours`.
    let topic_key = keys::inheriting_topic_key(key.name);
    let own_name = [key.name];
    let names = topic_key.map_or(&own_name[..], |topic| topic.synonyms);
    let mut synonyms = synonyms_of_all(names, layers);
    // A value that is set only through a key with another unit is not this key's value.
    let own = synonyms.iter().position(|synonym| synonym.name == key.name);
    synonyms.drain(..own.unwrap_or(synonyms.len()));
    let value = synonyms.first().and_then(|synonym| synonym.value.clone());
    let mut entry = entry(key, value, synonyms);
    entry.read_only = key.is_read_only();
    entry
}

/// Describes a topic or group key: its own value first, then the values of its synonyms.
fn inheriting_entry(
    key: &'static Key,
    set: Option<&str>,
    source_when_set: ConfigSource,
    layers: &Layers<'_>,
) -> ConfigEntry {
    let mut synonyms = synonyms_of_all(key.synonyms, layers);
    // Omit the default of a key with another unit, because this key's own default is equivalent.
    let has_same_unit = |synonym: &Synonym| key.synonyms.first() == Some(&synonym.name.as_str());
    if !synonyms.iter().any(has_same_unit) {
        synonyms.retain(|synonym| synonym.source != ConfigSource::Default);
    }
    if let Some(text) = set {
        synonyms.insert(0, Synonym::of(key, text, source_when_set));
    }
    let value = match set {
        Some(text) => display_value(key, text),
        None => broker_wide_value(key, layers)
            .map(|value| value.to_string())
            .or_else(|| key.default.map(str::to_owned)),
    };
    entry(key, value, synonyms)
}

/// Returns the sources other than defaults that give a broker key a value, highest precedence
/// first.
fn set_synonyms(key: &Key, layers: &Layers<'_>) -> Vec<Synonym> {
    let in_file = static_value(key, layers).filter(|value| value.origin != Origin::Default);
    let in_file = in_file.map(|value| value.text.as_str());
    let texts = texts_by_source(key.name, in_file, layers);
    texts
        .map(|(text, source)| Synonym::of(key, text, source))
        .collect()
}

/// Returns the dynamic values of the key `name`, followed by `in_file`, each with its source.
fn texts_by_source<'a>(
    name: &str,
    in_file: Option<&'a str>,
    layers: &Layers<'a>,
) -> impl Iterator<Item = (&'a str, ConfigSource)> {
    let broker = layers.broker_dynamic(name);
    let cluster = layers.cluster_dynamic(name);
    let all = [
        broker.zip(Some(ConfigSource::DynamicBroker)),
        cluster.zip(Some(ConfigSource::DynamicDefaultBroker)),
        in_file.zip(Some(ConfigSource::StaticBroker)),
    ];
    all.into_iter().flatten()
}

/// Returns a broker key's static value. An empty value for a key without a default is null, and a
/// null value is not listed as a source.
fn static_value<'a>(key: &Key, layers: &Layers<'a>) -> Option<&'a StaticValue> {
    let value = layers.static_values().get(key.name);
    value.filter(|value| key.default.is_some() || !value.text.trim().is_empty())
}

/// Returns all sources that give one of the broker keys `names` a value, including the defaults,
/// highest precedence first.
fn synonyms_of_all(names: &[&str], layers: &Layers<'_>) -> Vec<Synonym> {
    let mut synonyms = Vec::new();
    for name in names {
        let key = broker_key(name).expect("a synonym is a broker key");
        synonyms.extend(set_synonyms(key, layers));
        let of_product = static_value(key, layers).filter(|value| value.origin == Origin::Default);
        let default = of_product.map(|value| value.text.as_str()).or(key.default);
        synonyms.extend(default.map(|text| Synonym::of(key, text, ConfigSource::Default)));
    }
    sort_by_precedence(&mut synonyms);
    synonyms
}

/// Sorts by source. The sort is stable, so the order of units within a source is preserved.
fn sort_by_precedence(synonyms: &mut [Synonym]) {
    synonyms.sort_by_key(|synonym| synonym.source as i8);
}

fn effective_source(synonyms: &[Synonym]) -> ConfigSource {
    synonyms
        .first()
        .map_or(ConfigSource::Default, |synonym| synonym.source)
}

/// Builds a writable entry. Only broker keys can be read-only.
fn entry(key: &'static Key, value: Option<String>, synonyms: Vec<Synonym>) -> ConfigEntry {
    ConfigEntry {
        name: key.name.to_owned(),
        value,
        source: effective_source(&synonyms),
        read_only: false,
        sensitive: key.is_sensitive(),
        synonyms,
        key_type: Some(key.key_type),
        doc: key.doc,
    }
}

/// Describes a name that is not in the key tables: a listener-specific key, or an unknown key whose
/// value may be a secret.
fn unlisted_entry(name: &str, layers: &Layers<'_>) -> ConfigEntry {
    let general = keys::listener_specific(name);
    let mut synonyms = Vec::new();
    for (text, source) in texts_by_source(name, layers.static_values().text(name), layers) {
        let value = general.and_then(|key| display_value(key, text));
        synonyms.push(Synonym::new(name, value, source));
    }
    if let Some(key) = general {
        synonyms.extend(synonyms_of_all(&[key.name], layers));
        sort_by_precedence(&mut synonyms);
    }
    ConfigEntry {
        name: name.to_owned(),
        value: synonyms.first().and_then(|synonym| synonym.value.clone()),
        source: effective_source(&synonyms),
        read_only: true,
        sensitive: general.is_none_or(Key::is_sensitive),
        synonyms,
        key_type: general.map(|key| key.key_type),
        doc: "",
    }
}

/// Formats a value as Kafka does. Returns `None` for a sensitive key.
fn display_value(key: &Key, text: &str) -> Option<String> {
    if key.is_sensitive() {
        return None;
    }
    Some(
        key.parse(text)
            .map_or_else(|_| text.trim().to_owned(), |value| value.to_string()),
    )
}

impl std::fmt::Display for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Value::Null => Ok(()),
            Value::Boolean(value) => write!(f, "{value}"),
            Value::Int(value) => write!(f, "{value}"),
            Value::Short(value) => write!(f, "{value}"),
            Value::Long(value) => write!(f, "{value}"),
            Value::Double(value) => f.write_str(&java_double(*value)),
            Value::Text(value) => f.write_str(value),
            Value::List(items) => f.write_str(&items.join(",")),
        }
    }
}

/// Formats a double as Java does: very large and very small numbers with an exponent, and always
/// with a decimal point.
fn java_double(value: f64) -> String {
    let magnitude = value.abs();
    if magnitude != 0.0 && !(1e-3..1e7).contains(&magnitude) {
        let text = format!("{value:E}");
        return match text.split_once('E') {
            Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
            _ => text,
        };
    }
    format!("{value:?}")
}
