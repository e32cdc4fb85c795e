//! Copies this broker's assigned partitions. Decides when each partition is copied, up to which
//! offset, and from which replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_platform::now;
use ottla_service::{Context, Failure, Job, Next};

use super::location::ArchiveLocation;
use super::receipt::{self, Receipt};
use super::{LocalLog, PartitionId, Placement, Shared, View, failure, is_left_to_watcher};
use crate::backup::{Copier, Task, Uploaded};
use crate::format::PartitionOffsets;

/// A partition with this many uncopied bytes is copied without waiting for the next backup.
const EARLY_COPY_BYTES: u64 = 32 << 20;
/// The copy of a new generation pauses this often in an interval, for the other partitions.
const PAUSES_PER_INTERVAL: u32 = 4;
const TURN_MIN: Duration = Duration::from_secs(1);

pub(super) struct CopyRequest {
    pub(super) location: Arc<ArchiveLocation>,
    pub(super) wanted: BTreeMap<PartitionId, i64>,
    pub(super) renewed: BTreeMap<PartitionId, u32>,
    /// The time of the newest backup, and the topics that it has left out.
    pub(super) backup_ms: i64,
    pub(super) left_out: BTreeSet<String>,
    /// The offsets of the newest backup, if the next one uses receipts.
    pub(super) continued: Option<BTreeMap<PartitionId, PartitionOffsets>>,
}

/// Takes a step whenever the watcher has left a request.
pub(super) struct CopyJob {
    shared: Arc<Shared>,
    assignment: Option<Assignment>,
}

/// The copier's cached knowledge of the store. It is discarded whenever the store fails.
struct Assignment {
    location: Arc<ArchiveLocation>,
    copier: Copier,
    /// The offset up to which each partition is copied, and since when.
    stored: BTreeMap<PartitionId, (i64, Instant)>,
    /// Whether a local replica had uncopied records at the last request.
    is_behind: bool,
    /// The time of the newest backup at the last request.
    backup_ms: i64,
    /// The version of each partition's tier before its last copy.
    tier_versions: BTreeMap<PartitionId, Option<u64>>,
    /// The partitions that have been copied since the newest backup, and their last objects.
    uploaded: BTreeMap<PartitionId, Option<Uploaded>>,
    /// The end offsets of the new generations whose copies have paused.
    paused: BTreeMap<PartitionId, i64>,
}

impl CopyJob {
    pub(super) fn new(shared: &Arc<Shared>) -> CopyJob {
        let shared = Arc::clone(shared);
        CopyJob {
            shared,
            assignment: None,
        }
    }
}

impl Job for CopyJob {
    fn step(&mut self, context: &Context) -> Result<Next, Failure> {
        let shared = &*self.shared;
        let request = shared.request.lock().take();
        let Some((request, view)) = request.and_then(|it| Some((it, shared.host.view()?))) else {
            return Ok(Next::Idle(Duration::MAX));
        };
        let fits = |one: &Assignment| Arc::ptr_eq(&one.location, &request.location);
        let new = || Assignment::new(&request.location);
        let mut assignment = self.assignment.take().filter(fits).unwrap_or_else(new);
        let outcome = match assignment.due(shared, &view, &request) {
            None if assignment.is_behind => Ok(Next::Idle(Duration::MAX)),
            None => Ok(Next::Succeeded(Duration::MAX)),
            Some(tasks) => {
                assignment.copier.set_rate(view.max_bytes_per_second);
                assignment.copier.set_memory(view.memory_bytes);
                let copied = assignment.copy(shared, &tasks, context).and_then(|error| {
                    assignment.write_receipt(&view, &request)?;
                    Ok(error)
                });
                if copied.as_ref().is_err_and(is_left_to_watcher) {
                    return Ok(Next::Idle(Duration::MAX));
                }
                let error = copied.map_err(|error| failure(error, &shared.store, &view))?;
                error.map_or(Ok(Next::Succeeded(Duration::MAX)), Err)
            }
        };
        self.assignment = Some(assignment);
        outcome.map_err(|error| failure(error, &shared.store, &view))
    }
}

impl Assignment {
    fn new(location: &Arc<ArchiveLocation>) -> Assignment {
        Assignment {
            copier: Copier::new(location.catalog.clone(), None),
            location: Arc::clone(location),
            stored: BTreeMap::new(),
            is_behind: false,
            backup_ms: 0,
            tier_versions: BTreeMap::new(),
            uploaded: BTreeMap::new(),
            paused: BTreeMap::new(),
        }
    }

