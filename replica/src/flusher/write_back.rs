//! Writes segments back steadily, so that a later sync of many logs finds little to do.
//!
//! A directory's backlog lists the logs with bytes that no flush of their own is about to write:
//! those that the journal has taken, and those of the classes `interval` and `memory`. The largest
//! log goes first, because its bytes cost the fewest operations. The pieces are small while the
//! backlog is, so that a commit seldom finds the disk's whole budget in use.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use ottla_protocol::types::TopicId;
use ottla_storage::scheduler::{self, Class, Load, WriteBack};

use super::FlushQueue;
use crate::log_dirs::LogDir;
use crate::partition::{Dirtied, Flush, Partition};

/// A log is written back once it has this fraction of the disk's budget.
const PIECES_PER_BUDGET: u64 = 4;
/// Smaller logs are written back once all of them together have this many budgets.
const BUDGETS_KEPT: u64 = 16;
/// One piece takes this fraction of a large backlog.
const PIECES_PER_BACKLOG: u64 = 32;
/// A flush writes back at most this often before its sync, so that it ends although appends go on.
const PASSES_MAX: usize = 8;

type Key = (TopicId, i32);

/// The logs of one directory that need write-back. A size may be outdated, if the log was synced.
#[derive(Default)]
pub(super) struct Backlog {
    sizes: BTreeMap<Key, u64>,
    by_size: BTreeMap<(u64, Key), Weak<Partition>>,
    total_bytes: u64,
    /// Whether the task has been woken, and has not yet found that nothing is due.
    is_awake: bool,
}

impl Backlog {
    fn set(&mut self, partition: &Arc<Partition>, bytes: u64) {
        let key = partition.key();
        if let Some(before) = self.sizes.insert(key, bytes) {
            self.by_size.remove(&(before, key));
            self.total_bytes -= before;
        }
        self.by_size.insert((bytes, key), Arc::downgrade(partition));
        self.total_bytes += bytes;
    }

    fn is_due(&self, load: &Load) -> bool {
        let largest = self.by_size.last_key_value();
        largest.is_some_and(|((bytes, _), _)| *bytes >= load.limit_bytes / PIECES_PER_BUDGET)
            || self.total_bytes > load.limit_bytes * BUDGETS_KEPT
    }

    /// Returns the size of the next piece, or `None` if nothing is due.
    fn piece_bytes(&self, load: &Load) -> Option<u64> {
        let least = load.limit_bytes / PIECES_PER_BUDGET;
        let bytes = (self.total_bytes / PIECES_PER_BACKLOG).clamp(least, load.limit_bytes);
        self.is_due(load).then_some(bytes)
    }

    fn pop_largest(&mut self) -> Option<Weak<Partition>> {
        let ((bytes, key), partition) = self.by_size.pop_last()?;
        self.sizes.remove(&key);
        self.total_bytes -= bytes;
        Some(partition)
    }
}

impl FlushQueue {
    /// Notes that a log has more bytes that only write-back or a much later sync will write.
    pub fn write_back(&self, partition: &Arc<Partition>, dirtied: Dirtied) {
        let dir = partition.log_dir();
        let scheduler = dir.disk.scheduler();
        // A log is listed each time it has grown by what is worth an operation.
        let step_bytes = Load::operation_bytes(scheduler.small_bytes());
        if dirtied.total_bytes % step_bytes >= dirtied.added_bytes {
            return;
        }
        let (line, load) = (&self.lines[self.line_of(&dir)], scheduler.load());
        let mut backlog = line.backlog.lock();
        backlog.set(partition, dirtied.total_bytes);
        if !backlog.is_awake && backlog.is_due(&load) {
            backlog.is_awake = true;
            drop(backlog);
            line.write_back_notifier.notify();
        }
    }

    /// Writes one piece back. Returns false if nothing was due.
    pub(super) fn write_back_due(&self, dir: &Arc<LogDir>) -> bool {
        let load = dir.disk.scheduler().load();
        let mut backlog = self.lines[self.line_of(dir)].backlog.lock();
        let piece_bytes = backlog.piece_bytes(&load);
        backlog.is_awake = piece_bytes.is_some();
        drop(backlog);
        piece_bytes.is_some_and(|bytes| {
            self.write_piece(dir, bytes);
            true
        })
    }

    /// Writes the backlog back before a `syncfs`, which would hand all of it to the device at once.
    /// It ends even if producers add to the backlog faster.
    pub(super) fn drain_backlog(&self, dir: &Arc<LogDir>) {
        let backlog = &self.lines[self.line_of(dir)].backlog;
        let mut left_bytes = 2 * backlog.lock().total_bytes;
        while left_bytes > 0 {
            let piece_bytes = dir.disk.scheduler().load().limit_bytes / 2;
            if self.write_piece(dir, piece_bytes) < piece_bytes / 2 {
                return;
            }
            left_bytes = left_bytes.saturating_sub(piece_bytes);
        }
    }

    /// Writes back about `piece_bytes` of the largest logs. Returns the bytes that it found.
    fn write_piece(&self, dir: &Arc<LogDir>, piece_bytes: u64) -> u64 {
        let backlog = &self.lines[self.line_of(dir)].backlog;
        let step_bytes = Load::operation_bytes(dir.disk.scheduler().small_bytes());
        let (mut ranges, mut written, mut bytes) = (Vec::new(), Vec::new(), 0);
        // A log that nearly fills the piece is enough, and one that is a little larger is not
        // split.
        while bytes < piece_bytes / 2 {
            let Some(listed) = backlog.lock().pop_largest() else {
                break;
            };
            let begin =
                |one: Arc<Partition>| Some((one.begin_write_back(dir, 2 * piece_bytes)?, one));
            let Some((work, partition)) = listed.upgrade().and_then(begin) else {
                continue;
            };
            if work.left_bytes >= step_bytes {
                backlog.lock().set(&partition, work.left_bytes);
            }
            bytes += work.ranges.iter().map(WriteBack::len_bytes).sum::<u64>();
            ranges.extend(work.ranges);
            written.push((partition, work.position));
        }
        // After an error, the bytes stay in the dirty budget until the next sync reports it.
        if self.write_ranges(Class::WriteBack, ranges) {
            for (partition, position) in written {
                partition.wrote_back(position);
            }
        }
        bytes
    }

    /// Writes a large flush of `bytes` back, and then what has been appended in the meantime,
    /// because its sync would hand that to the device without a permit.
    pub(super) fn write_before_sync(
        &self,
        partition: &Partition,
        flush: &mut Flush,
        class: Class,
        bytes: u64,
    ) {
        let mut pass = || {
            partition.extend_flush(flush).is_some_and(|work| {
                let is_written = self.write_ranges(class, work.ranges);
                if is_written {
                    partition.wrote_back(work.position);
                }
                is_written
            })
        };
        let dir = partition.log_dir();
        let (group, mut goes_on) = (&self.lines[self.line_of(&dir)].sync_group, false);
        group.after(bytes, dir.disk.scheduler().load().limit_bytes, || {
            goes_on = pass();
        });
        for _ in 1..PASSES_MAX {
            goes_on = goes_on && pass();
        }
    }

    /// Writes ranges of one disk back when `class` has its turn. Returns false after an error,
    /// which the file's next sync reports.
    pub(super) fn write_ranges(&self, class: Class, ranges: Vec<WriteBack>) -> bool {
        let written = scheduler::write_back(class, ranges, Some(&|| self.clock.now()));
        if let Err(error) = &written {
            tracing::debug!(%error, "a write-back failed");
        }
        written.is_ok()
    }
}
