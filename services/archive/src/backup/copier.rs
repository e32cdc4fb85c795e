//! Copies partitions into the archive. One thread fetches records, and a few other threads upload
//! the sealed objects.
//!
//! Memory use is bounded by [`DRAFT_BYTES_MAX`], one fetch response per broker, and [`PARALLEL`]
//! uploads in flight.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::thread::{Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::mirror::{BatchRange, Limits};
use ottla_protocol::types::TopicId;

use super::partition_copier::PartitionCopier;
use super::plan::{Plan, Tail};
use super::{Copied, Progress, Task, diverged, unfinished};
use crate::buffers::BufferPool;
use crate::catalog::{Catalog, folder};
use crate::format::{Kind, Name};
use crate::parallel::{PARALLEL, in_parallel, joined};

/// Once the drafts together exceed this size, only the largest ones are fetched for. This keeps
/// objects large even with many partitions.
const DRAFT_BYTES_MAX: usize = 32 << 20;
const PIECE_BYTES: usize = 4 << 20;
const FETCH_BYTES: u64 = 8 << 20;
const FETCH_PARTITIONS_MAX: usize = 500;
const PAUSE: Duration = Duration::from_millis(50);

pub struct Copier {
    catalog: Catalog,
    rate_bytes_per_s: Option<u64>,
    /// Where the last copy of each partition ended. This saves the next call from listing each
    /// partition's objects.
    tails: BTreeMap<(TopicId, i32), Tail>,
}

impl Copier {
    pub fn new(catalog: Catalog, rate_bytes_per_s: Option<u64>) -> Copier {
        Copier {
            catalog,
            rate_bytes_per_s,
            tails: BTreeMap::new(),
        }
    }

