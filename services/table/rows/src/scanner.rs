//! Tells what a record does to a state table, without making its row: which key it is for, and
//! where it stands among the changes.

use std::io::Write as _;
use std::sync::Arc;

use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_schema::typed::{Cell, Datum, Identity, Member, Shape, Values};
use twox_hash::XxHash3_64;

use crate::debezium::{Operation, Typed, is_placeholder};
use crate::decode::Decoded;
use crate::history::{History, Mappings};
use crate::key_types::{first_identity, may_be_renamed, omit_added_defaults};
use crate::mapper::{Content, Mapper, Place};
use crate::{Cause, Columns, Error, Input, Options, Order, Rules, Schemas};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Value,
    /// An update with placeholders, which needs values of the key's earlier records.
    PartialValue,
    DeleteEvent,
    Tombstone,
}

pub struct Change<'s> {
    /// Equal for the records of one row.
    pub identity: &'s [u8],
    pub effect: Effect,
    /// The record is an event for a row that existed before.
    pub needs_row: bool,
    pub order: Order,
}

/// What an event says about one of its fields.
pub enum FieldValue {
    Known(Datum),
    /// The field has the value of the event before. If the earlier table has a row for this event,
    /// the value is there under this name.
    Unchanged(Option<String>),
    /// A new row has a placeholder, as it does after an update of the primary key.
    Unknown,
}

pub struct Scanner<'a> {
    mapper: Mapper<'a>,
    identity: Vec<u8>,
    /// The shape of the last key, which has been compared with the earlier ones.
    key_shape: Option<Arc<Shape>>,
    /// The value of the last change event, with its version and order.
    event: Option<(Content, Option<Place>, Order)>,
    earlier: Option<(&'a History, Mappings)>,
    /// A key has referred to a schema that is not known yet.
    pub has_unknown_keys: bool,
}

