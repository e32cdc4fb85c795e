//! Creates the logs of a new topic: chooses a log directory for each and creates it on disk.
//!
//! Each directory creates all of its logs of a topic in one disk task. If a directory is stalled,
//! its logs are placed elsewhere. A task that had started but finishes after the timeout removes
//! the logs it created. All changes to a directory's logs run on its disk task queue, so this
//! cleanup cannot hit logs that were created there in the meantime.

use std::sync::Arc;

use ottla_config::TopicConfig;
use ottla_controller::image::TopicImage;
use ottla_protocol::types::{TopicId, TopicPartition};
use ottla_storage::layout;
use ottla_storage::log::{Log, LogConfig, LogError};

use super::{MetadataApplier, PlacedLog, log_config, new_log, set_aside};
use crate::checkpoints;
use crate::log_dirs::{DirAssignment, LogDir};

/// One directory's part of a topic creation. It checks `all` names for stray folders and creates
/// the logs in `here`.
struct CreateTask {
    topic_id: TopicId,
    is_replicated: bool,
    config: LogConfig,
    all: Vec<TopicPartition>,
    here: Vec<TopicPartition>,
}

/// Creates logs for partitions that have none, each in the directory with the fewest partitions. An
/// existing folder of the same name is a stray and is renamed.
pub(super) fn logs(
    applier: &Arc<MetadataApplier>,
    topic: &TopicImage,
    mut left: Vec<i32>,
    config: &TopicConfig,
) -> Vec<(i32, PlacedLog)> {
    let name = |index: &i32| TopicPartition::new(Arc::clone(&topic.name), *index);
    let is_replicated = topic.partitions.iter().any(|one| one.replicas.len() > 1);
    let config = log_config(applier, config);
    let task = |all, here| CreateTask {
        topic_id: topic.id,
        is_replicated,
        config: config.clone(),
        all,
        here,
    };
    let mut made = Vec::new();
    // The partitions that are left after an iteration were placed on a directory that has since
    // been found stalled, so they are placed again.
    for _ in 0..applier.log_dirs.iter().len() {
        let all: Vec<_> = left.iter().map(name).collect();
        let mut placed = place(applier, topic, std::mem::take(&mut left), &mut made);
        for dir in applier.log_dirs.online() {
            let (mine, others): (Vec<_>, Vec<_>) = placed
                .into_iter()
                .partition(|(_, dir_assignment)| Arc::ptr_eq(dir_assignment.dir(), dir));
            placed = others;
            let here = mine.iter().map(|(index, _)| name(index)).collect();
            match task(all.clone(), here).make(applier, dir) {
                Some(logs) => {
                    let mine = mine.into_iter().zip(logs);
                    made.extend(mine.map(|((index, dir_assignment), log)| {
                        (
                            index,
                            PlacedLog {
                                log,
                                dir_assignment,
                            },
                        )
                    }));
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
    for (index, dir_assignment) in place(applier, topic, left, &mut made) {
        let task = task(vec![name(&index)], vec![name(&index)]);
        let applier = Arc::clone(applier);
        let place = Arc::clone(dir_assignment.dir());
        let logs = move || task.carry_out(&applier, &place);
        let logs = dir_assignment
            .disk_queue
            .send_and_wait(logs)
            .into_iter()
            .zip([dir_assignment]);
        made.extend(logs.map(|(log, dir_assignment)| {
            (
                index,
                PlacedLog {
                    log,
                    dir_assignment,
                },
            )
        }));
    }
    made
}

fn place(
    applier: &MetadataApplier,
    topic: &TopicImage,
    indexes: Vec<i32>,
    made: &mut Vec<(i32, PlacedLog)>,
) -> Vec<(i32, DirAssignment)> {
    let mut placed = Vec::with_capacity(indexes.len());
    for index in indexes {
        let name = TopicPartition::new(Arc::clone(&topic.name), index);
        match applier.log_dirs.place_replica(&name) {
            Some(dir_assignment) => placed.push((index, dir_assignment)),
            None => {
                let source = std::io::Error::other("no log directory is usable");
                let path = index.to_string();
                let log = Err(LogError::Io { path, source });
                let dir_assignment = applier.log_dirs.nowhere();
                made.push((
                    index,
                    PlacedLog {
                        log,
                        dir_assignment,
                    },
                ));
            }
        }
    }
    placed
}

impl CreateTask {
    /// Creates the logs on the directory's thread. Returns `None` if the directory is stalled.
    fn make(
        self,
        applier: &Arc<MetadataApplier>,
        dir: &Arc<LogDir>,
    ) -> Option<Vec<Result<Log, LogError>>> {
        if dir.hang.hangs() {
            return None;
        }
        let applier = Arc::clone(applier);
        let place = Arc::clone(dir);
        let late = Arc::clone(dir);
        dir.attempt(
            move || self.carry_out(&applier, &place),
            move |logs| remove_late_logs(&late, logs),
        )
    }

    fn carry_out(self, applier: &MetadataApplier, place: &LogDir) -> Vec<Result<Log, LogError>> {
        // A partition that has moved to another directory has left its entries here.
        checkpoints::forget(place, &self.all);
        for name in &self.all {
            let dir = layout::partition_dir(name);
            if place.disk.exists(&dir).unwrap_or(false) {
                set_aside(applier, place, &dir);
            }
            place.disk_queue.step();
        }
        let log = |name| {
            let config = self.config.clone();
            let log = new_log(
                applier,
                place,
                name,
                self.topic_id,
                self.is_replicated,
                config,
            );
            place.disk_queue.step();
            log
        };
        self.here.iter().map(log).collect()
    }
}

/// Removes logs whose creation timed out. They have been created in another directory instead.
fn remove_late_logs(place: &LogDir, logs: Vec<Result<Log, LogError>>) {
    for log in logs.into_iter().flatten() {
        let dir = log.dir().to_owned();
        drop(log);
        if let Err(error) = place.disk.remove_dir_all(&dir) {
            tracing::warn!(
                log_dir = %place.path, dir, %error,
                "could not remove the directory of a log whose creation timed out"
            );
        }
    }
}
