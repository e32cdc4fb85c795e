//! The appends of a replica fetcher that wait for a sync, and their share of its window.
//!
//! The small appends of one response to one log directory wait together, because one commit of the
//! journal syncs them, and they then need only one report. A large append waits alone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::types::Offset;
use ottla_storage::scheduler::ALWAYS_JOURNALED_BYTES;

use crate::following::Key;
use crate::log_dirs::LogDir;
use crate::partition::Partition;
use crate::purgatory::{ConnectionSignal, ProduceWait, Waiter};

/// The polling interval while waiting for a sync, because a truncation or a disk error may send no
/// notification.
pub(super) const LOOK_AGAIN: Duration = Duration::from_millis(200);
/// A sync is overdue if its log directory has finished no other sync for this long.
const SYNC_STALL: Duration = Duration::from_secs(1);

/// Records that are in a log but not on the disk.
pub(super) struct Unsynced {
    pub(super) partition: Arc<Partition>,
    pub(super) end: Offset,
    pub(super) bytes: u64,
}

impl Unsynced {
    fn is_pending(&self) -> bool {
        matches!(self.partition.is_flushed(self.end), Ok(false))
    }
}

/// Appends that are reported together.
struct Group {
    appends: Vec<Unsynced>,
    wait: Arc<ProduceWait>,
    dir: Arc<LogDir>,
    /// The time of the appends, or of the directory's last finished sync if that is later.
    since: Instant,
}

pub(super) struct Syncs {
    /// Raised when the appends of a group are synced.
    signal: Arc<ConnectionSignal>,
    groups: Vec<Group>,
    /// The number of appends in `groups`, by partition.
    counts: BTreeMap<Key, usize>,
    bytes: u64,
    look_at: Option<Instant>,
}

impl Syncs {
    pub(super) fn new(signal: Arc<ConnectionSignal>) -> Syncs {
        Syncs {
            signal,
            groups: Vec::new(),
            counts: BTreeMap::new(),
            bytes: 0,
            look_at: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.counts.contains_key(key)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether the newest appends wait in a directory whose budget of dirty bytes is spent.
    pub(super) fn is_dirty_budget_spent(&self) -> bool {
        let newest = self.groups.last();
        newest.is_some_and(|group| group.dir.dirty.is_spent())
    }

    /// Returns the time at which [`Syncs::take_finished`] must be called without a signal.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.look_at
    }

    pub(super) fn watch(&mut self, appends: Vec<Unsynced>, now: Instant) {
        let first = self.groups.len();
        // The groups of this call that take small appends, one for each directory.
        let mut shared: Vec<usize> = Vec::new();
        for append in appends {
            let dir = append.partition.log_dir();
            let is_small = append.bytes <= ALWAYS_JOURNALED_BYTES;
            let fits = |at: &usize| is_small && Arc::ptr_eq(&self.groups[*at].dir, &dir);
            let known = shared.iter().copied().find(fits);
            let at = known.unwrap_or(self.groups.len());
            if known.is_none() {
                shared.extend(is_small.then_some(at));
                self.groups.push(Group {
                    appends: Vec::new(),
                    wait: ProduceWait::new(Waiter::new(&self.signal)),
                    dir,
                    since: now,
                });
            }
            let group = &mut self.groups[at];
            group.wait.add_one();
            if !append.partition.watch_flush(append.end, &group.wait) {
                group.wait.complete_one();
            }
            *self.counts.entry(append.partition.key()).or_default() += 1;
            self.bytes += append.bytes;
            group.appends.push(append);
        }
        for group in &self.groups[first..] {
            group.wait.complete_one();
            self.look_at.get_or_insert(now + LOOK_AGAIN);
        }
    }

    /// A disk that finishes syncs is slow but not stalled, however long its queue is.
    fn note_progress(&mut self, now: Instant) {
        let synced = self.groups.iter().filter(|group| group.wait.is_complete());
        let dirs = Vec::from_iter(synced.map(|group| Arc::as_ptr(&group.dir)));
        for group in &mut self.groups {
            if dirs.contains(&Arc::as_ptr(&group.dir)) {
                group.since = now;
            }
        }
    }

    /// Removes the appends that no longer wait, or whose sync is overdue. Passes each one's
    /// partition to `finished`, with whether its sync is overdue.
    pub(super) fn take_finished(&mut self, now: Instant, mut finished: impl FnMut(Key, bool)) {
        let looks = self.look_at.is_some_and(|at| at <= now);
        if !self.signal.take() && !looks {
            return;
        }
        self.note_progress(now);
        let is_overdue = |group: &Group| looks && now >= group.since + SYNC_STALL;
        let is_over = |group: &mut Group| {
            group.wait.is_complete()
                || is_overdue(group)
                || (looks && !group.appends.iter().any(Unsynced::is_pending))
        };
        for group in self.groups.extract_if(.., is_over) {
            for append in &group.appends {
                let key = append.partition.key();
                if let Some(count) = self.counts.remove(&key).filter(|count| *count > 1) {
                    self.counts.insert(key, count - 1);
                }
                self.bytes -= append.bytes;
                finished(key, is_overdue(&group) && append.is_pending());
            }
        }
        if self.groups.is_empty() {
            self.look_at = None;
        } else if looks {
            self.look_at = Some(now + LOOK_AGAIN);
        }
    }
}
