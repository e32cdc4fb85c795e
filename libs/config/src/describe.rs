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
use super::source::{Layers, Origin, StaticValues};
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

/// Describes one broker from its own dynamic configs, the cluster-wide defaults, and its static
/// configuration.
pub fn describe_broker<K, V>(
    broker_dynamic: &BTreeMap<K, V>,
    cluster_dynamic: &BTreeMap<K, V>,
    config: &Config,
) -> Vec<ConfigEntry>
where
    K: Borrow<str> + Ord,
    V: AsRef<str>,
{
    let layers = Layers::new(broker_dynamic, cluster_dynamic, &config.static_values);
    let is_set = |key: &Key| !layered_synonyms(key, key.name, &layers, false).is_empty();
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
    let others = others.into_iter().map(|name| rowless_entry(name, &layers));
    known.chain(others).collect()
}

/// Describes the cluster-wide broker defaults. Only keys that are set are listed.
pub fn describe_broker_defaults<K, V>(cluster_dynamic: &BTreeMap<K, V>) -> Vec<ConfigEntry>
where
    K: Borrow<str> + Ord,
    V: AsRef<str>,
{
    let file = StaticValues::default();
    let nothing = BTreeMap::<K, V>::new();
    let layers = Layers::new(&nothing, cluster_dynamic, &file);
    let set = cluster_dynamic.iter();
    set.map(|(name, text)| {
        let Some(key) = broker_key(name.borrow()) else {
            let mut entry = rowless_entry(name.borrow(), &layers);
            entry.synonyms.truncate(1);
            return entry;
        };
        let value = shown(key, text.as_ref());
        let source = ConfigSource::DynamicDefaultBroker;
        let synonyms = vec![Synonym {
            name: key.name.to_owned(),
            value: value.clone(),
            source,
        }];
        entry(key, value, source, synonyms)
    })
    .collect()
}

pub fn describe_topic<K, V>(
    topic_overrides: &BTreeMap<K, V>,
    broker_dynamic: &BTreeMap<K, V>,
    cluster_dynamic: &BTreeMap<K, V>,
    config: &Config,
) -> Vec<ConfigEntry>
where
    K: Borrow<str> + Ord,
    V: AsRef<str>,
{
    let layers = Layers::new(broker_dynamic, cluster_dynamic, &config.static_values);
    let set = |name: &str| topic_overrides.get(name).map(AsRef::as_ref);
    let source = ConfigSource::DynamicTopic;
    TOPIC_KEYS
        .iter()
        .map(|key| inheriting_entry(key, set(key.name), source, &layers))
        .collect()
}

pub fn describe_group<K, V>(
    group_overrides: &BTreeMap<K, V>,
    broker_dynamic: &BTreeMap<K, V>,
    cluster_dynamic: &BTreeMap<K, V>,
    config: &Config,
) -> Vec<ConfigEntry>
where
    K: Borrow<str> + Ord,
    V: AsRef<str>,
{
    let layers = Layers::new(broker_dynamic, cluster_dynamic, &config.static_values);
    let set = |name: &str| group_overrides.get(name).map(AsRef::as_ref);
    let source = ConfigSource::DynamicGroup;
    let describe = |key: &'static Key| {
        let mut entry = inheriting_entry(key, set(key.name), source, &layers);
        if key.synonyms.is_empty() {
            // A group key without a corresponding broker key lists its own default as a synonym.
            let value = key.default.map(str::to_owned);
            let source = ConfigSource::Default;
            entry.synonyms.push(Synonym {
                name: key.name.to_owned(),
                value,
                source,
            });
        }
        entry
    };
    GROUP_KEYS.iter().map(describe).collect()
}

pub fn describe_client_metrics<K, V>(overrides: &BTreeMap<K, V>) -> Vec<ConfigEntry>
where
    K: Borrow<str> + Ord,
    V: AsRef<str>,
{
    let describe = |key: &'static Key| {
        let set = overrides.get(key.name).map(AsRef::as_ref);
        let synonym = set.map(|text| Synonym {
            name: key.name.to_owned(),
            value: shown(key, text),
            source: ConfigSource::DynamicClientMetrics,
        });
        let value = set.or(key.default).and_then(|text| shown(key, text));
        let source = synonym
            .as_ref()
            .map_or(ConfigSource::Default, |synonym| synonym.source);
        entry(key, value, source, synonym.into_iter().collect())
    };
    CLIENT_METRICS_KEYS.iter().map(describe).collect()
}

