//! Listing and reading the objects of a partition.

use ottla_client::error::Outcome;
use ottla_protocol::batch::BatchHeader;
use ottla_protocol::types::TopicId;
use ottla_store::owner::Branch;

use super::{Catalog, Object, Part, arrange, folder, missing, unless_damaged};
use crate::format::{self, Name, Piece, Topic};

/// How often a reader follows an object to a replacement that has itself been replaced.
const REPLACEMENTS_MAX: usize = 4;

/// An object's pieces without their batches, and the header of its last batch.
type Head = (Vec<Piece>, Option<BatchHeader>);

impl Catalog {
    /// Returns the partition's objects and holes from offset 0 to the end offset recorded in
    /// `topic`, and beyond it up to the first missing range.
    pub fn parts(&self, topic: &Topic, partition: i32) -> Outcome<Vec<Part>> {
        let marks = topic.offsets(partition);
        let of = (topic.id, partition);
        let mut parts = self.arranged(of, marks.generation, marks.end)?;
        let is_unfinished = |part: &Part| part.needs_copy() && part.offsets().start >= marks.end;
        parts.truncate(parts.iter().position(is_unfinished).unwrap_or(parts.len()));
        Ok(parts)
    }

    /// Returns the parts of a generation from offset 0, or from its floor, to at least `end`.
    pub(crate) fn arranged(
        &self,
        of: (TopicId, i32),
        generation: u32,
        end: i64,
    ) -> Outcome<Vec<Part>> {
        let floor = self.floors.get(&(of, generation)).copied();
        let names = self.names(of, floor.map(|floor| (generation, floor)))?;
        let parts = arrange(of, &names, generation, floor.unwrap_or(0)..end);
        self.prefer_less_compacted(of, &names, generation, end, parts)
    }

    /// Lists this branch's object names in a partition's folder, after those that it inherits. With
    /// `beyond` (a generation and an offset in it), only the names after that position are listed.
    pub(crate) fn names(
        &self,
        of: (TopicId, i32),
        beyond: Option<(u32, i64)>,
    ) -> Outcome<Vec<Name>> {
        let own = self.branch().generations();
        let mut names = self.names_from(of, beyond)?;
        names.retain(|name| own.contains(&name.generation));
        let (generation, from) = beyond.unwrap_or_default();
        self.with_inherited(of, names, generation, &(from..i64::MAX))
    }

    /// Lists the names of this branch and of all later ones.
    pub(super) fn names_from(
        &self,
        of: (TopicId, i32),
        beyond: Option<(u32, i64)>,
    ) -> Outcome<Vec<Name>> {
        let first = self.first_generation();
        let beyond = beyond.max((first > 0).then_some((first, 0)));
        let after = beyond.map(|(generation, end)| Name::behind(generation, end));
        let names = self.store.list(&folder(of), after.as_deref())?;
        Ok(names.iter().filter_map(|name| Name::parse(name)).collect())
    }

    /// Returns the pieces with the object's offsets, from its replacements if it is gone.
    pub fn read(&self, object: &Object) -> Outcome<Vec<Piece>> {
        self.or_replacements(object, REPLACEMENTS_MAX, &|it| self.read_exactly(it))
    }

    /// Reads this very object. Returns `None` if it does not exist.
    pub(crate) fn read_exactly(&self, object: &Object) -> Outcome<Option<Vec<Piece>>> {
        // Read one extra byte to detect an object that is too long.
        self.decoded(&object.path(), object.size_bytes + 1, |bytes| {
            format::decode(object.of(), &object.name, bytes)
        })
    }

    /// Like `read`, but returns no pieces if the object is damaged or missing.
    pub(crate) fn read_intact(&self, object: &Object) -> Outcome<Vec<Piece>> {
        Ok(unless_damaged(self.read(object))?.unwrap_or_default())
    }

    /// Like `read`, but returns the pieces without their batches. Only heads are read.
    pub fn outline(&self, object: &Object) -> Outcome<Vec<Piece>> {
        let read = |it: &Object| Ok(self.head(it)?.map(|(pieces, _)| pieces));
        self.or_replacements(object, REPLACEMENTS_MAX, &read)
    }

    /// Reads the head of this very object. Returns `None` if the object does not exist.
    pub(crate) fn head(&self, object: &Object) -> Outcome<Option<Head>> {
        self.decoded(&object.path(), object.seal.head_bytes, |bytes| {
            let pieces = format::decode_head(object.of(), &object.name, bytes)?;
            Ok((pieces, format::last_batch(bytes)))
        })
    }

    /// Like `head`, but for an inherited object only as far as it is inherited.
    pub(crate) fn used_head(&self, object: &Object) -> Outcome<Option<Head>> {
        if object.offsets.end == object.name.offsets.end {
            return self.head(object);
        }
        Ok(self.read_exactly(object)?.map(|pieces| {
            let pieces = trimmed(pieces, object);
            let all = pieces.iter().flat_map(|it| format::batches(&it.batches));
            let last = all.last().map(|batch| *batch.header());
            (pieces, last)
        }))
    }

    /// A tier deletes an object once others have its records, for example after a merge. A reader
    /// that has listed the object before then reads those instead.
    fn or_replacements(
        &self,
        object: &Object,
        depth: usize,
        read: &impl Fn(&Object) -> Outcome<Option<Vec<Piece>>>,
    ) -> Outcome<Vec<Piece>> {
        if let Some(pieces) = read(object)? {
            return Ok(trimmed(pieces, object));
        }
        if depth == 0 {
            return Err(missing(&object.path()));
        }
        let of = object.of();
        let generation = object.name.generation;
        let wanted = &object.offsets;
        let branch = self.on_branch(Branch::of_generation(generation));
        let mut names = branch.names(of, Some((generation, wanted.start)))?;
        names.retain(|name| *name != object.name && name.offsets.start < wanted.end);
        let mut pieces = Vec::new();
        let parts = arrange(of, &names, generation, wanted.clone()).into_iter();
        for part in parts.take_while(|part| part.offsets().start < wanted.end) {
            let Part::Object(mut other) = part else {
                return Err(missing(&object.path()));
            };
            other.offsets.end = other.offsets.end.min(wanted.end);
            pieces.extend(self.or_replacements(&other, depth - 1, read)?);
        }
        Ok(pieces)
    }
}

fn trimmed(mut pieces: Vec<Piece>, object: &Object) -> Vec<Piece> {
    if object.offsets != object.name.offsets {
        pieces
            .iter_mut()
            .for_each(|piece| piece.trim(&object.offsets));
        pieces.retain(|piece| !piece.offsets.is_empty());
    }
    pieces
}
