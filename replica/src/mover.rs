//! Moves replicas between the log directories of this broker (AlterReplicaLogDirs).
//!
//! One thread copies one partition at a time into a `…-future` folder in the target directory, much
//! as a follower replicates from a leader. When the copy has nearly caught up, writes are paused,
//! the rest is copied, everything is synced, and two renames replace the log with the copy. A crash
//! leaves either the log and a disposable copy, or no log and a copy that is marked as complete;
//! `crate::recovery` handles both. The partition's side of a move is in `crate::partition`.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ottla_protocol::types::{Offset, TopicPartition};
use ottla_storage::disk::{RecordData, is_out_of_descriptors};
use ottla_storage::layout;
use ottla_storage::log::{Log, LogError, remove_copy_marker};
use ottla_storage::scheduler::{self, Class};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use uuid::Uuid;

use crate::cleaner::{Cleaner, Throttle};
use crate::clock::Clock;
use crate::flusher::{FlushQueue, Job};
use crate::live_config::LiveConfig;
use crate::log_dirs::{LogDir, NoSpace};
use crate::log_starts::{self, LogStarts};
use crate::partition::{Partition, PartitionError};
use crate::strays::{Strays, has_quarantine};
use crate::task::{Executor, Notifier, Task};

/// The number of bytes copied per step.
const STEP_BYTES: u32 = 1 << 20;
/// The maximum number of bytes left to copy when writes are paused.
const REST_BYTES_MAX: u64 = 256 << 10;
/// A copy is synced whenever it has grown by this much.
const SYNC_EVERY_BYTES: u64 = 64 << 20;
/// The maximum number of catch-up rounds before writes are paused anyway. Each round is shorter
/// than the last, unless producers are faster than the copy.
const ROUNDS_MAX: u32 = 1_000_000;
const QUIET_STEP: Duration = Duration::from_millis(1);
const THROTTLE_STEP: Duration = Duration::from_millis(250);
const QUIET_MAX: Duration = Duration::from_secs(10);
/// The delay before a postponed move is retried.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A request to move one partition.
struct MoveRequest {
    partition: Weak<Partition>,
    number: u64,
}

/// The queue of a broker's moves between log directories.
#[derive(Default)]
pub struct Mover {
    move_requests: Mutex<VecDeque<MoveRequest>>,
    count: AtomicU64,
    notifier: Arc<Notifier>,
}

/// The reason why a move was abandoned. The partition stays in its directory.
#[derive(Debug, thiserror::Error)]
enum MoveError {
    #[error("the move was cancelled")]
    NotWanted,
    /// The move cannot proceed now and will be retried soon.
    #[error("the move is postponed")]
    Later,
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    #[error(transparent)]
    Partition(#[from] PartitionError),
    #[error("could not append to the copy: {0}")]
    Copy(#[from] ottla_storage::log::AppendError),
    #[error("{0}")]
    Log(#[from] LogError),
    #[error("{what}: {source}")]
    Io {
        what: &'static str,
        source: io::Error,
    },
    #[error("{0}")]
    Checkpoint(#[from] ottla_storage::checkpoint::CheckpointError),
    #[error("the log could not be restored in either log directory: {0}")]
    Stranded(String),
}

impl MoveError {
    /// Whether the move should be retried: it was postponed, or the process ran out of file
    /// descriptors.
    fn is_retriable(&self) -> bool {
        let mut errors =
            std::iter::successors(Some(self as &dyn std::error::Error), |error| error.source());
        matches!(self, MoveError::Later)
            || errors.any(|error| {
                let error = error.downcast_ref::<io::Error>();
                error.is_some_and(is_out_of_descriptors)
            })
    }
}

impl Mover {
    /// Requests that a partition be moved to `to`. If it is already there, it stays, and any move
    /// to another directory is cancelled.
    pub fn ask(&self, partition: &Arc<Partition>, to: &Arc<LogDir>) -> Result<(), PartitionError> {
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        if let Some(number) = partition.move_to(to, number)? {
            let partition = Arc::downgrade(partition);
            self.move_requests
                .lock()
                .push_back(MoveRequest { partition, number });
            self.notifier.notify();
        }
        Ok(())
    }
}

/// Carries out the requested moves, one after another.
pub struct MoverTask {
    pub(crate) mover: Arc<Mover>,
    pub(crate) cleaner: Arc<Cleaner>,
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) log_starts: Arc<LogStarts>,
    pub(crate) strays: Arc<Strays>,
    pub(crate) live_config: Arc<LiveConfig>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<Mutex<StdRng>>,
}

impl Task for MoverTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let mut must_retry = false;
        let move_requests = std::mem::take(&mut *self.mover.move_requests.lock());
        for request in move_requests {
            let Some(partition) = request.partition.upgrade() else {
                continue;
            };
            if executor.is_stopping() {
                break;
            }
            let rate = self.live_config.get().alter_log_dirs_bytes_per_second;
            let mut running = Move {
                task: self,
                partition: &partition,
                number: request.number,
                executor,
                throttle: Throttle::new(rate as f64, self.clock.now()),
                rate,
                name: partition.name(),
                truncations: 0,
            };
            match running.run() {
                Err(error) if error.is_retriable() => {
                    self.mover.move_requests.lock().push_back(request);
                    must_retry = true;
                }
                other => finish_move(&partition, request.number, other),
            }
        }
        must_retry.then(|| executor.now() + RETRY_AFTER)
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.mover.notifier))
    }
}

