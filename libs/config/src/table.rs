//! The configuration of tables: their location, and what a topic asks for.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_protocol::types::TopicId;
use ottla_security::Secret;

use crate::archive::StoreOptions;
use crate::key::GrammarError;

pub const TABLE_KEY: &str = "ottla.table";

#[derive(Clone, Debug, Default)]
pub struct TableConfig {
    /// `None` disables tables.
    pub url: Option<String>,
    pub id: Option<String>,
    pub store: StoreOptions,
    pub(crate) catalog: BTreeMap<&'static str, Secret>,
}

impl TableConfig {
    /// Returns the keys below `ottla.table.catalog.` without that prefix, including credentials.
    pub fn catalog_settings(&self) -> Vec<(String, String)> {
        let text = |value: &Secret| String::from_utf8_lossy(value.expose()).into_owned();
        let all = self.catalog.iter();
        Vec::from_iter(all.map(|(name, value)| ((*name).to_owned(), text(value))))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicTable {
    /// `state` or `log`, or `None` if the topic has no table.
    pub kind: Option<String>,
    pub format: String,
    pub commit_interval: Duration,
    pub snapshot_retention: Duration,
    pub confirmed_ms: Option<i64>,
    pub continues: Vec<TopicId>,
    pub delete_lag_ms: i64,
    pub partition_by: String,
    pub rebuild: String,
    /// The old and the new names of columns.
    pub renames: Vec<(String, String)>,
    pub retention_ms: Option<i64>,
    pub infers_values: bool,
    pub value_message: Option<String>,
    pub value_subject: Option<String>,
}

/// Parses the value of `ottla.table.renames`.
pub(crate) fn renames(text: &str) -> Result<Vec<(String, String)>, GrammarError> {
    let pair = |text: &str| match Vec::from_iter(text.split(':').map(str::trim))[..] {
        [old, new] if !old.is_empty() && !new.is_empty() => Ok((old.to_owned(), new.to_owned())),
        _ => Err(GrammarError("pairs OLD:NEW, separated by commas")),
    };
    text.split(',')
        .filter(|it| !it.trim().is_empty())
        .map(pair)
        .collect()
}

/// Parses the value of `ottla.table.continues`.
pub(crate) fn continued(text: &str) -> Result<Vec<TopicId>, GrammarError> {
    let ids = text.split(',').map(str::trim).filter(|it| !it.is_empty());
    Result::from_iter(ids.map(|it| it.parse().map(TopicId)))
        .map_err(|_| GrammarError("topic ids as UUIDs with hyphens, separated by commas"))
}
