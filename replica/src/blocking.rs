//! Lets a network thread hand its sockets to another thread before it may wait for a disk.
//!
//! An append only writes to the page cache, and so runs on the network thread. But on ext4 it waits
//! while the file system commits the file's inode, which takes as long as the device's queue.

use std::cell::Cell;

/// Runs the work on the calling thread, after another thread has taken over its other duties.
pub type HandOver = fn(&mut dyn FnMut());

thread_local! {
    static HAND_OVER: Cell<Option<HandOver>> = const { Cell::new(None) };
}

/// Makes the calling thread use `hand_over` from now on. Other threads simply wait.
pub fn install(hand_over: HandOver) {
    HAND_OVER.set(Some(hand_over));
}

/// Runs `work`, and hands the thread's other duties over first if it `may_wait`.
pub(crate) fn run_if<T>(may_wait: bool, work: impl FnOnce() -> T) -> T {
    let Some(hand_over) = may_wait.then(|| HAND_OVER.get()).flatten() else {
        return work();
    };
    let (mut work, mut result) = (Some(work), None);
    hand_over(&mut || result = work.take().map(|work| work()));
    result.expect("a hand-over runs its work once")
}
