//! Runs the steps of a compaction round in the only safe order. The log's lock is released between
//! steps.

use std::sync::Arc;

use super::plan::Cleanable;
use super::rewrite::TombstoneGuard;
use super::round::{CompactionLimits, CompactionStats, Pace, Rewritten};
use super::swap::Installed;
use super::{CompactionError, Swap};
use crate::log::Log;
use crate::log::retain::OldFiles;

/// A smaller source segment is not kept open across the swap, because thousands of them would each
/// hold a descriptor.
const HELD_BYTES_MIN: u64 = 1 << 20;

/// Gives a compaction round brief access to its log under the lock.
pub trait LogAccess {
    /// Runs `f` on the locked log. Returns `None` if the log no longer exists.
    fn with_log<T>(&self, f: impl FnOnce(&mut Log) -> T) -> Option<T>;

    /// Returns the tombstone guard. With `None`, every tombstone expires at its delete horizon.
    fn tombstone_guard(&self) -> Option<Arc<TombstoneGuard>> {
        None
    }

    /// Whether the round may replace its next group of segments. Otherwise it stops.
    fn may_replace(&self) -> bool {
        true
    }
}

fn locked<T, E: Into<CompactionError>>(
    access: &impl LogAccess,
    f: impl FnOnce(&mut Log) -> Result<T, E>,
) -> Result<T, CompactionError> {
    match access.with_log(f) {
        Some(result) => result.map_err(Into::into),
        None => Err(CompactionError::Overtaken),
    }
}

/// Compacts the `cleanable` range, or as much of it as the offset map can cover. Blocks on disk
/// I/O. Files removed from the log are passed to `old_files`. After an error the log is still
/// consistent, and groups that were already swapped in remain.
pub fn compact(
    access: &impl LogAccess,
    cleanable: &Cleanable,
    limits: CompactionLimits,
    pace: Pace<'_>,
    old_files: &mut dyn FnMut(OldFiles),
) -> Result<CompactionStats, CompactionError> {
    let mut round = locked(access, |log| log.begin_compaction(cleanable, limits))?;
    round.guard = access.tombstone_guard();
    round.build_map(pace)?;
    while let Some(rewritten) = round.rewrite_next(pace)? {
        if !access.may_replace() {
            round.remove_output(rewritten.extents[0].base_offset);
            return Err(CompactionError::Stopped);
        }
        round.move_window(rewritten.extents.last().map(|last| last.end_offset))?;
        swap_in(access, rewritten, old_files)?;
    }
    round.move_window(None)?;
    locked(access, |log| log.finish_compaction(&round))?;
    Ok(round.stats)
}

fn swap_in(
    access: &impl LogAccess,
    rewritten: Rewritten,
    old_files: &mut dyn FnMut(OldFiles),
) -> Result<(), CompactionError> {
    let is_large = rewritten.extents[0].size_bytes >= HELD_BYTES_MIN;
    let mut swap = locked(access, |log| log.begin_swap(rewritten))?;
    if let Err(error) = swap.commit() {
        locked(access, |log| log.abandon_swap(&swap))?;
        return Err(error);
    }
    old_files(install(access, &mut swap)?);
    if let Err(error) = swap.sync() {
        // It is unknown which of the renames are durable.
        let _ = access.with_log(Log::poison);
        return Err(error);
    }
    let source = is_large.then(|| swap.hold_source());
    locked(access, |log| log.finish_swap(&swap))?;
    swap.sync()?;
    source.into_iter().for_each(old_files);
    Ok(())
}

fn install(access: &impl LogAccess, swap: &mut Swap) -> Result<OldFiles, CompactionError> {
    loop {
        match locked(access, |log| log.install(swap))? {
            Installed::Done(old) => return Ok(old),
            Installed::Busy => swap.wait_for_writer(),
        }
    }
}
