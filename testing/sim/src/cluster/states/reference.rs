//! The reference model: every record that was ever committed, captured after each step and before
//! anything can remove it. Records carry their transaction's number, and times come from the
//! simulation's clock, so the model relies neither on windows nor on what a replica retains.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::record::{Record, RecordLimits, Records};
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::clock::Clock as _;
use ottla_replica::partition::{Isolation, Partition, ReadFrom, Watermarks};
use ottla_storage::disk::RecordData;
use ottla_storage::log::ended_transaction;

use super::writer_names::client_id_of;
use super::{PARTITIONS, TopicPartition, World, replica, topic_partitions, wrong};
use crate::model::Violation;

/// The record or marker at one offset.
pub(super) struct Written {
    /// The append time, or `None` if the leader's process ended in the step of the append.
    pub(super) time_ms: Option<i64>,
    /// `None` for a transaction marker.
    pub(super) record: Option<Record>,
    pub(super) transaction: Option<usize>,
    /// `None` for a transaction marker.
    pub(super) client_id: Option<String>,
}

#[derive(Default)]
pub(super) struct PartitionHistory {
    pub(super) log: Vec<Written>,
    /// For each leader epoch, the log end offsets and the times at which they were observed.
    ends: BTreeMap<LeaderEpoch, Vec<(Offset, i64)>>,
    /// The open transactions, by producer ID.
    open: BTreeMap<i64, usize>,
    /// For each log start offset, the time at which a leader first had it.
    pub(super) starts: BTreeMap<i64, i64>,
    led_from: BTreeSet<(LeaderEpoch, Offset)>,
    /// When a leader last deleted records, or took over after a deletion.
    pub(super) deleted_ms: i64,
}

#[derive(Debug)]
pub(super) struct Transaction {
    /// The transaction's partitions, each with the offset of its commit marker once written.
    pub(super) commits: BTreeMap<TopicPartition, Option<i64>>,
    name: Option<Name>,
}

/// Producer ID, producer epoch and commit timestamp.
type Name = (i64, i16, i64);

#[derive(Default)]
pub(super) struct ReferenceModel {
    /// The maximum by which a broker's clock is ahead of the simulation's clock.
    pub(super) skew_ms: i64,
    /// No topic existed before this time.
    pub(super) began_ms: i64,
    stories: [[PartitionHistory; PARTITIONS]; 2],
    pub(super) transactions: Vec<Transaction>,
    names: BTreeMap<Name, usize>,
}

impl Transaction {
    /// Returns the commit timestamp, or `None` if the transaction is not committed.
    pub(super) fn stamp_ms(&self) -> Option<i64> {
        self.name.map(|(_, _, stamp_ms)| stamp_ms)
    }
}

impl PartitionHistory {
    fn note_leader(&mut self, marks: &Watermarks, now_ms: i64) {
        let ends = self.ends.entry(marks.leader_epoch).or_default();
        if ends.last().is_none_or(|last| last.0 < marks.log_end_offset) {
            ends.push((marks.log_end_offset, now_ms));
        }
        let start = marks.log_start_offset;
        if start > Offset::ZERO {
            self.starts.entry(start.0).or_insert(now_ms);
        }
        if self.led_from.insert((marks.leader_epoch, start)) && !self.starts.is_empty() {
            self.deleted_ms = now_ms;
        }
    }
}

impl ReferenceModel {
    pub(super) fn new(skew_ms: i64) -> ReferenceModel {
        ReferenceModel {
            skew_ms,
            ..ReferenceModel::default()
        }
    }

    pub(super) fn of(&self, (topic, index): TopicPartition) -> &PartitionHistory {
        &self.stories[topic][index]
    }

    pub(super) fn end(&self, tp: TopicPartition) -> i64 {
        self.of(tp).log.len() as i64
    }

    /// Returns the lowest and the highest cut that a time may resolve to. They are equal without
    /// clock skew.
    pub(super) fn cuts_at(&self, tp: TopicPartition, time_ms: i64) -> (i64, i64) {
        let times = || self.of(tp).log.iter().map(|one| one.time_ms);
        let last = times().rposition(|at| at.is_some_and(|at| at + self.skew_ms <= time_ms));
        let next = times().position(|at| at > Some(time_ms));
        (
            last.map_or(0, |last| last as i64 + 1),
            next.map_or_else(|| self.end(tp), |next| next as i64),
        )
    }

