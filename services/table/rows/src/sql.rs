//! Rows in the five types of SQLite. Dates and times become the text that its functions read, and
//! nested columns become JSON text.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::SignedDuration;
use jiff::civil::DateTime;
use ottla_schema::typed::{Cell, Datum, Primitive, Values};

use crate::columns::Kind;
use crate::plan::{Node, Step};
use crate::{Columns, Row};

/// SQLite keeps this many digits of a number that is not an integer.
const EXACT_DIGITS: u8 = 15;

#[derive(Debug, PartialEq)]
pub enum SqlValue<'a> {
    Null,
    Integer(i64),
    Real(f64),
    Text(Cow<'a, str>),
    Blob(&'a [u8]),
}

impl Columns {
    /// Returns the name and the declared type of each top-level column. A name has only letters,
    /// digits and underscores.
    pub fn sql_types(&self) -> impl Iterator<Item = (&str, &'static str)> {
        self.root.columns.iter().map(|column| {
            let declared = match column.kind {
                Kind::Primitive(Primitive::Boolean | Primitive::Int | Primitive::Long) => "INTEGER",
                Kind::Primitive(Primitive::Float | Primitive::Double) => "REAL",
                Kind::Primitive(Primitive::Decimal(..=EXACT_DIGITS, _)) => "NUMERIC",
                Kind::Primitive(Primitive::Binary) => "BLOB",
                _ => "TEXT",
            };
            (column.name.as_str(), declared)
        })
    }
}

impl Row<'_> {
    /// Returns the value of each top-level column.
    pub fn sql_values(&self) -> impl Iterator<Item = SqlValue<'_>> {
        let columns = self.columns.root.columns.iter().zip(&self.plan.root);
        columns.map(
            |(column, (member, node))| match (&column.kind, self.cell(*member)) {
                (_, Cell::Null) => SqlValue::Null,
                (Kind::Primitive(primitive), cell) => scalar(*primitive, cell, self.values),
                (kind, cell) => {
                    let mut text = String::new();
                    put_json(kind, node, cell, self.values, &mut text);
                    SqlValue::Text(text.into())
                }
            },
        )
    }
}

fn scalar(primitive: Primitive, cell: Cell, values: &Values) -> SqlValue<'_> {
    let text = |text: String| SqlValue::Text(text.into());
    match (primitive, cell) {
        (_, Cell::False | Cell::True) => SqlValue::Integer((cell == Cell::True).into()),
        (_, Cell::Integer(number)) => {
            time(primitive, number).map_or(SqlValue::Integer(number), text)
        }
        // SQLite would store NaN as null.
        (_, Cell::Real(bits)) if f64::from_bits(bits).is_nan() => SqlValue::Text("NaN".into()),
        (_, Cell::Real(bits)) => SqlValue::Real(f64::from_bits(bits)),
        (Primitive::Decimal(_, scale), Cell::Decimal(at)) => text(
            Datum::Number(values.decimal(at), scale)
                .text()
                .unwrap_or_default(),
        ),
        (Primitive::Binary, _) => SqlValue::Blob(values.bytes(cell)),
        (Primitive::Uuid, _) => {
            let uuid = uuid::Uuid::from_slice(values.bytes(cell));
            text(uuid.unwrap_or_default().to_string())
        }
        _ => SqlValue::Text(String::from_utf8_lossy(values.bytes(cell))),
    }
}

/// Formats a date or a time. The width is fixed, so that text sorts by time. Returns `None` for
/// other types, and for years beyond 9999.
fn time(primitive: Primitive, number: i64) -> Option<String> {
    let since = match primitive {
        Primitive::Date => SignedDuration::from_secs(number.checked_mul(86_400)?),
        Primitive::Time | Primitive::Timestamp | Primitive::TimestampTz => {
            SignedDuration::from_micros(number)
        }
        _ => return None,
    };
    let epoch = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
    let time = epoch.checked_add(since).ok()?;
    Some(match primitive {
        Primitive::Date => time.date().to_string(),
        Primitive::Time => format!("{:.6}", time.time()),
        Primitive::Timestamp => format!("{time:.6}"),
        _ => format!("{time:.6}Z"),
    })
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn scalar_json(primitive: Primitive, cell: Cell, values: &Values) -> String {
    match (primitive, scalar(primitive, cell, values)) {
        (Primitive::Boolean, _) => (cell == Cell::True).to_string(),
        (Primitive::Json | Primitive::Decimal(..), SqlValue::Text(json)) => json.into(),
        (_, SqlValue::Null) => "null".to_owned(),
        (_, SqlValue::Integer(number)) => number.to_string(),
        (_, SqlValue::Real(f64::INFINITY)) => quoted("Infinity"),
        (_, SqlValue::Real(f64::NEG_INFINITY)) => quoted("-Infinity"),
        (_, SqlValue::Real(number)) => format!("{number:?}"),
        (_, SqlValue::Text(text)) => quoted(&text),
        (_, SqlValue::Blob(bytes)) => quoted(&BASE64_STANDARD.encode(bytes)),
    }
}

/// Appends a value as JSON. Null members of a struct are left out.
fn put_json(kind: &Kind, node: &Node, cell: Cell, values: &Values, text: &mut String) {
    let start = text.len() + 1;
    let separate = |text: &mut String| text.extend((text.len() > start).then_some(','));
    match (kind, &node.step) {
        _ if cell == Cell::Null => text.push_str("null"),
        (Kind::Primitive(primitive), _) => text.push_str(&scalar_json(*primitive, cell, values)),
        (Kind::Struct(fields), Step::Struct(children)) => {
            text.push('{');
            for (column, (member, child)) in fields.columns.iter().zip(children) {
                let cell = member.map_or(Cell::Null, |index| values.member(cell, index));
                if cell != Cell::Null {
                    separate(text);
                    text.extend(["\"", &column.name, "\":"]);
                    put_json(&column.kind, child, cell, values, text);
                }
            }
            text.push('}');
        }
        (Kind::List(element), Step::Items(_, parts)) => {
            text.push('[');
            for slot in values.items(cell) {
                separate(text);
                put_json(&element.kind, &parts[0], values.get(slot), values, text);
            }
            text.push(']');
        }
        (Kind::Map(key, value), Step::Items(_, parts)) => {
            text.push('{');
            for slot in values.items(cell) {
                separate(text);
                let mut name = String::new();
                put_json(&key.kind, &parts[0], values.get(slot), values, &mut name);
                let mark = if name.starts_with('"') { "" } else { "\"" };
                text.extend([mark, &name, mark, ":"]);
                put_json(&value.kind, &parts[1], values.get(slot + 1), values, text);
            }
            text.push('}');
        }
        _ => unreachable!("the plan was made for these columns"),
    }
}
