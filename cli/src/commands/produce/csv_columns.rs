//! Turns a CSV row into a record. With the columns `key` and `value` the row describes a record,
//! and otherwise it becomes a JSON object.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_client::csv;
use ottla_client::record::decoded::SCHEMA_COLUMNS;
use ottla_client::record::{Record, put_json};
use ottla_registry::encoder::Encoder;
use ottla_schema::Format;
use ottla_schema::typed::{Datum, Member, Primitive, Reader, Shape};
use serde_json::value::RawValue;

use super::structured::{InputArgs, is_field, is_field_of_history};
use crate::output::notice;

type Cells = [Option<String>];

pub(super) struct Columns<'a> {
    args: &'a InputArgs,
    header_line: u64,
    names: Vec<String>,
    has_records: bool,
    encoder: Option<Encoder>,
    /// The schema's field for each column.
    members: Vec<Option<Member>>,
}

impl<'a> Columns<'a> {
    pub(super) fn new(
        args: &'a InputArgs,
        header_line: u64,
        cells: Vec<Option<String>>,
        encoder: Option<Encoder>,
    ) -> Result<Self, String> {
        let names = cells.into_iter().map(Option::unwrap_or_default);
        let mut names = Vec::from_iter(names.map(|name| name.trim().to_owned()));
        while names.pop_if(|name| name.is_empty()).is_some() {}
        if names.iter().any(|name| name.contains('\0')) {
            return Err("the header has a NUL byte; save the file as CSV in UTF-8".to_owned());
        }
        // Some programs turn the underscores of a header into spaces.
        let has_value_schema = names
            .iter()
            .any(|it| it.eq_ignore_ascii_case("value schema id"));
        for name in &mut names {
            let joined = name.to_lowercase().replace(' ', "_");
            if has_value_schema && SCHEMA_COLUMNS.contains(&joined.as_str()) {
                *name = joined;
            }
        }
        let members = members(&names, encoder.as_ref());
        let mut columns = Columns {
            args,
            header_line,
            names,
            has_records: false,
            encoder,
            members,
        };
        let names = &columns.names;
        let has = |name: &str| columns.find(name).is_some();
        let named = Vec::from_iter(args.key_column.iter().chain(&args.value_column));
        if let Some(name) = named
            .iter()
            .copied()
            .chain(&args.json_columns)
            .find(|it| !has(it))
        {
            return Err(format!(
                "the input has no column {name:?}; the header has {names:?}"
            ));
        }
        let is_used = |name: &str| {
            is_field(&name.to_lowercase())
                || (has("since") && is_field_of_history(name))
                || named.iter().any(|it| it.eq_ignore_ascii_case(name))
        };
        let others = Vec::from_iter(names.iter().filter(|name| !is_used(name)));
        let is_export = has("headers") || (has("partition") && has("offset"));
        let wants_objects = (!named.is_empty() || !args.json_columns.is_empty())
            && !names.iter().all(|name| is_field(&name.to_lowercase()));
        let has_records = has("key") && has("value") && (is_export || !wants_objects);
        let mut seen = BTreeSet::new();
        let mut read = names.iter().filter(|name| !has_records || is_used(name));
        if let Some(name) = read.find(|name| !seen.insert(*name)) {
            return Err(format!("the header has the column {name:?} twice"));
        }
        if !has_records
            && named.is_empty()
            && ["partition", "offset", "headers"].into_iter().all(has)
        {
            return Err("the export lacks the column \"key\" or \"value\"".to_owned());
        }
        if has_records && !others.is_empty() {
            let remedy = match is_export {
                true => "only \"value\" has the value",
                false => "--key-column key stores whole rows as JSON",
            };
            notice!("warning: the columns {others:?} are not imported; {remedy}");
        }
        columns.has_records = has_records;
        Ok(columns)
    }

    pub(super) fn count(&self) -> usize {
        self.names.len()
    }

    /// Whether the first cell of a row is a record's topic or partition.
    pub(super) fn begins_with_position(&self) -> bool {
        self.has_records && [self.find("topic"), self.find("partition")].contains(&Some(0))
    }

    /// Whether a row repeats the header, as in files that were joined.
    pub(super) fn is_header(&self, cells: &Cells) -> bool {
        let cells = cells
            .iter()
            .flatten()
            .map(|it| it.trim_start_matches('\u{feff}').trim());
        self.count() > 1 && cells.eq(&self.names)
    }

    fn find(&self, name: &str) -> Option<usize> {
        let exact = self.names.iter().position(|one| one == name);
        exact.or_else(|| {
            self.names
                .iter()
                .position(|it| it.eq_ignore_ascii_case(name))
        })
    }

