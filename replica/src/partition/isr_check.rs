//! The lists from which the periodic ISR check works: the partitions that need it, and the clocks
//! of the followers' fetch sessions, which stand for all other partitions.
//!
//! A partition adds itself at the end of any operation that leaves it in need of the check, so no
//! single event has to remember that. It needs none while it has no followers to wait for, or while
//! every in-sync follower is at the log end in a session that is not silent.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset};
use parking_lot::Mutex;

use super::fetch_clock::FetchClock;
use super::{Follower, Inner, LogSlot, Partition, PartitionError};

/// The lists of one broker; see the module documentation.
#[derive(Default)]
pub(crate) struct IsrCheckList {
    /// A partition may be listed twice. Locked after a partition's lock.
    partitions: Mutex<Vec<Weak<Partition>>>,
    clocks: Mutex<Vec<Weak<FetchClock>>>,
}

impl IsrCheckList {
    /// Returns the listed partitions, and leaves them listed.
    pub(crate) fn partitions(&self) -> Vec<Arc<Partition>> {
        let listed = self.partitions.lock();
        listed.iter().filter_map(Weak::upgrade).collect()
    }

    /// Empties the list. The caller passes each partition that is still hosted to
    /// [`Partition::list_for_isr_check`] or [`Partition::finish_isr_check`].
    pub(crate) fn take_partitions(&self) -> Vec<Arc<Partition>> {
        let listed = std::mem::take(&mut *self.partitions.lock());
        listed.iter().filter_map(Weak::upgrade).collect()
    }

    /// Whether a session has reached `limit` without a request since the last call. The clock does
    /// not know its partitions, so the caller must then check all of them once.
    pub(crate) fn has_session_fallen_silent(&self, limit: Duration, now: Instant) -> bool {
        let mut any = false;
        self.clocks.lock().retain(|clock| {
            let Some(clock) = clock.upgrade() else {
                return false;
            };
            any |= clock.falls_silent(limit, now);
            true
        });
        any
    }
}

impl Partition {
    /// Has the next ISR check visit this partition.
    pub(crate) fn list_for_isr_check(self: &Arc<Self>) {
        let listed = &self.context.isr_check.partitions;
        listed.lock().push(Arc::downgrade(self));
    }

    /// Ends a visit of the ISR check. The partition lists itself again as soon as it needs another,
    /// which may be at once.
    pub(crate) fn finish_isr_check(self: &Arc<Self>) {
        let finished = self.with_lock_timeout(|inner, effects| {
            effects.found_nothing = true;
            inner.unlisted = Some(Arc::downgrade(self));
            Ok(())
        });
        if finished.is_err() {
            self.list_for_isr_check();
        }
    }

    /// Runs at the end of every operation, under the lock.
    #[inline]
    pub(super) fn list_if_isr_check_is_needed(&self, inner: &mut Inner) {
        if inner.unlisted.is_some() && inner.needs_isr_check() {
            let listed = &self.context.isr_check.partitions;
            listed.lock().extend(inner.unlisted.take());
        }
    }

    /// Lets the requests of the follower's session count as fetches of this partition, which the
    /// session has found idle in `leader_epoch`. Returns false unless the follower is in the ISR
    /// and is credited with `position`, which must be the log end offset.
    pub fn attach_clock(
        &self,
        follower: &Follower,
        clock: &Arc<FetchClock>,
        leader_epoch: LeaderEpoch,
        position: Offset,
    ) -> bool {
        if clock.needs_listing() {
            let clocks = &self.context.isr_check.clocks;
            clocks.lock().push(Arc::downgrade(clock));
        }
        let attached = self.with_lock_timeout(|inner, _| {
            inner.check_epoch(leader_epoch)?;
            if inner.log()?.log_end_offset() != position {
                return Ok(false);
            }
            let insync = &mut inner.state.insync;
            let former = insync.clock_of(follower.id);
            let replaces = former.is_some_and(|former| !Arc::ptr_eq(former, clock));
            let is_attached = insync.attach_clock(follower, clock, position);
            if is_attached && replaces {
                // The other session may be the one that the follower still uses.
                self.follower_fetches.lock().mark_sessions();
            }
            Ok(is_attached)
        });
        attached.unwrap_or(false)
    }

    /// Records that a follower has removed this partition from its fetch session, as it does while
    /// its disk is stalled or full. If that fails, the follower merely stays in the ISR longer.
    pub fn note_withdrawal(&self, follower: BrokerId) {
        let _ = self.with_lock_timeout(|inner, _| {
            inner.state.insync.note_withdrawal(follower);
            Ok(())
        });
    }

    /// Undoes [`Partition::attach_clock`]. If this fails, the session must stop the clock.
    pub fn detach_clock(
        &self,
        follower: BrokerId,
        clock: &Arc<FetchClock>,
    ) -> Result<(), PartitionError> {
        self.with_lock_timeout(|inner, _| {
            inner.state.insync.detach_clock(follower, clock);
            Ok(())
        })
    }
}

impl Inner {
    /// Whether the ISR may have to change, or the controller must be told of a doubt in this log.
    fn needs_isr_check(&self) -> bool {
        let insync = &self.state.insync;
        let is_doubted = match self.slot {
            LogSlot::Open(_) => insync.assignment().is_doubted(),
            LogSlot::Offline => insync.assignment().is_relied_on(),
            LogSlot::Closed(_) => return false,
        };
        is_doubted || insync.needs_check()
    }
}
