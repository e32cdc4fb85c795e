//! Counts the rows of keys in a Parquet file, including the rows that a table has deleted.
//!
//! The file may be of an earlier table with other field ids, so columns are found by name. A key
//! with a schema is written as a row and read back, which gives it the form that it has in a table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::record::{RecordLimits, Records};
use ottla_state::key_search::{Finding, KeyNumber, Search};
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use parquet::record::{Field, Row};
use parquet::schema::types::Type;

use crate::columns::names;
use crate::read::guarded;
use crate::{Columns, Error, Options, Rules, Schemas, Writer};

/// The values of a key by their paths. A key that is no struct has only the empty path.
type Leaves = BTreeMap<String, Option<Vec<u8>>>;

pub struct KeySearch {
    search: Search,
    forms: BTreeMap<KeyNumber, BTreeSet<Leaves>>,
    /// The same forms, grouped by their paths.
    by_paths: BTreeMap<Vec<String>, BTreeMap<Leaves, Vec<KeyNumber>>>,
    /// The user means exact bytes that are text, which a table never decodes.
    is_plain: bool,
    is_decoded: bool,
}

impl KeySearch {
    pub fn new(search: &Search, schemas: &mut dyn Schemas) -> Result<KeySearch, Error> {
        let raw = |key: &Vec<u8>| Leaves::from([(String::new(), Some(key.clone()))]);
        let is_text =
            |key: &Vec<u8>| str::from_utf8(key).is_ok_and(|it| !it.contains(char::is_control));
        let mut forms = BTreeMap::<KeyNumber, BTreeSet<Leaves>>::new();
        let mut is_decoded = false;
        for (index, key) in search.keys.iter().enumerate() {
            let forms = forms.entry(search.key_number(index)).or_default();
            forms.insert(raw(key));
            if is_text(key) {
                continue;
            }
            for rules in [Rules::Basic, Rules::Full] {
                for file in as_row(key, rules, schemas)? {
                    each_row(file, |row| {
                        for form in keys_of(row).map(|it| leaves_of(it.1)) {
                            is_decoded |= form != raw(key);
                            forms.insert(form);
                        }
                    })?;
                }
            }
        }
        let mut by_paths = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
        for (number, own) in &forms {
            for form in own {
                let similar = by_paths.entry(form.keys().cloned().collect()).or_default();
                similar.entry(form.clone()).or_default().push(*number);
            }
        }
        let is_plain = search.schema_ids.is_none() && search.keys.iter().all(is_text);
        Ok(KeySearch {
            search: search.clone(),
            forms,
            by_paths,
            is_plain,
            is_decoded,
        })
    }

    /// Returns the keys that a stored key is equal to, or `None` if it has no field of any.
    fn matching(&self, stored: &Leaves) -> Option<Vec<KeyNumber>> {
        let mut found = None::<Vec<KeyNumber>>;
        for (paths, forms) in &self.by_paths {
            let mut shared = stored.clone();
            shared.retain(|path, value| value.is_some() && paths.contains(path));
            if shared.is_empty() {
                continue;
            }
            let found = found.get_or_insert_default();
            if shared.len() == paths.len() {
                found.extend(forms.get(&shared).into_iter().flatten());
                continue;
            }
            // Only the fields that both have count, because a schema may have gained the others.
            let equal = forms
                .iter()
                .filter(|(form, _)| shared.iter().all(|(path, it)| form.get(path) == Some(it)));
            found.extend(equal.flat_map(|(_, numbers)| numbers));
        }
        let mut found = found?;
        found.retain(|number| !self.contradicts(*number, stored));
        Some(found)
    }

    /// Whether a stored field differs from every form of a key that has it. A form from before that
    /// field was added would otherwise match the keys with all its values.
    fn contradicts(&self, number: KeyNumber, stored: &Leaves) -> bool {
        stored
            .iter()
            .filter(|it| it.1.is_some())
            .any(|(path, value)| {
                let wanted = self.forms[&number].iter().filter_map(|form| form.get(path));
                wanted.map(|it| it == value).max() == Some(false)
            })
    }

