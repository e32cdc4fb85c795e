//! Turns the names in a partition's folder, whose ranges may overlap, into one sequence of objects
//! and holes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use ottla_protocol::types::TopicId;

use super::folder;
use crate::format::{Kind, Name, Seal};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Object(Object),
    Hole(Hole),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    pub topic_id: TopicId,
    pub partition: i32,
    /// The object's offsets, excluding those that the previous object also contains.
    pub offsets: Range<i64>,
    pub size_bytes: u64,
    pub(crate) name: Name,
    pub(super) seal: Seal,
}

/// A range of offsets that the archive does not cover. Offsets removed by compaction are not a
/// hole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hole {
    pub offsets: Range<i64>,
    pub cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Removed,
    Missing,
    Damaged,
}

impl Part {
    pub fn offsets(&self) -> &Range<i64> {
        let (Part::Object(Object { offsets, .. }) | Part::Hole(Hole { offsets, .. })) = self;
        offsets
    }

    /// Returns whether this is a hole whose records the cluster may still have.
    pub(crate) fn needs_copy(&self) -> bool {
        matches!(self, Part::Hole(hole) if hole.cause != Cause::Removed)
    }
}

impl Object {
    pub(crate) fn named((topic_id, partition): (TopicId, i32), name: &Name) -> Option<Object> {
        let Kind::Records(seal) = name.kind else {
            return None;
        };
        Some(Object {
            topic_id,
            partition,
            offsets: name.offsets.clone(),
            size_bytes: seal.size_bytes,
            name: name.clone(),
            seal,
        })
    }

    pub(crate) fn of(&self) -> (TopicId, i32) {
        (self.topic_id, self.partition)
    }

    pub fn path(&self) -> String {
        format!("{}/{}", folder(self.of()), self.name)
    }

    /// Returns the name of the note that marks this object as damaged.
    pub(crate) fn note(&self) -> Name {
        Name {
            kind: Kind::Damaged(self.seal),
            ..self.name.clone()
        }
    }

    pub(crate) fn note_path(&self) -> String {
        format!("{}/{}", folder(self.of()), self.note())
    }
}

impl fmt::Display for Hole {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self.cause {
            Cause::Removed => "were removed before they were archived",
            Cause::Missing => "are missing from the archive",
            Cause::Damaged => "are damaged in the archive",
        };
        write!(
            out,
            "offsets {} to {} {cause}",
            self.offsets.start,
            self.offsets.end - 1
        )
    }
}

/// Returns parts that cover each offset of one generation exactly once, from the start of `least`
/// to its end or to the end of the last name, whichever is greater. The generation includes the
/// names that it inherits.
pub fn arrange(
    of: (TopicId, i32),
    names: &[Name],
    generation: u32,
    least: Range<i64>,
) -> Vec<Part> {
    let own = || names.iter().filter(|name| name.generation == generation);
    let end = own().map(|name| name.offsets.end).fold(least.end, i64::max);
    let heirs = Vec::from_iter(own().filter(|name| name.source().is_some()));
    let mut objects = Vec::new();
    let mut notes = Vec::new();
    for name in names.iter().filter(|name| name.source().is_none()) {
        // An inherited object may go on with the records of another cluster.
        let inheriting = heirs.iter().filter(|note| note.inherits(name));
        let limit = match name.generation == generation {
            true => Some(i64::MAX),
            false => inheriting.map(|note| note.offsets.end).max(),
        };
        match (limit, Object::named(of, name)) {
            (Some(limit), Some(mut object)) => {
                object.offsets.end = object.offsets.end.min(limit);
                objects.push(object);
            }
            (Some(_), None) => notes.push(name),
            (None, _) => {}
        }
    }
    notes.sort_by_key(|name| (name.offsets.start, name.offsets.end));
    // A merged object is preferred to the small ones, which are about to be deleted.
    objects.sort_by_key(|it| (it.offsets.start, Reverse(it.offsets.end)));
    let damaged = BTreeSet::from_iter(notes.iter().filter_map(|note| note.damaged_checksum()));
    let mut parts = Vec::new();
    let mut next = least.start;
    for mut object in objects {
        if object.offsets.end > next && !damaged.contains(&object.seal.checksum) {
            explain(next..object.offsets.start, &notes, &mut parts);
            object.offsets.start = object.offsets.start.max(next);
            next = object.offsets.end;
            parts.push(Part::Object(object));
        }
    }
    explain(next..end, &notes, &mut parts);
    parts
}

/// Trims ascending parts to `offsets`, and so that none overlaps the one before.
pub(crate) fn within(parts: impl Iterator<Item = Part>, offsets: &Range<i64>) -> Vec<Part> {
    let mut next = offsets.start;
    let trimmed = parts.filter_map(|mut part| {
        let own = match &mut part {
            Part::Object(object) => &mut object.offsets,
            Part::Hole(hole) => &mut hole.offsets,
        };
        *own = own.start.max(next)..own.end.min(offsets.end);
        next = next.max(own.end);
        (own.start < own.end).then_some(part)
    });
    trimmed.collect()
}

fn explain(mut gap: Range<i64>, notes: &[&Name], parts: &mut Vec<Part>) {
    let mut notes = notes.iter().peekable();
    while !gap.is_empty() {
        while notes
            .next_if(|note| note.offsets.end <= gap.start)
            .is_some()
        {}
        let (end, cause) = match notes.peek() {
            None => (gap.end, Cause::Missing),
            Some(note) if note.offsets.start > gap.start => (note.offsets.start, Cause::Missing),
            Some(note) if note.kind == Kind::Removed => (note.offsets.end, Cause::Removed),
            Some(note) => (note.offsets.end, Cause::Damaged),
        };
        let offsets = gap.start..end.min(gap.end);
        gap.start = offsets.end;
        parts.push(Part::Hole(Hole { offsets, cause }));
    }
}
