//! Finds the version of a record in a state table, and converts its fields to today's columns.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::schema_id::Part;
use ottla_schema::typed::{Cell, Datum, Identity, Member, Primitive, Shape};

use super::{Content, MAX_PLANS, Mapper};
use crate::debezium::{Event, Typed, is_placeholder};
use crate::history::{History, Mappings};
use crate::scanner::fields_of;
use crate::timeline::{Feed, Mapping, Timeline, Version};
use crate::{Cause, Doubt, Error, Input, Order, Rules};

/// The limit for all timelines together.
const MAX_VERSIONS: usize = 256;

/// The indexes of a timeline and of a version in it.
pub(crate) type Place = (usize, usize);

#[derive(Default)]
pub(crate) struct Versions {
    pub(crate) mappings: Mappings,
    /// By the forms of key and value. The contents keep those addresses from being used again.
    known: BTreeMap<[usize; 2], (Arc<Version>, String, [Content; 2])>,
    /// The source and the version of the last record.
    pub(crate) source: String,
    last: Option<Arc<Version>>,
    /// The version of the last event without a schema.
    last_inferred: Option<Arc<Version>>,
    /// The number of changes after which earlier events may belong to another version.
    pub(crate) migrations: usize,
    /// A version was added before another one, because its event arrived late.
    pub(crate) has_late_version: bool,
    /// No version is added.
    pub(crate) is_closed: bool,
}

impl Versions {
    pub(super) fn of(history: &History) -> Versions {
        Versions {
            mappings: history.mappings(),
            ..Versions::default()
        }
    }

    /// Returns the place of the last event in another history.
    pub(crate) fn place_in(&self, history: &History, order: &Order) -> Option<Place> {
        let mut all = history.timelines.iter();
        let at = all.position(|it| it.is_stream && !it.is_inferred && it.source == self.source)?;
        Some((
            at,
            history.timelines[at]
                .find(self.last.as_ref()?, order)
                .ok()?,
        ))
    }
}

