//! Copies partitions into the archive. One thread fetches records, and a few other threads upload
//! the sealed objects.
//!
//! Memory use is bounded by the objects under construction (drafts), one fetch response per broker,
//! and [`PARALLEL`] uploads in flight.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, Outcome, Reason};
use ottla_client::mirror::{BatchRange, Limits};
use ottla_platform::{Scope, ScopedThread, elapsed, now};
use ottla_protocol::types::TopicId;

use super::inherit::inherit;
use super::partition_copier::PartitionCopier;
use super::plan::{Gap, Plan, Tail};
use super::{Copied, Progress, Task, Uploaded, diverged, incomplete, unfinished};
use crate::catalog::{Catalog, folder};
use crate::format::{Name, PartitionOffsets};
use crate::parallel::{PARALLEL, in_parallel};
use ottla_storage::archive::BufferPool;

/// The default memory. An object has an eighth of the memory, so the uploads take half of it.
const MEMORY_BYTES: usize = 128 << 20;
const PIECE_BYTES: usize = 4 << 20;
const FETCH_BYTES: u64 = 8 << 20;
const FETCH_PARTITIONS_MAX: usize = 500;
const PAUSE: Duration = Duration::from_millis(50);

pub struct Copier {
    catalog: Catalog,
    rate_bytes_per_s: Option<u64>,
    memory_bytes: usize,
    /// Where the last copy of each partition ended. This saves the next call from listing each
    /// partition's objects.
    tails: BTreeMap<(TopicId, i32), Tail>,
    /// The partitions that the next copy continues at their tails without any listing.
    unlisted: BTreeSet<(TopicId, i32)>,
    /// For how long the next copy works on these partitions.
    turns: BTreeMap<(TopicId, i32), Duration>,
}

impl Copier {
    pub fn new(catalog: Catalog, rate_bytes_per_s: Option<u64>) -> Copier {
        Copier {
            catalog,
            rate_bytes_per_s,
            memory_bytes: MEMORY_BYTES,
            tails: BTreeMap::new(),
            unlisted: BTreeSet::new(),
            turns: BTreeMap::new(),
        }
    }

    /// With less memory, the objects are smaller.
    pub(crate) fn set_memory(&mut self, memory_bytes: usize) {
        self.memory_bytes = memory_bytes;
    }

    pub fn set_rate(&mut self, rate_bytes_per_s: Option<u64>) {
        self.rate_bytes_per_s = rate_bytes_per_s;
    }

    /// Makes the next copy of a partition use this generation or a later one, even if the archive
    /// has no object of it yet.
    pub(crate) fn continue_in(&mut self, of: (TopicId, i32), generation: u32) {
        let tail = self.tails.entry(of).or_default();
        if tail.generation < generation {
            *tail = Tail {
                generation,
                ..Tail::default()
            };
        }
    }

    /// Spares the next copy of a partition its listing, if `backup` ends where the last copy did.
    /// If another writer has added objects after all, the copy stores their records once more.
    pub(crate) fn skip_listing(&mut self, of: (TopicId, i32), backup: &PartitionOffsets) {
        let is_at_end = |it: &Tail| (it.generation, it.end) == (backup.generation, backup.end);
        if self.tails.get(&of).is_some_and(is_at_end) {
            self.unlisted.insert(of);
        }
    }

    /// Lets the next copy end early in a partition, once it has run for `turn`.
    pub(crate) fn pause_after(&mut self, of: (TopicId, i32), turn: Duration) {
        self.turns.insert(of, turn);
    }

    /// Makes the next copy of a partition list its objects again.
    pub(crate) fn forget(&mut self, of: (TopicId, i32)) {
        self.tails.remove(&of);
    }

    /// Compares the last archived batch of each partition with its log, and copies nothing.
    pub(super) fn compare(
        catalog: &Catalog,
        cluster: &mut Cluster,
        tasks: &[Task],
        before: impl Fn(&Task) -> PartitionOffsets + Sync,
    ) -> Outcome<Vec<Copied>> {
        let plans = in_parallel(tasks, |task| {
            let mut plan = Plan::listed(catalog, task, before(task))?;
            plan.gaps = [Gap::new(plan.tail.end..plan.tail.end, plan.tail.boundary)].into();
            Ok(plan)
        })?;
        Copier::new(catalog.clone(), None).run(cluster, tasks, plans, &mut |_| true)
    }