fn finish_move(partition: &Arc<Partition>, number: u64, moved: Result<Arc<LogDir>, MoveError>) {
    match moved {
        Ok(to) => tracing::info!(?partition, log_dir = %to.path, "moved a partition"),
        Err(MoveError::NotWanted) => {}
        Err(error) => {
            tracing::error!(
                ?partition, %error,
                "could not move a partition to another log directory; it stays in its current one"
            );
        }
    }
    partition.end_move(number);
}

/// The state of one running move.
struct Move<'a> {
    task: &'a MoverTask,
    partition: &'a Arc<Partition>,
    number: u64,
    executor: &'a dyn Executor,
    throttle: Throttle,
    /// The limit of `throttle`, in bytes per second.
    rate: u64,
    name: TopicPartition,
    /// The log's count of truncations when the copy began.
    truncations: u64,
}

impl Move<'_> {
    fn unique(&self) -> Uuid {
        Uuid::from_u128(self.task.rng.lock().random())
    }

    fn run(&mut self) -> Result<Arc<LogDir>, MoveError> {
        let to = self.partition.destination(self.number);
        let to = to.ok_or(MoveError::NotWanted)?;
        if self.task.cleaner.is_compacting(self.partition) {
            return Err(MoveError::Later);
        }
        self.check_folder_name(&to)?;
        let folder = layout::future_dir(&self.name, self.unique());
        let moved = self.copy_and_swap(&to, &folder);
        // On shutdown the folder is kept, so that the next startup resumes the move.
        let kept = matches!(moved, Err(MoveError::Stranded(_))) || self.executor.is_stopping();
        let given_up = moved.is_err() && !kept;
        if given_up && to.disk.exists(&folder).unwrap_or(false) {
            self.task.flush.remove_dir(&to.disk, folder);
        }
        moved.map(|()| to)
    }

    fn check_folder_name(&self, to: &LogDir) -> Result<(), MoveError> {
        let what = "the folder's name is not available";
        let checked = to.check_folder_name(&layout::partition_dir(&self.name));
        checked.map_err(|source| MoveError::Io { what, source })
    }

    fn copy_and_swap(&mut self, to: &Arc<LogDir>, folder: &str) -> Result<(), MoveError> {
        let mut copy = self.begin(to, folder)?;
        self.catch_up(to, &mut copy)?;
        copy.sync_everything()?;
        self.catch_up(to, &mut copy)?;
        self.partition.pause()?;
        let swapped = self.finish(to, &mut copy, folder);
        match swapped {
            Ok(()) => self.take_place(copy, to),
            Err(error) => {
                if matches!(error, MoveError::Stranded(_)) {
                    self.partition.take_offline();
                }
                if self.partition.resume() {
                    self.task.flush.push(Job::Flush(Arc::clone(self.partition)));
                }
                Err(error)
            }
        }
    }

    /// Creates the empty copy, starting at the offset of the log's first batch.
    fn begin(&mut self, to: &Arc<LogDir>, folder: &str) -> Result<Log, MoveError> {
        let first = self.partition.batches(None, 1)?;
        self.truncations = first.truncations;
        let bytes = bytes_of(&first.data).map_err(reading)?;
        let from = Log::first_batch_offset(&bytes).unwrap_or(first.log_end_offset);
        let disk = Arc::clone(&to.disk);
        Ok(self.partition.begin_copy(disk, folder, from)?)
    }

    /// Copies until only a small remainder is left.
    fn catch_up(&mut self, to: &LogDir, copy: &mut Log) -> Result<(), MoveError> {
        let mut unsynced = 0;
        for _ in 0..ROUNDS_MAX {
            if self.executor.is_stopping() || !self.partition.copied(self.number, copy) {
                return Err(MoveError::NotWanted);
            }
            let copied = self.step(to, copy)?;
            self.wait_for_throttle(copied)?;
            unsynced += copied;
            if unsynced >= SYNC_EVERY_BYTES {
                copy.sync_everything()?;
                unsynced = 0;
            }
            if copied <= REST_BYTES_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Waits in short steps, so that a new limit or a cancellation applies soon.
    fn wait_for_throttle(&mut self, copied: u64) -> Result<(), MoveError> {
        let mut wait = self.throttle.passed(copied, self.task.clock.now());
        loop {
            let rate = self.task.live_config.get().alter_log_dirs_bytes_per_second;
            if std::mem::replace(&mut self.rate, rate) != rate {
                self.throttle = Throttle::new(rate as f64, self.task.clock.now());
                return Ok(());
            }
            if wait.is_zero() {
                return Ok(());
            }
            let step = wait.min(THROTTLE_STEP);
            if !self.executor.sleep(step) || self.partition.destination(self.number).is_none() {
                return Err(MoveError::NotWanted);
            }
            wait -= step;
        }
    }

    /// Copies one chunk and returns its size.
    fn step(&mut self, to: &LogDir, copy: &mut Log) -> Result<u64, MoveError> {
        let batches = self
            .partition
            .batches(Some(copy.log_end_offset()), STEP_BYTES)?;
        if batches.truncations != self.truncations {
            // The copy may have records that the log has dropped, so the move begins again.
            return Err(MoveError::Later);
        }
        let bytes = bytes_of(&batches.data).map_err(reading)?;
        to.admit(bytes.len() as u64)?;
        let from = copy.log_end_offset();
        let copied = copy.append_copies(&bytes, self.task.clock.wall_ms())?;
        // The copy's next sync reports any failure.
        let _ = scheduler::write_back(Class::Move, copy.take_dirty(u64::MAX), None);
        let timeline = self.partition.timeline()?;
        copy.inherit(&timeline.replica_metadata(&(from..copy.log_end_offset())));
        copy.timeline().write()?;
        to.space.took(copied);
        Ok(copied)
    }

    /// With writes paused, copies the remainder, makes the copy durable, and renames the folders.
    fn finish(&mut self, to: &Arc<LogDir>, copy: &mut Log, folder: &str) -> Result<(), MoveError> {
        self.wait_until_quiet()?;
        while self.step(to, copy)? > 0 {}
        let now_ms = self.task.clock.wall_ms();
        self.partition.hand_over(copy, now_ms)?;
        log_starts::put(to, &self.name, copy.log_start_offset())?;
        if copy.log_start_offset() > Offset::ZERO {
            // A startup accepts the new entry only together with its topic id.
            self.task.log_starts.write(to)?;
        }
        copy.complete_copy()?;
        let renamed = self.rename(to, folder);
        // If the rollback failed too, the copy is the only log left. It keeps its marker file, so
        // that the next startup finds it complete.
        if renamed.is_err() && !matches!(renamed, Err(MoveError::Stranded(_))) {
            // Without the marker, recovery treats the folder as an incomplete copy.
            let _ = remove_copy_marker(&*to.disk, folder);
        }
        renamed?;
        copy.renamed(&layout::partition_dir(&self.name));
        Ok(())
    }

    fn wait_until_quiet(&mut self) -> Result<(), MoveError> {
        let mut waited = Duration::ZERO;
        while !self.partition.is_quiet() {
            if waited > QUIET_MAX || !self.executor.sleep(QUIET_STEP) {
                return Err(MoveError::Later);
            }
            waited += QUIET_STEP;
        }
        Ok(())
    }

    fn rename(&self, to: &LogDir, folder: &str) -> Result<(), MoveError> {
        let io = |what| move |source| MoveError::Io { what, source };
        let _naming = to.lock_folder_names();
        self.check_folder_name(to)?;
        let from = self.partition.log_dir();
        let dir = layout::partition_dir(&self.name);
        // The copy lacks what a repair has quarantined, and only an operator removes that.
        let is_kept = has_quarantine(&*from.disk, &dir);
        let old = match is_kept {
            true => layout::stray_dir(&dir, self.unique()),
            false => layout::deleted_dir(&self.name, self.unique()),
        };
        let had_files = from
            .disk
            .exists(&dir)
            .map_err(io("could not access the folder of the original log"))?;
        if had_files {
            let away = from.disk.rename(&dir, &old);
            away.map_err(io("could not rename the folder of the original log"))?;
        }
        let swapped = from
            .disk
            .sync_dir("")
            .and_then(|()| to.disk.rename(folder, &dir))
            .and_then(|()| to.disk.sync_dir(""));
        if let Err(source) = swapped {
            return Err(self.undo(to, folder, &from, had_files.then_some(&old), source));
        }
        if is_kept {
            self.task.strays.found(&from, &old);
        } else if had_files {
            self.task.flush.remove_dir(&from.disk, old);
        }
        Ok(())
    }

    /// Rolls back a failed swap. `folder` is the name of the copy in `to`, and `old` is the name
    /// that the original log's folder got in `from`, if it had one.
    fn undo(
        &self,
        to: &LogDir,
        folder: &str,
        from: &LogDir,
        old: Option<&str>,
        source: io::Error,
    ) -> MoveError {
        let dir = &layout::partition_dir(&self.name);
        to.report("a rename", &source);
        // If the copy was already renamed, rename it back first. If that cannot be determined, its
        // marker shows the next startup that it is not the log.
        if to.disk.exists(dir).unwrap_or(false)
            && let Err(error) = to.disk.rename(dir, folder)
        {
            return MoveError::Stranded(error.to_string());
        }
        let back = old.map_or(Ok(()), |old| from.disk.rename(old, dir));
        match back.and_then(|()| from.disk.sync_dir("")) {
            Ok(()) => MoveError::Io {
                what: "could not rename the folder of the copy",
                source,
            },
            Err(error) => MoveError::Stranded(error.to_string()),
        }
    }

    fn take_place(&self, copy: Log, to: &Arc<LogDir>) -> Result<(), MoveError> {
        let again = self.partition.take_place(copy, to)?;
        if again {
            self.task.flush.push(Job::Flush(Arc::clone(self.partition)));
        }
        let dir = layout::partition_dir(&self.name);
        if let Err(error) = remove_copy_marker(&*to.disk, &dir) {
            tracing::debug!(dir, %error, "could not remove the marker file of a moved log");
        }
        if let Err(error) = self.task.log_starts.write(to) {
            tracing::warn!(%error, "could not write the log start offset checkpoint");
        }
        Ok(())
    }
}

fn reading(source: io::Error) -> MoveError {
    let what = "the log could not be read";
    MoveError::Io { what, source }
}

fn bytes_of(data: &[RecordData]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for part in data {
        match part {
            RecordData::Bytes(part) => bytes.extend_from_slice(part),
            RecordData::File(range) => {
                bytes.extend_from_slice(&range.read()?);
                // The next step looks at its batches under the partition's lock, so load them now.
                let end = range.range().end;
                scheduler::load_ahead(Class::Move, &*range.file, end..end + u64::from(STEP_BYTES));
            }
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_a_read_become_one() {
        let parts = [
            RecordData::Bytes("ab".into()),
            RecordData::Bytes("c".into()),
        ];
        assert_eq!(bytes_of(&parts).unwrap(), b"abc");
    }
}
