//! The configuration of continuous archiving: the destination, the interval, and the topics.

use std::time::Duration;

use ottla_coordinator::transactions::TRANSACTIONS_TOPIC;
use ottla_coordinator::{OFFSETS_TOPIC, SHARE_STATE_TOPIC};
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_security::Secret;
use regex::Regex;

use crate::key::{GrammarError, split_list};

pub const ID_KEY: &str = "ottla.archive.id";
pub const TOPICS_KEY: &str = "ottla.archive.topics";
pub const EXCLUDE_KEY: &str = "ottla.archive.topics.exclude";

#[derive(Clone, Debug, Default)]
pub struct ArchiveConfig {
    /// `None` disables archiving.
    pub url: Option<String>,
    pub id: Option<String>,
    pub interval: Duration,
    /// How long the archive keeps data. `None` keeps it forever.
    pub keep: Option<Duration>,
    pub max_bytes_per_second: Option<u64>,
    pub store: StoreOptions,
    pub selection: TopicSelection,
}

/// The topics that [`TOPICS_KEY`] and [`EXCLUDE_KEY`] select.
#[derive(Clone, Debug, Default)]
pub struct TopicSelection {
    pub(crate) topics: Option<Regex>,
    pub(crate) excluded: Option<Regex>,
}

impl TopicSelection {
    /// Compiles the values of the two keys. An invalid value counts as empty, which selects more
    /// topics and never fewer.
    pub fn parse(topics: &str, excluded: &str) -> TopicSelection {
        let compile = |text: &str| patterns(&split_list(text)).unwrap_or_default();
        TopicSelection {
            topics: compile(topics),
            excluded: compile(excluded),
        }
    }

    /// Returns true if `topic` is selected. Records are of little use without their schemas and
    /// the positions of their groups, so those topics are archived unless explicitly excluded.
    pub fn includes(&self, topic: &str) -> bool {
        let matches = |pattern: &Regex| pattern.is_match(topic);
        topic != TRANSACTIONS_TOPIC
            && !self.excluded.as_ref().is_some_and(matches)
            && (self.topics.as_ref().is_none_or(matches)
                || [OFFSETS_TOPIC, SHARE_STATE_TOPIC, SCHEMAS_TOPIC].contains(&topic))
    }
}

/// The options of an object store, including its credentials.
#[derive(Clone, Debug, Default)]
pub struct StoreOptions {
    pub(crate) options: Option<Secret>,
    pub(crate) access_key_id: Option<Secret>,
    pub(crate) secret_access_key: Option<Secret>,
}

impl StoreOptions {
    /// Returns the names and values, or `None` if an option has no `=`.
    pub fn pairs(&self) -> Option<Vec<(String, String)>> {
        let text = |secret: &Secret| String::from_utf8_lossy(secret.expose()).into_owned();
        let mut options = Vec::new();
        for option in self.options.iter().flat_map(|all| split_list(&text(all))) {
            let (name, value) = option.split_once('=')?;
            options.push((name.trim().to_owned(), value.trim().to_owned()));
        }
        for (name, value) in [
            ("access_key_id", &self.access_key_id),
            ("secret_access_key", &self.secret_access_key),
        ] {
            options.extend(value.iter().map(|value| (name.to_owned(), text(value))));
        }
        Some(options)
    }
}

/// Compiles a list of patterns to one expression that matches whole names. Returns `None` for an
/// empty list.
pub(crate) fn patterns(list: &[String]) -> Result<Option<Regex>, GrammarError> {
    let whole: Vec<_> = list.iter().map(|one| format!("^(?:{one})$")).collect();
    let any = (!whole.is_empty()).then(|| Regex::new(&whole.join("|")));
    any.transpose().map_err(|_| {
        GrammarError("a comma-separated list of regular expressions, such as orders.*,payments")
    })
}