    /// The result has the newest timestamp of the keys' rows.
    pub fn read(&self, file: Bytes) -> Result<Finding, Error> {
        let mut finding = Finding::default();
        each_row(file, |row| {
            let field = |name: &str| row.get_column_iter().find(|it| it.0 == name).map(|it| it.1);
            let mut found = Vec::new();
            let mut is_comparable = None;
            for (_, key) in keys_of(row) {
                let result = self.matching(&leaves_of(key));
                let is_bytes = matches!(key, Field::Str(_) | Field::Bytes(_));
                is_comparable =
                    is_comparable.max(Some(result.is_some() && (is_bytes || self.is_decoded)));
                found.extend(result.into_iter().flatten());
            }
            if field(names::TOMBSTONE) == Some(&Field::Bool(true)) {
                finding.observations.deleted.extend(found);
            } else if !found.is_empty() {
                finding.values += 1;
                finding.keys.extend(found);
                finding.newest_ms = finding.newest_ms.max(match field(names::TIMESTAMP) {
                    Some(Field::TimestampMicros(micros)) => micros / 1_000,
                    // A row without a timestamp never expires.
                    _ => i64::MAX,
                });
            } else if is_comparable == Some(false) && !self.is_plain {
                finding.add_doubt("some rows have keys with another schema: use --key-schema");
            } else if finding.doubt.is_none() {
                finding.doubt = keys_of(row).find_map(|(_, key)| match key {
                    Field::Str(text) => self.search.other_encoding(text.as_bytes(), None),
                    Field::Bytes(bytes) => self.search.other_encoding(bytes.data(), None),
                    _ => None,
                });
            }
        })?;
        Ok(finding)
    }
}

fn as_row(key: &[u8], rules: Rules, schemas: &mut dyn Schemas) -> Result<Vec<Bytes>, Error> {
    fn failed(error: impl ToString) -> Error {
        Error(error.to_string())
    }
    let batch = BatchBuilder::new()
        .append(0, Some(key), Some(b"-"), &[])
        .build()
        .map_err(failed)?;
    let mut records = Records::of(batch.checked(), RecordLimits::default()).map_err(failed)?;
    let mut columns = Columns::new();
    columns.history.rules = rules;
    let options = Options {
        is_log: true,
        ..Options::default()
    };
    let mut writer = Writer::new(columns, options, schemas, 1 << 20);
    let mut files = Vec::new();
    while let Some(record) = records.next_ref() {
        files.extend(writer.push(0, &record.map_err(failed)?)?);
    }
    files.extend(writer.finish()?.0);
    Ok(files.into_iter().map(|it| it.bytes).collect())
}

/// A key that has changed its type continues in a column with a number.
fn is_key_column(name: &str) -> bool {
    let numbered = name
        .rsplit_once('_')
        .filter(|it| it.1.parse::<u32>().is_ok());
    [names::KEY, names::DISPLACED_KEY, names::KEY_BYTES].contains(&numbered.map_or(name, |it| it.0))
}

fn keys_of(row: &Row) -> impl Iterator<Item = (&String, &Field)> {
    row.get_column_iter()
        .filter(|it| is_key_column(it.0) && *it.1 != Field::Null)
}

/// Visits the keys, timestamps and tombstone flags. A file of position deletes has none.
fn each_row(file: Bytes, mut visit: impl FnMut(&Row)) -> Result<(), Error> {
    guarded(|| {
        let reader = SerializedFileReader::new(file)?;
        let schema = reader.metadata().file_metadata().schema();
        let is_read = |name: &str| {
            is_key_column(name) || [names::TIMESTAMP, names::TOMBSTONE].contains(&name)
        };
        let fields = schema.get_fields().iter().filter(|it| is_read(it.name()));
        let fields = Vec::from_iter(fields.map(Arc::clone));
        if fields.is_empty() {
            return Ok(());
        }
        let projection = Type::group_type_builder(schema.name())
            .with_fields(fields)
            .build()?;
        for row in reader.get_row_iter(Some(projection))? {
            visit(&row?);
        }
        Ok(())
    })
}

fn leaves_of(field: &Field) -> Leaves {
    let value = match field {
        Field::Group(row) => {
            let members = row.get_column_iter().flat_map(|(name, member)| {
                leaves_of(member)
                    .into_iter()
                    .map(move |(path, it)| (format!("/{name}{path}"), it))
            });
            return members.collect();
        }
        Field::Null => None,
        Field::Str(text) => Some(text.clone().into_bytes()),
        Field::Bytes(bytes) => Some(bytes.data().to_vec()),
        // The text of a number must not depend on the width and the scale of its column.
        Field::Float(number) => Some(f64::from(*number).to_string().into_bytes()),
        Field::Double(number) => Some(number.to_string().into_bytes()),
        Field::Decimal(_) => {
            let text = field.to_string();
            let digits = if text.contains('.') {
                text.trim_end_matches('0')
            } else {
                &text
            };
            Some(digits.trim_end_matches('.').into())
        }
        other => Some(other.to_string().into_bytes()),
    };
    Leaves::from([(String::new(), value)])
}
