//! Copies one partition, without doing I/O: takes fetched batch ranges and produces objects.
//!
//! Whenever the log may have diverged from the archive (at the start, after an error, in a new
//! leader epoch), the last archived batch is fetched again and compared. If the log has removed
//! that batch, the copy goes on, but no backup lists the new objects until `continuity.rs` has
//! compared the leader epochs.

use bytes::Bytes;
use ottla_client::error::{Error, Outcome, Reason};
use ottla_client::mirror::BatchRange;
use ottla_protocol::batch::BatchHeader;
use ottla_protocol::continuity::{self, Comparison, Continuity, Evidence, Position};
use ottla_protocol::types::Offset;
use ottla_storage::log::{AppendTimeMetadata, WindowBound};

use super::plan::{Boundary, Gap, Plan};
use super::{Copied, PASSES_MAX, Task, diverged, unfinished};
use crate::catalog::{Cause, Hole};
use crate::format::{Draft, Kind, Name, Piece};
use ottla_storage::archive::BufferPool;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    Due,
    /// The last fetch passed the comparison, but returned no new records.
    JustPassed,
    Passed,
}

pub(super) struct PartitionCopier<'a> {
    pub(super) task: &'a Task,
    pub(super) plan: Plan,
    pub(super) replica: Option<i32>,
    pub(super) copied: Copied,
    pub(super) draft: Draft,
    /// Sealed objects waiting to be uploaded, in this order.
    pub(super) sealed: Vec<(Name, Vec<Bytes>)>,
    /// The error for the first hole of an earlier backup that the cluster cannot fill.
    pub(super) unrepaired: Option<Error>,
    /// The size at which a draft is sealed.
    object_bytes: usize,
    check: Check,
    /// How many times this copier has restarted from offset 0, in a new generation of objects.
    restarts: usize,
    /// The offset below which tombstones had expired before this copier read the first records of
    /// the generation. After a link's gap, it can be higher than the end of the compacted range.
    purged_before_copy: Option<i64>,
    /// The offset that caused the last restart. Those tombstones had expired before the new
    /// generation began, even if the response with its first records does not say so: a tier
    /// reports the bound that the log had when each object was uploaded.
    purged_before_restart: Option<i64>,
}