/// Describes the broker-logger resource from the pairs of logger and level that `logging::levels`
/// returns.
pub fn describe_broker_loggers(rows: Vec<(String, &'static str)>) -> Vec<ConfigEntry> {
    let describe = |(name, level): (String, &'static str)| ConfigEntry {
        name,
        value: Some(level.to_owned()),
        source: ConfigSource::DynamicBrokerLogger,
        read_only: false,
        sensitive: false,
        synonyms: Vec::new(),
        key_type: Some(KeyType::String),
        doc: "The log level of a module and all its submodules.",
    };
    rows.into_iter().map(describe).collect()
}

fn broker_entry(key: &'static Key, layers: &Layers<'_>) -> ConfigEntry {
    let mut synonyms = Vec::new();
    for name in names_sharing_a_meaning(key.name) {
        let same = broker_key(name).expect("names of one meaning are keys");
        synonyms.extend(layered_synonyms(same, name, layers, true));
    }
    sort_by_precedence(&mut synonyms);
    // A value that is set only through a key with another unit is not this key's value.
    let own = synonyms.iter().position(|synonym| synonym.name == key.name);
    synonyms.drain(..own.unwrap_or(synonyms.len()));
    let source = synonyms
        .first()
        .map_or(ConfigSource::Default, |synonym| synonym.source);
    let value = synonyms.first().and_then(|synonym| synonym.value.clone());
    let mut entry = entry(key, value, source, synonyms);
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
    let mut synonyms = Vec::new();
    for (name, _) in key.synonyms {
        let broker = broker_key(name).expect("a synonym is a broker key");
        synonyms.extend(layered_synonyms(broker, name, layers, true));
    }
    sort_by_precedence(&mut synonyms);
    // Omit the default of a key with another unit, because this key's own default is equivalent.
    let first = key.synonyms.first().map(|(name, _)| *name);
    let stray = |synonym: &Synonym| {
        synonym.source == ConfigSource::Default && Some(synonym.name.as_str()) != first
    };
    if !synonyms
        .iter()
        .any(|synonym| Some(synonym.name.as_str()) == first)
    {
        synonyms.retain(|synonym| !stray(synonym));
    }
    if let Some(text) = set {
        let value = shown(key, text);
        let name = key.name.to_owned();
        synonyms.insert(
            0,
            Synonym {
                name,
                value,
                source: source_when_set,
            },
        );
    }
    let value = match set {
        Some(text) => shown(key, text),
        None => broker_wide_value(key, layers)
            .map(|value| value.to_string())
            .or_else(|| key.default.map(str::to_owned)),
    };
    let source = synonyms
        .first()
        .map_or(ConfigSource::Default, |synonym| synonym.source);
    entry(key, value, source, synonyms)
}

/// Returns the sources that give a broker key a value, highest precedence first.
fn layered_synonyms(
    key: &Key,
    name: &str,
    layers: &Layers<'_>,
    with_default: bool,
) -> Vec<Synonym> {
    let synonym = |text: &str, source| Synonym {
        name: name.to_owned(),
        value: shown(key, text),
        source,
    };
    let mut synonyms = Vec::new();
    if let Some(text) = layers.broker_dynamic(name) {
        synonyms.push(synonym(text, ConfigSource::DynamicBroker));
    }
    if let Some(text) = layers.cluster_dynamic(name) {
        synonyms.push(synonym(text, ConfigSource::DynamicDefaultBroker));
    }
    // An empty value for a key without a default is null, and a null value is not listed as a
    // source.
    let set = layers.static_values().get(name);
    let set = set.filter(|value| key.default.is_some() || !value.text.trim().is_empty());
    let product_default = set.filter(|value| value.origin == Origin::Default);
    if let Some(value) = set.filter(|value| value.origin != Origin::Default) {
        synonyms.push(synonym(&value.text, ConfigSource::StaticBroker));
    }
    let default = product_default
        .map(|value| value.text.as_str())
        .or(key.default);
    if let Some(text) = default.filter(|_| with_default) {
        synonyms.push(synonym(text, ConfigSource::Default));
    }
    synonyms
}

/// Returns the keys that express the same setting in different units (`log.retention.ms`,
/// `.minutes`, `.hours`), highest precedence first. For most keys this is only the key itself.
fn names_sharing_a_meaning(name: &'static str) -> Vec<&'static str> {
    let shared = TOPIC_KEYS
        .iter()
        .find(|key| key.synonyms.len() > 1 && key.synonyms.iter().any(|(one, _)| *one == name));
    shared.map_or_else(
        || vec![name],
        |key| key.synonyms.iter().map(|(one, _)| *one).collect(),
    )
}

/// Sorts by source. The sort is stable, so the order of units within a source is preserved.
fn sort_by_precedence(synonyms: &mut [Synonym]) {
    synonyms.sort_by_key(|synonym| synonym.source as i8);
}

/// Builds a writable entry. Only broker keys can be read-only.
fn entry(
    key: &'static Key,
    value: Option<String>,
    source: ConfigSource,
    synonyms: Vec<Synonym>,
) -> ConfigEntry {
    ConfigEntry {
        name: key.name.to_owned(),
        value,
        source,
        read_only: false,
        sensitive: key.is_sensitive(),
        synonyms,
        key_type: Some(key.key_type),
        doc: key.doc,
    }
}

/// Describes a name that is not in the key tables: a listener-specific key, or an unknown key whose
/// value may be a secret.
fn rowless_entry(name: &str, layers: &Layers<'_>) -> ConfigEntry {
    let general = keys::listener_specific(name);
    let set = [
        (layers.broker_dynamic(name), ConfigSource::DynamicBroker),
        (
            layers.cluster_dynamic(name),
            ConfigSource::DynamicDefaultBroker,
        ),
        (
            layers.static_values().text(name),
            ConfigSource::StaticBroker,
        ),
    ];
    let set = set.into_iter().filter_map(|(text, source)| {
        let text = text?;
        let value = general.and_then(|key| shown(key, text));
        let name = name.to_owned();
        Some(Synonym {
            name,
            value,
            source,
        })
    });
    let mut synonyms: Vec<Synonym> = set.collect();
    if let Some(key) = general {
        synonyms.extend(layered_synonyms(key, key.name, layers, true));
        sort_by_precedence(&mut synonyms);
    }
    let first = synonyms.first();
    ConfigEntry {
        name: name.to_owned(),
        value: first.and_then(|synonym| synonym.value.clone()),
        source: first.map_or(ConfigSource::Default, |synonym| synonym.source),
        read_only: true,
        sensitive: general.is_none_or(Key::is_sensitive),
        synonyms,
        key_type: general.map(|key| key.key_type),
        doc: "",
    }
}

/// Formats a value as Kafka does. Returns `None` for a sensitive key.
fn shown(key: &Key, text: &str) -> Option<String> {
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
