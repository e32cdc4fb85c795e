//! The log start offset checkpoint of each log directory, which records where logs start after
//! records were deleted by request.
//!
//! A log start offset that was reported to a client must survive a crash, so the file is written
//! before the response is sent. One of the directory's flusher threads writes it once for all
//! requests that are waiting by then. A writer holds the lock from reading the partitions to the
//! end of the write, so older offsets never replace a newer file. The file identifies topics by
//! name, not by id, so a new partition removes the entry of an earlier partition of the same name
//! before it accepts records. Entries of offline partitions are kept, as are, during startup, those
//! of partitions that are not loaded yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_protocol::types::{Offset, TopicPartition};
use ottla_storage::checkpoint::{self, CheckpointError, PartitionOffsets};
use parking_lot::Mutex;

use crate::flusher::{FlushQueue, Job};
use crate::log_dirs::LogDir;
use crate::partition::map::PartitionMap;
use crate::purgatory::Waiter;

/// The requests that are waiting for checkpoint files to be written.
pub struct LogStarts {
    partitions: Arc<PartitionMap>,
    /// It is set while a start is under way and `partitions` is incomplete.
    opening: Arc<AtomicBool>,
    flush: Arc<FlushQueue>,
    waiting: Mutex<Vec<(Arc<LogDir>, Arc<Writing>)>>,
}

/// The pending checkpoint writes of one request, and its waiter.
pub struct Writing {
    progress: Mutex<Progress>,
    waiter: Arc<Waiter>,
}

/// The progress of the writes that a request is waiting for.
struct Progress {
    /// The number of files not yet written.
    left: usize,
    failed: bool,
}

impl Writing {
    /// Records that one file was written, or that its write failed.
    fn done(&self, written: bool) {
        let mut progress = self.progress.lock();
        progress.failed |= !written;
        progress.left = progress.left.saturating_sub(1);
        let over = progress.left == 0;
        drop(progress);
        if over {
            self.waiter.fire();
        }
    }

    pub fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// Returns whether all files were written, or `None` while writes are pending.
    pub fn outcome(&self) -> Option<bool> {
        let progress = self.progress.lock();
        (progress.left == 0).then_some(!progress.failed)
    }
}

/// Records the log start offset of a partition that is being moved in from another directory.
pub fn put(dir: &LogDir, name: &TopicPartition, start: Offset) -> Result<(), CheckpointError> {
    let mut written = dir.log_starts.lock();
    let there = written.get(name).copied().unwrap_or(Offset::ZERO);
    if there == start {
        return Ok(());
    }
    let mut now = written.clone();
    match start > Offset::ZERO {
        true => now.insert(name.clone(), start),
        false => now.remove(name),
    };
    replace(dir, &mut written, now)
}

/// Removes the entry for a new partition's name, which belongs to an earlier partition.
pub fn begin(dir: &LogDir, name: &TopicPartition) -> Result<(), CheckpointError> {
    let mut written = dir.log_starts.lock();
    if !written.contains_key(name) {
        return Ok(());
    }
    let mut now = written.clone();
    now.remove(name);
    replace(dir, &mut written, now)
}

impl LogStarts {
    pub(crate) fn new(
        partitions: Arc<PartitionMap>,
        opening: Arc<AtomicBool>,
        flush: Arc<FlushQueue>,
    ) -> LogStarts {
        LogStarts {
            partitions,
            opening,
            flush,
            waiting: Mutex::default(),
        }
    }

    /// Brings a directory's file up to date.
    pub(crate) fn write(&self, dir: &Arc<LogDir>) -> Result<(), CheckpointError> {
        let mut written = dir.log_starts.lock();
        let mut now = match self.opening.load(Ordering::Acquire) {
            true => written.clone(),
            false => PartitionOffsets::new(),
        };
        for partition in self.partitions.all() {
            if !partition.is_in(dir) && partition.future_in(dir).is_none() {
                continue;
            }
            let name = TopicPartition::new(Arc::clone(&partition.topic), partition.index);
            let start = match partition.checkpoint_marks_in(dir) {
                Some(marks) => marks.log_start_offset,
                None => written.get(&name).copied().unwrap_or(Offset::ZERO),
            };
            match start > Offset::ZERO {
                true => now.insert(name, start),
                false => now.remove(&name),
            };
        }
        replace(dir, &mut written, now)
    }

    /// Brings the files of these directories up to date. Returns the directories for which that
    /// failed, and the first error.
    pub(crate) fn write_all(
        &self,
        dirs: &[Arc<LogDir>],
    ) -> (Vec<Arc<LogDir>>, Option<CheckpointError>) {
        let (mut failed, mut first) = (Vec::new(), None);
        for dir in dirs {
            if let Err(error) = self.write(dir) {
                failed.push(Arc::clone(dir));
                first.get_or_insert(error);
            }
        }
        (failed, first)
    }

    /// Writes a directory's file and completes all requests waiting for it. Blocks on disk I/O.
    fn write_for_waiting(&self, dir: &Arc<LogDir>) {
        // Take the waiters before reading the offsets, because a later request may raise a log
        // start offset after that read.
        let mut waiting = self.waiting.lock();
        let (here, elsewhere) = std::mem::take(&mut *waiting)
            .into_iter()
            .partition(|(known, _)| Arc::ptr_eq(known, dir));
        *waiting = elsewhere;
        drop(waiting);
        let here: Vec<(Arc<LogDir>, Arc<Writing>)> = here;
        let partitions = self.partitions.all().into_iter();
        partitions
            .filter(|partition| partition.is_in(dir))
            .for_each(|partition| partition.write_history());
        let result = self.write(dir);
        if let Err(error) = &result {
            tracing::error!(
                log_dir = %dir.path,
                %error,
                "could not write the log start offset checkpoint"
            );
        }
        for (_, writing) in here {
            writing.done(result.is_ok());
        }
    }

    /// Schedules a write of the current log start offsets in `dirs`. `waiter` fires when all writes
    /// have finished; there is no timeout.
    pub fn write_soon(
        self: &Arc<Self>,
        dirs: Vec<Arc<LogDir>>,
        waiter: Arc<Waiter>,
    ) -> Arc<Writing> {
        let writing = Arc::new(Writing {
            progress: Mutex::new(Progress {
                left: dirs.len(),
                failed: false,
            }),
            waiter,
        });
        for dir in dirs {
            let mut waiting = self.waiting.lock();
            let is_first = !waiting.iter().any(|(known, _)| Arc::ptr_eq(known, &dir));
            waiting.push((Arc::clone(&dir), Arc::clone(&writing)));
            drop(waiting);
            if is_first {
                // The queue must not keep its owner alive.
                let log_starts = Arc::downgrade(self);
                let place = Some(Arc::clone(&dir));
                let work = Box::new(move || {
                    if let Some(log_starts) = log_starts.upgrade() {
                        log_starts.write_for_waiting(&dir);
                    }
                });
                self.flush.push(Job::Call { place, work });
            }
        }
        writing
    }
}

fn replace(
    dir: &LogDir,
    written: &mut PartitionOffsets,
    now: PartitionOffsets,
) -> Result<(), CheckpointError> {
    let result = checkpoint::write_offsets(&*dir.disk, checkpoint::LOG_START_OFFSETS, &now);
    if let Err(CheckpointError::Io { file, source }) = &result {
        dir.report(file, source);
    }
    result?;
    *written = now;
    Ok(())
}