    pub(super) fn record(&self, cells: &Cells) -> Result<Record, String> {
        let count = self.count();
        if cells.len() < count || cells[count..].iter().any(Option::is_some) {
            return Err(format!(
                "the row has {} cells, but the header on line {} has {count}",
                cells.len(),
                self.header_line
            ));
        }
        let get = |name: &str| cells[self.find(name)?].as_deref();
        let InputArgs {
            key_column,
            value_column,
            ..
        } = self.args;
        if self.has_records {
            // An export always fills the cell of the headers, but a row of totals does not.
            let is_empty = |name: &str| self.find(name).is_some() && get(name).is_none();
            if ["key", "value", "headers"].into_iter().all(is_empty) {
                return Err("the row has no key, value or headers, so it is no record".to_owned());
            }
            return self.args.record_of(|name| {
                let (part, of_schema) = name.split_once('_').unwrap_or((name, ""));
                let other = match part {
                    "key" => key_column.as_deref(),
                    "value" => value_column.as_deref(),
                    _ => None,
                };
                match other.filter(|other| !other.eq_ignore_ascii_case(part)) {
                    Some(_) if !of_schema.is_empty() => None,
                    other => get(other.unwrap_or(name)).map(csv::bytes_of),
                }
            });
        }
        let value = match value_column {
            Some(name) => get(name).unwrap_or_default().into(),
            None => self.value(cells)?,
        };
        let key = key_column.as_deref().and_then(get).map(Vec::from);
        Ok(Record {
            offset: -1,
            ..Record::new(key, Some(value))
        })
    }

    /// An empty cell is null. If the schema refuses that, the field is left to its default.
    fn value(&self, cells: &Cells) -> Result<Vec<u8>, String> {
        let json = self.object(cells, false)?;
        let encoder = self.encoder.as_ref().filter(|_| cells.contains(&None));
        match encoder.is_some_and(|it| it.encode(&json).is_err()) {
            true => self.object(cells, true),
            false => Ok(json),
        }
    }

    fn object(&self, cells: &Cells, uses_defaults: bool) -> Result<Vec<u8>, String> {
        let format = self.encoder.as_ref().map(|it| it.schema.format());
        let is_closed = format != Some(Format::Json) && self.members.iter().any(Option::is_some);
        let key = self
            .args
            .key_column
            .as_ref()
            .and_then(|name| self.find(name));
        let mut json = vec![b'{'];
        for (at, (name, cell)) in self.names.iter().zip(cells).enumerate() {
            let member = self.members[at].as_ref();
            let has_default =
                format != Some(Format::Avro) || member.is_none_or(|it| it.default != Datum::Null);
            let is_only_key = is_closed && member.is_none() && key == Some(at);
            if is_only_key || (cell.is_none() && uses_defaults && has_default) {
                continue;
            }
            json.extend((json.len() > 1).then_some(b','));
            put_json(member.map_or(name, |it| &it.name), &mut json);
            json.push(b':');
            let mut of_json = self.args.json_columns.iter();
            match (cell, member) {
                (Some(cell), _) if of_json.any(|one| self.find(one) == Some(at)) => {
                    let raw = serde_json::from_str::<&RawValue>(cell);
                    let raw =
                        raw.map_err(|_| format!("{cell:?} in column {name:?} is not JSON"))?;
                    put_json(&raw, &mut json);
                }
                (Some(cell), Some(member)) => put_typed(cell, &member.shape, &mut json)
                    .map_err(|why| format!("{cell:?} in column {name:?} {why}"))?,
                (cell, _) => put_json(cell, &mut json),
            }
        }
        json.push(b'}');
        Ok(json)
    }
}

/// Finds each column's field. Without an exact match, case, spaces and underscores do not count.
fn members(names: &[String], encoder: Option<&Encoder>) -> Vec<Option<Member>> {
    let shape = encoder.and_then(|it| {
        Reader::new(Arc::clone(&it.schema))
            .shape(it.message.as_deref())
            .ok()
    });
    let Some(Shape::Struct(all)) = shape.as_deref() else {
        return vec![None; names.len()];
    };
    let plain = |name: &str| name.to_lowercase().replace([' ', '_'], "");
    let mut free = Vec::from_iter(all.iter().filter(|it| !names.contains(&it.name)));
    let member = |name: &String| {
        let exact = all.iter().find(|it| it.name == *name);
        let similar = || {
            let at = free.iter().position(|it| plain(&it.name) == plain(name))?;
            Some(free.remove(at))
        };
        exact.or_else(similar).cloned()
    };
    names.iter().map(member).collect()
}

/// Appends a cell as the JSON that its field takes. A cell of another type stays a string, so that
/// the schema's error names it.
fn put_typed(cell: &str, shape: &Shape, json: &mut Vec<u8>) -> Result<(), &'static str> {
    let bare = cell.trim();
    let typed = match shape {
        Shape::Primitive(Primitive::String | Primitive::Uuid | Primitive::Binary) => None,
        Shape::Primitive(Primitive::Boolean) => ["true", "false"]
            .into_iter()
            .find(|it| it.eq_ignore_ascii_case(bare)),
        Shape::Primitive(Primitive::Int | Primitive::Long) if bare.ends_with(".000") => {
            return Err("may have a thousands separator; write the integer with digits only");
        }
        // A field of several types takes the text, unless `--json-columns` names it.
        Shape::Primitive(Primitive::Json) | Shape::Struct(_) => {
            bare.starts_with(['{', '[']).then_some(bare)
        }
        _ => Some(bare),
    };
    match typed.and_then(|text| serde_json::from_str::<&RawValue>(text).ok()) {
        Some(raw) => put_json(&raw, json),
        None => put_json(&cell, json),
    }
    Ok(())
}
