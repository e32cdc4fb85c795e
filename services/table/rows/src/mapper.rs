//! Makes the row of one record: decodes it, unwraps Debezium's envelope, and evolves the columns.

use std::collections::HashMap;
use std::sync::Arc;

use ottla_protocol::schema_id::Part;
use ottla_schema::typed::{Cell, Member, Primitive, Shape, Values};

use crate::columns::{Columns, added, added_primitive, error_members, names, record_members};
use crate::decode::{Decoded, Decoder, Input};
use crate::plan::Plan;
use crate::{Error, Options, Row, Schemas};

/// The cache of plans is emptied when it has this many entries.
const MAX_PLANS: usize = 256;

pub(crate) enum Mapped {
    Row(Arc<Plan>),
    /// The record is a delete event in a state table.
    NoRow,
    /// The record belongs in the table of errors, for this reason.
    Misfit(String),
}

/// A key or a value.
enum Content {
    Null,
    Text(Cell),
    Bytes(Cell),
    Typed(Arc<Shape>, Cell),
}

/// What decides a row's members. The numbers are from [`Content::form`].
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Form {
    key: usize,
    value: usize,
    is_delete: bool,
    has_unmapped: bool,
}

struct Planned {
    plan: Result<Arc<Plan>, String>,
    /// Keeps the addresses in the [`Form`] from being used again.
    _shapes: [Content; 2],
}

/// The parts of a Debezium change event.
struct Event<'s> {
    is_delete: bool,
    /// The row after the change, or the row before a delete.
    image: (&'s Shape, Cell),
    operation: Cell,
    source_time: Cell,
}

pub(crate) struct Mapper<'a> {
    pub(crate) columns: Columns,
    options: Options,
    decoder: Decoder<'a>,
    plans: HashMap<Form, Planned>,
    errors: (Columns, Plan),
    values: Values,
    /// The members of the current row.
    cells: Vec<Cell>,
}

