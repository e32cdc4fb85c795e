//! The files of log starts, one in each log directory: where the logs begin whose first records
//! were deleted by request.
//!
//! A log start that a client was told of must survive a crash, so its file is written before the
//! answer leaves: by a flusher thread of the directory, once for everybody who waits by then.
//! Whoever writes holds the lock from the look at the partitions to the end of the write, so an
//! older look never replaces a newer file. The file names topics, not their ids: a new partition
//! takes out what an earlier one of its name left there before it takes records. What an offline
//! partition had in the file stays, and so does, while a start is under way, what others had.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_protocol::types::{Offset, TopicPartition};
use ottla_storage::checkpoint::{self, CheckpointError, PartitionOffsets};
use parking_lot::Mutex;

use crate::flusher::{FlushQueue, Job};
use crate::log_dirs::LogDir;
use crate::partition::map::PartitionMap;
use crate::purgatory::Waiter;

/// Requests that wait for the files.
pub struct LogStarts {
    partitions: Arc<PartitionMap>,
    /// It is set while a start is under way and `partitions` is incomplete.
    opening: Arc<AtomicBool>,
    flush: Arc<FlushQueue>,
    waiting: Mutex<Vec<(Arc<LogDir>, Arc<Writing>)>>,
}

/// Files that are being written, and who waits for them.
pub struct Writing {
    progress: Mutex<Progress>,
    waiter: Arc<Waiter>,
}

/// How far the files are that a request waits for.
struct Progress {
    /// So many are not written yet.
    left: usize,
    failed: bool,
}

impl Writing {
    /// One of the files was written, or could not be.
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

    /// Whether all of them were written, once that is known.
    pub fn outcome(&self) -> Option<bool> {
        let progress = self.progress.lock();
        (progress.left == 0).then_some(!progress.failed)
    }
}

/// A partition comes from another directory and begins at `start`.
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

/// A partition that has no log yet begins: what the file says of that name was of another.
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

    /// Writes a directory's file for everybody who waits for it. Blocks on the disk.
    fn write_for_waiting(&self, dir: &Arc<LogDir>) {
        // Taken before the look: who comes later may have raised a log start after it.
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
            tracing::error!(log_dir = %dir.path, %error, "the log starts could not be written");
        }
        for (_, writing) in here {
            writing.done(result.is_ok());
        }
    }

    /// Has the log starts as they are now written to the files of `dirs`; `waiter` is fired when
    /// that is over, however long the disks take.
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
