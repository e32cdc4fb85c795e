//! The partition's side of a move to another log directory of this broker: the target, the progress
//! of the copy, and the swap of the log for the copy.
//!
//! The partition operates normally while the copy is made. For the last few batches and the
//! renames, writes are paused: appends fail with a retriable error, and flushes wait. Reads
//! continue throughout. The copying itself is in `crate::mover`.

use std::sync::Arc;

use ottla_protocol::types::Offset;
use ottla_storage::disk::{Disk, RecordData};
use ottla_storage::log::Log;

use super::{GuardedLog, Inner, LogSlot, Partition, PartitionError};
use crate::dirty::DirtyShare;
use crate::log_dirs::{DirAssignment, LogDir};

/// The target and progress of a move.
pub(super) struct Moving {
    to: DirAssignment,
    /// Distinguishes this move from other moves of the same partition.
    number: u64,
    /// The log end offset of the copy.
    log_end_offset: Offset,
    size_bytes: u64,
}

/// The size and lag of a partition's future replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FutureSample {
    pub size_bytes: u64,
    /// The number of offsets by which the copy lags.
    pub lag: i64,
}

/// Batches to be copied.
pub struct Copied {
    pub data: Vec<RecordData>,
    /// The log end offset of the original log.
    pub log_end_offset: Offset,
    /// See [`Log::truncations`].
    pub truncations: u64,
}

