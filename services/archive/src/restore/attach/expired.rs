//! Makes index entries for the objects that left the tier after the restore time, because of
//! retention or DeleteRecords. The backups have kept them, but only their batches say what an entry
//! needs, so they are downloaded.

use std::collections::BTreeMap;

use ottla_client::error::Outcome;
use ottla_storage::archive::index::{Entry, ObjectName};
use ottla_storage::log::{EpochHistory, ended_transaction};

use super::Prefix;
use crate::catalog::{Catalog, Object, Part};
use crate::format::{Piece, batches};
use crate::parallel::{PARALLEL, in_parallel};

#[derive(Default)]
struct Scan {
    entries: Vec<Entry>,
    epochs: EpochHistory,
    /// The first offset of each producer's open transaction.
    open: BTreeMap<i64, i64>,
}

/// Puts entries for `parts` before those of the prefix. Returns false, and changes nothing, if a
/// part cannot be read or they replace the whole prefix.
pub(super) fn prepend(catalog: &Catalog, parts: &[Part], prefix: &mut Prefix) -> Outcome<bool> {
    let Some(end) = parts.last().map(|part| part.offsets().end) else {
        return Ok(true);
    };
    let kept_from = prefix.entries.partition_point(|entry| entry.end() <= end);
    let Some(next) = prefix.entries.get(kept_from) else {
        return Ok(false);
    };
    let mut scan = Scan::default();
    for some in parts.chunks(PARALLEL) {
        let read = in_parallel(some, |part| match part {
            Part::Object(object) => catalog.read_intact(object),
            Part::Hole(_) => Ok(Vec::new()),
        })?;
        for (part, pieces) in some.iter().zip(read) {
            let Part::Object(object) = part else {
                return Ok(false);
            };
            if scan.add(object, &pieces).is_none() {
                return Ok(false);
            }
        }
    }
    // The next entry knows the outcomes of the transactions that are still open.
    for &(producer_id, first, last) in &next.aborted {
        if first < end && last >= end {
            scan.add_aborted(producer_id, first, last);
        }
    }
    for entry in prefix.epochs.entries() {
        scan.epochs.assign(entry.epoch, entry.start_offset);
    }
    prefix.epochs = scan.epochs;
    prefix.entries[kept_from].from = end;
    prefix.entries.splice(..kept_from, scan.entries);
    Ok(true)
}

impl Scan {
    /// Returns `None` if the object is damaged, or if only its beginning was inherited.
    fn add(&mut self, object: &Object, pieces: &[Piece]) -> Option<()> {
        if pieces.is_empty() || object.offsets.end != object.name.offsets.end {
            return None;
        }
        let all = || pieces.iter().flat_map(|piece| batches(&piece.batches));
        let times = pieces.iter().filter_map(|it| it.append_metadata.as_ref());
        let times = times.flat_map(|it| &it.spans).map(|span| span.time_ms);
        let appended_ms = times.fold(-1, i64::max);
        let filled = all().filter(|batch| batch.header().record_count > 0);
        let largest_timestamp = filled
            .map(|it| it.header().max_timestamp)
            .fold(-1, i64::max);
        let mut entry = Entry {
            name: ObjectName::new(object.name.clone())?,
            from: object.offsets.start,
            skipped_bytes: 0,
            largest_timestamp,
            youngest_ms: match (largest_timestamp, appended_ms) {
                (0.., _) => largest_timestamp,
                (_, 0..) => appended_ms,
                _ => ottla_platform::wall_ms(),
            },
            appended_ms,
            aborted: Vec::new(),
        };
        let used_bytes: u64 = pieces.iter().map(|it| it.batches.len() as u64).sum();
        entry.skipped_bytes = entry.size_bytes().saturating_sub(used_bytes);
        self.entries.push(entry);
        for batch in all() {
            let header = *batch.header();
            let (producer_id, offset) = (header.producer_id.0, header.base_offset.0);
            self.epochs.assign(header.leader_epoch, header.base_offset);
            if header.is_control() {
                let first = self.open.remove(&producer_id);
                let is_abort = ended_transaction(batch.check().ok()?) == Some(false);
                if let Some(first) = first.filter(|_| is_abort) {
                    self.add_aborted(producer_id, first, offset);
                }
            } else if header.is_transactional() {
                self.open.entry(producer_id).or_insert(offset);
            }
        }
        Some(())
    }

    /// Lists an aborted transaction in the entries so far that end after its first offset.
    fn add_aborted(&mut self, producer_id: i64, first: i64, last: i64) {
        let later = self.entries.iter_mut().rev();
        for entry in later.take_while(|entry| entry.end() > first) {
            entry.aborted.push((producer_id, first, last));
        }
    }
}
