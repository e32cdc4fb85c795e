//! The columns of a table, and the fields of the schemas that feed them.

mod evolve;
mod follow;

use ottla_schema::typed::{Identity, Member, Primitive, Shape};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::History;
pub(crate) use evolve::can_share_column;
pub(crate) use follow::has_field_named_key;

pub(crate) const PARTITION_ID: i32 = 1;
pub(crate) const OFFSET_ID: i32 = 2;
pub const TIMESTAMP_ID: i32 = 3;

/// The names of the columns that do not come from a field. Iceberg reserves `_partition`.
pub(crate) mod names {
    pub(crate) const PARTITION: &str = "_kafka_partition";
    pub(crate) const OFFSET: &str = "_kafka_offset";
    pub(crate) const TIMESTAMP: &str = "_kafka_timestamp";
    pub(crate) const HEADERS: &str = "_kafka_headers";
    pub(crate) const TOMBSTONE: &str = "_kafka_tombstone";
    pub(crate) const UNMAPPED: &str = "_kafka_unmapped";
    pub(crate) const OPERATION: &str = "_debezium_op";
    pub(crate) const SOURCE_TIME: &str = "_debezium_timestamp";
    pub(crate) const KEY: &str = "key";
    /// The record's key, if the database has a column named `key`.
    pub(crate) const DISPLACED_KEY: &str = "_kafka_key";
    pub(crate) const KEY_BYTES: &str = "key_bytes";
    pub(crate) const VALUE: &str = "value";
    pub(crate) const VALUE_BYTES: &str = "value_bytes";
    pub(crate) const REASON: &str = "reason";
}

/// The columns, and the fields that feed them. Its JSON form is stored with the table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Columns {
    pub(crate) root: Fields,
    pub(crate) last_id: i32,
    /// Increases whenever a column is added, promoted, moved or removed.
    pub(crate) version: u32,
    /// The table has rows whose values had a schema.
    pub(crate) has_typed_values: bool,
    /// The table takes values without a schema.
    pub(crate) has_plain_values: bool,
    /// The table has rows whose keys had a schema.
    #[serde(default)]
    pub(crate) has_typed_keys: bool,
    /// The values so far, until there are enough of them to decide `has_plain_values` for good.
    pub(crate) tally: Option<Tally>,
    /// It is large and seldom changes, so it is stored apart.
    #[serde(skip)]
    pub history: History,
}

/// The numbers of values with and without a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) typed: usize,
    pub(crate) plain: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fields {
    pub(crate) columns: Vec<Column>,
    /// The ids of the columns that fields feed. A field takes its first link that fits. Links are
    /// only appended, so a schema feeds the same columns as long as they exist.
    pub(crate) links: Vec<(Identity, i32)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Column {
    pub(crate) id: i32,
    pub(crate) name: String,
    pub(crate) kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Primitive(Primitive),
    Struct(Fields),
    List(Box<Column>),
    Map(Box<Column>, Box<Column>),
}

/// Returns a member that does not come from a schema.
pub(crate) fn added(name: &str, shape: Shape) -> Member {
    Member {
        identity: Identity::Added(name.to_owned()),
        ..Member::named(name, shape)
    }
}

pub(crate) fn added_primitive(name: &str, primitive: Primitive) -> Member {
    added(name, Shape::Primitive(primitive))
}

/// Returns the members that every row begins with.
pub(crate) fn record_members() -> Vec<Member> {
    let header = vec![
        added_primitive("name", Primitive::String),
        added_primitive("name_bytes", Primitive::Binary),
        added_primitive("value", Primitive::String),
        added_primitive("value_bytes", Primitive::Binary),
    ];
    vec![
        added_primitive(names::PARTITION, Primitive::Int),
        added_primitive(names::OFFSET, Primitive::Long),
        added_primitive(names::TIMESTAMP, Primitive::TimestampTz),
        added(names::HEADERS, Shape::List(Shape::Struct(header).into())),
    ]
}

pub(crate) fn error_members() -> Vec<Member> {
    let mut members = record_members();
    members.extend([
        added_primitive(names::KEY, Primitive::String),
        added_primitive(names::KEY_BYTES, Primitive::Binary),
        added_primitive(names::VALUE, Primitive::String),
        added_primitive(names::VALUE_BYTES, Primitive::Binary),
        added_primitive(names::REASON, Primitive::String),
    ]);
    members
}

impl Default for Columns {
    fn default() -> Columns {
        Columns::new()
    }
}

impl Columns {
    /// Returns the columns of a table without rows. The first rows add those of keys and values.
    pub fn new() -> Columns {
        Columns::of(&record_members())
    }

    /// Returns the columns of a table of errors, which never change.
    pub fn of_errors() -> Columns {
        Columns::of(&error_members())
    }

    /// Returns the array `fields` of an Iceberg schema of format 2.
    pub fn iceberg_fields(&self) -> Value {
        self.root.iceberg()
    }

    pub fn last_id(&self) -> i32 {
        self.last_id
    }
}

impl Fields {
    pub(crate) fn column(&self, id: i32) -> Option<&Column> {
        self.columns.iter().find(|column| column.id == id)
    }

    /// Counts nested columns too.
    fn count(&self) -> i32 {
        fn within(column: &Column) -> i32 {
            1 + match &column.kind {
                Kind::Primitive(_) => 0,
                Kind::Struct(fields) => fields.count(),
                Kind::List(element) => within(element),
                Kind::Map(_, value) => 1 + within(value),
            }
        }
        self.columns.iter().map(within).sum()
    }

    fn iceberg(&self) -> Value {
        let field = |column: &Column| {
            json!({
                "id": column.id,
                "name": column.name,
                "required": column.is_required(),
                "type": column.kind.iceberg(),
            })
        };
        self.columns.iter().map(field).collect()
    }
}

impl Column {
    /// Returns whether the column is never null. The key of a map is never null either.
    pub(crate) fn is_required(&self) -> bool {
        matches!(self.id, PARTITION_ID | OFFSET_ID)
    }
}

impl Kind {
    pub(crate) fn leaf_count(&self) -> usize {
        match self {
            Kind::Primitive(_) => 1,
            Kind::Struct(fields) => fields.columns.iter().map(|it| it.kind.leaf_count()).sum(),
            Kind::List(element) => element.kind.leaf_count(),
            Kind::Map(_, value) => 1 + value.kind.leaf_count(),
        }
    }

    fn iceberg(&self) -> Value {
        match self {
            Kind::Primitive(Primitive::Decimal(precision, scale)) => {
                format!("decimal({precision}, {scale})").into()
            }
            Kind::Primitive(Primitive::Json) => "string".into(),
            // The other primitives are serialized under Iceberg's names.
            Kind::Primitive(primitive) => json!(primitive),
            Kind::Struct(fields) => json!({"type": "struct", "fields": fields.iceberg()}),
            Kind::List(element) => json!({
                "type": "list",
                "element-id": element.id,
                "element": element.kind.iceberg(),
                "element-required": false,
            }),
            Kind::Map(key, value) => json!({
                "type": "map",
                "key-id": key.id,
                "key": key.kind.iceberg(),
                "value-id": value.id,
                "value": value.kind.iceberg(),
                "value-required": false,
            }),
        }
    }
}
