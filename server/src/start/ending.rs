//! The last phase of a clean shutdown: runs the queued work, closes the logs, and writes the
//! checkpoint files and clean-shutdown markers.
//!
//! Each log directory is closed on its own thread, for as long as that makes progress. A directory
//! on a stalled disk gets no marker, so the next startup recovers its logs, and the other
//! directories are unaffected.
//! Closing connections and stopping the broker's threads happen elsewhere.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use ottla_replica::log_dirs::LogDir;
use ottla_replica::partition::Partition;
use ottla_replica::shutdown::{self, StopError};
use ottla_storage::log::LogError;
use parking_lot::Mutex;

use ottla_replica::manager::ReplicaManager;

use super::{SEQUENTIAL_LOGS_MAX, in_parallel};
use crate::executor::{while_progressing, within};

/// Closes the state stores and the logs. Waits at most `limit` for the stores, and for each step in
/// a directory. Tries all directories and then returns the first error.
pub(super) fn close(
    replicas: &Arc<ReplicaManager>,
    images: impl FnOnce() + Send + 'static,
    limit: Duration,
) -> Result<(), StopError> {
    let until = replicas.clock.now() + limit;
    if within(until, "end-images", images).is_none() {
        tracing::error!("timed out closing the group state stores: a disk is stalled");
    }
    let ended: Vec<Result<usize, StopError>> = thread::scope(|scope| {
        let dirs: Vec<_> = replicas.log_dirs.iter().enumerate().collect();
        let threads: Vec<_> = dirs
            .into_iter()
            .map(|(line, dir)| scope.spawn(move || close_unless_hung(replicas, line, dir, limit)))
            .collect();
        let ended = |thread: thread::ScopedJoinHandle<'_, _>| thread.join().unwrap_or(Ok(1));
        threads.into_iter().map(ended).collect()
    });
    // Run the jobs that belong to no directory. None of them blocks on a disk.
    if replicas.log_dirs.are_several() {
        while replicas.flush.run_one_of(replicas.log_dirs.iter().len()) {}
    }
    let failed = ended.into_iter().collect::<Result<Vec<usize>, _>>()?;
    match failed.into_iter().sum() {
        0 => Ok(()),
        failed => Err(StopError::Logs { failed }),
    }
}

fn close_unless_hung(
    replicas: &Arc<ReplicaManager>,
    line: usize,
    dir: &Arc<LogDir>,
    limit: Duration,
) -> Result<usize, StopError> {
    let owned = Arc::clone(replicas);
    let place = Arc::clone(dir);
    let work = move || close_dir(&owned, line, &place);
    let steps = || dir.disk_queue.steps();
    while_progressing(limit, steps, "end-logs", work).unwrap_or_else(|| {
        tracing::error!(
            log_dir = %dir.path,
            "timed out closing a log directory because its disk is stalled; the next startup \
             recovers its logs"
        );
        Err(StopError::Hung {
            path: Arc::clone(&dir.path),
        })
    })
}

/// Closes one directory and returns the number of logs that could not be closed.
fn close_dir(
    replicas: &Arc<ReplicaManager>,
    line: usize,
    dir: &Arc<LogDir>,
) -> Result<usize, StopError> {
    // Run the jobs that are still queued, such as write-back hints and deletions. The logs are
    // closed below.
    while replicas.flush.run_one_of(line) {
        dir.disk_queue.step();
    }
    let failed = close_logs(replicas, dir);
    if dir.is_online() {
        shutdown::finish_dir(replicas, dir)?;
    }
    Ok(failed)
}