    /// Returns a task for every partition that this broker copies, so that the copier keeps its
    /// state for all of them. Returns `None` if no partition has anything to copy.
    fn due(&mut self, shared: &Shared, view: &View, request: &CopyRequest) -> Option<Vec<Task>> {
        let before = std::mem::take(&mut self.stored);
        let now = now();
        self.is_behind = false;
        let is_new_backup = self.backup_ms != request.backup_ms;
        self.backup_ms = request.backup_ms;
        if is_new_backup {
            self.uploaded.clear();
        }
        let mut tasks = Vec::new();
        let mut is_due = false;
        let repairs = std::mem::take(&mut *shared.checks.repairs.lock());
        let paused = std::mem::take(&mut self.paused);
        let turn = TURN_MIN.max(view.interval / PAUSES_PER_INTERVAL);
        let is_mine = |one: &&Placement| one.copier == Some(view.node_id);
        for one in view.partitions.iter().filter(is_mine) {
            // Without an in-sync replica, this broker copies from the leader when a backup asks.
            let log = shared.host.log(one).filter(|_| one.is_in_sync);
            let archived_end = log.as_ref().and_then(|log| log.archived_end);
            let (mut stored, since) = before.get(&one.id()).copied().unwrap_or((0, now));
            // The manifest writer may have waited for objects that the store no longer has, for
            // example because a prune began before the topic was undeleted.
            if is_new_backup && request.left_out.contains(&*one.topic) {
                self.copier.forget(one.id());
                stored = 0;
            }
            // A new listing shows the copier what the checker has found missing.
            let repair_end = repairs.get(&one.id()).copied();
            if repair_end.is_some() {
                self.copier.forget(one.id());
            }
            // A log that was truncated may end below the archive. An end of 0 copies nothing.
            let within_log = |end: i64| match &log {
                Some(log) if log.high_watermark < end => 0,
                _ => end,
            };
            let copied = within_log(stored);
            let stored = copied.max(archived_end.unwrap_or(0));
            let idle_end = within_log(stored);
            let has_new_records = log.as_ref().is_some_and(|log| log.high_watermark > stored);
            self.is_behind |= has_new_records;
            let since = if has_new_records { since } else { now };
            self.stored.insert(one.id(), (copied, since));
            // Copy even when no backup requests it: the manifest writer may be failing, or another
            // partition of the topic may be offline.
            let is_late = now - since > view.interval * 2;
            let should_copy =
                |log: &&LocalLog| is_late || bytes_from(log, stored) >= EARLY_COPY_BYTES;
            let early_end = log
                .as_ref()
                .filter(should_copy)
                .map(|log| log.high_watermark);
            // A follower learns the high watermark one fetch later. Wait for that instead of
            // putting load on the leader.
            let is_here = |end: &i64| log.as_ref().is_none_or(|log| log.high_watermark >= *end);
            let end = early_end.max(request.wanted.get(&one.id()).copied().filter(is_here));
            let renewed = request.renewed.get(&one.id());
            if let Some(generation) = renewed {
                self.copier.continue_in(one.id(), *generation);
            }
            let end = end.filter(|end| *end > stored || renewed.is_some());
            let paused_end = paused.get(&one.id()).copied().filter(is_here);
            let is_renewed = renewed.is_some() || paused_end.is_some();
            let end = end.max(repair_end).max(paused_end);
            if is_renewed {
                self.copier.pause_after(one.id(), turn);
            }
            is_due |= end.is_some();
            if end.is_some() {
                // The manifest writer has compared the archive with the log only for a wanted end.
                let is_routine = early_end.is_none() && !is_renewed;
                self.plan_listing(one.id(), log.as_ref().filter(|_| is_routine), request);
            }
            // A replica that was short of disk space may have compacted records that the leader
            // still has.
            let is_whole = |log: &LocalLog| archived_end.is_none() || log.compacted_to <= stored;
            // A base must have lost all that the leader has compacted, and a repair needs the log
            // from the leader's start on.
            let log = log.filter(|_| !is_renewed && repair_end.is_none());
            tasks.push(Task {
                topic: one.topic.to_string(),
                topic_id: one.topic_id,
                partition: one.partition,
                replica: log.filter(is_whole).map(|_| view.node_id),
                end: end.unwrap_or(idle_end),
            });
        }
        // A prune may remove the objects of a deleted or excluded topic before the topic returns.
        for id in before.keys().filter(|id| !self.stored.contains_key(*id)) {
            self.copier.forget(*id);
            self.tier_versions.remove(id);
        }
        is_due.then_some(tasks)
    }

    /// Spares a copy its listing, unless the tier may have written objects since the last copy.
    fn plan_listing(&mut self, id: PartitionId, log: Option<&LocalLog>, request: &CopyRequest) {
        let Some(log) = log else {
            return;
        };
        let before = self.tier_versions.insert(id, log.tier_version);
        if before == Some(log.tier_version)
            && let Some(backup) = request.continued.as_ref().and_then(|all| all.get(&id))
        {
            self.copier.skip_listing(id, backup);
        }
    }

