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

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_protocol::types::{Offset, TopicPartition};
use ottla_storage::checkpoint::{self, CheckpointError, PartitionOffsets};
use parking_lot::Mutex;

use crate::flusher::{FlushQueue, Job};
use crate::log_dirs::{LogDir, Rename};
use crate::partition::map::PartitionMap;
use crate::purgatory::Waiter;

/// The requests that are waiting for checkpoint files to be written.
pub struct LogStarts {
    partitions: Arc<PartitionMap>,
    /// Set during startup, while `partitions` is still incomplete.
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

/// Records the log start offset of a partition that arrives in the directory. For a new partition
/// it is 0, which removes the entry of an earlier partition of the same name.
pub fn put(dir: &LogDir, name: &TopicPartition, start: Offset) -> Result<(), CheckpointError> {
    let mut written = dir.log_starts.lock();
    let there = written.get(name).copied().unwrap_or(Offset::ZERO);
    if there == start {
        return Ok(());
    }
    let mut now = written.clone();
    set_entry(&mut now, name.clone(), start);
    dir.write_offsets(checkpoint::LOG_START_OFFSETS, &now)?;
    *written = now;
    Ok(())
}

/// Copies the entries of logs to their new names. The file keeps them until [`unpin`], although no
/// partition has such a name yet.
pub(crate) fn pin(dir: &LogDir, renames: &[Rename]) -> Result<(), CheckpointError> {
    let mut written = dir.log_starts.lock();
    let mut now = written.clone();
    for (from, to) in renames {
        let start = written.get(from).copied().unwrap_or(Offset::ZERO);
        dir.pinned_log_starts.lock().insert(to.clone(), start);
        set_entry(&mut now, to.clone(), start);
    }
    if now != *written {
        dir.write_offsets(checkpoint::LOG_START_OFFSETS, &now)?;
        *written = now;
    }
    Ok(())
}

pub(crate) fn unpin(dir: &LogDir) {
    // A write that has seen the partitions under their former names must finish first.
    let _written = dir.log_starts.lock();
    dir.pinned_log_starts.lock().clear();
}

impl LogStarts {
    pub(crate) fn new(
        partitions: &Arc<PartitionMap>,
        opening: &Arc<AtomicBool>,
        flush: &Arc<FlushQueue>,
    ) -> LogStarts {
        LogStarts {
            partitions: Arc::clone(partitions),
            opening: Arc::clone(opening),
            flush: Arc::clone(flush),
            waiting: Mutex::default(),
        }
    }

    /// Writes the current log start offsets of a directory's partitions to its checkpoint file.
    pub(crate) fn write(&self, dir: &Arc<LogDir>) -> Result<(), CheckpointError> {
        let mut written = dir.log_starts.lock();
        let mut now = if self.opening.load(Ordering::Acquire) {
            written.clone()
        } else {
            PartitionOffsets::new()
        };
        let mut ids = BTreeMap::new();
        let mut advanced = Vec::new();
        for partition in self.partitions.all() {
            if !partition.is_in(dir) && partition.future_in(dir).is_none() {
                continue;
            }
            let name = partition.name();
            ids.insert(Arc::clone(&name.topic), partition.topic_id);
            let saved = written.get(&name).copied().unwrap_or(Offset::ZERO);
            let marks = partition.checkpoint_marks_in(dir);
            let start = marks.map_or(saved, |marks| marks.log_start_offset);
            if start > saved {
                advanced.push((Arc::clone(&partition), start));
            }
            set_entry(&mut now, name, start);
        }
        for (name, start) in dir.pinned_log_starts.lock().iter() {
            if !now.contains_key(name) {
                set_entry(&mut now, name.clone(), *start);
            }
        }
        // A topic whose logs are not loaded yet has no partitions here, but is already listed.
        let id_of = |name: &TopicPartition| {
            let listed = || Some(self.partitions.topic(&name.topic)?.id);
            ids.get(&name.topic).copied().or_else(listed)
        };
        dir.write_offsets_with_ids(checkpoint::LOG_START_OFFSETS, &now, &id_of)?;
        *written = now;
        for (partition, start) in advanced {
            partition.note_saved_start(start);
        }
        Ok(())
    }

    /// Writes a directory's file and completes all requests waiting for it. Blocks on disk I/O.
    fn write_for_waiting(&self, dir: &Arc<LogDir>) {
        // Take the waiters before reading the offsets, because a later request may raise a log
        // start offset after that read.
        let is_here = |(known, _): &mut (Arc<LogDir>, _)| Arc::ptr_eq(known, dir);
        let here: Vec<_> = self.waiting.lock().extract_if(.., is_here).collect();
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
                // Use a weak reference, because a queued job must not keep the owner of the flush
                // queue alive.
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

/// Sets a partition's entry. A log that starts at offset 0 has none.
pub(crate) fn set_entry(offsets: &mut PartitionOffsets, name: TopicPartition, start: Offset) {
    if start > Offset::ZERO {
        offsets.insert(name, start);
    } else {
        offsets.remove(&name);
    }
}
