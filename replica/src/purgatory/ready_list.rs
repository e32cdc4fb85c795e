//! The ready list of a fetch session: the session's partitions that have changed since it last
//! looked. A session registers once with each partition, under a slot number of its own choice.
//!
//! The list's lock is the last in the lock order: a partition takes it while it holds its own
//! locks.

use std::sync::Arc;

use super::{FetchWait, Waiter};
use crate::sync::Mutex;

/// After this many changes without a request, partitions drop the session's registrations as they
/// change. A session that its client has abandoned then costs the appends nothing.
const UNREAD_MAX: u32 = 256;

/// A change of a partition, as its delayed fetches see it.
#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    /// The next response must report the change, but no fetch completes because of it.
    Quiet,
    /// This many bytes became readable.
    Bytes(i64),
    /// Every fetch must read the partition again.
    Urgent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlotState {
    Unchanged,
    Changed,
    /// The partition has changed, and has dropped the registration.
    Dropped,
}

/// A partition that has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ready {
    pub slot: u32,
    /// Whether the session must register with the partition again before it reads.
    pub is_dropped: bool,
}

#[derive(Debug, Default)]
struct State {
    slots: Vec<SlotState>,
    changed: Vec<u32>,
    /// Whether a change in `changed` may complete a fetch.
    has_news: bool,
    /// The number of changes since the list was taken, while no fetch was waiting.
    unread: u32,
    wait: Option<Arc<FetchWait>>,
}

/// The changed partitions of one fetch session; see the module documentation.
#[derive(Debug, Default)]
pub struct ReadyList(Mutex<State>);

impl ReadyList {
    /// Records a change, and adds the waiting fetch to `fire` if the change may complete it.
    /// Returns false if the partition must drop the registration.
    pub(super) fn note(&self, slot: u32, change: Change, fire: &mut Vec<Arc<Waiter>>) -> bool {
        let state = &mut *self.0.lock();
        let at = slot as usize;
        if state.slots.len() <= at {
            state.slots.resize(at + 1, SlotState::Unchanged);
        }
        if state.slots[at] == SlotState::Unchanged {
            state.slots[at] = SlotState::Changed;
            state.changed.push(slot);
        }
        state.has_news |= !matches!(change, Change::Quiet);
        if let Some(wait) = &state.wait {
            wait.note(change, fire);
            return true;
        }
        state.unread = state.unread.saturating_add(1);
        if state.unread <= UNREAD_MAX {
            return true;
        }
        state.slots[at] = SlotState::Dropped;
        state.has_news = true;
        false
    }

    /// Returns the partitions that have changed since the last call.
    pub fn take(&self) -> Vec<Ready> {
        let state = &mut *self.0.lock();
        state.has_news = false;
        state.unread = 0;
        let slots = &mut state.slots;
        let ready = |slot: u32| {
            let was = std::mem::replace(&mut slots[slot as usize], SlotState::Unchanged);
            Ready {
                slot,
                is_dropped: was == SlotState::Dropped,
            }
        };
        state.changed.drain(..).map(ready).collect()
    }

    /// Makes changes wake this fetch. It fires at once if a change since [`ReadyList::take`] may
    /// complete it.
    pub fn park(&self, wait: &Arc<FetchWait>) {
        let mut state = self.0.lock();
        state.wait = Some(Arc::clone(wait));
        let has_news = state.has_news;
        drop(state);
        if has_news {
            wait.waiter().fire();
        }
    }

    /// Undoes [`ReadyList::park`], unless another fetch waits by now.
    pub fn unpark(&self, wait: &Arc<FetchWait>) {
        let mut state = self.0.lock();
        state.wait.take_if(|parked| Arc::ptr_eq(parked, wait));
    }

    /// Wakes the waiting fetch, if there is one, for the last time.
    pub fn interrupt(&self) {
        let wait = self.0.lock().wait.take();
        if let Some(wait) = wait {
            wait.waiter().fire();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::purgatory::{ConnectionSignal, Watches};

    fn watched(slot: u32) -> (Arc<ReadyList>, Watches) {
        let list = Arc::new(ReadyList::default());
        let mut watches = Watches::default();
        watches.add_session(&list, slot);
        (list, watches)
    }

    fn wait_for(bytes: i64) -> Arc<FetchWait> {
        FetchWait::new(Waiter::new(&ConnectionSignal::new(|| {})), bytes)
    }

    #[test]
    fn a_partition_is_listed_once_and_wakes_a_fetch_that_has_enough() {
        let (list, mut watches) = watched(7);
        let wait = wait_for(100);
        let mut fire = Vec::new();
        watches.mark_sessions();
        list.park(&wait);
        assert!(!wait.waiter().fired(), "a quiet change completes no fetch");
        watches.credit(60, &mut fire);
        assert!(fire.is_empty());
        watches.credit(40, &mut fire);
        assert_eq!(fire.len(), 1);
        let ready = Ready {
            slot: 7,
            is_dropped: false,
        };
        assert_eq!(list.take(), [ready]);
        assert!(list.take().is_empty());
    }

    #[test]
    fn bytes_that_arrive_before_a_fetch_parks_fire_it() {
        let (list, mut watches) = watched(0);
        watches.credit(1, &mut Vec::new());
        let wait = wait_for(100);
        list.park(&wait);
        assert!(wait.waiter().fired());
    }

    #[test]
    fn a_session_without_requests_loses_its_registration_and_is_told() {
        let (list, mut watches) = watched(3);
        (0..UNREAD_MAX).for_each(|_| watches.mark_sessions());
        assert!(!watches.is_empty());
        watches.mark_sessions();
        assert!(watches.is_empty());
        let dropped = Ready {
            slot: 3,
            is_dropped: true,
        };
        assert_eq!(list.take(), [dropped]);
    }
}