impl<'a> Scanner<'a> {
    pub fn new(columns: Columns, options: Options, schemas: &'a mut dyn Schemas) -> Scanner<'a> {
        let mut mapper = Mapper::new(columns, options, schemas);
        mapper.decoder.reads_embedded = true;
        Scanner {
            mapper,
            identity: Vec::new(),
            key_shape: None,
            event: None,
            earlier: None,
            has_unknown_keys: false,
        }
    }

    /// Sets the history with which the table's present rows were written.
    #[must_use]
    pub fn after(self, earlier: &'a History) -> Scanner<'a> {
        Scanner {
            earlier: Some((earlier, earlier.mappings())),
            ..self
        }
    }

    /// Returns the columns, with what the records have added to their history.
    pub fn columns(&mut self) -> &mut Columns {
        &mut self.mapper.columns
    }

    /// Whether rows may differ from the topic's state, in which a key is its bytes.
    pub fn decodes_keys(&self) -> bool {
        self.mapper.columns.decodes_keys(self.mapper.options)
    }

    /// Whether [`Scanner::scan`] needs no more of a value than that it is not null. That is never
    /// claimed below feature level 2, where brokers cannot leave values out.
    pub fn ignores_values(&self) -> bool {
        !self.mapper.options.unwrap_debezium && self.mapper.follows_changes()
    }

    /// Returns true if a migration was found since the last call. The records before it must then
    /// be scanned again, because they may show that a schema was in use more than once.
    pub fn take_migration(&mut self) -> bool {
        std::mem::take(&mut self.mapper.versions.migrations) > 0
    }

    /// Whether a late event has changed the order of the versions. The records of earlier scans
    /// may then show that a schema has returned.
    pub fn has_late_version(&self) -> bool {
        self.mapper.versions.has_late_version
    }

    /// Returns `None` for a record that concerns no key.
    pub fn scan(&mut self, input: &Input<'_>) -> Result<Option<Change<'_>>, Error> {
        self.event = None;
        self.mapper.begin(input);
        let key = self.identify(input)?;
        let mut order = Order::of(input);
        let mut effect = input.value.map_or(Effect::Tombstone, |_| Effect::Value);
        let mut needs_row = false;
        let mapper = &mut self.mapper;
        if mapper.options.unwrap_debezium
            && mapper.follows_changes()
            && let Decoded::Typed(shape, cell) = mapper.decode(Part::Value, input)?
            && let value = Content::Typed(shape, cell)
            && let Some(event) = mapper.event(&value)
        {
            order = event.order(input, &mapper.values);
            let fields = fields_of(event.image.0);
            let mut cells = (0..fields.len()).map(|at| mapper.values.member(event.image.1, at));
            match event.operation {
                Operation::Truncate => {
                    let latest = &mut mapper.columns.history.truncate;
                    *latest = latest.filter(|it| it.is_after(&order)).or(Some(order));
                    return Ok(None);
                }
                Operation::Delete => effect = Effect::DeleteEvent,
                Operation::Update if cells.any(|it| is_placeholder(it, &mapper.values)) => {
                    effect = Effect::PartialValue
                }
                _ => {}
            }
            mapper.follow_inferred(fields);
            let place = (!fields.is_empty())
                .then(|| mapper.find_or_add_version(input, [&key, &value], fields, Some(&event)));
            needs_row = event.operation != Operation::Other;
            // A key that refers to an unknown schema has its own report.
            if let Some(bytes) = input
                .key
                .filter(|it| key.typed().is_some() || !it.starts_with(&[0]))
                && place.is_some()
            {
                let history = &mut mapper.columns.history;
                let table = || event.full_table_name(&mapper.values);
                let undecoded = key.typed().is_none().then_some(bytes);
                match history
                    .key_forms
                    .add(&mapper.versions.source, table, undecoded)
                {
                    Some(Cause::KeysShared) => {
                        history.notice(Cause::KeysShared, input.timestamp_ms)
                    }
                    Some(cause) => history.notice_again(cause, input.timestamp_ms),
                    None => {}
                }
            }
            self.event = Some((value, place.flatten(), order));
        }
        if input.key.is_none() && input.value.is_some() && mapper.follows_changes() {
            let cause = self
                .event
                .as_ref()
                .map_or(Cause::NoKey, |_| Cause::NoPrimaryKey);
            mapper.columns.history.notice(cause, input.timestamp_ms);
        }
        let identity = &self.identity;
        Ok(input.key.map(|_| Change {
            identity,
            effect,
            needs_row,
            order,
        }))
    }

    /// Visits the fields of the event that was scanned last. `visit` gets a field's index, a number
    /// that the field has in all versions, and a function that returns its value.
    pub fn each_field<E>(
        &self,
        mut visit: impl FnMut(usize, usize, &dyn Fn() -> FieldValue) -> Result<(), E>,
    ) -> Result<(), E> {
        let Mapper {
            values, versions, ..
        } = &self.mapper;
        let Some((value, place, order)) = &self.event else {
            return Ok(());
        };
        let Some(event) = self.mapper.event(value) else {
            return Ok(());
        };
        let earlier = self.earlier.as_ref().and_then(|(history, mappings)| {
            let (timeline, version) = place.and(versions.place_in(history, order))?;
            Some(&mappings[timeline][version])
        });
        for (index, field) in fields_of(event.image.0).iter().enumerate() {
            let cell = values.member(event.image.1, index);
            let lineage = match place {
                Some((timeline, version)) => {
                    timeline << 24 | versions.mappings[*timeline][*version].lineages[index]
                }
                None => XxHash3_64::oneshot(field.name.as_bytes()) as usize,
            };
            visit(
                index,
                lineage,
                &|| match (event.operation, is_placeholder(cell, values)) {
                    (Operation::Update, true) => {
                        let name = earlier.map_or(Some(&field.name[..]), |it| it.name_of(index));
                        FieldValue::Unchanged(name.map(str::to_owned))
                    }
                    (Operation::Delete, _) | (_, true) => FieldValue::Unknown,
                    _ => FieldValue::Known(Datum::of(&field.shape, cell, values)),
                },
            )?;
        }
        Ok(())
    }

    /// Returns what later migrations leave open about a value of the event that was scanned last.
    pub fn doubts_of_field(&self, index: usize) -> Vec<(Cause, i64)> {
        let (doubts, name) = match &self.event {
            Some((_, Some((timeline, version)), _)) => {
                let mapping = &self.mapper.versions.mappings[*timeline][*version];
                (&mapping.doubts, mapping.name_of(index))
            }
            Some((value, None, _)) => {
                let field = self
                    .mapper
                    .event(value)
                    .map(|it| &fields_of(it.image.0)[index]);
                (&self.mapper.doubts, field.map(|it| &it.name[..]))
            }
            None => return Vec::new(),
        };
        let own = doubts
            .iter()
            .filter(|it| Some(&*it.0.column) == name && it.0.cause.stays_with_value());
        own.map(|it| (it.0.cause.clone(), it.1)).collect()
    }

    /// Sets the identity, and returns the key if it has a schema.
    fn identify(&mut self, input: &Input<'_>) -> Result<Content, Error> {
        let Scanner {
            mapper,
            identity,
            key_shape,
            ..
        } = self;
        let bytes = input.key.unwrap_or_default();
        identity.clear();
        let decoded = match mapper.columns.history.rules {
            Rules::Basic => Decoded::Plain,
            _ => mapper.decode(Part::Key, input)?,
        };
        let Decoded::Typed(shape, cell) = decoded else {
            self.has_unknown_keys |= matches!(
                decoded,
                Decoded::Failed {
                    is_unknown: true,
                    ..
                }
            );
            identity.push(0);
            identity.extend_from_slice(bytes);
            return Ok(Content::Null);
        };
        let schema = match mapper.decoder.key_id() {
            Some(SchemaId::Number(number)) => number as u64,
            Some(SchemaId::Guid(guid)) => guid.as_u64_pair().0,
            None => {
                let end = bytes.windows(10).position(|it| it == b"\"payload\":");
                XxHash3_64::oneshot(&bytes[..end.unwrap_or(0)])
            }
        };
        let history = &mut mapper.columns.history;
        history.has_scattered_keys |= *history.key_schema.get_or_insert(schema) != schema;
        // The columns of a primary key may be renamed. Other topics may have several kinds of keys.
        let is_named = !mapper.options.unwrap_debezium;
        identity.push(1);
        let name = match is_named {
            true => mapper.decoder.simple_name(Part::Key),
            false => mapper.decoder.full_name(Part::Key),
        };
        put_bytes(name.as_bytes(), identity);
        if is_named {
            let name = match fields_of(&shape).first().map(|it| &it.identity) {
                Some(Identity::Number(message, _)) => message,
                _ => name,
            };
            if may_be_renamed(name, fields_of(&shape), history) {
                history.notice(Cause::KeyRenamed, input.timestamp_ms);
            }
            let has_undeclared = mapper.values.unmapped_count() > 0;
            if has_undeclared || !key_shape.as_ref().is_some_and(|it| Arc::ptr_eq(it, &shape)) {
                *key_shape = Some(Arc::clone(&shape));
                if history.key_shapes.add(name, &shape, has_undeclared) {
                    history.notice(Cause::KeyRetyped, input.timestamp_ms);
                }
            }
            let rank = mapper.decoder.rank(Part::Key).unwrap_or(u64::MAX);
            let is_avro = mapper.decoder.is_key_in_avro();
            omit_added_defaults(
                name,
                rank,
                is_avro,
                (&shape, cell),
                history,
                &mut mapper.values,
            );
        }
        put_value((&shape, cell), is_named, &mapper.values, identity);
        let unmapped = mapper.values.put_unmapped();
        identity.extend_from_slice(mapper.values.bytes(unmapped));
        Ok(Content::Typed(shape, cell))
    }
}

impl Columns {
    /// Whether the rows of a state table may differ from the topic's state.
    pub fn decodes_keys(&self, options: Options) -> bool {
        let history = &self.history;
        history.rules != Rules::Basic
            && (options.unwrap_debezium || self.has_typed_keys || history.key_schema.is_some())
    }
}

pub(crate) fn fields_of(shape: &Shape) -> &[Member] {
    match shape {
        Shape::Struct(members) => members,
        _ => &[],
    }
}

fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend((bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Appends a form of a value that does not depend on the width of its type.
fn put_value((shape, cell): Typed<'_>, is_named: bool, values: &Values, out: &mut Vec<u8>) {
    let alone = |shape: &Shape, cell: Cell, mut bytes: Vec<u8>| {
        put_value((shape, cell), is_named, values, &mut bytes);
        bytes
    };
    let mut parts = match (shape, cell) {
        (_, Cell::Null) => return out.push(b'0'),
        (_, Cell::Bytes(..)) => return put_bytes(values.bytes(cell), out),
        (Shape::Primitive(_), _) => {
            let text = match Datum::of(shape, cell, values) {
                Datum::Date(number) | Datum::Timestamp(number) => number.to_string(),
                datum => datum.text().unwrap_or_default(),
            };
            let trimmed = text
                .contains('.')
                .then(|| text.trim_end_matches('0').trim_end_matches('.'));
            return put_bytes(trimmed.unwrap_or(&text).as_bytes(), out);
        }
        (Shape::Struct(members), _) => {
            let all = members
                .iter()
                .enumerate()
                .map(|(at, it)| (it, values.member(cell, at)));
            let present = all.filter(|it| !is_named || it.1 != Cell::Null);
            Vec::from_iter(present.map(|(member, cell)| {
                let mut label = Vec::new();
                if is_named {
                    let _cannot_fail = write!(label, "{:?}", first_identity(member));
                }
                alone(&member.shape, cell, label)
            }))
        }
        (Shape::List(item), _) => Vec::from_iter(
            values
                .items(cell)
                .map(|at| alone(item, values.get(at), Vec::new())),
        ),
        (Shape::Map(key, value), _) => Vec::from_iter(values.items(cell).map(|at| {
            let key = alone(&Shape::Primitive(*key), values.get(at), Vec::new());
            alone(value, values.get(at + 1), key)
        })),
    };
    if is_named && !matches!(shape, Shape::List(_)) {
        parts.sort_unstable();
    }
    out.push(b'(');
    parts.iter().for_each(|part| out.extend_from_slice(part));
    out.push(b')');
}
