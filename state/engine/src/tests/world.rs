//! A mock topic whose logs are lists of batches, and the plain replay with which answers are
//! compared. Real logs, clocks and failovers are tested in `testing/sim/`. These tests use tiny
//! tables and files instead.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_protocol::batch::{BatchBuilder, Compression, RecordBatch};
use ottla_protocol::record::{Record, RecordLimits, Records};
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, ProducerId, TopicId};
use ottla_state::query::{Answer, Bounds, Query, Reply, Request, Via, Work};
use ottla_state::topic::{Entry, ResolvedCut};
use ottla_state::{At, Brokers, Cut, Refusal, Replicas, StateError, TopicLayout};
use ottla_storage::disk::{Disk, MemoryDisk};
use ottla_storage::image::{MemoryStore, StateStore};
use ottla_storage::log::Marker;

use crate::partition::{Expiry, Index, Limits, QueryContext, Replica, Snapshots, Source};

pub(super) const TOPIC: &str = "accounts";
pub(super) type Pair<'a> = (Option<&'a str>, Option<&'a str>);

pub(super) struct Stored {
    pub(super) batch: RecordBatch,
    /// The position of a byte whose lowest bit is flipped when the batch is read.
    pub(super) flipped: Option<usize>,
    time_ms: i64,
    /// The index of the batch's transaction in the world's list.
    transaction: Option<usize>,
}

impl Stored {
    fn records(&self) -> impl Iterator<Item = Record> {
        let view = self.batch.view();
        let records = Records::open(view, RecordLimits::default()).unwrap();
        records
            .map(Result::unwrap)
            .filter(move |_| !view.is_control())
    }
}

pub(super) struct Log {
    partition: i32,
    pub(super) batches: Vec<Stored>,
    pub(super) bounds: Bounds,
    pub(super) epoch: i32,
    pub(super) disk: Arc<MemoryDisk>,
    index: Index,
    /// The number of batches that have been read.
    pub(super) read: Cell<usize>,
    /// After this many steps, the query counts as abandoned.
    pub(super) steps_left: Cell<u64>,
}

#[derive(Default)]
pub(super) struct Transaction {
    /// The transaction's first offset, by partition.
    firsts: BTreeMap<usize, i64>,
    markers: BTreeMap<usize, i64>,
    /// The timestamp of the commit decision.
    stamp_ms: Option<i64>,
}

pub(super) struct World {
    pub(super) logs: Vec<Log>,
    pub(super) transactions: Vec<Transaction>,
    pub(super) snapshots: Snapshots,
    pub(super) now_ms: i64,
    pub(super) by_index: usize,
    /// The number of calls that fail before one succeeds.
    pub(super) outage: usize,
    /// The replies that have not been collected yet, by ticket.
    pub(super) held: BTreeMap<u64, Reply>,
    queries: Cell<u64>,
    now: Instant,
}

fn new_index() -> Index {
    Index::open(MemoryStore::new().image("keys").unwrap()).unwrap()
}

impl World {
    pub(super) fn new(partitions: i32) -> World {
        let log = |partition| {
            let disk = Arc::new(MemoryDisk::new());
            disk.create_dir("log")
                .and_then(|()| disk.sync_dir(""))
                .unwrap();
            Log {
                partition,
                batches: Vec::new(),
                bounds: Bounds {
                    cuts_by_stamps: true,
                    ..Bounds::default()
                },
                epoch: 0,
                disk,
                index: new_index(),
                read: Cell::new(0),
                steps_left: Cell::new(u64::MAX),
            }
        };
        World {
            logs: (0..partitions).map(log).collect(),
            transactions: Vec::new(),
            snapshots: Snapshots::default(),
            now_ms: 1,
            by_index: 0,
            outage: 0,
            held: BTreeMap::new(),
            queries: Cell::new(0),
            now: Instant::now(),
        }
    }

