//! Determines the offset ranges of a partition that the archive lacks, and the archived batch just
//! before each range.

use std::collections::VecDeque;
use std::ops::Range;

use ottla_client::error::{Error, Outcome};
use ottla_protocol::batch::BatchHeader;

use super::Task;
use crate::catalog::{Catalog, Cause, Hole, Object, Part, arrange, unless_damaged};
use crate::format::{Kind, Name, PartitionOffsets, Piece, batches};

/// The end of the archived data, with which newly copied records must be consistent.
#[derive(Clone, Copy, Default)]
pub(super) struct Boundary {
    pub(super) batch: Option<BatchHeader>,
    /// The log had been compacted below this offset before its first records were copied.
    /// Tombstones below it therefore delete nothing that the archive contains.
    pub(super) compacted_below: Option<i64>,
}

impl Boundary {
    pub(super) fn pass(&mut self, piece: &Piece) {
        self.batch = batches(&piece.batches)
            .last()
            .map(|last| *last.header())
            .or(self.batch);
        let below = piece
            .append_metadata
            .as_ref()
            .map_or(0, |metadata| metadata.compaction.below.0);
        self.compacted_below = Some(self.compacted_below.map_or(below, |known| known.min(below)));
    }
}

/// A range of offsets to copy. If the range is empty, the boundary is only compared with the log.
#[derive(Clone)]
pub(super) struct Gap {
    pub(super) offsets: Range<i64>,
    pub(super) boundary: Boundary,
    /// The cause to report for these offsets if the cluster no longer has them.
    pub(super) cause: Cause,
}

impl Gap {
    pub(super) fn new(offsets: Range<i64>, boundary: Boundary) -> Gap {
        Gap {
            offsets,
            boundary,
            cause: Cause::Removed,
        }
    }
}

/// Where the last completed backup of a partition ended. The next backup continues there.
#[derive(Clone, Copy, Default)]
pub(super) struct Tail {
    pub(super) generation: u32,
    pub(super) end: i64,
    pub(super) boundary: Boundary,
}

impl Tail {
    /// Returns the tail after the objects that follow this one. Returns `None` if anything else
    /// follows it: a hole, a note or a new generation.
    fn advanced(mut self, catalog: &Catalog, task: &Task) -> Outcome<Option<Tail>> {
        let names = catalog.names(task.of(), Some((self.generation, self.end)))?;
        let continues = |it: &Name| it.generation == self.generation && it.size_bytes().is_some();
        let parts = arrange(task.of(), &names, self.generation, self.end..self.end);
        // Only the first object of a generation shows which expired tombstones are harmless.
        let lacks_boundary = self.end == 0 && !names.is_empty();
        if lacks_boundary || !names.iter().all(continues) || parts.iter().any(Part::needs_copy) {
            return Ok(None);
        }
        if let Some(Part::Object(object)) = parts.last() {
            let Some((pieces, last)) = unless_damaged(catalog.head(object))?.flatten() else {
                return Ok(None);
            };
            pieces.iter().for_each(|piece| self.boundary.pass(piece));
            self.end = object.offsets.end;
            self.boundary.batch = last;
        }
        Ok(Some(self))
    }
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) tail: Tail,
    pub(super) gaps: VecDeque<Gap>,
    /// The notes that mark objects of this partition as damaged. An object that is written again
    /// must get a name that differs from all of theirs.
    pub(super) notes: Vec<Name>,
    /// Whether the plan comes from a listing of the whole partition.
    pub(super) is_listed: bool,
    /// The reason why nothing is copied this time.
    pub(super) error: Option<Error>,
}

impl Plan {
    /// Plans a copy that continues at `tail`, or after the objects that a tier or another backup
    /// has added to it since. Returns `None` if that needs a listing of the whole partition.
    pub(super) fn behind(tail: Tail, catalog: &Catalog, task: &Task) -> Outcome<Option<Plan>> {
        let mut gaps = VecDeque::new();
        let mut tail = tail;
        if task.end != tail.end {
            let Some(advanced) = tail.advanced(catalog, task)? else {
                return Ok(None);
            };
            tail = advanced;
            gaps.push_back(Gap::new(tail.end..task.end.max(tail.end), tail.boundary));
        }
        Ok(Some(Plan {
            tail,
            gaps,
            ..Plan::default()
        }))
    }

