//! Compares a partition's producer snapshots and leader epoch checkpoint with the result of the
//! scan.
//!
//! A snapshot may have fewer producers than the log, because they expire, or more, because their
//! batches were deleted. Only the producers in both must therefore agree. A transaction that is
//! open in the log must be open in the snapshot, or a reader would see its records too early.

use ottla_protocol::types::{LeaderEpoch, Offset};

use crate::checkpoint::EpochEntry;
use crate::log::producers::{ProducerEntry, Producers, snapshot};

/// Consecutive batches of one leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EpochRun {
    pub(super) epoch: LeaderEpoch,
    pub(super) first: Offset,
    pub(super) last: Offset,
}

/// Returns the reason why the snapshot at this offset is unusable, if any.
pub(super) fn snapshot_problem(
    bytes: &[u8],
    offset: Offset,
    found: &Producers,
    whole: bool,
) -> Option<&'static str> {
    let Some(written) = snapshot::decode(bytes, offset) else {
        return Some("the file is damaged");
    };
    for (id, entry) in found.iter() {
        let first = entry.current_transaction_first_offset;
        let Some(theirs) = written.get(id) else {
            // The producer may be missing only because it has expired, or because the scan began
            // after its records.
            if first.is_some() && whole {
                return Some("the snapshot lacks a transaction that is open in the log");
            } else {
                continue;
            }
        };
        let last = |entry: &ProducerEntry| {
            let last = entry.batches().last();
            last.map(|batch| (batch.last_sequence, batch.last_offset))
        };
        let both = last(entry).is_some() && last(theirs).is_some();
        if theirs.epoch != entry.epoch || (both && last(theirs) != last(entry)) {
            return Some("a producer's last batch differs between the snapshot and the log");
        }
        if whole && theirs.current_transaction_first_offset != first {
            return Some("the snapshot disagrees with the log about an open transaction");
        }
    }
    None
}

/// Returns how the leader epoch checkpoint contradicts these batches, if it does. Offsets below
/// `start` are deleted and are ignored. The file was written when the log reached `durable`, and
/// need not cover later offsets.
pub(super) fn epochs_problem(
    entries: &[EpochEntry],
    runs: &[EpochRun],
    start: Offset,
    durable: Offset,
    end: Offset,
) -> Option<String> {
    let epoch_of = |offset: Offset| {
        let after = entries.partition_point(|entry| entry.start_offset <= offset);
        after.checked_sub(1).map(|at| entries[at].epoch)
    };
    let known = |run: &&EpochRun| run.epoch.0 >= 0 && run.first < durable && run.last >= start;
    for run in runs.iter().filter(known) {
        let last = run.last.min(Offset(durable.0 - 1));
        for offset in [run.first.max(start), last.max(start)] {
            let said = epoch_of(offset);
            if said != Some(run.epoch) {
                let said = said.map_or_else(|| "none".to_owned(), |epoch| epoch.0.to_string());
                return Some(format!(
                    "offset {offset} has leader epoch {} in the log and {said} in the file",
                    run.epoch.0
                ));
            }
        }
    }
    let beyond = entries.last().filter(|last| last.start_offset > end)?;
    let epoch = beyond.epoch.0;
    let start = beyond.start_offset;
    Some(format!(
        "epoch {epoch} starts at {start}, beyond the log end offset"
    ))
}
