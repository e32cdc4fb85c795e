//! Reads whole rows from a table's files, for the values of which the table has the only copy.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_protocol::record::Record;
use ottla_protocol::types::Offset;
use ottla_schema::typed::{Datum, Identity, Member, Primitive, Shape, Values};
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use parquet::record::{Field, Row};
use parquet::schema::types::{Type, TypePtr};
use serde::de::IgnoredAny;

use crate::columns::{Column, Fields, Kind, TIMESTAMP_ID, names};
use crate::debezium::is_placeholder;
use crate::read::{Stored, damaged, guarded};
use crate::shapes::widened;
use crate::stats::signed;
use crate::timeline::FIELD_NAMED_KEY;
use crate::{Columns, Error};

pub struct StoredRow<'c> {
    pub partition: i32,
    pub offset: i64,
    /// The approximate size in memory.
    pub size_bytes: usize,
    pub(crate) columns: &'c Columns,
    /// The values that are not null, by the ids of their columns.
    pub(crate) values: BTreeMap<i32, Datum>,
}

/// Visits the rows for whose position in the file, partition and offset `is_wanted` is true.
pub fn read_rows<'c, E: From<Error>>(
    file: Bytes,
    columns: &'c Columns,
    is_wanted: impl Fn(i64, i32, i64) -> bool,
    mut visit: impl FnMut(StoredRow<'c>) -> Result<(), E>,
) -> Result<(), E> {
    let stored = Stored::of(file.clone())?;
    let types = stored.schema().root_schema().get_fields();
    let reader = guarded(|| Ok(SerializedFileReader::new(file)?))?;
    let mut positions = 0..;
    for (number, group) in stored.metadata.row_groups().iter().enumerate() {
        let records = stored.positions(group)?.zip(&mut positions);
        let wanted =
            Vec::from_iter(records.map(|(it, at)| is_wanted(at, it.0, it.1).then_some(it)));
        let Some(last) = wanted.iter().rposition(Option::is_some) else {
            continue;
        };
        let group = guarded(|| Ok(reader.get_row_group(number)?))?;
        let mut rows = guarded(|| Ok(group.get_row_iter(None)?))?;
        for record in &wanted[..=last] {
            let row = guarded(|| {
                Ok(rows
                    .next()
                    .ok_or_else(|| damaged("it has too few rows"))??)
            })?;
            if let Some((partition, offset)) = *record {
                let mut size_bytes = 0;
                let members = guarded(|| members_of(&row, types, &columns.root, &mut size_bytes))?;
                let values = members
                    .into_iter()
                    .map(|(column, datum)| (column.id, datum));
                visit(StoredRow {
                    partition,
                    offset,
                    size_bytes,
                    columns,
                    values: values.collect(),
                })?;
            }
        }
    }
    Ok(())
}

fn members_of<'c>(
    row: &Row,
    types: &[TypePtr],
    fields: &'c Fields,
    size_bytes: &mut usize,
) -> Result<Vec<(&'c Column, Datum)>, Error> {
    let all = row.get_column_iter().map(|it| it.1).zip(types);
    let members = all.filter(|it| *it.0 != Field::Null).map(|(field, of)| {
        let column = fields.column(of.get_basic_info().id());
        let column = column.ok_or_else(|| damaged("the table lacks one of its columns"))?;
        Ok((column, datum_of(field, of, &column.kind, size_bytes)?))
    });
    members.collect()
}

fn datum_of(field: &Field, of: &Type, kind: &Kind, size_bytes: &mut usize) -> Result<Datum, Error> {
    *size_bytes += 2 * size_of::<Datum>()
        + match field {
            Field::Str(text) => text.len(),
            Field::Bytes(bytes) => bytes.len(),
            _ => 0,
        };
    let mut part = |field: &Field, index: usize, column: &Column| {
        datum_of(
            field,
            &of.get_fields()[0].get_fields()[index],
            &column.kind,
            size_bytes,
        )
    };
    Ok(match (field, kind) {
        (Field::Null, _) => Datum::Null,
        (Field::Bool(value), _) => Datum::Boolean(*value),
        (Field::Float(number), _) => Datum::Real(f64::from(*number).to_bits()),
        (Field::Double(number), _) => Datum::Real(number.to_bits()),
        (Field::Str(text), _) => Datum::Text(text.clone()),
        (Field::Int(it) | Field::Date(it), Kind::Primitive(of)) => {
            Datum::of_integer(*of, (*it).into())
        }
        (
            Field::Long(it) | Field::TimeMicros(it) | Field::TimestampMicros(it),
            Kind::Primitive(of),
        ) => Datum::of_integer(*of, (*it).into()),
        (Field::Decimal(it), Kind::Primitive(of)) => {
            Datum::of_integer(*of, signed(it.data().iter()))
        }
        (Field::Bytes(it), Kind::Primitive(of)) => Datum::of_bytes(*of, it.data()),
        (Field::ListInternal(list), Kind::List(element)) => {
            let items = list.elements().iter().map(|it| part(it, 0, element));
            Datum::List(items.collect::<Result<_, _>>()?)
        }
        (Field::MapInternal(map), Kind::Map(key, value)) => {
            let entries = map
                .entries()
                .iter()
                .map(|it| Ok((part(&it.0, 0, key)?, part(&it.1, 1, value)?)));
            Datum::Map(entries.collect::<Result<_, Error>>()?)
        }
        (Field::Group(row), Kind::Struct(fields)) => {
            let members = members_of(row, of.get_fields(), fields, size_bytes)?.into_iter();
            Datum::Struct(
                members
                    .map(|(column, it)| (column.name.clone(), it))
                    .collect(),
            )
        }
        _ => return Err(damaged("a column has the wrong type")),
    })
}

