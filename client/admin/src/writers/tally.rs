//! The counts for each writer of a period. The numbers of writers and of fields are bounded.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ottla_state::query::Writer;
use ottla_state::topic::RecordPosition;

use super::{FieldCount, Summary};

const WRITERS_MAX: usize = 1_000;
/// The maximum number of fields of one writer, and the memory for those of all writers.
const FIELDS_MAX: usize = 200;
const FIELD_BYTES_MAX: usize = 2 << 20;
/// The approximate memory for a field, without its path.
const FIELD_BYTES: usize = 80;

/// An index into [`Tallies::all`].
pub(super) type WriterIndex = u16;

/// What a writer has done to a key. Each counts once for that key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    Changed,
    Added,
    Deleted,
    /// The index of a field of that writer.
    Field(u16),
}

#[derive(Default)]
pub(super) struct Tally {
    writer: Option<Writer>,
    writes: u64,
    /// By partition: the offsets of the first and the last write.
    outer_offsets: BTreeMap<i32, [i64; 2]>,
    keys: BTreeMap<Effect, u64>,
    fields: BTreeMap<String, u16>,
    pub(super) has_more_fields: bool,
}

#[derive(Default)]
pub(super) struct Tallies {
    pub(super) all: Vec<Tally>,
    pub(super) more_writes: u64,
    indexes: BTreeMap<Option<Writer>, WriterIndex>,
    field_bytes: usize,
}

impl Tallies {
    /// Finds or adds a writer. Returns `None` if there are too many.
    pub(super) fn index_of(&mut self, writer: Option<Writer>) -> Option<WriterIndex> {
        if let Some(index) = self.indexes.get(&writer) {
            return Some(*index);
        }
        if self.all.len() >= WRITERS_MAX {
            return None;
        }
        let index = self.all.len() as WriterIndex;
        self.indexes.insert(writer.clone(), index);
        self.all.push(Tally {
            writer,
            ..Tally::default()
        });
        Some(index)
    }

    /// Counts a write. Those of one partition must come in order.
    pub(super) fn count_write(&mut self, writer: Option<WriterIndex>, position: RecordPosition) {
        let Some(writer) = writer else {
            self.more_writes += 1;
            return;
        };
        let tally = &mut self.all[usize::from(writer)];
        tally.writes += 1;
        let outer = tally.outer_offsets.entry(position.partition);
        outer.or_insert([position.offset; 2])[1] = position.offset;
    }

    pub(super) fn count_key(&mut self, writer: WriterIndex, effect: Effect) {
        *self.all[usize::from(writer)]
            .keys
            .entry(effect)
            .or_default() += 1;
    }

    /// Finds or adds a field of a writer. Returns `None` if there are too many.
    pub(super) fn field(&mut self, writer: WriterIndex, path: &str) -> Option<Effect> {
        let tally = &mut self.all[usize::from(writer)];
        if let Some(index) = tally.fields.get(path) {
            return Some(Effect::Field(*index));
        }
        let field_bytes = self.field_bytes + FIELD_BYTES + path.len();
        if tally.fields.len() >= FIELDS_MAX || field_bytes > FIELD_BYTES_MAX {
            tally.has_more_fields = true;
            return None;
        }
        self.field_bytes = field_bytes;
        let index = tally.fields.len() as u16;
        tally.fields.insert(path.to_owned(), index);
        Some(Effect::Field(index))
    }
}

impl Tally {
    /// Returns the first and the last write in each partition.
    pub(super) fn outer_writes(&self) -> impl Iterator<Item = RecordPosition> {
        let all = self.outer_offsets.iter();
        all.flat_map(|(&partition, both)| both.map(|offset| RecordPosition { partition, offset }))
    }

    pub(super) fn into_summary(
        self,
        first_ms: Option<i64>,
        last_ms: Option<i64>,
        from: String,
    ) -> Summary {
        let keys = |effect| self.keys.get(&effect).copied().unwrap_or_default();
        let mut fields = Vec::from_iter(self.fields.into_iter().map(|(field, index)| FieldCount {
            field,
            keys: keys(Effect::Field(index)),
        }));
        fields.sort_by_key(|one| Reverse(one.keys));
        let (user, client_id) = self.writer.map(|it| (it.principal, it.client_id)).unzip();
        Summary {
            user,
            client_id,
            writes: self.writes,
            keys: keys(Effect::Changed),
            added: keys(Effect::Added),
            deleted: keys(Effect::Deleted),
            fields,
            has_more_fields: self.has_more_fields,
            first_ms,
            last_ms,
            from,
        }
    }
}
