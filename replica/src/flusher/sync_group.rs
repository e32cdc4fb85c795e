//! Lets the large flushes of a saturated disk start their syncs together.
//!
//! The scheduler writes them back a few at a time. If each then synced at once, the file system
//! would commit without pause, and a fifth of the disk's time would go to its journal. A flush
//! waits for others only while so many are queued that it has already waited longer for its own
//! turn.

use parking_lot::{Condvar, Mutex};

/// A group has this many of the disk's budgets.
const BUDGETS: u64 = 4;

#[derive(Default)]
pub(super) struct SyncGroup {
    state: Mutex<State>,
    started: Condvar,
}

#[derive(Default)]
struct State {
    /// The bytes of the flushes that are being written back, or that wait for their turn.
    writing_bytes: u64,
    /// The bytes of the flushes that wait for the group to start.
    written_bytes: u64,
    groups_started: u64,
}

impl State {
    /// Adds a flush that is written back. Returns true if the group starts.
    fn join(&mut self, bytes: u64, limit_bytes: u64) -> bool {
        self.writing_bytes -= bytes;
        self.written_bytes += bytes;
        let group_bytes = BUDGETS * limit_bytes;
        let starts = self.written_bytes >= group_bytes || self.writing_bytes < group_bytes;
        if starts {
            self.written_bytes = 0;
            self.groups_started += 1;
        }
        starts
    }
}

impl SyncGroup {
    /// Runs the write-back of a flush, and returns when its sync should start. The last flush
    /// always starts its group. A flush of several budgets joins none, so that none waits for it.
    pub(super) fn after(&self, bytes: u64, limit_bytes: u64, write_back: impl FnOnce()) {
        if bytes > limit_bytes {
            return write_back();
        }
        self.state.lock().writing_bytes += bytes;
        write_back();
        let mut state = self.state.lock();
        let group = state.groups_started;
        if state.join(bytes, limit_bytes) {
            self.started.notify_all();
        } else {
            (self.started).wait_while(&mut state, |state| state.groups_started == group);
        }
    }
}

#[test]
fn a_long_queue_syncs_in_groups_and_a_short_one_at_once() {
    let mut state = State {
        writing_bytes: 11,
        ..State::default()
    };
    let starts = [(); 11].map(|()| u8::from(state.join(1, 1)));
    assert_eq!(starts, [0, 0, 0, 1, 0, 0, 0, 1, 1, 1, 1]);
}
