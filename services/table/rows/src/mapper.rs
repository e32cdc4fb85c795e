//! Makes the row of one record: decodes it, unwraps Debezium's envelope, and evolves the columns.

mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::schema_id::Part;
use ottla_schema::typed::{Cell, Datum, Member, Primitive, Shape, Tolerance, Values};

use crate::buffers::mismatch;
use crate::columns::{
    Columns, added, added_primitive, error_members, has_field_named_key, names, record_members,
};
use crate::debezium::{Event, Operation, Typed};
use crate::decode::{Decoded, Decoder, Input};
use crate::plan::Plan;
use crate::scanner::fields_of;
use crate::shapes::portable_member;
use crate::timeline::{Mapping, Mode};
use crate::{Cause, Doubt, Error, Options, Row, Rules, Schemas, StoredRow};
pub(crate) use versions::Place;
use versions::Versions;

/// Returns the value for a placeholder, from its record's partition and offset and its field's
/// index.
pub type Unchanged<'a> = &'a dyn Fn(i32, i64, usize) -> Result<Option<EarlierValue>, Error>;

#[derive(serde::Serialize, serde::Deserialize)]
pub struct EarlierValue {
    pub datum: Datum,
    /// What the migrations since the value was sent leave open about it, with their timestamps.
    pub doubts: Vec<(Cause, i64)>,
}

/// The cache of plans is emptied when it has this many entries.
const MAX_PLANS: usize = 256;

pub(crate) enum Mapped {
    Row(Arc<Plan>),
    /// The record deletes its key's row in a state table, and is no tombstone.
    NoRow,
    /// The record belongs in the table of errors, for this reason.
    Misfit(String),
}

/// A key or a value.
#[derive(Clone)]
pub(crate) enum Content {
    Null,
    Text(Cell),
    Bytes(Cell),
    Typed(Arc<Shape>, Cell),
}

/// What decides a row's members. The numbers are from [`Content::form`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Form {
    Record {
        key: usize,
        value: usize,
        place: Option<Place>,
        is_delete: bool,
        has_unmapped: bool,
    },
    /// The ids of a stored row's columns that are not null.
    Stored(Vec<i32>),
}

struct Planned {
    plan: Result<Arc<Plan>, String>,
    /// The members as the columns take them.
    members: Vec<Member>,
    /// The indexes and shapes of the cells that have another shape than their members.
    casts: Vec<(usize, Shape)>,
    /// Keeps the addresses in the [`Form`] from being used again.
    _shapes: Option<[Content; 2]>,
}

pub(crate) struct Mapper<'a> {
    pub(crate) columns: Columns,
    pub(crate) options: Options,
    pub(crate) decoder: Decoder<'a>,
    pub(crate) versions: Versions,
    pub(crate) unchanged: Option<Unchanged<'a>>,
    plans: BTreeMap<Form, Planned>,
    errors: (Columns, Plan),
    pub(crate) values: Values,
    /// The members of the current row.
    cells: Vec<Cell>,
    /// The doubts about the current row, with the timestamps of their causes.
    pub(crate) doubts: Vec<(Doubt, i64)>,
    /// The current row has a part undecoded, because its schema is no longer known.
    is_degraded: bool,
}