impl<'a> Mapper<'a> {
    pub(crate) fn new(
        columns: Columns,
        options: Options,
        schemas: &'a mut dyn Schemas,
    ) -> Mapper<'a> {
        let of_errors = Columns::of_errors();
        let plan = Plan::new(&of_errors, &error_members());
        Mapper {
            columns,
            options,
            decoder: Decoder::new(options, schemas),
            #[expect(clippy::disallowed_methods, reason = "the map is never iterated")]
            plans: HashMap::new(),
            errors: (of_errors, plan),
            values: Values::default(),
            cells: Vec::new(),
        }
    }

    /// Decodes the value alone, which changes no column.
    pub(crate) fn decode_value(&mut self, input: &Input<'_>) -> Result<Decoded, Error> {
        self.values.clear(input.size_bytes());
        self.decoder.decode(Part::Value, input, &mut self.values)
    }

    /// Returns whether a part refers to an unknown schema, in a table where such parts have had
    /// schemas. Elsewhere the bytes only look like an id.
    pub(crate) fn lacks_schema(&mut self, part: Part, input: &Input<'_>) -> Result<bool, Error> {
        let is_typed = match part {
            Part::Key => self.columns.has_typed_keys,
            Part::Value => self.columns.has_typed_values,
        };
        self.values.clear(input.size_bytes());
        let decoded = self.decoder.decode(part, input, &mut self.values)?;
        Ok(is_typed && matches!(decoded, Decoded::Failed { is_unknown, .. } if is_unknown))
    }

    pub(crate) fn has_no_row(&mut self, input: &Input<'_>) -> Result<Option<bool>, Error> {
        if self.options.is_log || !self.options.unwrap_debezium {
            return Ok(Some(false));
        }
        Ok(match self.decode_value(input)? {
            Decoded::Typed(shape, cell) => {
                Some(self.event(&shape, cell).is_some_and(|it| it.is_delete))
            }
            Decoded::Failed { is_unknown, .. } if is_unknown => None,
            _ => Some(false),
        })
    }

    /// Maps a record. The [`Part`]s in `as_plain` are not decoded.
    pub(crate) fn map(&mut self, input: &Input<'_>, as_plain: &[Part]) -> Result<Mapped, Error> {
        self.values.clear(input.size_bytes());
        let mut decode = |part| match as_plain.contains(&part) {
            true => Ok(Decoded::Plain),
            false => self.decoder.decode(part, input, &mut self.values),
        };
        let value = decode(Part::Value)?;
        let key = decode(Part::Key)?;
        let columns = &self.columns;
        let value = match value {
            Decoded::Typed(shape, cell) => Content::Typed(shape, cell),
            // Binary values can look like a schema id.
            Decoded::Failed { why, .. }
                if columns.has_typed_values || !columns.has_plain_values =>
            {
                return Ok(Mapped::Misfit(why));
            }
            Decoded::Plain if input.value.is_some() && !columns.has_plain_values => {
                return Ok(Mapped::Misfit("the value has no schema".to_owned()));
            }
            _ => Content::plain(input.value, &mut self.values),
        };
        let key = match key {
            Decoded::Typed(shape, cell) => Content::Typed(shape, cell),
            _ => Content::plain(input.key, &mut self.values),
        };
        let event = match &value {
            Content::Typed(shape, cell) => self.event(shape, *cell),
            _ => None,
        };
        let is_delete = event.as_ref().is_some_and(|event| event.is_delete);
        if is_delete && !self.options.is_log {
            return Ok(Mapped::NoRow);
        }
        if !self.begin_row(input) {
            let why = format!("the timestamp {} is out of range", input.timestamp_ms);
            return Ok(Mapped::Misfit(why));
        }
        let unmapped = self.values.put_unmapped();
        let form = Form {
            key: key.form(),
            value: value.form(),
            is_delete,
            has_unmapped: unmapped != Cell::Null,
        };
        let mut members = (!self.plans.contains_key(&form)).then(record_members);
        self.fill_row(&key, &value, event, unmapped, members.as_mut());
        let [is_key_typed, is_typed] = [&key, &value].map(|it| matches!(it, Content::Typed(..)));
        if let Some(members) = members {
            let planned = Planned {
                plan: self.plan(&members),
                _shapes: [key, value],
            };
            self.plans.insert(form, planned);
        }
        Ok(match &self.plans[&form].plan {
            Ok(plan) => {
                self.columns.has_typed_keys |= is_key_typed;
                self.columns.has_typed_values |= is_typed;
                Mapped::Row(Arc::clone(plan))
            }
            Err(why) => Mapped::Misfit(why.clone()),
        })
    }

    fn plan(&mut self, members: &[Member]) -> Result<Arc<Plan>, String> {
        let version = self.columns.version;
        let evolved = self.columns.evolve(members);
        if self.columns.version != version || self.plans.len() >= MAX_PLANS {
            self.plans.clear();
        }
        evolved.map(|()| Plan::new(&self.columns, members).into())
    }

    /// Sets the cells of `record_members`. Returns whether the timestamp could be stored.
    fn begin_row(&mut self, input: &Input<'_>) -> bool {
        let values = &mut self.values;
        let mut headers = Cell::NO_ITEMS;
        for (name, value) in &input.headers {
            let slot = values.append(&mut headers, 1);
            let first = values.reserve(4);
            values.set(slot, Cell::Struct(first as u32));
            let pairs = [Some(*name), *value].map(|bytes| Content::plain(bytes, values).pair());
            for (slot, cell) in (first..).zip(pairs.into_iter().flatten()) {
                values.set(slot, cell);
            }
        }
        let timestamp = match input.timestamp_ms {
            -1 => Some(Cell::Null),
            time_ms => time_ms.checked_mul(1_000).map(Cell::Integer),
        };
        self.cells.clear();
        self.cells.extend([
            Cell::Integer(input.partition.into()),
            Cell::Integer(input.offset),
            timestamp.unwrap_or(Cell::Null),
            headers,
        ]);
        timestamp.is_some()
    }

    /// Adds the other cells of the row. With `members`, it adds the member of each cell too.
    fn fill_row(
        &mut self,
        key: &Content,
        value: &Content,
        event: Option<Event<'_>>,
        unmapped: Cell,
        mut members: Option<&mut Vec<Member>>,
    ) {
        use Primitive::{Binary, Boolean, Json, String, TimestampTz};
        let mut add = |cell, member: &dyn Fn() -> Member| {
            self.cells.push(cell);
            if let Some(members) = &mut members {
                members.push(member());
            }
        };
        match (key, value) {
            (Content::Typed(shape, cell), _) => {
                add(*cell, &|| added(names::KEY, Shape::clone(shape)))
            }
            (Content::Bytes(cell), _) => add(*cell, &|| added_primitive(names::KEY_BYTES, Binary)),
            (Content::Text(cell), _) => add(*cell, &|| added_primitive(names::KEY, String)),
            // A table without schemas has both `key` and `value`.
            (Content::Null, Content::Text(_) | Content::Bytes(_)) => {
                add(Cell::Null, &|| added_primitive(names::KEY, String));
            }
            (Content::Null, _) => {}
        }
        match value {
            Content::Null => {}
            Content::Text(cell) => add(*cell, &|| added_primitive(names::VALUE, String)),
            Content::Bytes(cell) => add(*cell, &|| added_primitive(names::VALUE_BYTES, Binary)),
            Content::Typed(shape, cell) => {
                match event.as_ref().map_or((&**shape, *cell), |it| it.image) {
                    (Shape::Struct(fields), cell) => {
                        for (index, field) in fields.iter().enumerate() {
                            add(self.values.member(cell, index), &|| field.clone());
                        }
                    }
                    (shape, cell) => add(cell, &|| added(names::VALUE, shape.clone())),
                }
            }
        }
        let is_tombstone = matches!(value, Content::Null);
        if self.options.is_log || is_tombstone {
            let member = || added_primitive(names::TOMBSTONE, Boolean);
            add(Cell::Boolean(is_tombstone), &member);
        }
        if let Some(event) = event {
            add(event.operation, &|| {
                added_primitive(names::OPERATION, String)
            });
            let member = || added_primitive(names::SOURCE_TIME, TimestampTz);
            add(event.source_time, &member);
        }
        if unmapped != Cell::Null {
            add(unmapped, &|| added_primitive(names::UNMAPPED, Json));
        }
    }

    /// Returns the parts of a value that is a change event, if those are to be unwrapped.
    fn event<'s>(&self, shape: &'s Shape, cell: Cell) -> Option<Event<'s>> {
        let member = |(shape, cell): (&'s Shape, Cell), name: &str| {
            let Shape::Struct(members) = shape else {
                return None;
            };
            let index = members.iter().position(|member| member.name == name)?;
            Some((&members[index].shape, self.values.member(cell, index)))
        };
        let envelope = self.options.unwrap_debezium.then_some((shape, cell))?;
        let after = member(envelope, "after")?;
        let source = member(envelope, "source")?;
        let (Shape::Primitive(Primitive::String), operation) = member(envelope, "op")? else {
            return None;
        };
        let is_delete = self.values.bytes(operation) == b"d";
        let before = member(envelope, "before").filter(|_| is_delete);
        let source_time = match member(source, "ts_ms") {
            Some((Shape::Primitive(Primitive::Long), Cell::Integer(time_ms))) => {
                time_ms.checked_mul(1_000)
            }
            _ => None,
        };
        Some(Event {
            is_delete,
            image: before.unwrap_or(after),
            operation,
            source_time: source_time.map_or(Cell::Null, Cell::Integer),
        })
    }

    /// Returns the row that the last call of `map` made.
    pub(crate) fn row<'r>(&'r self, input: &Input<'_>, plan: &'r Plan) -> Row<'r> {
        Row {
            is_errors: false,
            partition: input.partition,
            offset: input.offset,
            columns: &self.columns,
            plan,
            values: &self.values,
            cells: &self.cells,
        }
    }

    pub(crate) fn error_row(&mut self, input: &Input<'_>, reason: Option<&str>) -> Row<'_> {
        self.values.clear(input.size_bytes());
        self.begin_row(input);
        for bytes in [input.key, input.value] {
            let pair = Content::plain(bytes, &mut self.values).pair();
            self.cells.extend(pair);
        }
        let reason = reason.map(|reason| self.values.put(reason.as_bytes()));
        self.cells.push(reason.unwrap_or(Cell::Null));
        Row {
            is_errors: true,
            columns: &self.errors.0,
            ..self.row(input, &self.errors.1)
        }
    }
}

impl Content {
    /// Bytes with a NUL are not text, because that is how small integers are serialized.
    fn plain(bytes: Option<&[u8]>, values: &mut Values) -> Content {
        match bytes {
            None => Content::Null,
            Some(text) if str::from_utf8(text).is_ok() && !text.contains(&0) => {
                Content::Text(values.put(text))
            }
            Some(bytes) => Content::Bytes(values.put(bytes)),
        }
    }

    /// Returns the cells of a text column and of the binary column beside it.
    fn pair(self) -> [Cell; 2] {
        match self {
            Content::Text(cell) => [cell, Cell::Null],
            Content::Bytes(cell) => [Cell::Null, cell],
            _ => [Cell::Null; 2],
        }
    }

    /// Returns a number that is the same for contents with the same members.
    fn form(&self) -> usize {
        match self {
            Content::Null => 0,
            Content::Text(_) => 1,
            Content::Bytes(_) => 2,
            Content::Typed(shape, _) => Arc::as_ptr(shape).addr(),
        }
    }
}
