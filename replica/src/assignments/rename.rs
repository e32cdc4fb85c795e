//! Renames the logs of a topic that was hidden by a deletion, or undeleted. The name of a hidden
//! topic may be reused at once, so its folders must not keep that name.
//!
//! A running broker closes each log, renames its folder and opens it as a new partition. A broker
//! that missed the change finds the folders at startup, by the topic id in them. If a disk is
//! stalled or a log cannot be closed, the replica stays offline until that startup.

use std::io;
use std::sync::Arc;

use ottla_controller::image::{MetadataImage, TopicImage};
use ottla_protocol::types::{Offset, TopicPartition};
use ottla_storage::layout;
use ottla_storage::log::{Log, LogConfig, LogError, OpenLog};

use super::{MetadataApplier, PlacedLog, assignment, log_config, new_log, partition, topic_config};
use crate::log_dirs::{LogDir, Rename};
use crate::partition::Partition;
use crate::partition::map::HostedTopic;
use crate::trust::Trust;
use crate::{checkpoints, log_starts};

/// A replica that gets a new name.
#[derive(Clone)]
struct Replica {
    former: Arc<Partition>,
    topic: Arc<TopicImage>,
    config: LogConfig,
}

/// The result of closing a log, or `None` if it was left open.
type Closed = Option<Result<(), LogError>>;

struct Reopened {
    log: Log,
    high_watermark: Offset,
    trust: Trust,
}

/// Gives the local replicas of `topics` the names that they have in `image`. No other topic may
/// still have one of those names.
pub(super) fn topics(
    applier: &Arc<MetadataApplier>,
    image: &MetadataImage,
    topics: &[&Arc<TopicImage>],
) {
    let mut renamed = Vec::new();
    let mut replicas = Vec::new();
    for topic in topics {
        let Some(hosted) = applier.partitions.topic_by_id(topic.id) else {
            continue;
        };
        let config = Arc::new(topic_config(&applier.config, image, &topic.name));
        for former in hosted.partitions.iter().flatten() {
            applier.following.set(former, None);
            former.retire();
            let replica = Replica {
                former: Arc::clone(former),
                topic: Arc::clone(topic),
                config: log_config(applier, &config),
            };
            replicas.push((renamed.len(), former.log_dir(), replica));
        }
        renamed.push((topic, config, vec![None; topic.partitions.len()]));
    }
    if renamed.is_empty() {
        return;
    }
    for dir in applier.log_dirs.iter() {
        let here: Vec<_> = replicas
            .extract_if(.., |(_, place, _)| Arc::ptr_eq(place, dir))
            .map(|(at, _, replica)| (at, replica))
            .collect();
        let work: Vec<_> = here.iter().map(|(_, replica)| replica.clone()).collect();
        let mut results = reopen_on_disk_queue(applier, dir, work).into_iter();
        for (at, Replica { former, .. }) in here {
            let (topic, config, partitions) = &mut renamed[at];
            let index = former.index;
            let mut role = assignment(applier.node_id, &topic.partitions[index as usize]);
            let stalled = || Err(failure(&former.name(), "the disk is stalled or offline"));
            let mut committed = Offset::ZERO;
            let log = results.next().unwrap_or_else(stalled).map(|reopened| {
                role.trust = reopened.trust;
                committed = reopened.high_watermark;
                reopened.log
            });
            if log.is_err() {
                dir.set_unclean();
            }
            let dir_assignment = dir.dir_assignment();
            let placed = PlacedLog {
                log,
                dir_assignment,
            };
            let new = partition(applier, topic, index, placed, role, committed, config);
            partitions[index as usize] = Some(new);
        }
    }
    for (topic, _, partitions) in renamed {
        let hosted = HostedTopic::new(topic, partitions);
        applier.partitions.insert(Arc::new(hosted));
    }
    for dir in applier.log_dirs.iter() {
        let place = Arc::clone(dir);
        dir.run_on_disk_queue(move || log_starts::unpin(&place));
    }
}

/// Returns one result for each replica, or none if the disk is stalled or offline.
fn reopen_on_disk_queue(
    applier: &Arc<MetadataApplier>,
    dir: &Arc<LogDir>,
    replicas: Vec<Replica>,
) -> Vec<Result<Reopened, LogError>> {
    if replicas.is_empty() || !dir.is_online() {
        return Vec::new();
    }
    let applier = Arc::clone(applier);
    let place = Arc::clone(dir);
    let results = dir.run_on_disk_queue(move || reopen(&applier, &place, &replicas));
    results.unwrap_or_default()
}