    pub fn set_rate(&mut self, rate_bytes_per_s: Option<u64>) {
        self.rate_bytes_per_s = rate_bytes_per_s;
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
        let plans = tasks.iter().zip(self.plans(tasks)?);
        let buffers = BufferPool::default();
        let mut partition_copiers =
            Vec::from_iter(plans.map(|(task, plan)| PartitionCopier::new(task, plan, &buffers)));
        std::thread::scope(|scope| {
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
        for partition_copier in partition_copiers
            .iter_mut()
            .filter(|partition_copier| partition_copier.copied.fault.is_none())
        {
            let tail = partition_copier.plan.tail;
            (
                partition_copier.copied.end,
                partition_copier.copied.generation,
            ) = (tail.end, tail.generation);
            if tail.end > 0 {
                self.tails.insert(partition_copier.task.of(), tail);
            }
        }
        Ok(partition_copiers
            .into_iter()
            .map(|partition_copier| partition_copier.copied)
            .collect())
    }

    fn plans(&mut self, tasks: &[Task]) -> Outcome<Vec<Plan>> {
        let (tails, catalog) = (std::mem::take(&mut self.tails), &self.catalog);
        let promised = std::sync::LazyLock::new(|| {
            catalog
                .last_intact(i64::MAX)
                .map(|last| BTreeMap::from_iter(last.marks()))
        });
        in_parallel(tasks, |task| {
            if task.end == 0 {
                let tail = tails.get(&task.of()).copied().unwrap_or_default();
                return Ok(Plan {
                    tail,
                    ..Plan::default()
                });
            }
            if let Some(tail) = tails.get(&task.of())
                && let Some(plan) = Plan::behind(*tail, catalog, task)?
            {
                return Ok(plan);
            }
            let promised = promised.as_ref().map_err(Error::clone)?.get(&task.of());
            Plan::listed(catalog, task, promised.copied().unwrap_or_default())
        })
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
    uploads: VecDeque<(usize, Name, ScopedJoinHandle<'scope, Outcome>)>,
    progress: Progress,
    watcher: &'a mut dyn FnMut(&Progress) -> bool,
}

impl<'scope> Run<'_, 'scope, '_> {
    fn finish(mut self, scope: &'scope Scope<'scope, '_>) -> Outcome {
        let mut moved_at = Instant::now();
        loop {
            let (began, size_before) = (Instant::now(), self.progress.size_bytes);
            self.wait_until(began)?;
            let chosen = self.choose();
            if chosen.is_empty() {
                return self.collect(0);
            }
            let may_retry = moved_at.elapsed() < self.cluster.timeout();
            let has_moved = match self.fetch(&chosen, may_retry) {
                Err(fault) if may_retry && fault.is_retriable() => false,
                other => other?,
            };
            for at in chosen {
                for (name, chunks) in std::mem::take(&mut self.partition_copiers[at].sealed) {
                    self.collect(PARALLEL - 1)?;
                    self.upload(scope, at, name, chunks);
                }
            }
            if has_moved {
                let rate = self.copier.rate_bytes_per_s.unwrap_or(u64::MAX).max(1);
                let seconds = (self.progress.size_bytes - size_before) as f64 / rate as f64;
                self.wait_until(began + Duration::from_secs_f64(seconds))?;
                moved_at = Instant::now();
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
        let is_full = open.iter().map(size).sum::<usize>() > DRAFT_BYTES_MAX;
        open.truncate(if is_full { 2 } else { FETCH_PARTITIONS_MAX });
        open
    }

    /// Fetches once for the chosen partitions. Returns whether any of them made progress.
    fn fetch(&mut self, chosen: &[usize], may_retry: bool) -> Outcome<bool> {
        if chosen.iter().any(|at| {
            !self
                .leaders
                .contains_key(&self.partition_copiers[*at].task.of())
        }) {
            self.find_leaders(chosen)?;
        }
        let (mut brokers, mut from) = (BTreeMap::new(), BTreeMap::new());
        for partition_copier in chosen.iter().map(|at| &self.partition_copiers[*at]) {
            let leader = self
                .leaders
                .get(&partition_copier.task.of())
                .copied()
                .filter(|id| *id >= 0);
            brokers.extend(
                partition_copier
                    .replica
                    .or(leader)
                    .map(|id| (partition_copier.task.at(), id)),
            );
            from.extend(
                partition_copier
                    .wants()
                    .map(|offset| (partition_copier.task.at(), offset)),
            );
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
                None => Err(unfinished(task, "its topic was deleted during the copy")),
            };
            has_moved |= taken.unwrap_or_else(|fault| {
                self.partition_copiers[at].seal();
                self.partition_copiers[at].copied.fault = Some(fault);
                true
            });
        }
        Ok(has_moved)
    }

    fn find_leaders(&mut self, chosen: &[usize]) -> Outcome {
        let names = BTreeSet::from_iter(
            chosen
                .iter()
                .map(|at| self.partition_copiers[*at].task.topic.clone()),
        );
        self.leaders.clear();
        for topic in self
            .cluster
            .metadata(Some(&Vec::from_iter(names)), false)?
            .topics
        {
            for one in topic.partitions {
                self.leaders.insert(
                    (TopicId(topic.topic_id), one.partition_index),
                    one.leader_id.0,
                );
            }
        }
        Ok(())
    }

    fn take(&mut self, at: usize, answer: Outcome<BatchRange>, may_retry: bool) -> Outcome<bool> {
        let partition_copier = &mut self.partition_copiers[at];
        let task = partition_copier.task;
        let is_leader = partition_copier.replica.is_none();
        let fault = match answer {
            Ok(stretch) if !stretch.is_empty() => {
                self.progress.size_bytes += stretch.batches.len() as u64;
                return partition_copier.take(stretch).map(|()| true);
            }
            // The response had no room for this partition, because other partitions filled it.
            Ok(it) if it.is_empty() && it.high_watermark > it.from && may_retry => {
                return Ok(false);
            }
            Ok(it) if it.high_watermark < partition_copier.plan.tail.end => {
                diverged(task, &format!("it ends at offset {}", it.high_watermark))
            }
            Ok(it) => unfinished(
                task,
                &format!("its leader returns no records at offset {}", it.from),
            ),
            Err(fault) if is_leader && fault.reason == Reason::SourceEndsEarlier => {
                return Err(diverged(task, "it ends before the archive does"));
            }
            Err(fault) if is_leader && !fault.is_retriable() => return Err(fault),
            Err(fault) => fault,
        };
        partition_copier.switch_to_leader();
        if may_retry || !is_leader {
            Ok(!is_leader)
        } else {
            Err(fault)
        }
    }

    fn upload(
        &mut self,
        scope: &'scope Scope<'scope, '_>,
        at: usize,
        name: Name,
        chunks: Vec<Bytes>,
    ) {
        let (partition_copier, store) = (&self.partition_copiers[at], &self.copier.catalog.store);
        let path = format!("{}/{name}", folder(partition_copier.task.of()));
        let thread = scope.spawn(move || store.put(&path, chunks));
        self.uploads.push_back((at, name, thread));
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
            joined(thread)?;
            let PartitionCopier { copied, plan, .. } = &mut self.partition_copiers[at];
            if name.generation == plan.tail.generation {
                copied.end = name.offsets.end;
            }
            if let Kind::Records(seal) = name.kind {
                copied.objects += 1;
                copied.size_bytes += seal.size_bytes;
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
                return Err(Error::new(
                    Reason::BackupIncomplete,
                    ErrorKind::Other,
                    "the copy was stopped",
                ));
            }
            match until.checked_duration_since(Instant::now()) {
                Some(rest) => std::thread::sleep(rest.min(PAUSE)),
                None => return Ok(()),
            }
        }
    }
}