    /// Copies every missing offset range below each task's end offset. The whole call fails if the
    /// store fails, if no broker responds, or if `watcher` returns false. Objects stored before the
    /// failure remain valid.
    pub fn copy(
        &mut self,
        cluster: &mut Cluster,
        tasks: &[Task],
        watcher: &mut dyn FnMut(&Progress) -> bool,
    ) -> Outcome<Vec<Copied>> {
        let mut plans = self.plans(tasks)?;
        let changed = inherit(&self.catalog, cluster, tasks, &mut plans, watcher)?;
        for (at, plan) in self.listed_plans(tasks, changed)? {
            plans[at] = plan;
        }
        let copied = self.run(cluster, tasks, plans, watcher);
        self.turns.clear();
        copied
    }

    pub(super) fn run(
        &mut self,
        cluster: &mut Cluster,
        tasks: &[Task],
        plans: Vec<Plan>,
        watcher: &mut dyn FnMut(&Progress) -> bool,
    ) -> Outcome<Vec<Copied>> {
        let plans = tasks.iter().zip(plans);
        let buffers = BufferPool::default();
        let object_bytes = self.memory_bytes / 8;
        let mut partition_copiers = Vec::from_iter(
            plans.map(|(task, plan)| PartitionCopier::new(task, plan, &buffers, object_bytes)),
        );
        ottla_platform::scope(|scope| {
            let run = Run {
                copier: self,
                cluster,
                partition_copiers: &mut partition_copiers,
                leaders: BTreeMap::new(),
                uploads: VecDeque::new(),
                progress: Progress::default(),
                watcher,
            };
            run.finish(scope)
        })?;
        let mut results = Vec::new();
        for PartitionCopier {
            task,
            plan,
            mut copied,
            unrepaired,
            ..
        } in partition_copiers
        {
            copied.generation = plan.tail.generation;
            if copied.error.is_none() {
                copied.end = plan.tail.end;
                copied.error = unrepaired;
                if plan.tail.end > 0 && copied.error.is_none() {
                    self.tails.insert(task.of(), plan.tail);
                }
            }
            results.push(copied);
        }
        Ok(results)
    }

    fn plans(&mut self, tasks: &[Task]) -> Outcome<Vec<Plan>> {
        let tails = std::mem::take(&mut self.tails);
        let unlisted = std::mem::take(&mut self.unlisted);
        let catalog = &self.catalog;
        let mut plans = in_parallel(tasks, |task| match tails.get(&task.of()).copied() {
            tail if task.end == 0 => Ok(Some(Plan {
                tail: tail.unwrap_or_default(),
                ..Plan::default()
            })),
            Some(tail) if task.end > tail.end && unlisted.contains(&task.of()) => Ok(Some(Plan {
                tail,
                gaps: [Gap::new(tail.end..task.end, tail.boundary)].into(),
                ..Plan::default()
            })),
            Some(tail) => Plan::behind(tail, catalog, task),
            None => Ok(None),
        })?;
        let unplanned = Vec::from_iter((0..tasks.len()).filter(|at| plans[*at].is_none()));
        for (at, plan) in self.listed_plans(tasks, unplanned)? {
            plans[at] = Some(plan);
        }
        Ok(plans.into_iter().flatten().collect())
    }

    /// Plans the tasks at these positions from listings of their partitions.
    fn listed_plans(&self, tasks: &[Task], positions: Vec<usize>) -> Outcome<Vec<(usize, Plan)>> {
        if positions.is_empty() {
            return Ok(Vec::new());
        }
        let catalog = &self.catalog;
        let promised = catalog.last_intact(i64::MAX)?.partition_offsets();
        let plans = in_parallel(&positions, |at| {
            let promised = promised.get(&tasks[*at].of()).copied();
            Plan::listed(catalog, &tasks[*at], promised.unwrap_or_default())
        })?;
        Ok(positions.into_iter().zip(plans).collect())
    }
}

