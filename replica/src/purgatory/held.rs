//! Holds back the wake-ups of fetches while a thread changes several partitions.
//!
//! A fetch that the first partition wakes would be answered without the others. A follower would
//! then need two syncs for one produce request, and a consumer two fetches for one commit.
//!
//! If the thread blocks on a stalled disk, the next change or the fetch's own timeout wakes it.

use std::cell::RefCell;
use std::marker::PhantomData;
use std::sync::Arc;

use super::Waiter;

thread_local! {
    static HELD: RefCell<Held> = RefCell::default();
}

#[derive(Default)]
struct Held {
    guards: usize,
    waiters: Vec<Arc<Waiter>>,
}

/// While this guard lives, [`wake_fetches`] only collects on its thread. Dropping the outermost
/// guard fires the waiters.
pub(crate) struct HeldWakeUps {
    /// The guard must stay on the thread that has the collection.
    not_send: PhantomData<*const ()>,
}

impl HeldWakeUps {
    pub(crate) fn begin() -> HeldWakeUps {
        HELD.with_borrow_mut(|held| held.guards += 1);
        HeldWakeUps {
            not_send: PhantomData,
        }
    }
}

impl Drop for HeldWakeUps {
    fn drop(&mut self) {
        let waiters = HELD.with_borrow_mut(|held| {
            held.guards -= 1;
            match held.guards {
                0 => std::mem::take(&mut held.waiters),
                _ => Vec::new(),
            }
        });
        waiters.iter().for_each(|waiter| waiter.fire());
    }
}

/// Fires the waiters, or leaves that to the thread's [`HeldWakeUps`].
pub(crate) fn wake_fetches(mut waiters: Vec<Arc<Waiter>>) {
    if waiters.is_empty() {
        return;
    }
    HELD.with_borrow_mut(|held| match held.guards {
        0 => {}
        _ if held.waiters.is_empty() => std::mem::swap(&mut held.waiters, &mut waiters),
        _ => held.waiters.append(&mut waiters),
    });
    waiters.iter().for_each(|waiter| waiter.fire());
}
