//! Debezium's change events, and the values that have a special meaning in them.

use ottla_schema::typed::{Cell, Datum, Primitive, Shape, Values};

use crate::{Input, Order};

const PLACEHOLDER: &str = "__debezium_unavailable_value";
/// The placeholder for binary data, in JSON without a schema.
const BASE64_PLACEHOLDER: &str = "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==";
/// The placeholder in an array of UUIDs: the UUID of version 3 of the text above.
const UUID_PLACEHOLDER: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";
const HSTORE_PLACEHOLDER: &str =
    r#"{"__debezium_unavailable_value":"__debezium_unavailable_value"}"#;

pub(crate) type Typed<'s> = (&'s Shape, Cell);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Update,
    Delete,
    Truncate,
    Other,
}

pub(crate) struct Event<'s> {
    pub(crate) operation: Operation,
    pub(crate) letter: Cell,
    /// The row after the change, or the row before a delete.
    pub(crate) image: Typed<'s>,
    has_old_row: bool,
    source: Typed<'s>,
}

fn member<'s>((shape, cell): Typed<'s>, name: &str, values: &Values) -> Option<Typed<'s>> {
    let Shape::Struct(members) = shape else {
        return None;
    };
    let index = members.iter().position(|member| member.name == name)?;
    Some((&members[index].shape, values.member(cell, index)))
}

impl<'s> Event<'s> {
    /// Returns `None` if the value is no change event. An inferred shape lacks the members that
    /// have always been null.
    pub(crate) fn of(envelope: Typed<'s>, is_inferred: bool, values: &Values) -> Option<Event<'s>> {
        static NO_ROW: Shape = Shape::Struct(Vec::new());
        let part = |name| member(envelope, name, values);
        let after = part("after").or_else(|| is_inferred.then_some((&NO_ROW, Cell::Null)))?;
        let (Shape::Primitive(Primitive::String), letter) = part("op")? else {
            return None;
        };
        let operation = match values.bytes(letter) {
            b"u" => Operation::Update,
            b"d" => Operation::Delete,
            b"t" => Operation::Truncate,
            _ => Operation::Other,
        };
        let before = part("before");
        Some(Event {
            operation,
            letter,
            image: before
                .filter(|_| operation == Operation::Delete)
                .unwrap_or(after),
            has_old_row: before.is_some_and(|it| it.1 != Cell::Null),
            source: part("source")?,
        })
    }

    fn number(&self, name: &str, values: &Values) -> Option<i64> {
        match member(self.source, name, values)? {
            (Shape::Primitive(Primitive::Long), Cell::Integer(number)) => Some(number),
            _ => None,
        }
    }

    fn text<'v>(&self, name: &str, values: &'v Values) -> Option<&'v str> {
        str::from_utf8(values.bytes(member(self.source, name, values)?.1)).ok()
    }

    pub(crate) fn source_time(&self, values: &Values) -> Cell {
        let micros = self
            .number("ts_ms", values)
            .and_then(|it| it.checked_mul(1_000));
        micros.map_or(Cell::Null, Cell::Integer)
    }

    pub(crate) fn order(&self, input: &Input<'_>, values: &Values) -> Order {
        let in_binlog = || {
            let file: i64 = self
                .text("file", values)?
                .rsplit('.')
                .next()?
                .parse()
                .ok()?;
            file.checked_mul(1 << 36)?
                .checked_add(self.number("pos", values)?)
        };
        let position = self.number("lsn", values).or_else(in_binlog);
        Order {
            source_ms: self.number("ts_ms", values).unwrap_or(Order::NONE),
            source_position: position.unwrap_or(Order::NONE),
            ..Order::of(input)
        }
    }

    /// Whether the event belongs to a snapshot that has read its table at one position.
    pub(crate) fn is_of_snapshot(&self, values: &Values) -> bool {
        values.bytes(self.letter) == b"r"
            && (self.text("snapshot", values))
                .is_some_and(|it| !["", "false", "incremental"].contains(&it))
    }

    pub(crate) fn is_from_postgres(&self, values: &Values) -> bool {
        self.text("connector", values) == Some("postgresql")
    }

    /// Whether this is an update of a PostgreSQL table without `REPLICA IDENTITY FULL`.
    pub(crate) fn omits_unchanged(&self, values: &Values) -> bool {
        self.operation == Operation::Update && !self.has_old_row && self.is_from_postgres(values)
    }

    /// Returns the table's full name in its database server.
    pub(crate) fn full_table_name(&self, values: &Values) -> String {
        ["db", "schema", "table"]
            .map(|it| self.text(it, values).unwrap_or_default())
            .join("/")
    }

    /// Appends the name of the database table. A topic may have the events of several.
    pub(crate) fn put_table(&self, values: &Values, name: &mut String) {
        let text = |name| self.text(name, values);
        for part in [
            text("name"),
            text("schema").or_else(|| text("db")),
            text("table"),
        ] {
            name.extend([part.unwrap_or_default(), "/"]);
        }
    }
}

/// Whether a value stands for a large one that the database has not sent, because the update has
/// not changed it.
#[inline]
pub(crate) fn is_placeholder(cell: Cell, values: &Values) -> bool {
    match cell {
        Cell::Bytes(_) => is_one_of(
            cell,
            [PLACEHOLDER, BASE64_PLACEHOLDER, HSTORE_PLACEHOLDER],
            values,
        ),
        Cell::Items(_) => is_array_placeholder(cell, values),
        _ => false,
    }
}

fn is_array_placeholder(cell: Cell, values: &Values) -> bool {
    let items = || values.items(cell).map(|slot| values.get(slot));
    match items().next() {
        None => false,
        Some(Cell::Integer(_)) => {
            items().eq(PLACEHOLDER.bytes().map(|it| Cell::Integer(it.into())))
        }
        Some(first) => {
            is_one_of(
                first,
                [PLACEHOLDER, BASE64_PLACEHOLDER, UUID_PLACEHOLDER],
                values,
            ) && items().count() == 1
        }
    }
}

#[inline]
fn is_one_of(cell: Cell, texts: [&str; 3], values: &Values) -> bool {
    texts.iter().any(|it| it.as_bytes() == values.bytes(cell))
}

/// Whether this is what Debezium states as the default if a function computes the real one.
pub(crate) fn is_computed(default: &Datum) -> bool {
    match default {
        Datum::Date(0) | Datum::Time(0) | Datum::Timestamp(0) => true,
        Datum::Text(text) => text == "00000000-0000-0000-0000-000000000000",
        _ => false,
    }
}
