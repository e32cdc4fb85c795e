//! Assembles a topic's state from the answers of its partitions. This code runs on the caller's
//! side: in the command line, in an HTTP route, or in a broker that serves a view.

mod activity;
mod committed;
mod cutter;
pub mod decided;
mod diff;
pub mod foreign;
mod horizon;
mod key;
mod key_proof;
mod mirror;
mod origins;
mod pages;
mod resolved_cut;
mod snapshots;
mod state;
mod tombstones;
pub mod torn;
mod verify;
mod window;

use ottla_protocol::record::Record;

pub use crate::query::Committed;
pub use activity::activity;
pub use diff::{Change, Diff};
pub use horizon::Horizon;
pub use key::{Found, History};
pub use pages::{Entries, Page, Pages};
pub use resolved_cut::ResolvedCut;
pub use snapshots::{SnapshotOn, delete_snapshots, snapshots, take_snapshots};
pub use state::State;
pub use tombstones::{Expendable, expendable_tombstones};
pub use verify::{Check, CheckResult};
pub use window::{Window, window};

/// The maximum number of keys that are compared in one pass, which takes about 200 MB.
const KEYS_MAX: u64 = if cfg!(test) { 16 } else { 1_500_000 };
const KEY_BYTES: u64 = 140;

/// The partition and offset of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordPosition {
    pub partition: i32,
    pub offset: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub partition: i32,
    pub record: Record,
}

/// The subset of keys that is handled in one of several passes.
#[derive(Clone, Copy)]
struct Share {
    pass: u64,
    passes: u64,
}

impl Share {
    fn all(keys: u64, memory_bytes: usize) -> impl Iterator<Item = Share> {
        let passes = keys.div_ceil((memory_bytes as u64 / KEY_BYTES).clamp(1, KEYS_MAX));
        (0..passes).map(move |pass| Share { pass, passes })
    }

    /// Returns the key's fingerprint if the key belongs to this pass's subset of the keys.
    fn admit(self, key: Option<&[u8]>) -> Option<u128> {
        let print = crate::digest::fingerprint(key?);
        (print as u64 % self.passes == self.pass).then_some(print)
    }
}
