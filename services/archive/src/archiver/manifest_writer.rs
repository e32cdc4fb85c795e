//! The manifest writer, which runs on one broker. It chooses a backup time, asks the brokers to
//! copy up to the end offsets of that time, and waits until it can list the objects itself or has
//! receipts for them. A topic that is offline or makes no progress stays at its last backup and is
//! reported.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_platform::{elapsed, now};
use ottla_service::{Board, Context, CopyKind, Reporter};

use super::bulletin::BackupMarker;
use super::coverage::Coverage;
use super::location::ArchiveLocation;
use super::receipt::Collector;
use super::{PartitionId, Placement, Shared, View, failure, renewals};
use crate::backup::{Goal, Task};
use crate::format::{Base, Manifest, left_out};
use crate::parallel::in_parallel;
use crate::settings::Settings;

/// The minimum time to wait for progress. Even with a short backup interval, this is long enough
/// for other brokers to take over a dead broker's partitions.
const STALL_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// The longest time that a rate limit adds to it.
const RATE_DELAY_MAX: Duration = Duration::from_secs(600);
const NAMED_IN_LOG: usize = 3;

/// What the watcher has read in one poll.
pub(super) struct Poll<'a> {
    pub(super) shared: &'a Shared,
    pub(super) view: &'a View,
    pub(super) location: &'a ArchiveLocation,
    pub(super) last: &'a Manifest,
    pub(super) coverage: &'a Coverage,
}

pub(super) struct ManifestWriter {
    pending: Option<Pending>,
    taken: Option<Instant>,
    /// Whether the last goal was dropped because its view was outdated.
    has_dropped_goal: bool,
    /// The bases of the last goal, with their generations. A large one outlasts several goals.
    bases: BTreeMap<PartitionId, (u32, Base)>,
    /// The outcome of each step.
    writing: Reporter,
    /// Whether each backup has all topics.
    completing: Reporter,
}

struct Pending {
    goal: Goal,
    marker: BackupMarker,
    began: Instant,
    announced: Instant,
    receipts: Collector,
    /// The number of incomplete partitions at the last poll, and the number of objects they had.
    seen: (usize, usize),
    /// How long `seen` has been unchanged, not counting time during which the store was
    /// unavailable.
    idle: Duration,
}

impl ManifestWriter {
    pub(super) fn new(board: &Board) -> ManifestWriter {
        ManifestWriter {
            pending: None,
            taken: None,
            has_dropped_goal: false,
            bases: BTreeMap::new(),
            writing: board.reporter(CopyKind::Backup, "writing backups", ""),
            completing: board.reporter(CopyKind::Backup, "completing backups", ""),
        }
    }

    /// Advances the current backup.
    pub(super) fn step(&mut self, poll: &Poll<'_>, context: &Context) {
        let outcome = self.advance(poll);
        if !context.is_stopped() {
            report(&self.writing, poll, outcome);
        }
    }

    fn advance(&mut self, poll: &Poll<'_>) -> Outcome {
        let Poll {
            view,
            location,
            last,
            ..
        } = *poll;
        let Some(pending) = &mut self.pending else {
            if self.taken.is_none_or(|at| elapsed(at) >= view.interval) {
                let began = now();
                let topics = view.topics();
                let mut cluster = poll.shared.host.connect()?;
                let goal = Goal::now(&mut cluster, &|topic| topics.contains(topic), true)?;
                // The second goal is always kept, so that new topics cannot hold up the backups.
                self.has_dropped_goal = !self.has_dropped_goal && excludes_archived(poll, &goal);
                if self.has_dropped_goal {
                    return Ok(());
                }
                let pending = Pending::ask(poll, cluster, goal, self.taken.is_none(), &self.bases)?;
                self.bases = pending.goal.chosen_bases();
                self.pending = Some(pending);
                self.taken = Some(began);
            }
            return Ok(());
        };
        if pending.must_wait(view, location, last)? {
            return Ok(());
        }
        let goal = &mut pending.goal;
        let mut cluster = poll.shared.host.connect()?;
        goal.confirm_logs(&mut cluster)?;
        let coverage = pending.marker.coverage.as_ref().unwrap_or(poll.coverage);
        update_from(location, goal, |goal| {
            goal.record_losses(&mut cluster, &location.catalog, &coverage.facts())
        })?;
        let manifest = &goal.manifest;
        match location.catalog.publish(manifest.clone()) {
            // A prune has overtaken the backup, so no later attempt can publish it.
            Err(error) if error.reason == Reason::BackupIncomplete => {
                self.pending = None;
                return Err(error);
            }
            published => published?,
        }
        location.announce(&BackupMarker {
            backup_ms: manifest.time_ms,
            coverage: Some(coverage.clone()),
            ..BackupMarker::default()
        })?;
        for lack in &manifest.settings.lacks {
            if Settings::is_lack_of_cluster(lack) && !last.settings.lacks.contains(lack) {
                tracing::warn!("backups are incomplete: they have {lack}");
            }
        }
        report(&self.completing, poll, completeness(view, &manifest.lacks));
        self.pending = None;
        Ok(())
    }
}