    /// Plans a copy from a listing of the partition's objects. `promised` has the offsets that the
    /// last backup recorded.
    pub(super) fn listed(
        catalog: &Catalog,
        task: &Task,
        promised: PartitionOffsets,
    ) -> Outcome<Plan> {
        let mut names = catalog.names(task.of(), None)?;
        loop {
            let generations = names.iter().map(|name| name.generation);
            let lowest = promised.generation.max(catalog.first_generation());
            let generation = generations.fold(lowest, u32::max);
            let promised = if generation == promised.generation {
                promised.end
            } else {
                0
            };
            let parts = arrange(task.of(), &names, generation, 0..promised);
            let mut damaged = Vec::new();
            let mut gone = Vec::new();
            let mut plan = Plan::of(&parts, promised, task.end, |object| {
                let mut boundary = Boundary::default();
                match unless_damaged(catalog.used_head(object))? {
                    None => damaged.push(object.clone()),
                    Some(None) => gone.push(object.clone()),
                    Some(Some((pieces, last))) => {
                        pieces.iter().for_each(|piece| boundary.pass(piece));
                        boundary.batch = last;
                    }
                }
                Ok(boundary)
            })?;
            if !gone.is_empty() {
                // A tier has replaced these objects, unless the store still lists them.
                let listed = catalog.names(task.of(), None)?;
                if gone.iter().any(|object| !listed.contains(&object.name)) {
                    names = listed;
                    continue;
                }
                damaged.extend(gone);
            }
            if damaged.is_empty() {
                names.retain(|name| matches!(name.kind, Kind::Damaged(_)));
                plan.tail.generation = generation;
                plan.notes = names;
                plan.is_listed = true;
                return Ok(plan);
            }
            for object in damaged {
                catalog.store.put(&object.note_path(), Vec::new())?;
                names.push(object.note());
            }
        }
    }

    fn of(
        parts: &[Part],
        promised: i64,
        end: i64,
        mut boundary_of: impl FnMut(&Object) -> Outcome<Boundary>,
    ) -> Outcome<Plan> {
        let mut boundary_before = |at: usize| -> Outcome<Boundary> {
            match parts[..at].last() {
                Some(Part::Object(object)) => {
                    let mut boundary = boundary_of(object)?;
                    // The initial copy was interrupted, and compaction may have advanced during it.
                    if boundary.compacted_below > Some(object.offsets.end)
                        && let Some(Part::Object(first)) =
                            parts.iter().find(|part| matches!(part, Part::Object(_)))
                    {
                        boundary.compacted_below = boundary
                            .compacted_below
                            .min(boundary_of(first)?.compacted_below);
                    }
                    Ok(boundary)
                }
                _ => Ok(Boundary::default()),
            }
        };
        let mut plan = Plan::default();
        for (at, part) in parts
            .iter()
            .enumerate()
            .filter(|(_, part)| part.needs_copy())
        {
            let mut gap = Gap::new(part.offsets().clone(), boundary_before(at)?);
            // Beyond the last backup, a gap means that a writer crashed between two uploads.
            if let Part::Hole(Hole { offsets, cause }) = part
                && offsets.start < promised
            {
                gap.offsets.end = offsets.end.min(promised);
                plan.gaps.push_back(Gap {
                    cause: *cause,
                    ..gap
                });
                gap = Gap::new(promised..offsets.end, Boundary::default());
            }
            plan.gaps
                .extend(Some(gap).filter(|gap| !gap.offsets.is_empty()));
        }
        let from = parts.last().map_or(0, |part| part.offsets().end);
        (plan.tail.end, plan.tail.boundary) = (from, boundary_before(parts.len())?);
        if !plan.gaps.is_empty() {
            // Compare the last batch first: gaps must not be repaired from a log that has diverged.
            plan.gaps
                .push_front(Gap::new(from..from, plan.tail.boundary));
        }
        plan.gaps
            .push_back(Gap::new(from..end.max(from), plan.tail.boundary));
        Ok(plan)
    }
}