    pub(super) fn write(
        &mut self,
        partition: usize,
        transaction: Option<usize>,
        pairs: &[Pair<'_>],
    ) {
        let codecs = [Compression::None, Compression::None, Compression::Snappy];
        let mut batch = BatchBuilder::new().compression(codecs[self.now_ms as usize % 3]);
        if let Some(at) = transaction {
            batch = batch
                .producer(ProducerId(at as i64), 0, 0)
                .transactional(true);
            self.transactions[at]
                .firsts
                .entry(partition)
                .or_insert(self.logs[partition].bounds.log_end);
        }
        for (key, value) in pairs {
            let header = value
                .filter(|value| value.ends_with('7'))
                .map(|_| (&b"seven"[..], None));
            // The client's timestamps must not affect the result.
            batch.append(
                9999 - self.now_ms,
                key.map(str::as_bytes),
                value.map(str::as_bytes),
                header.as_slice(),
            );
        }
        self.append(partition, batch.build().unwrap(), transaction);
    }

    /// Ends a transaction. Its markers are a millisecond apart, and each is written twice.
    pub(super) fn end(&mut self, at: usize, committed: bool) {
        let marker = Marker {
            producer_id: ProducerId(at as i64),
            producer_epoch: 0,
            committed,
            coordinator_epoch: 0,
            stamp_ms: Some(self.now_ms),
        };
        let (stamp_ms, partitions) = (self.now_ms, self.transactions[at].firsts.clone());
        self.transactions[at].stamp_ms = committed.then_some(stamp_ms);
        for &partition in partitions.keys().chain(partitions.keys()) {
            let bounds = &mut self.logs[partition].bounds;
            bounds.marker_skew_ms = bounds.marker_skew_ms.max(Some(self.now_ms - stamp_ms));
            self.transactions[at]
                .markers
                .entry(partition)
                .or_insert(bounds.log_end);
            self.append(partition, marker.batch(stamp_ms).unwrap(), None);
        }
    }

    fn append(&mut self, partition: usize, mut batch: RecordBatch, transaction: Option<usize>) {
        let log = &mut self.logs[partition];
        batch.stamp(Offset(log.bounds.log_end), LeaderEpoch(0));
        let end = batch.header().last_offset().0 + 1;
        log.batches.push(Stored {
            batch,
            flipped: None,
            time_ms: self.now_ms,
            transaction,
        });
        let open = self
            .transactions
            .iter()
            .filter(|one| !one.markers.contains_key(&partition));
        log.bounds.last_stable = *open
            .filter_map(|one| one.firsts.get(&partition))
            .min()
            .unwrap_or(&end);
        (log.bounds.high_watermark, log.bounds.log_end) = (end, end);
        self.pass(1);
    }

    pub(super) fn pass(&mut self, ms: i64) {
        self.now_ms += ms;
        self.logs
            .iter_mut()
            .for_each(|log| log.bounds.now_ms = self.now_ms);
    }

    /// Advances the log start offset, as retention does.
    pub(super) fn trim(&mut self, partition: usize, start: i64) {
        let bounds = &mut self.logs[partition].bounds;
        bounds.log_start = start.clamp(bounds.log_start, bounds.last_stable);
        (bounds.window_offset, bounds.window_ms) = (bounds.log_end, Some(self.now_ms - 1));
    }

    /// Simulates two rounds of compaction, which leave neither superseded records nor tombstones.
    pub(super) fn compact(&mut self, partition: usize) {
        let end = self.logs[partition].bounds.last_stable;
        let mut lasts = BTreeMap::new();
        for (_, record) in self
            .committed(partition, &self.ends(), None)
            .filter(|one| one.1.offset.0 < end)
        {
            lasts.insert(record.key.clone(), record);
        }
        let log = &mut self.logs[partition];
        for stored in &mut log.batches {
            let header = *stored.batch.header();
            if header.base_offset.0 < end && !header.is_control() {
                let mut kept = BatchBuilder::like(&header).unwrap();
                let mut records =
                    Records::open(stored.batch.view(), RecordLimits::default()).unwrap();
                while let Some(Ok(record)) = records.next_ref() {
                    if lasts
                        .values()
                        .any(|last| last.offset == record.offset && last.value.is_some())
                    {
                        kept.append_encoded(record.offset_delta, record.timestamp, record.body());
                    }
                }
                drop(records);
                stored.batch = kept.build().unwrap();
            }
        }
        log.bounds.compacted_to = end;
        self.trim(partition, 0);
    }

    pub(super) fn follow(&mut self, partition: usize) {
        match self.logs[partition]
            .index
            .follow(&self.context(partition), self.logs.len() as i32)
        {
            Err(Refusal::NoShortcut) => self.logs[partition].index = new_index(),
            Ok(()) | Err(Refusal::NotNow(_)) => {}
            Err(error) => panic!("{error}"),
        }
    }

    pub(super) fn ends(&self) -> Cut {
        Cut(self.logs.iter().map(|log| log.bounds.log_end).collect())
    }

    pub(super) fn latest(&mut self) -> ResolvedCut {
        ResolvedCut::at(self, TOPIC, &At::Latest).unwrap()
    }

    /// Returns the committed records at a cut. A time alone decides if it is given, and otherwise
    /// the offsets do.
    fn committed(
        &self,
        partition: usize,
        cut: &Cut,
        time_ms: Option<i64>,
    ) -> impl Iterator<Item = (i64, Record)> {
        let counts = move |one: &&Stored| match (
            one.transaction.map(|at| &self.transactions[at]),
            time_ms,
        ) {
            (None, time_ms) => time_ms.is_none_or(|ms| one.time_ms <= ms),
            (Some(its), Some(time_ms)) => its.stamp_ms.is_some_and(|ms| ms <= time_ms),
            (Some(its), None) => {
                its.stamp_ms.is_some()
                    && its.markers.iter().all(|(at, offset)| *offset < cut.0[*at])
            }
        };
        let end = time_ms.map_or(cut.0[partition], |_| i64::MAX);
        let log = &self.logs[partition];
        let batches = log.batches.iter().filter(counts);
        let records = batches.flat_map(|one| one.records().map(|record| (one.time_ms, record)));
        records.filter(move |one| (log.bounds.log_start..end).contains(&one.1.offset.0))
    }

    /// Returns the offsets that still have a record or a marker.
    pub(super) fn present(&self, partition: usize) -> impl Iterator<Item = i64> {
        let log = &self.logs[partition];
        let records = log.batches.iter().flat_map(|one| {
            let records = Records::open(one.batch.view(), RecordLimits::default()).unwrap();
            records.map(|record| record.unwrap().offset.0)
        });
        records.filter(|offset| *offset >= log.bounds.log_start)
    }

    pub(super) fn since_ms(&self, entry: &Entry) -> i64 {
        let stored = &self.logs[entry.partition as usize].from(entry.record.offset.0)[0];
        let stamp_ms = stored
            .transaction
            .and_then(|at| self.transactions[at].stamp_ms);
        stamp_ms.unwrap_or(stored.time_ms)
    }

    /// Returns the records that are visible at the cut, in append order.
    pub(super) fn replay(&self, resolved: &ResolvedCut) -> Vec<Entry> {
        let (cut, mut all) = (&resolved.offsets(), Vec::new());
        for partition in 0..self.logs.len() {
            let entry = |(time_ms, record)| {
                (
                    time_ms,
                    Entry {
                        partition: partition as i32,
                        record,
                    },
                )
            };
            all.extend(self.committed(partition, cut, resolved.time_ms).map(entry));
        }
        all.sort_by_key(|(time_ms, _)| *time_ms);
        all.into_iter().map(|(_, entry)| entry).collect()
    }

    pub(super) fn map(&self, cut: &ResolvedCut) -> BTreeMap<Bytes, Entry> {
        let keyed = self
            .replay(cut)
            .into_iter()
            .filter_map(|one| Some((one.record.key.clone()?, one)));
        let mut map: BTreeMap<_, _> = keyed.collect();
        map.retain(|_, entry| entry.record.value.is_some());
        map
    }

    pub(super) fn context(&self, partition: usize) -> QueryContext<'_> {
        self.queries.update(|count| count + 1);
        QueryContext {
            replica: &self.logs[partition],
            snapshots: &self.snapshots,
            index: Some(&self.logs[partition].index),
            limits: Limits {
                memory_bytes: 500,
                hash_key: (1, self.queries.get()),
            },
            expiry: Expiry {
                count_max: 2,
                age_max_ms: 1000,
            },
        }
    }