    pub(super) fn begin_transaction(
        &mut self,
        topic_partitions: BTreeSet<TopicPartition>,
    ) -> usize {
        let commits = topic_partitions.into_iter().map(|tp| (tp, None)).collect();
        self.transactions.push(Transaction {
            commits,
            name: None,
        });
        self.transactions.len() - 1
    }

    pub(super) fn observe(&mut self, world: &World) -> Result<(), Violation> {
        for tp in topic_partitions() {
            let replicas = world
                .machines
                .iter()
                .filter_map(|machine| replica(machine, tp));
            let replicas =
                Vec::from_iter(replicas.filter_map(|one| Some((one.marks().ok()?, one))));
            for (marks, _) in replicas.iter().filter(|(_, one)| one.is_led_here()) {
                self.stories[tp.0][tp.1].note_leader(marks, world.clock.wall_ms());
            }
            for (marks, replica) in &replicas {
                while self.end(tp) < marks.high_watermark.0 {
                    self.read(tp, replica)?;
                }
            }
        }
        Ok(())
    }

    fn read(&mut self, tp: TopicPartition, replica: &Partition) -> Result<(), Violation> {
        let read = replica.read(&ReadFrom {
            offset: Offset(self.end(tp)),
            max_bytes: 1,
            at_least_one: true,
            isolation: Isolation::Copy,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            allows_follower: false,
        });
        let bytes = match read.map(|read| read.data.into_iter().next()) {
            Ok(Some(RecordData::Bytes(bytes))) => bytes,
            Ok(Some(RecordData::File(range))) => range.read().unwrap_or_default(),
            other => return wrong(format!("{tp:?} cannot be read: {other:?}")),
        };
        match RecordBatchView::parse(&bytes) {
            Ok(batch) if batch.header().base_offset.0 == self.end(tp) => self.take(tp, batch),
            _ => wrong(format!("{tp:?} lacks offset {}", self.end(tp))),
        }
    }

    fn take(&mut self, tp: TopicPartition, batch: RecordBatchView<'_>) -> Result<(), Violation> {
        let story = &mut self.stories[tp.0][tp.1];
        let header = batch.header();
        let ends = story.ends.entry(header.leader_epoch).or_default();
        let seen = ends.get(ends.partition_point(|(end, _)| *end <= header.base_offset));
        let time_ms = seen.map(|(_, time_ms)| *time_ms);
        let producer = header.producer_id.0;
        let Some(commits) = batch.check().ok().and_then(ended_transaction) else {
            let records = Records::open(batch, RecordLimits::default());
            for record in records.into_iter().flatten().flatten() {
                let number = record.headers[0]
                    .1
                    .as_deref()
                    .filter(|_| header.is_transactional());
                let transaction = number
                    .and_then(|n| n.try_into().ok())
                    .map(usize::from_be_bytes);
                story
                    .open
                    .extend(transaction.map(|number| (producer, number)));
                story.log.push(Written {
                    time_ms,
                    record: Some(record),
                    client_id: Some(client_id_of(header)),
                    transaction,
                });
            }
            return Ok(());
        };
        let transaction = story.open.remove(&producer).filter(|_| commits);
        story.log.push(Written {
            time_ms,
            record: None,
            client_id: None,
            transaction,
        });
        let name = (producer, header.producer_epoch, header.max_timestamp);
        transaction.map_or(Ok(()), |number| self.commit(number, name, tp))
    }

    /// Records that the last entry of `tp` is the commit marker of transaction `number`.
    fn commit(&mut self, number: usize, name: Name, tp: TopicPartition) -> Result<(), Violation> {
        let marker = self.end(tp) - 1;
        let transaction = &mut self.transactions[number];
        transaction.commits.insert(tp, Some(marker));
        if *transaction.name.get_or_insert(name) != name
            || *self.names.entry(name).or_insert(number) != number
        {
            return wrong(format!(
                "the marker {name:?} does not name {transaction:?} alone"
            ));
        }
        Ok(())
    }
}
