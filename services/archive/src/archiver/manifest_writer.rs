//! The manifest writer, which runs on one broker. It chooses a backup time, asks the brokers to
//! copy up to the end offsets of that time, and waits until it can list the objects itself. A topic
//! that is offline or makes no progress stays at its last backup and is reported.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};

use super::location::{ArchiveLocation, BackupMarker};
use super::{Host, View};
use crate::backup::{Goal, Task};
use crate::format::Manifest;
use crate::parallel::in_parallel;
use crate::settings::Settings;

/// The minimum time to wait for progress. Even with a short backup interval, this is long enough
/// for other brokers to take over a dead broker's partitions.
const STALL_TIMEOUT_MIN: Duration = Duration::from_secs(5);
const NAMED_IN_LOG: usize = 3;

#[derive(Default)]
pub(super) struct ManifestWriter {
    pending: Option<Pending>,
    taken: Option<Instant>,
}

struct Pending {
    goal: Goal,
    /// The number of incomplete partitions at the last poll, and the number of objects they had.
    seen: (usize, usize),
    /// How long `seen` has been unchanged, not counting time during which the store was
    /// unavailable.
    idle: Duration,
}

impl ManifestWriter {
    /// Advances the current backup. Returns `Some` when a complete backup has been written.
    pub(super) fn step(
        &mut self,
        host: &dyn Host,
        view: &View,
        location: &ArchiveLocation,
        last: &Manifest,
    ) -> Outcome<Option<()>> {
        let Some(pending) = &mut self.pending else {
            if self.taken.is_none_or(|at| at.elapsed() >= view.interval) {
                let now = Instant::now();
                let is_first = self.taken.is_none();
                self.pending = Some(Pending::ask(host, view, location, last, is_first)?);
                self.taken = Some(now);
            }
            return Ok(None);
        };
        if pending.must_wait(view, location, last)? {
            return Ok(None);
        }
        pending.goal.confirm_logs(&mut host.connect()?)?;
        let manifest = &pending.goal.manifest;
        location.check()?;
        location.catalog.publish(manifest.clone())?;
        location.announce(&BackupMarker {
            backup_ms: manifest.time_ms,
            ..BackupMarker::default()
        })?;
        for lack in &manifest.settings.lacks {
            if Settings::is_lack_of_cluster(lack) && !last.settings.lacks.contains(lack) {
                tracing::warn!("backups are incomplete: they have {lack}");
            }
        }
        let completeness = completeness(&manifest.lacks);
        self.pending = None;
        completeness.map(Some)
    }
}

impl Pending {
    fn ask(
        host: &dyn Host,
        view: &View,
        location: &ArchiveLocation,
        last: &Manifest,
        is_first: bool,
    ) -> Outcome<Pending> {
        let topics = BTreeSet::from_iter(view.partitions.iter().map(|one| &*one.topic));
        let mut cluster = host.connect()?;
        let mut goal = Goal::now(&mut cluster, &|topic| topics.contains(topic), true)?;
        goal.check_continuity(&mut cluster, &location.catalog, is_first)?;
        let Manifest {
            settings, lacks, ..
        } = &mut goal.manifest;
        for topic in topics
            .iter()
            .filter(|it| !settings.topics.contains_key(**it))
        {
            let why = "the topic was just deleted, or the brokers' principal is not authorized to \
                 describe it";
            lacks.push(format!("{topic} is left out: {why}"));
        }
        let before = last.partition_offsets();
        let mut wanted = Vec::from_iter(goal.tasks.iter().map(|task| (task.of(), task.end)));
        wanted.retain(|(id, end)| {
            goal.renewed.contains_key(id) || *end > before.get(id).map_or(0, |marks| marks.end)
        });
        let renewed = Vec::from_iter(goal.renewed.clone());
        let backup_ms = last.time_ms;
        location.announce(&BackupMarker {
            backup_ms,
            wanted,
            renewed,
        })?;
        Ok(Pending {
            goal,
            seen: (0, 0),
            idle: Duration::ZERO,
        })
    }

    /// Returns whether the backup must keep waiting. Leaves out the topics for which waiting cannot
    /// help.
    fn must_wait(
        &mut self,
        view: &View,
        location: &ArchiveLocation,
        last: &Manifest,
    ) -> Outcome<bool> {
        let missing = self.goal.unreached(&location.catalog)?;
        let seen = (missing.len(), objects_towards(&missing, location, last)?);
        self.idle = if std::mem::replace(&mut self.seen, seen) == seen {
            self.idle + view.poll_interval()
        } else {
            Duration::ZERO
        };
        let copiers = view.partitions.iter().map(|one| (one.id(), one.copier()));
        let copiers = BTreeMap::from_iter(copiers);
        let mut must_wait = false;
        for task in missing {
            let partition = task.partition;
            let why = match copiers.get(&task.of()) {
                None => "the topic was deleted or excluded before it was copied".to_owned(),
                Some(None) => format!("partition {partition} has no leader"),
                Some(Some(broker)) if self.idle >= view.interval.max(STALL_TIMEOUT_MIN) => {
                    format!("broker {broker} has not copied partition {partition}")
                }
                Some(Some(_)) => {
                    must_wait = true;
                    continue;
                }
            };
            self.goal.leave_out(task.topic_id, &why);
        }
        Ok(must_wait)
    }
}

/// Counts the objects between the last backup and the end offsets of the tasks.
fn objects_towards(tasks: &[Task], location: &ArchiveLocation, last: &Manifest) -> Outcome<usize> {
    let before = last.partition_offsets();
    let counts = in_parallel(tasks, |task| {
        let beyond = before.get(&task.of()).map(|it| (it.generation, it.end));
        let names = location.catalog.names(task.of(), beyond)?;
        Ok(names
            .iter()
            .filter(|it| it.offsets.start < task.end)
            .count())
    })?;
    Ok(counts.into_iter().sum())
}

fn completeness(lacks: &[String]) -> Outcome {
    if lacks.is_empty() {
        return Ok(());
    }
    let what = format!("the backup is missing {} topics", lacks.len());
    let first = &lacks[..lacks.len().min(NAMED_IN_LOG)];
    Err(Error::new(Reason::TopicsNotArchived, ErrorKind::Incomplete, what).why(first.join("; ")))
}