    fn answer(&mut self, partition: usize, ask: &Query) -> Result<Answer, Refusal> {
        if let Query::State(basis, Via::Best, want) = ask.clone()
            && let Ok(answer) =
                self.context(partition)
                    .answer(&Query::State(basis, Via::Index, want))
        {
            self.by_index += 1;
            return Ok(answer);
        }
        self.context(partition).answer(ask)
    }
}

impl Brokers for World {
    fn layout(&mut self, name: Option<&str>) -> Result<Vec<TopicLayout>, StateError> {
        if name.is_some_and(|name| name != TOPIC) {
            return Ok(Vec::new());
        }
        let on = |leader| Replicas {
            leader,
            all: vec![leader],
            in_sync: vec![leader],
        };
        let partitions = self
            .logs
            .iter()
            .map(|log| on(BrokerId(log.partition % 2)))
            .collect();
        Ok(vec![TopicLayout {
            name: TOPIC.to_owned(),
            id: TopicId::ZERO,
            partitions,
        }])
    }

    fn call(&mut self, _: BrokerId, request: Request) -> Result<Reply, StateError> {
        if let Some(left) = self.outage.checked_sub(1) {
            self.outage = left;
            return Err(StateError::Unreachable("nobody listens".to_owned()));
        }
        let request = Request::from_wire(&request.to_wire()).unwrap().unwrap();
        let queries = match request.work {
            Work::New(queries) => queries,
            Work::Ticket(ticket) => {
                let ended = Reply::Refused(Refusal::NotNow("ended".to_owned()));
                return Ok(self.held.remove(&ticket).unwrap_or(ended));
            }
        };
        let answers = queries
            .iter()
            .map(|one| self.answer(one.partition as usize, &one.ask));
        let reply = Reply::from_wire(&Reply::Done(answers.collect()).to_wire())?;
        if request.wait_ms > 0 {
            return Ok(reply);
        }
        let ticket = self.queries.get();
        self.held.insert(ticket, reply);
        Ok(Reply::Working { ticket, done: 0 })
    }

