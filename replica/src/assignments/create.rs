//! Creates the logs of a new topic: chooses a log directory for each and creates it on disk.
//!
//! Each directory creates all of its logs of a topic in one disk task. If a directory is stalled,
//! its logs are placed elsewhere. A task that had started but finishes after the timeout removes
//! the logs it created. All changes to a directory's logs run on its disk task queue, so this
//! cleanup cannot hit logs that were created there in the meantime.

use std::sync::Arc;

use ottla_config::TopicConfig;
use ottla_controller::image::TopicImage;
use ottla_protocol::types::TopicPartition;
use ottla_storage::layout;
use ottla_storage::log::{Log, LogError};

use super::{log_config, new_log, set_aside};
use crate::log_dirs::{DirAssignment, LogDir};
use crate::manager::ReplicaManager;

/// A log, or the error from creating it, and its directory assignment.
type Placed = (Result<Log, LogError>, DirAssignment);

/// One directory's part of a topic creation. It checks `all` names for stray folders and creates
/// the logs in `here`.
struct Share {
    topic: LogParams,
    all: Vec<TopicPartition>,
    here: Vec<TopicPartition>,
}

/// The topic properties that are needed to create a log.
#[derive(Clone)]
struct LogParams {
    id: ottla_protocol::types::TopicId,
    is_replicated: bool,
    config: ottla_storage::log::LogConfig,
}

/// Creates logs for partitions that have none, each in the directory with the fewest partitions. An
/// existing folder of the same name is a stray and is renamed.
pub(super) fn logs(
    replicas: &Arc<ReplicaManager>,
    topic: &TopicImage,
    mut left: Vec<i32>,
    config: &TopicConfig,
) -> Vec<(i32, Placed)> {
    let name = |index: &i32| TopicPartition::new(Arc::clone(&topic.name), *index);
    let parts = LogParams {
        id: topic.id,
        is_replicated: topic.partitions.iter().any(|one| one.replicas.len() > 1),
        config: log_config(replicas, config),
    };
    let mut made = Vec::new();
    // The partitions left after a round were placed on a directory that has since been found
    // stalled.
    for _ in 0..replicas.log_dirs.iter().len() {
        let all: Vec<_> = left.iter().map(name).collect();
        let mut placed = place(replicas, std::mem::take(&mut left), &mut made);
        for dir in replicas.log_dirs.online() {
            let (mine, others): (Vec<_>, Vec<_>) = placed
                .into_iter()
                .partition(|(_, seat)| Arc::ptr_eq(seat.dir(), dir));
            placed = others;
            let share = Share {
                topic: parts.clone(),
                all: all.clone(),
                here: mine.iter().map(|(index, _)| name(index)).collect(),
            };
            match share.make(replicas, dir) {
                Some(logs) => {
                    let mine = mine.into_iter().zip(logs);
                    made.extend(mine.map(|((index, seat), log)| (index, (log, seat))));
                }
                None => left.extend(mine.into_iter().map(|(index, _)| index)),
            }
        }
        left.extend(placed.into_iter().map(|(index, _)| index));
        if left.is_empty() {
            return made;
        }
    }
    // Every directory is stalled, so the only option is to wait.
    for (index, seat) in place(replicas, left, &mut made) {
        let share = Share {
            topic: parts.clone(),
            all: vec![name(&index)],
            here: vec![name(&index)],
        };
        let (replicas, place) = (Arc::clone(replicas), Arc::clone(seat.dir()));
        let logs = move || share.carry_out(&replicas, &place);
        let logs = seat.disk_queue.send_and_wait(logs).into_iter().zip([seat]);
        made.extend(logs.map(|placed| (index, placed)));
    }
    made
}

fn place(
    replicas: &ReplicaManager,
    indexes: Vec<i32>,
    made: &mut Vec<(i32, Placed)>,
) -> Vec<(i32, DirAssignment)> {
    let mut placed = Vec::with_capacity(indexes.len());
    for index in indexes {
        match replicas.log_dirs.place() {
            Some(seat) => placed.push((index, seat)),
            None => {
                let source = std::io::Error::other("no log directory is usable");
                let path = index.to_string();
                let failed = Err(LogError::Io { path, source });
                made.push((index, (failed, replicas.log_dirs.nowhere())));
            }
        }
    }
    placed
}

impl Share {
    /// Creates the logs on the directory's thread. Returns `None` if the directory is stalled.
    fn make(
        self,
        replicas: &Arc<ReplicaManager>,
        dir: &Arc<LogDir>,
    ) -> Option<Vec<Result<Log, LogError>>> {
        if dir.hang.hangs() {
            return None;
        }
        let (replicas, place) = (Arc::clone(replicas), Arc::clone(dir));
        let late = Arc::clone(dir);
        dir.attempt(
            move || self.carry_out(&replicas, &place),
            move |logs| take_back(&late, logs),
        )
    }

    fn carry_out(self, replicas: &ReplicaManager, place: &LogDir) -> Vec<Result<Log, LogError>> {
        for name in &self.all {
            let dir = layout::partition_dir(name);
            if place.disk.exists(&dir).unwrap_or(false) {
                set_aside(replicas, place, &dir);
            }
            place.disk_queue.step();
        }
        let LogParams {
            id,
            is_replicated,
            config,
        } = self.topic;
        let log = |name| {
            let log = new_log(replicas, place, name, (id, is_replicated), config.clone());
            place.disk_queue.step();
            log
        };
        self.here.iter().map(log).collect()
    }
}

/// Removes logs whose creation timed out. They have been created in another directory instead.
fn take_back(place: &LogDir, logs: Vec<Result<Log, LogError>>) {
    for log in logs.into_iter().flatten() {
        let dir = log.dir().to_owned();
        drop(log);
        if let Err(error) = place.disk.remove_dir_all(&dir) {
            tracing::warn!(log_dir = %place.path, dir, %error, "could not remove the directory of a log whose creation timed out");
        }
    }
}