fn reopen(
    applier: &MetadataApplier,
    dir: &Arc<LogDir>,
    replicas: &[Replica],
) -> Vec<Result<Reopened, LogError>> {
    let new_name = |one: &Replica| TopicPartition::new(one.topic.name.clone(), one.former.index);
    let mut closed = Vec::new();
    let mut renames = Vec::new();
    for replica in replicas {
        let former = &replica.former;
        let trust = former.trust();
        // The last step of a move between log directories renames the folder too.
        let result = former.close_unless_moving(dir);
        if result.is_some() {
            renames.push((former.name(), new_name(replica)));
        }
        closed.push((result, trust));
        dir.disk_queue.step();
    }
    let renamed = folders(dir, &renames).and_then(|()| dir.folder_names());
    let open = |(replica, (closed, trust)): (&Replica, (Closed, Trust))| {
        dir.disk_queue.step();
        let name = new_name(replica);
        closed.unwrap_or_else(|| Err(failure(&name, "it was moving to another log directory")))?;
        let folder = layout::partition_dir(&name);
        let folder_names = renamed
            .as_ref()
            .map_err(|error| failure(&name, &error.to_string()))?;
        folder_names
            .check(&folder)
            .map_err(|error| failure(&name, &error.to_string()))?;
        let marks = replica.former.checkpoint_marks();
        let marks = marks.ok_or_else(|| failure(&name, "it was offline"))?;
        let mut config = replica.config.clone();
        let assigned = replica.topic.partition(replica.former.index);
        config.has_tier = assigned.is_some_and(|assigned| assigned.tier.is_some());
        let has_folder = dir.disk.exists(&folder);
        let log = if has_folder.map_err(|error| failure(&name, &error.to_string()))? {
            let open = OpenLog {
                recovery_point: marks.recovery_point,
                log_start_offset: marks.log_start_offset,
                clean: true,
                synced: false,
            };
            let disk = Arc::clone(&dir.disk);
            let (mut log, _) = Log::open(disk, &folder, config, open, applier.clock.wall_ms())?;
            if !(log.topic_id().is_zero() || log.topic_id() == replica.topic.id) {
                return Err(failure(&name, "the folder belongs to another topic"));
            }
            log.set_compacted_to(marks.compacted_to);
            log
        } else if marks.high_watermark == Offset::ZERO {
            // A log without replicas gets its folder with its first record.
            new_log(applier, dir, &name, replica.topic.id, false, config)?
        } else {
            return Err(failure(&name, "its folder is missing"));
        };
        Ok(Reopened {
            log,
            high_watermark: marks.high_watermark,
            trust,
        })
    };
    replicas.iter().zip(closed).map(open).collect()
}

fn failure(name: &TopicPartition, why: &str) -> LogError {
    LogError::Io {
        path: layout::partition_dir(name),
        source: io::Error::other(format!(
            "the log was not reopened under its new name: {why}"
        )),
    }
}

/// Renames the folders of closed logs durably. Their checkpoint entries are copied first, and the
/// new log start offsets stay pinned until [`log_starts::unpin`]. A folder keeps its name if the
/// disk ignores case and another topic has the new one.
pub(crate) fn folders(dir: &LogDir, renames: &[Rename]) -> io::Result<()> {
    if renames.is_empty() {
        return Ok(());
    }
    // A full disk must not prevent the rename, because a purge looks for the new names.
    if let Err(error) = checkpoints::copy_entries(dir, renames) {
        tracing::warn!(log_dir = %dir.path, %error, "could not checkpoint renamed logs");
    }
    let former = Vec::from_iter(renames.iter().map(|(from, _)| layout::partition_dir(from)));
    dir.journal.release_folders(&former)?;
    let naming = dir.lock_folder_names();
    let mut names = dir.folder_names()?;
    for (from, (_, to)) in former.iter().zip(renames) {
        let to = layout::partition_dir(to);
        if names.check(from).is_ok() && names.check(&to).is_ok() && dir.disk.exists(from)? {
            dir.disk.rename(from, &to)?;
            names.renamed(from, &to);
        }
        dir.disk_queue.step();
    }
    drop(naming);
    dir.disk.sync_dir("")?;
    checkpoints::forget(dir, renames.iter().map(|(from, _)| from));
    Ok(())
}