/// Closes every log of a directory, so that the next startup needs no recovery. Logs that run out
/// of file descriptors while being closed in parallel are closed one by one afterwards.
fn close_logs(replicas: &ReplicaManager, dir: &Arc<LogDir>) -> usize {
    let mut partitions = replicas.partitions.all();
    partitions.retain(|partition| partition.is_in(dir));
    let next = AtomicUsize::new(0);
    let failed = AtomicUsize::new(0);
    let closed = |partition: &Arc<Partition>, closed: Result<(), LogError>| {
        dir.disk_queue.step();
        if let Err(error) = closed {
            failed.fetch_add(1, Ordering::Relaxed);
            tracing::error!(?partition, %error, "a log could not be closed");
        }
    };
    let late = Mutex::new(Vec::new());
    let close = || {
        while let Some(partition) = partitions.get(next.fetch_add(1, Ordering::Relaxed)) {
            match partition.close_if_possible() {
                Err(error) if error.is_out_of_descriptors() => late.lock().push(partition),
                other => closed(partition, other),
            }
        }
    };
    in_parallel(
        replicas
            .config
            .io_threads
            .min(partitions.len() / SEQUENTIAL_LOGS_MAX),
        close,
    );
    for partition in late.into_inner() {
        closed(partition, partition.close());
    }
    failed.into_inner()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ottla_replica::clock::{Clock as _, RealClock};
    use ottla_storage::disk::Disk as _;
    use ottla_storage::disk::memory::{InjectedError, Injection, Operation};

    use super::*;
    use ottla_replica::testing::TestReplicas;

    #[test]
    fn logs_that_find_no_descriptor_are_closed_after_the_others() {
        let test = TestReplicas::with_config(&[]);
        test.create_topic("t", 3);
        for partition in 0..3 {
            test.append("t", partition, &[b"value"]);
        }
        let scarce = Injection::once(Operation::Sync, InjectedError::TooManyOpenFiles);
        test.disk.inject(scarce.on("t-1/"));
        close(&test.replicas, || {}, Duration::from_secs(20)).unwrap();
        assert!(test.disk.exists(".kafka_cleanshutdown").unwrap());

        let test = TestReplicas::with_config(&[]);
        test.create_topic("t", 1);
        test.append("t", 0, &[b"value"]);
        let error = InjectedError::TooManyOpenFiles;
        test.disk
            .inject(Injection::always(Operation::Sync, error).on("t-0/"));
        let ended = close(&test.replicas, || {}, Duration::from_secs(20));
        assert!(
            matches!(ended, Err(StopError::Logs { failed: 1 })),
            "{ended:?}"
        );
        assert!(!test.disk.exists(".kafka_cleanshutdown").unwrap());
    }

    #[test]
    fn a_directory_that_is_only_slow_is_closed_however_long_that_takes() {
        let test = TestReplicas::with_config(&[("num.io.threads", "1")]);
        test.create_topic("t", 200);
        for partition in 0..200 {
            test.append("t", partition, &[b"value"]);
        }
        test.disk.set_sync_time(Duration::from_millis(10));
        let (began, limit) = (RealClock.now(), Duration::from_secs(3));
        close(&test.replicas, || {}, limit).unwrap();
        assert!(RealClock.now() > began + limit, "the disk was not slow");
        assert!(test.disk.exists(".kafka_cleanshutdown").unwrap());
    }

    #[test]
    fn a_directory_that_hangs_does_not_hold_the_end() {
        let test = TestReplicas::with_disks(2, &[]);
        test.create_topic("t", 2);
        for partition in 0..2 {
            test.append("t", partition, &[b"value"]);
        }
        test.disks[1].set_hanging(true);
        // The limit also applies to the healthy directory, whose thread may be slow to run.
        let ended = close(&test.replicas, || {}, Duration::from_secs(5));
        assert!(
            matches!(&ended, Err(StopError::Hung { path }) if **path == *"/data1"),
            "{ended:?}"
        );
        let marked = |n: usize| {
            let entries = test.disks[n].list("").unwrap();
            entries
                .iter()
                .any(|entry| entry.name == ".kafka_cleanshutdown")
        };
        assert!(marked(0), "the healthy one is closed");
        assert!(!marked(1));
        test.disks[1].set_hanging(false);
    }
}