/// Returns the member that feeds a column: the same column, or else the one that replaces it.
pub(crate) fn member_of(fields: &Fields, column: &Column, is_same: bool) -> Member {
    let links = fields
        .links
        .iter()
        .filter(|it| it.1 == column.id && !is_same);
    let mut aliases = Vec::from_iter(links.map(|it| it.0.clone()));
    Member {
        identity: aliases.pop().unwrap_or(Identity::Column(column.id)),
        aliases,
        ..Member::named(&column.name, shape_of(&column.kind, is_same))
    }
}

fn shape_of(kind: &Kind, is_same: bool) -> Shape {
    match kind {
        Kind::Primitive(primitive) => Shape::Primitive(*primitive),
        Kind::Struct(fields) => Shape::Struct(
            fields
                .columns
                .iter()
                .map(|it| member_of(fields, it, is_same))
                .collect(),
        ),
        Kind::List(element) => Shape::List(shape_of(&element.kind, is_same).into()),
        Kind::Map(key, value) => {
            let key = match key.kind {
                Kind::Primitive(primitive) => primitive,
                _ => Primitive::String,
            };
            Shape::Map(key, shape_of(&value.kind, is_same).into())
        }
    }
}

fn bytes_of(datum: Option<&Datum>) -> Option<Bytes> {
    match datum? {
        Datum::Text(text) => Some(text.clone().into()),
        Datum::Binary(bytes) => Some(bytes.clone().into()),
        _ => None,
    }
}

impl Columns {
    /// Widens the members of a stored row whose integers have since been inferred as doubles.
    pub(crate) fn widen_to_inferred(&self, members: &mut [Member]) {
        for member in members {
            let link = self.root.links.iter().find(|it| it.0 == member.identity);
            if let Some(column) = link.and_then(|it| self.root.column(it.1)) {
                member.shape = widened(&member.shape, &shape_of(&column.kind, false), false);
            }
        }
    }
}

impl StoredRow<'_> {
    pub fn timestamp_ms(&self) -> i64 {
        match self.values.get(&TIMESTAMP_ID) {
            Some(Datum::Timestamp(micros)) => micros / 1_000,
            _ => -1,
        }
    }

    fn linked(&self, identity: &Identity) -> Option<(&Column, &Datum)> {
        let root = &self.columns.root;
        let mut links = root.links.iter().filter(|it| it.0 == *identity);
        links.find_map(|(_, id)| root.column(*id).zip(self.values.get(id)))
    }

    fn added(&self, name: &str) -> Option<(&Column, &Datum)> {
        self.linked(&Identity::Added(name.to_owned()))
    }

    /// Returns the value of a field, unless the row has null or a placeholder.
    pub fn field(&self, name: &str) -> Option<&Datum> {
        let as_key = || self.added(FIELD_NAMED_KEY).filter(|it| it.0.name == name);
        let (column, datum) = self
            .linked(&Identity::Name(name.to_owned()))
            .or_else(as_key)?;
        let mut values = Values::default();
        let cell = datum.put(&shape_of(&column.kind, true), &mut values)?;
        (!is_placeholder(cell, &values)).then_some(datum)
    }

    /// Returns a member for each value, in a table that now has the columns `into`.
    pub(crate) fn members(&self, into: &Columns) -> Vec<Member> {
        let root = &self.columns.root;
        let columns = self.values.keys().filter_map(|id| root.column(*id));
        Vec::from_iter(columns.map(|it| member_of(root, it, into.root.column(it.id).is_some())))
    }

    /// Returns the columns of `into` whose values this row has only in `_kafka_unmapped`.
    pub(crate) fn unmapped_columns<'a>(&self, into: &'a Columns) -> Vec<&'a str> {
        let text = self.added(names::UNMAPPED).and_then(|it| it.1.text());
        let unmapped: Option<BTreeMap<String, IgnoredAny>> =
            text.and_then(|it| serde_json::from_str(&it).ok());
        let column_of = |path: &String| {
            let name = path.strip_prefix("/value/")?;
            let field = Identity::Name(name.replace("~1", "/").replace("~0", "~"));
            let link = into.root.links.iter().find(|it| it.0 == field)?;
            Some(&into.root.column(link.1)?.name[..])
        };
        unmapped
            .unwrap_or_default()
            .keys()
            .filter_map(column_of)
            .collect()
    }

    /// Returns the reason, if this is a row of the errors.
    pub(crate) fn reason(&self) -> Option<String> {
        self.added(names::REASON)?.1.text()
    }

    /// Returns the record, if the row has its key and value undecoded.
    pub(crate) fn record(&self) -> Option<Record> {
        let get = |name| self.added(name).map(|it| it.1);
        let part = |text, binary| match get(text) {
            Some(Datum::Text(_)) => Some(bytes_of(get(text))),
            Some(_) => None,
            None => Some(bytes_of(get(binary))),
        };
        let header = |pair: &Datum| {
            let part = |text, binary| bytes_of(pair.member(text).or_else(|| pair.member(binary)));
            (
                part("name", "name_bytes").unwrap_or_default(),
                part("value", "value_bytes"),
            )
        };
        let value = part(names::VALUE, names::VALUE_BYTES)?;
        let is_plain =
            (value.is_some() || self.reason().is_some()) && get(names::OPERATION).is_none();
        is_plain.then_some(Record {
            offset: Offset(self.offset),
            timestamp: self.timestamp_ms(),
            key: part(names::KEY, names::KEY_BYTES)?,
            value,
            headers: match get(names::HEADERS) {
                Some(Datum::List(all)) => all.iter().map(header).collect(),
                _ => Vec::new(),
            },
        })
    }
}