    fn write_receipt(&self, view: &View, request: &CopyRequest) -> Outcome {
        let catalog = &self.location.catalog;
        if !receipt::are_used(view, catalog, request.wanted.len()) {
            return Ok(());
        }
        let finished = request.wanted.iter().filter_map(|(id, end)| {
            let (stored, _) = self.stored.get(id)?;
            (stored >= end).then_some((*id, *self.uploaded.get(id)?))
        });
        let receipt = Receipt {
            backup_ms: self.backup_ms,
            copied: finished.collect(),
        };
        receipt.write(catalog, view.node_id)
    }

    /// Runs the tasks. Returns the first error that affected only a single partition, if any.
    fn copy(
        &mut self,
        shared: &Shared,
        tasks: &[Task],
        context: &Context,
    ) -> Outcome<Option<Error>> {
        let mut cluster = shared.host.connect()?;
        let mut counted = 0;
        let mut count = |size_bytes: u64| {
            shared.host.count_copied(size_bytes.saturating_sub(counted));
            counted = size_bytes.max(counted);
        };
        let copied = self.copier.copy(&mut cluster, tasks, &mut |progress| {
            count(progress.size_bytes);
            !context.is_stopped()
        })?;
        count(copied.iter().map(|one| one.size_bytes).sum());
        self.location.check()?;
        let mut first_error = None;
        let mut holes = Vec::new();
        for (task, copied) in tasks.iter().zip(copied) {
            let name = format!("{}-{}", task.topic, task.partition);
            if let Some(stored) = self
                .stored
                .get_mut(&task.of())
                .filter(|it| it.0 != copied.end)
            {
                *stored = (copied.end, now());
            }
            if copied.is_paused {
                self.paused.insert(task.of(), task.end);
            }
            let uploaded = self.uploaded.entry(task.of()).or_default();
            *uploaded = copied.last_object.or(*uploaded);
            holes.extend(copied.holes.iter().map(|hole| format!("{name}: {hole}")));
            first_error = first_error.or_else(|| Some(not_copied(&name, copied.error?)));
        }
        if let Some(first) = holes.first() {
            tracing::warn!(
                holes = holes.len(),
                first,
                "the archive is missing a range of offsets"
            );
        }
        Ok(first_error)
    }
}

fn not_copied(partition: &str, cause: Error) -> Error {
    let what = format!("{partition} could not be copied to the archive");
    let error =
        Error::new(Reason::PartitionNotArchived, ErrorKind::Incomplete, what).why(cause.summary());
    Error {
        hint: cause.hint,
        ..error
    }
}

/// Estimates the bytes from `offset` to the high watermark, assuming that all offsets have the same
/// size.
fn bytes_from(log: &LocalLog, offset: i64) -> u64 {
    let all = (log.high_watermark - log.log_start_offset).max(1);
    let part = (log.high_watermark - offset).clamp(0, all);
    (log.size_bytes as f64 * part as f64 / all as f64) as u64
}

#[cfg(test)]
mod tests {
    use ottla_client::cluster::Cluster;
    use ottla_service::Board;
    use ottla_store::{Marker, Store};

    use super::*;
    use crate::archiver::Host;
    use crate::catalog::Catalog;
    use crate::format::Topic;

    struct NoReplicas;

    impl Host for NoReplicas {
        fn connect(&self) -> Outcome<Cluster> {
            panic!("nothing is copied")
        }

        fn view(&self) -> Option<View> {
            None
        }

        fn log(&self, _: &Placement) -> Option<LocalLog> {
            None
        }

        fn release(&self, _: &[Topic]) {}

        fn count_copied(&self, _: u64) {}

        fn report_restorable(&self, _: Option<i64>) {}
    }

    #[test]
    fn a_copied_partition_is_due_again_once_for_each_backup_that_leaves_it_out() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path().to_str().unwrap(), &[]).unwrap();
        Catalog::open_for(store.clone(), "cluster").unwrap();
        Marker::archive("1").create(&store).unwrap();
        let location = Arc::new(ArchiveLocation::open(&store, "cluster", "1").unwrap());
        let shared = Shared {
            host: Box::new(NoReplicas),
            store,
            board: Board::default(),
            request: Default::default(),
            checks: Default::default(),
        };
        let placement = Placement {
            topic: "t".into(),
            topic_id: Default::default(),
            partition: 0,
            copier: Some(0),
            is_in_sync: false,
            unsafe_epoch: None,
        };
        let id = placement.id();
        let view = View {
            partitions: vec![placement],
            ..View::default()
        };
        let mut assignment = Assignment::new(&location);
        let is_due = |(backup_ms, left_out): (i64, &str)| {
            let request = CopyRequest {
                location: Arc::clone(&location),
                wanted: [(id, 10)].into(),
                renewed: BTreeMap::new(),
                backup_ms,
                left_out: [left_out.to_owned()].into(),
                continued: None,
            };
            assignment.stored.insert(id, (10, now()));
            assignment.due(&shared, &view, &request).is_some()
        };
        let found = [(1, "other"), (2, "t"), (2, "t"), (3, "t")].map(is_due);
        assert_eq!(found, [false, true, false, true]);
    }
}