impl<'a> PartitionCopier<'a> {
    pub(super) fn new(
        task: &'a Task,
        mut plan: Plan,
        buffers: &BufferPool,
        object_bytes: usize,
    ) -> PartitionCopier<'a> {
        plan.gaps
            .retain(|gap| !gap.offsets.is_empty() || gap.boundary.batch.is_some());
        let starts = plan.gaps.iter().map(|gap| gap.offsets.start);
        PartitionCopier {
            task,
            replica: task.replica,
            copied: Copied {
                end: starts.fold(plan.tail.end, i64::min),
                last_batch: plan.tail.boundary.batch,
                error: plan.error.take(),
                ..Copied::default()
            },
            plan,
            draft: Draft::new(buffers),
            sealed: Vec::new(),
            unrepaired: None,
            object_bytes,
            check: Check::Due,
            restarts: 0,
            purged_before_copy: None,
            purged_before_restart: None,
        }
    }

    /// Returns the next fetch offset, or `None` if the copy is complete or has failed.
    pub(super) fn wants(&self) -> Option<i64> {
        let gap = self
            .plan
            .gaps
            .front()
            .filter(|_| self.copied.error.is_none())?;
        Some(
            self.to_compare()
                .map_or(gap.offsets.start, |batch| batch.last_offset().0),
        )
    }

    /// Returns the offset below which tombstones had expired before the generation began.
    fn purged_before(&self) -> Option<i64> {
        self.purged_before_copy.max(self.purged_before_restart)
    }

    fn to_compare(&self) -> Option<BatchHeader> {
        self.plan
            .gaps
            .front()?
            .boundary
            .batch
            .filter(|_| self.check == Check::Due)
    }

    /// Returns the number of offsets that remain to be copied.
    pub(super) fn left(&self) -> u64 {
        self.plan
            .gaps
            .iter()
            .map(|gap| gap.offsets.end.abs_diff(gap.offsets.start))
            .sum()
    }

    pub(super) fn switch_to_leader(&mut self) {
        // The leader may still have the tombstones that another replica has removed.
        if self.replica.take().is_some() {
            self.purged_before_restart = None;
        }
        self.check = Check::Due;
    }

    /// Ends the copy at the offset that it has reached, if a later copy can continue there.
    pub(super) fn pause(&mut self) {
        let is_last = self.plan.gaps.len() == 1 && self.copied.error.is_none();
        let purged_before = self.purged_before();
        if let Some(gap) = self.plan.gaps.front_mut()
            && is_last
            && gap.offsets.start > self.plan.tail.end
            // A later copy knows only the boundary, and would begin again.
            && purged_before <= gap.boundary.compacted_below
        {
            gap.offsets.end = gap.offsets.start;
            self.copied.is_paused = true;
            self.end_gap();
        }
    }

    /// Handles a permanent error of the leader. A lost object of a tier is lost to the log too, and
    /// must not keep the newer records from being copied.
    pub(super) fn fail(&mut self, error: Error) -> Outcome {
        let is_repair = |gap: &mut Gap| gap.cause != Cause::Removed;
        let is_corrupt = error.reason == Reason::SourceBatchCorrupt;
        if !is_corrupt || self.plan.gaps.pop_front_if(is_repair).is_none() {
            return Err(error);
        }
        self.seal();
        self.check = Check::Due;
        self.unrepaired.get_or_insert(error);
        Ok(())
    }

    /// Processes a non-empty fetched batch range.
    pub(super) fn take(&mut self, range: BatchRange) -> Outcome {
        let purged_below = range.compaction().map_or(0, |(_, purged)| purged);
        let Gap {
            mut offsets,
            boundary,
            ..
        } = self.plan.gaps[0].clone();
        let append_metadata = range
            .append_metadata
            .as_deref()
            .and_then(AppendTimeMetadata::decode);
        let compaction = append_metadata
            .as_ref()
            .map(|it| it.compaction)
            .unwrap_or_default();
        if !self.fits(&range, compaction)? {
            return Ok(());
        }
        // If the log was truncated after the end was chosen, a batch may lie across that end. An
        // object must end with its last batch, because later backups continue it.
        if !offsets.is_empty() {
            let wanted = range.headers().filter(|it| it.base_offset.0 < offsets.end);
            let ends = wanted.map(|it| it.last_offset().next().0);
            let end = ends.fold(offsets.end, i64::max);
            offsets.end = end;
            self.plan.gaps[0].offsets.end = end;
        }
        let mut piece = Piece {
            offsets: range.from..range.end,
            log_start: range.log_start_offset,
            append_metadata,
            batches: range.batches,
        };
        piece.trim(&offsets);
        if !piece.offsets.is_empty() {
            if !range.is_lost && self.plan.tail.end == 0 && offsets.start <= piece.log_start {
                self.purged_before_copy.get_or_insert(purged_below);
            }
            let harmless_below = boundary.compacted_below.max(self.purged_before());
            // A tombstone may have been written and then removed by compaction without being
            // copied. A restore would resurrect its key, so copy the partition again.
            if !range.is_lost
                && piece.log_start < offsets.start
                && purged_below > offsets.start.max(harmless_below.unwrap_or(0))
            {
                self.purged_before_restart = Some(purged_below);
                return self.restart_in_new_generation();
            }
            if range.is_lost {
                self.lose(&piece)
            } else {
                self.keep(&piece)
            }
            self.check = Check::Passed;
            self.plan.gaps[0].offsets.start = piece.offsets.end;
        }
        self.end_gap();
        Ok(())
    }

    /// Checks that the fetched batches continue the archived log. Returns false if the last
    /// archived batch must be fetched and compared first.
    fn fits(&mut self, range: &BatchRange, compaction: WindowBound) -> Outcome<bool> {
        let first = range.headers().next();
        if let Some(archived) = self.to_compare() {
            let compare = |found| continuity::compare_headers(&archived, &found, compaction.below);
            let copy = Position {
                end: archived.last_offset().next(),
                ..Position::default()
            };
            let log = Evidence {
                start: Offset(range.log_start_offset),
                high_watermark: Offset(range.high_watermark),
                end: Offset(i64::MAX),
                last_batch: first.map_or(Comparison::NotCompared, compare),
                ..Evidence::default()
            };
            match continuity::check(&copy, &log) {
                Continuity::Continues => self.copied.has_last_batch = true,
                Continuity::LeaderBehind => return Ok(false),
                // The offsets of a gap become a hole.
                Continuity::Gap(_) | Continuity::Unknown => {}
                Continuity::Diverged { .. } => {
                    let offset = archived.last_offset();
                    let why = format!("the log has different records at offset {offset}");
                    return Err(diverged(self.task, &why));
                }
            }
            self.check = Check::JustPassed;
        } else if self.check == Check::Passed
            && let Some((archived, found)) = self.plan.gaps[0].boundary.batch.zip(first)
            && archived.leader_epoch != found.leader_epoch
        {
            self.check = Check::Due;
            return Ok(false);
        }
        Ok(true)
    }

    fn keep(&mut self, piece: &Piece) {
        self.plan.gaps[0].boundary.pass(piece);
        self.draft.push(piece);
        if self.draft.size_bytes() >= self.object_bytes {
            self.seal();
        }
    }

    fn lose(&mut self, Piece { offsets, .. }: &Piece) {
        self.seal();
        self.plan.gaps[0].boundary = Boundary::default();
        let cause = self.plan.gaps[0].cause;
        if cause == Cause::Removed {
            let generation = self.plan.tail.generation;
            let name = Name {
                generation,
                offsets: offsets.clone(),
                kind: Kind::Removed,
            };
            self.sealed.push((name, Vec::new()));
        }
        self.copied.holes.push(Hole {
            offsets: offsets.clone(),
            cause,
        });
    }

    fn end_gap(&mut self) {
        let Some(ended) = self.plan.gaps.pop_front_if(|gap| gap.offsets.is_empty()) else {
            return;
        };
        self.seal();
        if ended.offsets.end >= self.plan.tail.end {
            self.plan.tail.end = ended.offsets.end;
            self.plan.tail.boundary = ended.boundary;
        }
        match self.plan.gaps.front_mut() {
            Some(next)
                if next.offsets.start == ended.offsets.end && next.boundary.batch.is_none() =>
            {
                next.boundary = ended.boundary;
            }
            _ => self.check = Check::Due,
        }
    }

    fn restart_in_new_generation(&mut self) -> Outcome {
        self.restarts += 1;
        if self.restarts > PASSES_MAX {
            return Err(unfinished(
                self.task,
                "tombstones repeatedly expired before they were copied",
            )
            .hint("raise the topic's delete.retention.ms, or --rate"));
        }
        self.draft.take();
        self.purged_before_copy = None;
        self.plan.tail.generation = self.plan.tail.generation.saturating_add(1);
        self.plan.tail.end = 0;
        self.copied.end = 0;
        self.plan.gaps = [Gap::new(0..self.task.end, Boundary::default())].into();
        Ok(())
    }

    pub(super) fn seal(&mut self) {
        let draft = self.draft.take();
        let generation = self.plan.tail.generation;
        self.sealed
            .extend(draft.seal_unlike(self.task.of(), generation, &self.plan.notes));
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::batch::BatchBuilder;

    use super::*;

    #[test]
    fn only_tombstones_that_expire_during_a_whole_copy_make_it_begin_again() {
        let task = Task {
            topic: "mirror".into(),
            topic_id: Default::default(),
            partition: 0,
            replica: None,
            end: 2,
        };
        for (purged_below, generation) in [([5, 5], 0), ([0, 5], 1)] {
            let plan = Plan {
                gaps: [Gap::new(0..task.end, Boundary::default())].into(),
                ..Plan::default()
            };
            let mut copier = PartitionCopier::new(&task, plan, &BufferPool::default(), usize::MAX);
            for (from, purged_below) in (0..).zip(purged_below) {
                let removals = ottla_storage::log::Removals {
                    purged_below: Offset(purged_below),
                    ..Default::default()
                };
                let batch = BatchBuilder::new().base_offset(Offset(from));
                let range = BatchRange {
                    from,
                    end: from + 1,
                    batches: batch.last_offset_delta(0).build().unwrap().freeze(),
                    append_metadata: Some(AppendTimeMetadata::default().encode()),
                    removals: Some(removals.encode()),
                    ..BatchRange::default()
                };
                copier.take(range).unwrap();
            }
            assert_eq!(copier.plan.tail.generation, generation);
        }
    }

    #[test]
    fn a_bound_that_only_later_responses_report_makes_a_copy_begin_again_once() {
        let task = Task {
            topic: "mirror".into(),
            topic_id: Default::default(),
            partition: 0,
            replica: None,
            end: 2,
        };
        let plan = Plan {
            gaps: [Gap::new(0..task.end, Boundary::default())].into(),
            ..Plan::default()
        };
        let mut copier = PartitionCopier::new(&task, plan, &BufferPool::default(), usize::MAX);
        while let Some(from) = copier.wants() {
            let metadata = AppendTimeMetadata {
                compaction: WindowBound {
                    below: Offset(from * 2),
                    cut: Offset(from * 2),
                    time_ms: Some(1),
                },
                ..AppendTimeMetadata::default()
            };
            let batch = BatchBuilder::new().base_offset(Offset(from));
            let range = BatchRange {
                from,
                end: from + 1,
                batches: batch.last_offset_delta(0).build().unwrap().freeze(),
                append_metadata: Some(metadata.encode()),
                ..BatchRange::default()
            };
            copier.take(range).unwrap();
        }
        assert_eq!(copier.plan.tail.generation, 1);
        assert_eq!(copier.plan.tail.end, 2);
    }

    #[test]
    fn a_paused_copy_stores_what_it_has_and_ends_there() {
        let task = Task {
            topic: "settings".into(),
            topic_id: Default::default(),
            partition: 0,
            replica: None,
            end: 9,
        };
        let plan = Plan {
            gaps: [Gap::new(0..task.end, Boundary::default())].into(),
            ..Plan::default()
        };
        let mut copier = PartitionCopier::new(&task, plan, &BufferPool::default(), usize::MAX);
        copier.pause();
        assert_eq!(copier.wants(), Some(0));
        let batch = BatchBuilder::new().base_offset(Offset(0));
        let range = BatchRange {
            end: 3,
            batches: batch.last_offset_delta(2).build().unwrap().freeze(),
            append_metadata: Some(AppendTimeMetadata::default().encode()),
            ..BatchRange::default()
        };
        copier.take(range).unwrap();
        assert_eq!(copier.wants(), Some(3));
        copier.pause();
        assert!(copier.copied.is_paused && copier.wants().is_none());
        assert_eq!(copier.sealed[0].0.offsets, 0..3);
        assert_eq!(copier.plan.tail.end, 3);
    }

    #[test]
    fn a_copy_whose_end_lies_inside_a_batch_ends_with_that_batch() {
        let task = Task {
            topic: "orders".into(),
            topic_id: Default::default(),
            partition: 0,
            replica: None,
            end: 4,
        };
        let plan = Plan {
            gaps: [Gap::new(0..task.end, Boundary::default())].into(),
            ..Plan::default()
        };
        let mut bytes = Vec::new();
        for base in [0, 3, 6] {
            let batch = BatchBuilder::new().base_offset(Offset(base));
            bytes.extend_from_slice(batch.last_offset_delta(2).build().unwrap().bytes());
        }
        let range = BatchRange {
            end: 9,
            batches: bytes.into(),
            ..BatchRange::default()
        };
        let mut copier = PartitionCopier::new(&task, plan, &BufferPool::default(), usize::MAX);
        copier.take(range).unwrap();
        assert_eq!(copier.wants(), None);
        assert_eq!(copier.sealed.len(), 1);
        assert_eq!(copier.sealed[0].0.offsets, 0..6);
        assert_eq!(copier.plan.tail.end, 6);
    }
}