/// The state of one call of [`Copier::copy`].
struct Run<'a, 'scope, 'task> {
    copier: &'scope Copier,
    cluster: &'a mut Cluster,
    partition_copiers: &'a mut [PartitionCopier<'task>],
    leaders: BTreeMap<(TopicId, i32), i32>,
    /// The uploads in flight, each with the index of its partition copier. They are completed in
    /// this order, so that a reported end offset never has a gap below it.
    uploads: VecDeque<(usize, Name, ScopedThread<'scope, Outcome>)>,
    progress: Progress,
    watcher: &'a mut dyn FnMut(&Progress) -> bool,
}

impl<'scope> Run<'_, 'scope, '_> {
    fn finish(mut self, scope: &Scope<'scope, '_>) -> Outcome {
        let started = now();
        let mut moved_at = started;
        loop {
            let began = now();
            let size_before = self.progress.size_bytes;
            self.wait_until(began)?;
            let chosen = self.choose();
            if chosen.is_empty() {
                return self.collect(0);
            }
            let may_retry = elapsed(moved_at) < self.cluster.timeout();
            let has_moved = match self.fetch(&chosen, may_retry) {
                Err(error) if may_retry && error.is_retriable() => false,
                other => other?,
            };
            for at in chosen {
                let turn = self.copier.turns.get(&self.partition_copiers[at].task.of());
                if turn.is_some_and(|turn| elapsed(started) >= *turn) {
                    self.partition_copiers[at].pause();
                }
                for (name, chunks) in std::mem::take(&mut self.partition_copiers[at].sealed) {
                    self.collect(PARALLEL - 1)?;
                    let folder = folder(self.partition_copiers[at].task.of());
                    let path = format!("{folder}/{name}");
                    let store = &self.copier.catalog.store;
                    let thread = scope.spawn(move || store.put(&path, chunks).map_err(Error::from));
                    self.uploads.push_back((at, name, thread));
                }
            }
            if has_moved {
                let rate = self.copier.rate_bytes_per_s.unwrap_or(u64::MAX).max(1);
                let seconds = (self.progress.size_bytes - size_before) as f64 / rate as f64;
                self.wait_until(began + Duration::from_secs_f64(seconds))?;
                moved_at = now();
            } else {
                self.wait_until(began + PAUSE)?;
            }
        }
    }

    fn choose(&self) -> Vec<usize> {
        let size = |at: &usize| self.partition_copiers[*at].draft.size_bytes();
        let all = 0..self.partition_copiers.len();
        let mut open =
            Vec::from_iter(all.filter(|at| self.partition_copiers[*at].wants().is_some()));
        open.sort_by_key(|at| Reverse(size(at)));
        // Once the drafts have their share of the memory, records are fetched only for the largest
        // ones. This keeps objects large even with many partitions.
        let is_full = open.iter().map(size).sum::<usize>() > self.copier.memory_bytes / 4;
        open.truncate(if is_full { 2 } else { FETCH_PARTITIONS_MAX });
        open
    }

    /// Fetches once for the chosen partitions. Returns whether any of them made progress.
    fn fetch(&mut self, chosen: &[usize], may_retry: bool) -> Outcome<bool> {
        let mut tasks = chosen.iter().map(|at| self.partition_copiers[*at].task);
        if tasks.any(|task| !self.leaders.contains_key(&task.of())) {
            self.find_leaders(chosen)?;
        }
        let mut brokers = BTreeMap::new();
        let mut from = BTreeMap::new();
        for partition_copier in chosen.iter().map(|at| &self.partition_copiers[*at]) {
            let task = partition_copier.task;
            let leader = self.leaders.get(&task.of()).copied().filter(|id| *id >= 0);
            let broker = partition_copier.replica.or(leader);
            brokers.extend(broker.map(|id| (task.at(), id)));
            from.extend(partition_copier.wants().map(|offset| (task.at(), offset)));
        }
        let rate = self.copier.rate_bytes_per_s.unwrap_or(u64::MAX);
        let limits = Limits {
            partition_bytes: PIECE_BYTES,
            total_bytes: (rate / 4).clamp(1, FETCH_BYTES) as usize,
            ..Limits::default()
        };
        let mut answers = self.cluster.fetch_ranges(&brokers, &from, limits);
        // Fetches address topics by name. Refreshing the metadata afterwards confirms that each
        // name still referred to the same topic id.
        self.find_leaders(chosen)?;
        let mut has_moved = false;
        for &at in chosen {
            let task = self.partition_copiers[at].task;
            let answer = answers.remove(&task.at());
            let taken = match answer.filter(|_| self.leaders.contains_key(&task.of())) {
                Some(answer) => self.take(at, answer, may_retry),
                None => Err(unfinished(task, "the topic was deleted during the copy")),
            };
            has_moved |= taken.unwrap_or_else(|error| {
                self.partition_copiers[at].seal();
                self.partition_copiers[at].copied.error = Some(error);
                true
            });
        }
        Ok(has_moved)
    }