impl Mapper<'_> {
    pub(crate) fn follows_changes(&self) -> bool {
        !self.options.is_log && self.columns.history.rules != Rules::Basic
    }

    /// Returns the place of the version that gives a record its columns, and adds that version if
    /// it is new. An inferred record has none.
    pub(crate) fn find_or_add_version(
        &mut self,
        input: &Input<'_>,
        contents: [&Content; 2],
        fields: &[Member],
        event: Option<&Event<'_>>,
    ) -> Option<Place> {
        if !self.follows_changes() {
            return None;
        } else if self.decoder.is_inferred {
            self.follow_inferred_event(input, contents[0], event?);
            return None;
        }
        let order = event.map_or_else(|| Order::of(input), |it| it.order(input, &self.values));
        let versions = &mut self.versions;
        if versions.known.len() > MAX_PLANS {
            versions.known.clear();
        }
        let (like, name, _) = versions
            .known
            .entry(contents.map(Content::form))
            .or_insert_with(|| {
                let key = match (event, contents[0].typed()) {
                    (Some(_), Some((shape, _))) => {
                        (self.decoder.full_name(Part::Key), fields_of(shape))
                    }
                    _ => Default::default(),
                };
                let rank = self.decoder.rank(Part::Value).filter(|_| event.is_none());
                let version = Version::new(order, rank, key, fields);
                let name = match fields.first().map(|it| &it.identity) {
                    Some(Identity::Number(message, _)) => message.clone(),
                    _ => self.decoder.simple_name(Part::Value).to_owned(),
                };
                (version.into(), name, contents.map(Content::clone))
            });
        let like = Arc::clone(like);
        versions.source.clear();
        match event {
            Some(event) => {
                event.put_table(&self.values, &mut versions.source);
                versions.last = Some(Arc::clone(&like));
            }
            None => versions.source.push_str(name),
        }
        self.place_version(&like, order, event)
    }

    /// An event without a schema still lists its columns, so it shows the migrations that change
    /// their names. This notes their doubts, and empties the columns that were replaced.
    fn follow_inferred_event(&mut self, input: &Input<'_>, key: &Content, event: &Event<'_>) {
        let order = event.order(input, &self.values);
        let names = std::mem::take(&mut self.decoder.inferring.event_columns);
        let key = key.typed().map_or(&[][..], |it| fields_of(it.0));
        let last = &mut self.versions.last_inferred;
        last.take_if(|it| !it.has_columns(key, &names));
        let like = Arc::clone(last.get_or_insert_with(|| {
            let untyped = |name: &String| Member::named(name, Shape::Primitive(Primitive::Json));
            let fields = Vec::from_iter(names.iter().map(untyped));
            Version::new(order, None, ("", key), &fields).into()
        }));
        self.versions.source.clear();
        event.put_table(&self.values, &mut self.versions.source);
        let place = (!names.is_empty()).then(|| self.place_version(&like, order, Some(event)));
        let Some((timeline, version)) = place.flatten() else {
            return;
        };
        let mapping = &self.versions.mappings[timeline][version];
        self.doubts.extend_from_slice(&mapping.doubts);
        let (Shape::Struct(fields), Cell::Struct(first)) = event.image else {
            return;
        };
        for (doubt, _) in &mapping.doubts {
            let is_own = |at: usize| mapping.name_of(at) == Some(&doubt.column);
            let field = fields.iter().position(|it| *it.name == *doubt.column);
            if let Some(at) = field.filter(|_| !(0..names.len()).any(is_own)) {
                self.values.set(first + at, Cell::Null);
            }
        }
    }

    /// Finds or adds a version in the timeline of [`Versions::source`].
    fn place_version(
        &mut self,
        like: &Version,
        order: Order,
        event: Option<&Event<'_>>,
    ) -> Option<Place> {
        let place = self.find_or_add(like, order, event)?;
        if event.is_some_and(|it| it.is_of_snapshot(&self.values)) {
            self.columns.history.timelines[place.0].note_snapshot(order);
        }
        Some(place)
    }

    fn find_or_add(
        &mut self,
        like: &Version,
        order: Order,
        event: Option<&Event<'_>>,
    ) -> Option<Place> {
        let versions = &mut self.versions;
        let kind = (event.is_some(), self.decoder.is_inferred);
        let timelines = &self.columns.history.timelines;
        let at = timelines
            .iter()
            .position(|it| (it.is_stream, it.is_inferred) == kind && it.source == versions.source);
        let at = at.unwrap_or(timelines.len());
        let has_ended = |index: usize| {
            versions.mappings[at][index]
                .until
                .is_some_and(|it| order.is_after(&it))
        };
        let found = timelines.get(at).map_or(Err(0), |it| it.find(like, &order));
        let index = match found.and_then(|it| if has_ended(it) { Err(it + 1) } else { Ok(it) }) {
            Ok(index) => return Some((at, index)),
            Err(_) if versions.is_closed => return None,
            Err(index) => index,
        };
        if versions.mappings.iter().map(Vec::len).sum::<usize>() >= MAX_VERSIONS {
            self.doubts
                .push((Doubt::of_rows(Cause::TooManyVersions), order.timestamp_ms));
            return None;
        }
        versions.has_late_version |= timelines
            .get(at)
            .is_some_and(|it| it.is_stream && index < it.versions.len());
        versions.mappings = self.columns.revise(|history| {
            if at == history.timelines.len() {
                let source = versions.source.clone();
                history.timelines.push(Timeline {
                    source,
                    is_stream: kind.0,
                    is_inferred: kind.1,
                    has_fixed_order: event.is_some_and(|it| it.is_from_postgres(&self.values)),
                    snapshot: None,
                    versions: Vec::new(),
                });
            }
            let mut version = Version::clone(like);
            version.first = order;
            history.timelines[at].insert(index, version);
        });
        versions.migrations += usize::from(versions.mappings[at].len() > 1);
        self.plans.clear();
        Some((at, index))
    }

    /// Replaces the placeholders in a row with the values that its key had before.
    pub(super) fn fill_unchanged(
        &mut self,
        input: &Input<'_>,
        image: Typed<'_>,
        event: Option<&Event<'_>>,
        mapping: Option<&Mapping>,
    ) -> Result<(), Error> {
        let (Shape::Struct(fields), Cell::Struct(first)) = image else {
            return Ok(());
        };
        for (index, field) in fields.iter().enumerate() {
            let slot = first + index;
            let mut note = |cause: Cause, time_ms: i64| {
                let name = mapping.map_or(Some(&field.name[..]), |it| it.name_of(index));
                self.doubts
                    .extend(name.map(|it| (Doubt::new(it, cause), time_ms)));
            };
            if self.values.get(slot) == Cell::Null
                && matches!(field.shape, Shape::List(_))
                && event.is_some_and(|it| it.omits_unchanged(&self.values))
            {
                // Many types of arrays have no placeholder, and the schema does not tell which.
                // The time 0 lets one confirmation cover later updates.
                note(Cause::MaybeUnchanged, 0);
            }
            if !is_placeholder(self.values.get(slot), &self.values) {
                continue;
            }
            let earlier = self
                .unchanged
                .map(|it| it(input.partition, input.offset, index));
            let earlier = earlier.transpose()?.flatten();
            let cell = earlier
                .as_ref()
                .and_then(|it| it.datum.put(&field.shape, &mut self.values));
            self.values.set(slot, cell.unwrap_or(Cell::Null));
            match cell.and(earlier) {
                Some(earlier) => earlier.doubts.into_iter().for_each(|it| note(it.0, it.1)),
                None => note(Cause::Unavailable, input.timestamp_ms),
            }
        }
        Ok(())
    }

    /// Adds a cell for each member of the mapping.
    pub(super) fn put_mapped(
        &mut self,
        input: &Input<'_>,
        fields: &[Member],
        row: Cell,
        mapping: &Mapping,
    ) {
        let values = &mut self.values;
        self.doubts.extend_from_slice(&mapping.doubts);
        if values.unmapped_count() > values.unfit_paths().count() {
            self.columns.history.has_undeclared = true;
            let names = mapping.unfed.iter().filter(|it| values.has_undeclared(it));
            self.doubts
                .extend(names.map(|it| (Doubt::new(it, Cause::Undeclared), input.timestamp_ms)));
        }
        for (member, feed) in mapping.members.iter().zip(&mapping.feeds) {
            let mut is_rounded = false;
            let cell = match feed {
                Feed::Field(index) => Some(values.member(row, *index)),
                Feed::Constant(_) if values.has_undeclared(&member.name) => {
                    self.doubts.push((
                        Doubt::new(&member.name, Cause::Undeclared),
                        input.timestamp_ms,
                    ));
                    Some(Cell::Null)
                }
                Feed::Constant(datum) => datum.put(&member.shape, values),
                Feed::Cast(index) => {
                    let datum =
                        Datum::of(&fields[*index].shape, values.member(row, *index), values);
                    is_rounded = member.shape == Shape::Primitive(Primitive::Double)
                        && matches!(datum, Datum::Number(it, 0) if it as f64 as i128 != it);
                    datum.put(&member.shape, values)
                }
            };
            if cell.is_none() || is_rounded {
                self.doubts.push((
                    Doubt::new(&member.name, Cause::TypeChanged),
                    input.timestamp_ms,
                ));
            }
            self.cells.push(cell.unwrap_or(Cell::Null));
        }
    }

    /// Notes the fields that have a value which did not fit. `prefix` is the path of the row.
    pub(super) fn note_unfit(
        &mut self,
        input: &Input<'_>,
        prefix: &str,
        fields: &[Member],
        mapping: Option<&Mapping>,
    ) {
        for path in self.values.unfit_paths() {
            let name = match path
                .strip_prefix(prefix)
                .and_then(|it| it.split('/').next())
            {
                Some(step) if !fields.is_empty() => {
                    let name = step.replace("~1", "/").replace("~0", "~");
                    let index = fields.iter().position(|it| it.name == name);
                    index.and_then(|at| {
                        mapping.map_or(Some(&fields[at].name[..]), |it| it.name_of(at))
                    })
                }
                _ => path
                    .split('/')
                    .nth(1)
                    .filter(|it| *it == "key" || fields.is_empty()),
            };
            self.doubts
                .extend(name.map(|it| (Doubt::new(it, Cause::Unfit), input.timestamp_ms)));
        }
    }
}