/// Returns whether the goal excludes a topic that was created or included after the poll's view was
/// taken. A restore would take such a topic from its tier, which lacks the newest records.
fn excludes_archived(poll: &Poll<'_>, goal: &Goal) -> bool {
    let excluded = &goal.manifest.excluded;
    let is_excluded = |one: &Placement| excluded.contains(&one.topic_id);
    let has_one = |view: View| view.partitions.iter().any(is_excluded);
    !excluded.is_empty() && poll.shared.host.view().is_some_and(has_one)
}

/// Keeps what `read` has noted in the goal only if the archive is still there afterwards. Below a
/// lost mount, the earlier backups are missing, and a copier may have left objects.
fn update_from<T>(
    location: &ArchiveLocation,
    goal: &mut Goal,
    read: impl FnOnce(&mut Goal) -> Outcome<T>,
) -> Outcome<T> {
    let mut updated = goal.clone();
    let found = read(&mut updated)?;
    location.check()?;
    *goal = updated;
    Ok(found)
}

fn report(reporter: &Reporter, poll: &Poll<'_>, outcome: Outcome) {
    match outcome {
        Ok(()) => reporter.succeeded(),
        Err(error) => {
            reporter.failed(failure(error, &poll.shared.store, poll.view), now());
        }
    }
}

