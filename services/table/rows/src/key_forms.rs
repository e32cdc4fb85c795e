//! The forms of the keys in a change stream. A row's identity depends on its key's form and on the
//! name of its table, so the events that change either leave rows behind.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::Cause;

const MAX_FORMS: usize = 512;
/// Debezium's router adds this field to keep the keys of several tables apart.
const TABLE_FIELD: &str = "__dbz__physicalTableIdentifier";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeyForms(Vec<KeyForm>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct KeyForm {
    /// The name of the timeline, which includes the connector's prefix.
    source: String,
    /// The names of the database, the schema and the table.
    table: String,
    /// The properties of a key that has no schema.
    names: Option<Vec<String>>,
}

impl KeyForms {
    /// Returns what a new form leaves in doubt. `undecoded` is the key, if it has no schema.
    pub(crate) fn add(
        &mut self,
        source: &str,
        table: impl Fn() -> String,
        undecoded: Option<&[u8]>,
    ) -> Option<Cause> {
        let names = undecoded.map(|key| {
            let object = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(key);
            Vec::from_iter(object.unwrap_or_default().into_keys())
        });
        let known = &self.0;
        if known.len() == MAX_FORMS
            || known
                .iter()
                .any(|it| it.source == source && it.names == names)
        {
            return None;
        }
        let table = table();
        let lacks_table = names
            .as_ref()
            .is_some_and(|it| !it.iter().any(|name| name == TABLE_FIELD));
        let cause = if known.iter().any(|it| it.source == source) {
            Some(Cause::KeyChanged)
        } else if lacks_table {
            let is_shared = known
                .iter()
                .any(|it| it.table != table && it.names == names);
            is_shared.then_some(Cause::KeysShared)
        } else {
            None
        };
        let is_apart = |it: &KeyForm| it.table == table && !(lacks_table && it.names == names);
        let cause = cause.or_else(|| known.iter().any(is_apart).then_some(Cause::SourceRenamed));
        self.0.push(KeyForm {
            source: source.to_owned(),
            table,
            names,
        });
        cause
    }
}