    fn now(&self) -> Instant {
        self.now
    }

    fn pause(&mut self, pause: Duration) {
        self.now += pause;
        self.pass(pause.as_millis() as i64);
    }

    fn progress(&mut self, done: u64, total: u64) -> bool {
        done <= total
    }
}

impl Log {
    fn from(&self, offset: i64) -> &[Stored] {
        &self.batches[self
            .batches
            .partition_point(|one| one.batch.header().last_offset().0 < offset)..]
    }
}

impl Source for Log {
    fn read(&self, offset: i64, _: u32) -> Result<Vec<Bytes>, Refusal> {
        self.reached(offset)?;
        if offset < self.bounds.log_start {
            return Err(Refusal::Removed);
        }
        let some = self
            .from(offset)
            .iter()
            .take(2)
            .inspect(|_| self.read.update(|count| count + 1));
        Ok(some
            .map(|one| {
                let mut bytes = one.batch.bytes().to_vec();
                if let Some(at) = one.flipped {
                    bytes[at] ^= 1;
                }
                Bytes::from(bytes)
            })
            .collect())
    }

    fn reached(&self, _: i64) -> Result<(), Refusal> {
        let left = self.steps_left.get().checked_sub(1);
        left.map(|left| self.steps_left.set(left))
            .ok_or_else(|| Refusal::NotNow("ended".to_owned()))
    }

    fn record_limits(&self) -> RecordLimits {
        RecordLimits::default()
    }

    fn damaged(&self, why: String) -> Refusal {
        Refusal::Failed(why)
    }
}

impl Replica for Log {
    fn id(&self) -> (TopicId, i32) {
        (TopicId::ZERO, self.partition)
    }

    fn bounds(&self) -> Result<Bounds, Refusal> {
        Ok(self.bounds)
    }

    fn check_leads(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn epoch_at(&self, _: i64) -> Result<i32, Refusal> {
        Ok(self.epoch)
    }

    fn offset_at(&self, time_ms: i64) -> Result<(i64, bool), Refusal> {
        let later = self.batches.iter().find(|one| one.time_ms > time_ms);
        Ok((
            later.map_or(self.bounds.log_end, |one| one.batch.header().base_offset.0),
            false,
        ))
    }

    fn append_times(&self, offsets: &[i64]) -> Result<Vec<Option<i64>>, Refusal> {
        Ok(offsets
            .iter()
            .map(|offset| Some(self.from(*offset).first()?.time_ms))
            .collect())
    }

    fn directory(&self) -> (Arc<dyn Disk>, String) {
        (self.disk.clone(), "log".to_owned())
    }

    fn admit(&self, _: u64) -> Result<(), Refusal> {
        Ok(())
    }
}