impl Pending {
    fn ask(
        poll: &Poll<'_>,
        mut cluster: Cluster,
        mut goal: Goal,
        is_first: bool,
        bases: &BTreeMap<PartitionId, (u32, Base)>,
    ) -> Outcome<Pending> {
        let Poll {
            view,
            location,
            last,
            ..
        } = *poll;
        let topics = view.topics();
        let archived = view.partitions.iter().map(Placement::id);
        let coverage = poll.coverage.next(archived, view.time_ms, &goal, last);
        let all = view.partitions.iter();
        let unsafe_epochs = all.filter_map(|one| Some((one.id(), one.unsafe_epoch?)));
        let unsafe_epochs = BTreeMap::from_iter(unsafe_epochs);
        goal.check_continuity(&mut cluster, &location.catalog, is_first, &unsafe_epochs)?;
        renewals::apply(view, &location.catalog, last, &mut goal)?;
        goal.earlier_bases.clone_from(bases);
        let keep_ms = view.keep.and_then(|it| i64::try_from(it.as_millis()).ok());
        goal.choose_bases(&mut cluster, &location.catalog, keep_ms)?;
        // Below a lost mount, there was no backup to compare the logs with.
        location.check()?;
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
        let marker = BackupMarker {
            backup_ms: last.time_ms,
            wanted,
            renewed: Vec::from_iter(goal.renewed.clone()),
            coverage: Some(coverage),
            ..BackupMarker::default()
        };
        location.announce(&marker)?;
        Ok(Pending {
            receipts: Collector::new(view, &location.catalog, &marker.wanted),
            goal,
            marker,
            began: now(),
            announced: now(),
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
        let backup_ms = self.marker.backup_ms;
        let uploaded = &mut self.goal.uploaded;
        if self
            .receipts
            .poll(view, &location.catalog, backup_ms, uploaded)?
        {
            return Ok(true);
        }
        let list = |goal: &mut Goal| goal.unreached(&location.catalog);
        let missing = update_from(location, &mut self.goal, list)?;
        let seen = (missing.len(), objects_towards(&missing, location, last)?);
        self.idle = if std::mem::replace(&mut self.seen, seen) == seen {
            self.idle + view.poll_interval()
        } else {
            Duration::ZERO
        };
        let copiers = view.partitions.iter().map(|one| (one.id(), one.copier));
        let copiers = BTreeMap::from_iter(copiers);
        let backed_up = BTreeSet::from_iter(last.topics.iter().map(|topic| topic.id));
        let is_whole_log = |it: &Task| {
            !backed_up.contains(&it.topic_id) || self.goal.renewed.contains_key(&it.of())
        };
        let is_first_copy = missing.iter().any(is_whole_log);
        let stall_timeout = stall_timeout(view, is_first_copy);
        let is_late = elapsed(self.began) >= STALL_TIMEOUT_MIN.max(view.interval / 2);
        let mut must_wait = false;
        for task in missing {
            let partition = task.partition;
            let why = match copiers.get(&task.of()) {
                None => "the topic was deleted or excluded before it was copied".to_owned(),
                Some(None) => format!("partition {partition} has no leader"),
                Some(Some(broker)) if self.idle >= stall_timeout => {
                    format!("broker {broker} has not copied partition {partition}")
                }
                // The copy goes on, and the other topics get their backups meanwhile.
                Some(Some(_)) if is_late && self.goal.bases.contains_key(&task.of()) => {
                    format!("the new base of partition {partition} is not yet complete")
                }
                Some(Some(_)) => {
                    must_wait = true;
                    continue;
                }
            };
            self.goal.leave_out(task.topic_id, &why);
        }
        if must_wait && is_first_copy && elapsed(self.announced) >= view.interval {
            self.marker.first_copy_ms = ottla_platform::wall_ms();
            location.announce(&self.marker)?;
            self.announced = now();
        }
        Ok(must_wait)
    }
}

/// Progress shows only as new objects, and a copier may fill half of its memory before it stores
/// one. With a rate limit, that takes a while in a first copy.
fn stall_timeout(view: &View, is_first_copy: bool) -> Duration {
    let rate = view.max_bytes_per_second.filter(|_| is_first_copy);
    let seconds = rate.map_or(0, |rate| view.memory_bytes as u64 / 2 / rate.max(1));
    view.interval.max(STALL_TIMEOUT_MIN) + Duration::from_secs(seconds).min(RATE_DELAY_MAX)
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

/// A topic that was deleted or excluded during the backup does not count.
fn completeness(view: &View, lacks: &[String]) -> Outcome {
    let topics = view.topics();
    let mut lacks = lacks.to_vec();
    lacks.retain(|lack| topics.contains(left_out(lack)));
    if lacks.is_empty() {
        return Ok(());
    }
    let what = format!("the backup is missing {} topics", lacks.len());
    let first = &lacks[..lacks.len().min(NAMED_IN_LOG)];
    Err(Error::new(Reason::TopicsNotArchived, ErrorKind::Incomplete, what).why(first.join("; ")))
}

#[cfg(test)]
mod tests {
    use ottla_store::Marker;
    use ottla_store::fake::Fake;

    use super::*;
    use crate::catalog::{Catalog, folder};
    use crate::format::{PartitionOffsets, Topic};

    #[test]
    fn a_backup_does_not_count_the_objects_below_a_lost_mount() {
        let fake = Fake::immediate("/archive");
        let store = fake.store("broker");
        Catalog::open_for(store.clone(), "cluster").unwrap();
        Marker::archive("1").create(&store).unwrap();
        let location = ArchiveLocation::open(&store, "cluster", "1").unwrap();
        let placement = Placement {
            topic: "t".into(),
            topic_id: Default::default(),
            partition: 0,
            copier: Some(0),
            is_in_sync: true,
            unsafe_epoch: None,
        };
        let mut goal = Goal::default();
        goal.manifest.topics.push(Topic {
            id: placement.topic_id,
            partitions: vec![PartitionOffsets {
                end: 10,
                ..PartitionOffsets::default()
            }],
            ..Topic::default()
        });
        goal.tasks.push(Task {
            topic: "t".to_owned(),
            topic_id: placement.topic_id,
            partition: 0,
            replica: None,
            end: 10,
        });
        let name = format!("000000-{:020}-{:020}-1-1-{:016x}.records", 10, 0, 0);
        let path = format!("{}/{name}", folder(placement.id()));
        let view = View {
            partitions: vec![placement],
            ..View::default()
        };
        let mut pending = Pending {
            goal,
            marker: BackupMarker::default(),
            receipts: Collector::default(),
            began: now(),
            announced: now(),
            seen: (0, 0),
            idle: Duration::ZERO,
        };
        let mut must_wait = || pending.must_wait(&view, &location, &Manifest::default());
        fake.lock().faults.is_unmounted = true;
        store.put(&path, Vec::new()).unwrap();
        assert_eq!(
            must_wait().unwrap_err().reason,
            Reason::ArchiveMarkerMissing
        );
        fake.lock().faults.is_unmounted = false;
        assert!(must_wait().unwrap());
        store.put(&path, Vec::new()).unwrap();
        assert!(!must_wait().unwrap());
        assert_eq!(pending.goal.tasks.len(), 1);
    }

    #[test]
    fn a_backup_is_complete_without_a_topic_that_is_no_longer_archived() {
        let kept = Placement {
            topic: "kept".into(),
            topic_id: Default::default(),
            partition: 0,
            copier: None,
            is_in_sync: false,
            unsafe_epoch: None,
        };
        let view = View {
            partitions: vec![kept],
            ..View::default()
        };
        let lacks = ["gone is left out: a", "kept is left out: b"].map(str::to_owned);
        assert!(completeness(&view, &lacks[..1]).is_ok());
        let error = completeness(&view, &lacks).unwrap_err();
        assert_eq!(error.why.as_ref(), Some(&lacks[1]));
    }
}
