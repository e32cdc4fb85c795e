//! The last steps of a clean shutdown, after the logs were closed.

use std::sync::Arc;

use ottla_storage::checkpoint::CheckpointError;
use ottla_storage::layout::{self, LayoutError};

use crate::log_dirs::LogDir;
use crate::manager::ReplicaManager;
use crate::scope::Scope;
use crate::trust::Trust;
use crate::{checkpoints, leftovers};

/// A clean shutdown failed. The next startup recovers the logs as after a crash.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    #[error("{failed} logs could not be closed; the next start will check them")]
    Logs { failed: usize },
    #[error("the checkpoints could not be written: {0}")]
    Checkpoint(#[from] CheckpointError),
    #[error("the journal could not be emptied; the next start will replay it: {0}")]
    Journal(#[source] std::io::Error),
    #[error("the marker of a clean shutdown could not be written: {0}")]
    Marker(#[from] LayoutError),
    #[error(
        "log directory {path} could not be closed: its disk hangs; the next start will check it"
    )]
    Hung { path: Arc<str> },
}

/// Completes a clean shutdown after all logs were closed, `failed` of them unsuccessfully. Writes
/// the checkpoint files, and the clean shutdown marker in each directory whose logs all closed.
pub fn finish(replicas: &ReplicaManager, failed: usize) -> Result<(), StopError> {
    let online = replicas.log_dirs.online();
    let finished: Vec<_> = online.map(|dir| finish_dir(replicas, dir)).collect();
    finished.into_iter().collect::<Result<(), _>>()?;
    match failed {
        0 => Ok(()),
        failed => Err(StopError::Logs { failed }),
    }
}

/// Completes a clean shutdown for one directory, and reports the steps to its disk queue.
pub fn finish_dir(replicas: &ReplicaManager, dir: &Arc<LogDir>) -> Result<(), StopError> {
    let epoch = replicas.metadata.broker_epoch(replicas.node_id);
    dir.journal.close().map_err(StopError::Journal)?;
    dir.disk_queue.step();
    if dir.is_clean()
        && let Err(error) = dir.recent_times.close()
    {
        tracing::warn!(log_dir = %dir.path, %error, "the next start reads the recent append times");
    }
    leftovers::end_run(dir);
    dir.disk_queue.step();
    checkpoints::write(&replicas.partitions, &replicas.log_starts, dir)?;
    dir.disk_queue.step();
    // A log that is not proven current must not appear proven at the next startup.
    checkpoints::clear_suspect(&replicas.partitions, dir);
    let partitions = replicas.logs(Scope::One(Arc::clone(dir))).partitions();
    if dir.is_clean() && partitions.iter().all(|one| one.trust() == Trust::Proven) {
        leftovers::list_files(dir, epoch.0);
        layout::write_clean_shutdown(&*dir.disk, epoch.0)?;
    }
    Ok(())
}
