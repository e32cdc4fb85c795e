//! The configuration of tables: their location, and what a topic asks for.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_security::Secret;

use crate::archive::StoreOptions;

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
}