    fn find_leaders(&mut self, chosen: &[usize]) -> Outcome {
        let tasks = chosen.iter().map(|at| self.partition_copiers[*at].task);
        let names = BTreeSet::from_iter(tasks.map(|task| task.topic.clone()));
        self.leaders.clear();
        let metadata = self.cluster.metadata(Some(&Vec::from_iter(names)), false)?;
        for topic in metadata.topics {
            for one in topic.partitions {
                let id = (TopicId(topic.topic_id), one.partition_index);
                self.leaders.insert(id, one.leader_id.0);
            }
        }
        Ok(())
    }

    fn take(&mut self, at: usize, answer: Outcome<BatchRange>, may_retry: bool) -> Outcome<bool> {
        let partition_copier = &mut self.partition_copiers[at];
        let task = partition_copier.task;
        let is_leader = partition_copier.replica.is_none();
        let error = match answer {
            Ok(range) if !range.is_empty() => {
                self.progress.size_bytes += range.batches.len() as u64;
                // A comparison alone is no progress, or its repetitions would never time out.
                let work = |it: &PartitionCopier<'_>| (it.left(), it.plan.gaps.len());
                let before = work(partition_copier);
                partition_copier.take(range)?;
                return Ok(work(partition_copier) != before);
            }
            // The response had no room for this partition, because other partitions filled it.
            Ok(it) if it.is_empty() && it.high_watermark > it.from && may_retry => {
                return Ok(false);
            }
            Ok(it) if it.high_watermark < partition_copier.plan.tail.end => diverged(
                task,
                &format!("the log ends at offset {}", it.high_watermark),
            ),
            Ok(it) => unfinished(
                task,
                &format!("the leader returned no records at offset {}", it.from),
            ),
            Err(error) if is_leader && error.reason == Reason::SourceEndsEarlier => {
                return Err(diverged(task, "the log ends before the archived data does"));
            }
            Err(error) if is_leader && !error.is_retriable() => {
                return partition_copier.fail(error).map(|()| true);
            }
            Err(error) => error,
        };
        partition_copier.switch_to_leader();
        if may_retry || !is_leader {
            Ok(!is_leader)
        } else {
            Err(error)
        }
    }

    /// Accounts for the finished uploads, and waits until at most `most` are in flight.
    fn collect(&mut self, most: usize) -> Outcome {
        loop {
            let must = self.uploads.len() > most;
            let next = self
                .uploads
                .pop_front_if(|(_, _, thread)| must || thread.is_finished());
            let Some((at, name, thread)) = next else {
                return Ok(());
            };
            thread.join()?;
            let PartitionCopier { copied, plan, .. } = &mut self.partition_copiers[at];
            if name.generation == plan.tail.generation {
                copied.end = name.offsets.end;
            }
            if let Some(size_bytes) = name.size_bytes() {
                copied.objects += 1;
                copied.last_object = Some(Uploaded {
                    generation: name.generation,
                    start: name.offsets.start,
                    end: name.offsets.end,
                });
                copied.size_bytes += size_bytes;
            }
        }
    }

    /// Waits until `until`, reporting progress to the watcher at least once.
    fn wait_until(&mut self, until: Instant) -> Outcome {
        loop {
            self.collect(PARALLEL)?;
            let left = self
                .partition_copiers
                .iter()
                .map(PartitionCopier::left)
                .fold(0, u64::saturating_add);
            self.progress.total = self.progress.total.max(left);
            self.progress.done = self.progress.total - left;
            if !(self.watcher)(&self.progress) {
                return Err(incomplete("the copy was stopped"));
            }
            match until.saturating_duration_since(now()) {
                Duration::ZERO => return Ok(()),
                rest => ottla_platform::sleep(rest.min(PAUSE)),
            }
        }
    }
}
