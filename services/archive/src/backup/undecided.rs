//! Finds the archived records whose transaction is open where a loss begins. Its marker may be
//! among the missed offsets, so a restore does not show them even if they were committed.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_client::error::Outcome;
use ottla_protocol::types::{ProducerId, TopicId};

use crate::catalog::{Catalog, Cause, Object, Part, arrange};
use crate::format::{PartitionOffsets, batches};

/// How much is read below the log start offset of the last backup. The archive may have years of
/// records there, and an open transaction is among the newest.
const LOOK_BACK_BYTES: u64 = 64 << 20;

/// Reads the objects of one partition in the order of their offsets.
pub(super) struct OpenTransactions<'a> {
    catalog: &'a Catalog,
    of: (TopicId, i32),
    first_offsets: BTreeMap<ProducerId, i64>,
}

impl<'a> OpenTransactions<'a> {
    /// Returns the transactions that were open at the end of a backup.
    pub(super) fn after(
        catalog: &'a Catalog,
        of: (TopicId, i32),
        backup: PartitionOffsets,
    ) -> Outcome<OpenTransactions<'a>> {
        let mut open = OpenTransactions {
            catalog,
            of,
            first_offsets: BTreeMap::new(),
        };
        // A last stable offset is never below the log start offset, but a transaction may be.
        let from = match backup.last_stable > backup.start {
            true => backup.last_stable,
            false => 0,
        };
        let objects = open.objects(backup.generation, from..backup.end)?;
        let mut first = objects.partition_point(|object| object.offsets.end <= backup.start);
        let mut size_bytes = 0;
        while first > 0 && size_bytes < LOOK_BACK_BYTES {
            first -= 1;
            size_bytes += objects[first].size_bytes;
        }
        open.read(&objects[first..])?;
        Ok(open)
    }

    /// Returns the offsets before each loss from the first record of a transaction that is open
    /// there. The reading goes on at `from`, and `losses` are ordered by their start.
    pub(super) fn before_each(
        mut self,
        generation: u32,
        mut from: i64,
        losses: &[Range<i64>],
    ) -> Outcome<Vec<Range<i64>>> {
        let mut undecided = Vec::new();
        for loss in losses {
            let objects = self.objects(generation, from..loss.start)?;
            self.read(&objects)?;
            let first = std::mem::take(&mut self.first_offsets).into_values().min();
            undecided.extend(first.map(|first| first..loss.start.max(from)));
            from = from.max(loss.end);
        }
        Ok(undecided)
    }

    /// Returns the objects after the last hole among `offsets`. No transaction outlasts a hole.
    fn objects(&self, generation: u32, offsets: Range<i64>) -> Outcome<Vec<Object>> {
        let mut objects = Vec::new();
        if offsets.is_empty() {
            return Ok(objects);
        }
        let Range { start, end } = offsets;
        let names = self.catalog.names(self.of, Some((generation, start)))?;
        let parts = arrange(self.of, &names, generation, start..start).into_iter();
        for part in parts.take_while(|part| part.offsets().start < end) {
            match part {
                Part::Object(mut object) => {
                    object.offsets.end = object.offsets.end.min(end);
                    objects.push(object);
                }
                // A later backup may still fill this one.
                Part::Hole(hole) if hole.cause != Cause::Removed => {}
                Part::Hole(_) => objects.clear(),
            }
        }
        Ok(objects)
    }

    fn read(&mut self, objects: &[Object]) -> Outcome {
        for object in objects {
            let pieces = self.catalog.read_intact(object)?;
            for batch in pieces.iter().flat_map(|piece| batches(&piece.batches)) {
                let header = batch.header();
                if header.is_control() {
                    self.first_offsets.remove(&header.producer_id);
                } else if header.is_transactional() && header.record_count > 0 {
                    let first = self.first_offsets.entry(header.producer_id);
                    first.or_insert(header.base_offset.0);
                }
            }
        }
        Ok(())
    }
}
