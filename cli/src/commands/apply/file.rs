//! Parses the topics file. Unknown fields are rejected, so that a misspelled setting is not
//! silently ignored.

use std::collections::BTreeSet;
use std::path::Path;
use std::str::FromStr;

use ottla_client::configuration::Changed;
use ottla_client::values::config_value;
use serde::Deserialize;
use serde_norway::{Mapping, Value};

use crate::fault::{Exit, Fault, Outcome};
use crate::files::read_text;

/// The desired state of a topic. Omitted settings are left unchanged. Counts are positive.
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) partitions: Option<i32>,
    pub(super) replication_factor: Option<i16>,
    pub(super) config: Changed,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "`topics:` with a list below it")]
struct Document {
    topics: Vec<Written>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a topic that begins with `name:`")]
struct Written {
    name: String,
    partitions: Option<Value>,
    #[serde(alias = "replicas")]
    replication_factor: Option<Value>,
    #[serde(default, alias = "configs")]
    config: Mapping,
}

pub(super) fn read(path: &Path) -> Outcome<Vec<Topic>> {
    parse(&read_text(path)?).map_err(|why| {
        let what = format!("{} is not a valid topics file", path.display());
        Fault::new("E1008", Exit::Usage, what).why(why)
    })
}

/// Validates the text of a topics file.
pub(crate) fn check(text: &str) -> Result<(), String> {
    parse(text).map(drop)
}

fn parse(text: &str) -> Result<Vec<Topic>, String> {
    let document: Document = serde_norway::from_str(text).map_err(|error| error.to_string())?;
    let mut seen = BTreeSet::new();
    let topics = document.topics.iter().map(|written| {
        let topic = if seen.insert(&written.name) {
            checked(written)
        } else {
            Err("the topic is listed twice".to_owned())
        };
        topic.map_err(|why| format!("topic \"{}\": {why}", written.name))
    });
    topics.collect()
}

fn checked(written: &Written) -> Result<Topic, String> {
    let partitions: Option<i32> = number("partitions", written.partitions.as_ref())?;
    let factor = written.replication_factor.as_ref();
    let replication_factor: Option<i16> = number("replication_factor", factor)?;
    if partitions.is_some_and(|count| count < 1)
        || replication_factor.is_some_and(|count| count < 1)
    {
        return Err("partitions and replication_factor must be at least 1, or omitted".to_owned());
    }
    let mut config = Changed::new();
    for (key, value) in &written.config {
        let key = key.as_str().ok_or("a config key is not a string")?;
        let value = match value {
            Value::Null => None,
            value => {
                let text = as_text(value)
                    .ok_or_else(|| format!("{key} needs a value or a list of values"))?;
                Some(config_value(key, &text).map_err(|fault| fault.what)?)
            }
        };
        config.insert(key.to_owned(), value);
    }
    Ok(Topic {
        name: written.name.clone(),
        partitions,
        replication_factor,
        config,
    })
}

/// Parses a number that may be quoted, because templates often quote numbers.
fn number<T: FromStr>(name: &str, value: Option<&Value>) -> Result<Option<T>, String> {
    let parse = |value| {
        let text = as_text(value).unwrap_or_default();
        let number = text.trim().parse();
        number.map_err(|_| format!("{name} must be an integer, not \"{text}\""))
    };
    value.map(parse).transpose()
}

fn as_text(value: &Value) -> Option<String> {
    match value {
        Value::Bool(value) => Some(value.to_string()),
        Value::Number(value) => Some(value.to_string()),
        Value::String(value) => Some(value.clone()),
        Value::Sequence(items) => Some(
            items
                .iter()
                .map(as_text)
                .collect::<Option<Vec<_>>>()?
                .join(","),
        ),
        Value::Null | Value::Mapping(_) | Value::Tagged(_) => None,
    }
}