impl<'a> Mapper<'a> {
    pub(crate) fn new(
        columns: Columns,
        options: Options,
        schemas: &'a mut dyn Schemas,
    ) -> Mapper<'a> {
        let of_errors = Columns::of_errors();
        let plan = Plan::new(&of_errors, &error_members());
        let mut values = Values::default();
        values.tolerance = match columns.history.rules {
            Rules::Basic => Tolerance::None,
            Rules::FrozenColumns => Tolerance::Null,
            Rules::Full => Tolerance::Portable,
        };
        Mapper {
            decoder: Decoder::new(options, columns.history.rules, schemas),
            versions: Versions::of(&columns.history),
            columns,
            options,
            unchanged: None,
            plans: BTreeMap::new(),
            errors: (of_errors, plan),
            values,
            cells: Vec::new(),
            doubts: Vec::new(),
            is_degraded: false,
        }
    }

    pub(crate) fn begin(&mut self, input: &Input<'_>) {
        self.clear(input.size_bytes());
    }

    fn clear(&mut self, size_bytes: usize) {
        self.values.clear(size_bytes);
        self.cells.clear();
        self.doubts.clear();
        self.is_degraded = false;
    }

    pub(crate) fn decode(&mut self, part: Part, input: &Input<'_>) -> Result<Decoded, Error> {
        self.decoder
            .decode(part, input, &mut self.columns.history, &mut self.values)
    }

    /// Decodes the value alone, which changes no column.
    pub(crate) fn decode_value(&mut self, input: &Input<'_>) -> Result<Decoded, Error> {
        self.begin(input);
        self.decode(Part::Value, input)
    }

    /// Returns whether a part refers to an unknown schema, in a table where such parts have had
    /// schemas. Elsewhere the bytes only look like an id.
    pub(crate) fn lacks_schema(&mut self, part: Part, input: &Input<'_>) -> Result<bool, Error> {
        let is_typed = match part {
            Part::Key => self.columns.has_typed_keys,
            Part::Value => self.columns.has_typed_values,
        };
        self.begin(input);
        let decoded = self.decode(part, input)?;
        Ok(is_typed && matches!(decoded, Decoded::Failed { is_unknown, .. } if is_unknown))
    }

    pub(crate) fn has_no_row(&mut self, input: &Input<'_>) -> Result<Option<bool>, Error> {
        let has_events = self.options.unwrap_debezium && !self.options.is_log;
        if !has_events && !self.follows_changes() {
            return Ok(Some(false));
        }
        Ok(match self.decode_value(input)? {
            Decoded::Typed(shape, cell) => {
                let value = Content::Typed(shape, cell);
                let event = self.event(&value);
                let is_delete = event.is_some_and(|it| it.operation == Operation::Delete);
                Some(is_delete || self.is_encoded_tombstone(&value))
            }
            Decoded::Failed { is_unknown, .. } if is_unknown && has_events => None,
            _ => Some(false),
        })
    }

    /// Connect's `JsonConverter` writes a null that has a schema as `"payload": null`, and sink
    /// connectors read that as a tombstone.
    fn is_encoded_tombstone(&self, value: &Content) -> bool {
        matches!(value, Content::Typed(_, Cell::Null)) && self.follows_changes()
    }

    /// Maps a record. The [`Part`]s in `as_plain` are not decoded.
    pub(crate) fn map(&mut self, input: &Input<'_>, as_plain: &[Part]) -> Result<Mapped, Error> {
        self.begin(input);
        let mut decode = |part| match as_plain.contains(&part) {
            true => Ok(Decoded::Plain),
            false => self.decode(part, input),
        };
        let value = decode(Part::Value)?;
        let key = decode(Part::Key)?;
        let columns = &self.columns;
        let lacks_key_schema = matches!(key, Decoded::Failed { is_unknown, .. } if is_unknown);
        // A plain long often looks like an id.
        let has_foreign_key = matches!(key, Decoded::Failed { is_foreign, .. } if is_foreign)
            && input.key.is_some_and(|it| it.len() != size_of::<i64>())
            && self.follows_changes();
        self.is_degraded = columns.has_typed_keys && lacks_key_schema;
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
        if has_foreign_key || lacks_key_schema && self.columns.history.key_schema.is_some() {
            self.doubts
                .push((Doubt::of_rows(Cause::SchemaUnknown), input.timestamp_ms));
        }
        self.map_contents(input, [&key, &value])
    }

    fn map_contents(
        &mut self,
        input: &Input<'_>,
        contents: [&Content; 2],
    ) -> Result<Mapped, Error> {
        let [key, value] = contents;
        let event = self.event(value);
        let is_delete = event
            .as_ref()
            .is_some_and(|it| it.operation == Operation::Delete);
        let image = event.as_ref().map(|it| it.image).or_else(|| value.typed());
        let fields = image.map_or(&[][..], |it| fields_of(it.0));
        self.follow_inferred(fields);
        if is_delete && !self.options.is_log || self.is_encoded_tombstone(value) {
            return Ok(Mapped::NoRow);
        }
        if !self.begin_row(input) {
            let why = format!("the timestamp {} is out of range", input.timestamp_ms);
            return Ok(Mapped::Misfit(why));
        }
        let place = (!fields.is_empty())
            .then(|| self.find_or_add_version(input, contents, fields, event.as_ref()))
            .flatten();
        let mapping = place.map(|it| Arc::clone(&self.versions.mappings[it.0][it.1]));
        let mapping = mapping.as_deref();
        let mut prefix = "/value/";
        // Flattened events have placeholders too, but no earlier values are looked up for them.
        if let Some(image) = image.filter(|_| self.follows_changes()) {
            self.fill_unchanged(input, image, event.as_ref(), mapping)?;
        }
        if event.is_some() {
            prefix = if is_delete {
                "/value/before/"
            } else {
                "/value/after/"
            };
            if self.follows_changes() {
                self.values
                    .retain_unmapped(|it| !it.starts_with("/value/before/"));
            }
        }
        self.note_unfit(input, prefix, fields, mapping);
        let unmapped = self.values.put_unmapped();
        let form = Form::Record {
            key: key.form(),
            value: value.form(),
            place,
            is_delete,
            has_unmapped: unmapped != Cell::Null,
        };
        let mut members = (!self.plans.contains_key(&form)).then(record_members);
        self.fill_row(input, contents, event, mapping, unmapped, members.as_mut());
        if let Some(members) = members {
            self.plan(&form, members, Some(contents.map(Content::clone)));
        }
        let planned = &self.plans[&form];
        for (at, shape) in &planned.casts {
            let datum = Datum::of(shape, self.cells[*at], &self.values);
            let cell = datum.put(&planned.members[*at].shape, &mut self.values);
            self.cells[*at] = cell.ok_or_else(mismatch)?;
        }
        Ok(match &planned.plan {
            Ok(plan) => {
                self.columns.has_typed_keys |= key.typed().is_some();
                self.columns.has_typed_values |= value.typed().is_some();
                Mapped::Row(Arc::clone(plan))
            }
            Err(why) => Mapped::Misfit(why.clone()),
        })
    }

    /// Maps a row of the table's files, with the values that it has.
    pub(crate) fn map_stored(&mut self, row: &StoredRow<'_>) -> Result<Arc<Plan>, Error> {
        self.clear(row.size_bytes);
        if self.follows_changes() {
            self.doubts
                .push((Doubt::of_rows(Cause::SchemaUnknown), row.timestamp_ms()));
        }
        let hints = &self.columns.history.hints;
        if hints.subject.is_some() || hints.infers {
            for name in row.unmapped_columns(&self.columns) {
                self.doubts
                    .push((Doubt::new(name, Cause::Undeclared), row.timestamp_ms()));
            }
        }
        let form = Form::Stored(row.values.keys().copied().collect());
        if !self.plans.contains_key(&form) {
            let mut members = row.members(&self.columns);
            if self.columns.history.hints.infers {
                self.columns.widen_to_inferred(&mut members);
            }
            self.plan(&form, members, None);
        }
        let planned = &self.plans[&form];
        for (datum, member) in row.values.values().zip(&planned.members) {
            self.cells.push(
                datum
                    .put(&member.shape, &mut self.values)
                    .ok_or_else(mismatch)?,
            );
        }
        planned.plan.clone().map_err(Error)
    }

    /// Removes the columns whose inferred type has changed. `fields` are those of the last value.
    pub(crate) fn follow_inferred(&mut self, fields: &[Member]) {
        if self.decoder.is_inferred && std::mem::take(&mut self.decoder.inferring.has_revised) {
            self.columns.retain_fed_by(&[fields]);
            self.columns.history.revision += 1;
            self.plans.clear();
        }
    }

    fn plan(&mut self, form: &Form, mut members: Vec<Member>, shapes: Option<[Content; 2]>) {
        let mut casts = Vec::new();
        if self.columns.history.rules == Rules::Full {
            for (at, member) in members.iter_mut().enumerate() {
                let own = std::mem::replace(member, portable_member(member));
                casts.extend((own.shape != member.shape).then_some((at, own.shape)));
            }
        }
        let version = self.columns.version;
        let evolved = self.columns.evolve(&members);
        self.complete_columns();
        if self.columns.version != version || self.plans.len() >= MAX_PLANS {
            self.plans.clear();
        }
        let plan = evolved.map(|()| Plan::new(&self.columns, &members).into());
        self.plans.insert(
            form.clone(),
            Planned {
                plan,
                members,
                casts,
                _shapes: shapes,
            },
        );
    }

    /// Gives the table of a database all its columns in their order, even if it has no rows.
    pub(crate) fn complete_columns(&mut self) {
        let history = &self.columns.history;
        let at = history
            .timelines
            .iter()
            .position(|it| history.mode_of(it) == Mode::Newest);
        if let Some(newest) = at.and_then(|at| self.versions.mappings[at].last()) {
            let members = Vec::from_iter(newest.members.iter().map(portable_member));
            if self.columns.evolve(&members).is_ok() {
                self.columns.arrange(&members);
            }
        }
    }

    /// Sets the cells of `record_members`. Returns whether the timestamp could be stored.
    fn begin_row(&mut self, input: &Input<'_>) -> bool {
        let values = &mut self.values;
        let mut headers = Cell::NO_ITEMS;
        for (name, value) in &input.headers {
            let slot = values.append(&mut headers, 1);
            let first = values.reserve(4);
            values.set(slot, Cell::Struct(first));
            let pairs = [Some(*name), *value].map(|bytes| Content::plain(bytes, values).pair());
            for (slot, cell) in (first..).zip(pairs.into_iter().flatten()) {
                values.set(slot, cell);
            }
        }
        let timestamp = match input.timestamp_ms {
            -1 => Some(Cell::Null),
            time_ms => time_ms.checked_mul(1_000).map(Cell::Integer),
        };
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
        input: &Input<'_>,
        [key, value]: [&Content; 2],
        event: Option<Event<'_>>,
        mapping: Option<&Mapping>,
        unmapped: Cell,
        mut members: Option<&mut Vec<Member>>,
    ) {
        use Primitive::{Binary, Boolean, Json, String, TimestampTz};
        let mut add = adder(&mut self.cells, &mut members);
        let key_name = || match mapping.is_some_and(|it| has_field_named_key(&it.members)) {
            true => names::DISPLACED_KEY,
            false => names::KEY,
        };
        match (key, value) {
            (Content::Typed(shape, cell), _) => {
                add(*cell, &|| added(key_name(), Shape::clone(shape)))
            }
            (Content::Bytes(cell), _) => add(*cell, &|| added_primitive(names::KEY_BYTES, Binary)),
            (Content::Text(cell), _) => add(*cell, &|| added_primitive(key_name(), String)),
            // A table without schemas has both `key` and `value`.
            (Content::Null, Content::Text(_) | Content::Bytes(_)) => {
                add(Cell::Null, &|| added_primitive(names::KEY, String));
            }
            (Content::Null, _) => {}
        }
        let mut mapped = None;
        match value {
            Content::Null => {}
            Content::Text(cell) => add(*cell, &|| added_primitive(names::VALUE, String)),
            Content::Bytes(cell) => add(*cell, &|| added_primitive(names::VALUE_BYTES, Binary)),
            Content::Typed(shape, cell) => {
                match event.as_ref().map_or((&**shape, *cell), |it| it.image) {
                    (Shape::Struct(fields), cell) if mapping.is_some() => {
                        mapped = Some((fields, cell))
                    }
                    (Shape::Struct(fields), cell) => {
                        for (index, field) in fields.iter().enumerate() {
                            add(self.values.member(cell, index), &|| field.clone());
                        }
                    }
                    (shape, cell) => add(cell, &|| added(names::VALUE, shape.clone())),
                }
            }
        }
        drop(add);
        if let Some(((fields, cell), mapping)) = mapped.zip(mapping) {
            self.put_mapped(input, fields, cell, mapping);
            if let Some(members) = &mut members {
                members.extend_from_slice(&mapping.members);
            }
        }
        let mut add = adder(&mut self.cells, &mut members);
        let is_tombstone = matches!(value, Content::Null);
        if self.options.is_log || is_tombstone {
            let member = || added_primitive(names::TOMBSTONE, Boolean);
            add(Cell::boolean(is_tombstone), &member);
        }
        if let Some(event) = event {
            add(event.letter, &|| added_primitive(names::OPERATION, String));
            let member = || added_primitive(names::SOURCE_TIME, TimestampTz);
            add(event.source_time(&self.values), &member);
        }
        if unmapped != Cell::Null {
            add(unmapped, &|| added_primitive(names::UNMAPPED, Json));
        }
    }

    /// Returns the parts of a value that is a change event, if those are to be unwrapped.
    pub(crate) fn event<'s>(&self, value: &'s Content) -> Option<Event<'s>> {
        let envelope = value.typed().filter(|_| self.options.unwrap_debezium)?;
        Event::of(envelope, self.decoder.is_inferred, &self.values)
    }

    /// Returns the row that the last call of `map` made.
    pub(crate) fn row<'r>(&'r self, input: &Input<'_>, plan: &'r Plan) -> Row<'r> {
        self.row_at(input.partition, input.offset, plan)
    }

    pub(crate) fn row_at<'r>(&'r self, partition: i32, offset: i64, plan: &'r Plan) -> Row<'r> {
        Row {
            is_errors: false,
            is_degraded: self.is_degraded,
            partition,
            offset,
            doubts: &self.doubts,
            columns: &self.columns,
            plan,
            values: &self.values,
            cells: &self.cells,
        }
    }

    pub(crate) fn error_row(&mut self, input: &Input<'_>, reason: Option<&str>) -> Row<'_> {
        self.begin(input);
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

/// Returns a function that adds a cell, and its member if the members are being collected.
fn adder(
    cells: &mut Vec<Cell>,
    members: &mut Option<&mut Vec<Member>>,
) -> impl FnMut(Cell, &dyn Fn() -> Member) {
    move |cell, member| {
        cells.push(cell);
        if let Some(members) = members {
            members.push(member());
        }
    }
}

impl Content {
    pub(crate) fn typed(&self) -> Option<Typed<'_>> {
        match self {
            Content::Typed(shape, cell) => Some((shape, *cell)),
            _ => None,
        }
    }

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