impl Partition {
    /// Sets `dir` as the partition's target directory, cancelling any move elsewhere. Returns the
    /// number of the new move, or `None` if no new move is needed.
    pub fn move_to(&self, dir: &Arc<LogDir>, number: u64) -> Result<Option<u64>, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            inner.log()?;
            if let Some(moving) = &inner.moving
                && Arc::ptr_eq(moving.to.dir(), dir)
            {
                return Ok(None);
            }
            if inner.is_paused {
                return Err(PartitionError::Moving);
            }
            inner.moving = None;
            self.bound_for.store(None);
            if Arc::ptr_eq(inner.dir_assignment.dir(), dir) {
                return Ok(None);
            }
            inner.moving = Some(Box::new(Moving {
                to: dir.dir_assignment(),
                number,
                log_end_offset: Offset::ZERO,
                size_bytes: 0,
            }));
            self.bound_for.store(Some(Arc::clone(dir)));
            Ok(Some(number))
        })
    }

    /// Returns the target directory of move `number`, unless that move was cancelled.
    pub fn destination(&self, number: u64) -> Option<Arc<LogDir>> {
        self.with(|inner, _| {
            inner.log().ok()?;
            let moving = inner.moving.as_deref();
            let moving = moving.filter(|moving| moving.number == number)?;
            Some(Arc::clone(moving.to.dir()))
        })
    }

    pub fn is_moving(&self) -> bool {
        self.with(|inner, _| inner.moving.is_some())
    }

    /// Returns the state of the partition's future replica in that directory. Takes no lock if
    /// there is none.
    pub fn future_in(&self, dir: &Arc<LogDir>) -> Option<FutureSample> {
        let bound_for = self.bound_for.load();
        if !bound_for.as_ref().is_some_and(|to| Arc::ptr_eq(to, dir)) {
            return None;
        }
        let sampled = self.with_lock_timeout(|inner, _| {
            let here = |moving: &&Moving| Arc::ptr_eq(moving.to.dir(), dir);
            let Some(moving) = inner.moving.as_deref().filter(here) else {
                return Ok(None);
            };
            let end = inner.log()?.log_end_offset();
            Ok(Some(FutureSample {
                size_bytes: moving.size_bytes,
                lag: (end - moving.log_end_offset).max(0),
            }))
        });
        sampled.ok().flatten()
    }

    /// Records the copy's progress. Returns false if the move was cancelled.
    pub fn copied(&self, number: u64, copy: &Log) -> bool {
        self.with(|inner, _| match &mut inner.moving {
            Some(moving) if moving.number == number => {
                moving.log_end_offset = copy.log_end_offset();
                moving.size_bytes = copy.size_bytes();
                true
            }
            _ => false,
        })
    }

    /// Clears a move that has finished or was abandoned.
    pub fn end_move(&self, number: u64) {
        self.with(|inner, _| {
            if inner
                .moving
                .take_if(|moving| moving.number == number)
                .is_some()
            {
                self.bound_for.store(None);
            }
        });
    }

    /// Creates an empty log in `dir` that will become a copy of this one.
    pub fn begin_copy(
        &self,
        disk: Arc<dyn Disk>,
        dir: &str,
        from: Offset,
    ) -> Result<Log, PartitionError> {
        self.with(|inner, _| Ok(Log::begin_copy(inner.log()?, disk, dir, from)?))
    }

    /// Reads whole batches, committed or not, from `from` or from the log start offset, whichever
    /// is later.
    pub fn batches(&self, from: Option<Offset>, max_bytes: u32) -> Result<Copied, PartitionError> {
        self.with(|inner, _| {
            let log = inner.log()?;
            let log_end_offset = log.log_end_offset();
            let from = from
                .unwrap_or(Offset::ZERO)
                .max(log.local_log_start_offset())
                .min(log_end_offset);
            let read = log.read(from, max_bytes, log_end_offset, true)?;
            Ok(Copied {
                data: read.data,
                truncations: log.truncations(),
                log_end_offset,
            })
        })
    }

    /// Pauses appends and flushes until [`Partition::resume`] or [`Partition::take_place`].
    pub fn pause(&self) -> Result<(), PartitionError> {
        self.with(|inner, _| {
            inner.log()?;
            inner.is_paused = true;
            Ok(())
        })
    }

    /// Whether no flush or checkpoint is running. None can start while writes are paused.
    pub fn is_quiet(&self) -> bool {
        self.with(|inner, _| inner.flushing == 0)
    }

    /// Resumes writes. Returns true if a flush was requested in the meantime.
    pub fn resume(&self) -> bool {
        self.with(|inner, _| {
            inner.is_paused = false;
            std::mem::take(&mut inner.is_flush_deferred)
        })
    }

    /// Transfers the state that is not stored in batches to the copy, and prepares the log for its
    /// rename.
    pub fn hand_over(&self, copy: &mut Log, now_ms: i64) -> Result<(), PartitionError> {
        self.with(|inner, effects| {
            let left = inner.log_mut()?.leave_journal();
            if inner.log()?.poisoned() {
                self.leave(inner, LogSlot::Offline, effects);
            }
            left?;
            Ok(copy.take_over_from(inner.log()?, now_ms)?)
        })
    }

    /// Replaces the log with the copy, which must be fully durable. Returns the same as
    /// [`Partition::resume`]. The caller removes the old log's files.
    pub fn take_place(&self, mut copy: Log, dir: &Arc<LogDir>) -> Result<bool, PartitionError> {
        self.with(|inner, effects| {
            let original = inner.log()?;
            copy.set_config(original.config().clone());
            copy.adopt_starts_of(original)?;
            // The role may have changed since the handover. A follower must not begin the current
            // epoch, because it may still have to fetch records of earlier ones.
            if inner.state.is_led_here() {
                copy.assign_leader_epoch(inner.state.leader_epoch());
            } else {
                copy.forget_unused_epochs();
            }
            copy.use_journal(Arc::clone(&dir.journal));
            inner.slot = LogSlot::Open(GuardedLog::new(copy));
            self.note_deletion(inner);
            inner.dir_assignment = dir.dir_assignment();
            self.place.store(Arc::clone(dir));
            self.move_chores();
            inner.moving = None;
            self.bound_for.store(None);
            inner.is_paused = false;
            let readable = inner.state.synced(inner.state.log_end());
            self.became_readable(inner, readable, effects);
            inner.dirty = DirtyShare::new(&inner.dir_assignment.dirty);
            inner.wake_slowed(effects);
            self.announce_change(effects);
            Ok(std::mem::take(&mut inner.is_flush_deferred))
        })
    }
}

impl Inner {
    pub(super) fn check_not_paused(&self) -> Result<(), PartitionError> {
        if self.is_paused {
            Err(PartitionError::Moving)
        } else {
            Ok(())
        }
    }
}
