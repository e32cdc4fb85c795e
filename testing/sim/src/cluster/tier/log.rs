//! The oracle's copy of a topic's only partition. It takes each batch from the leader's disk as
//! soon as the batch is committed, so it never depends on the tier. It also checks every move of
//! the log's start, and every loss of its tail.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_protocol::batch::{BatchHeader, RecordBatchView};
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, ProducerId, TopicId};
use ottla_replica::clock::Clock as _;
use ottla_replica::partition::{Partition, Watermarks};
use ottla_replica::trust::Trust;
use ottla_storage::log::ended_transaction;

use super::{Machine, World, wrong};
use crate::cluster::requests::batch_at;
use crate::model::Violation;

/// No offset takes more bytes than this in a log.
const OFFSET_BYTES_MAX: u64 = 200;

/// What may remove records from a topic, apart from DeleteRecords.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rules {
    pub(super) retention_ms: Option<i64>,
    pub(super) retention_bytes: Option<u64>,
    /// The topic has two replicas, needs only one in sync, and allows unclean elections.
    pub(super) is_unclean: bool,
    /// Tiering is turned off and on.
    pub(super) is_switched: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Open,
    Committed,
    Aborted,
    /// An unclean election has lost the transaction's marker.
    Unknown,
}

pub(super) struct Batch {
    pub(super) bytes: Bytes,
    pub(super) header: BatchHeader,
    pub(super) timestamps: Vec<i64>,
    pub(super) outcome: Outcome,
    /// The offset of the marker that has decided the outcome.
    pub(super) marker: Option<i64>,
}

/// What is known about a log at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bounds {
    /// No leader may serve an offset below this one.
    pub(super) deleted_to: i64,
    /// The highest start that any leader has had. Every later record must be readable.
    pub(super) kept_from: i64,
    /// The end of the tier, as the leader knows it.
    pub(super) tier_end: i64,
    pub(super) end: i64,
    /// The number of unclean elections that have lost records.
    pub(super) losses: u64,
}

pub(super) struct Log {
    pub(super) name: &'static str,
    pub(super) id: TopicId,
    pub(super) rules: Rules,
    pub(super) bounds: Bounds,
    /// The latest leader that has served.
    pub(super) leader: BrokerId,
    pub(super) epoch: LeaderEpoch,
    /// The highest end that the tier has had in the metadata.
    pub(super) tiered_to: i64,
    /// The end of each broker's log when it last led, with the records that were not committed.
    pub(super) written_to: BTreeMap<BrokerId, i64>,
    /// The highest offset in any DeleteRecords request.
    pub(super) deletion_asked: i64,
    /// The checksums of the acknowledged batches that this copy has not reached yet.
    pub(super) acknowledged: BTreeMap<i64, u32>,
    /// The latest epoch whose leader has lacked records that the tier has.
    pub(super) behind_in: Option<LeaderEpoch>,
    pub(super) is_deleted: bool,
    /// The tiered transactions whose markers were lost, by producer ID: their last tiered batch's
    /// offset, and whether they are committed. The producer's next batch must be that marker.
    pub(super) lost_markers: BTreeMap<i64, (i64, bool)>,
    /// The open transactions whose markers a leader has had above its high watermark since before
    /// it led, by producer ID: whether they are committed.
    ///
    /// As in Kafka, a producer snapshot does not list ended transactions, so after a restart the
    /// last stable offset does not wait for such a marker. That is safe: the coordinator has stored
    /// the outcome before it sends a marker, and sends it again if the log loses it.
    pub(super) decided: BTreeMap<i64, bool>,
    batches: BTreeMap<i64, Batch>,
    /// The offsets of the open transactions' batches, by producer ID.
    open: BTreeMap<i64, Vec<i64>>,
    /// The offset of each batch without a transaction, by producer ID and sequence number.
    sequences: BTreeMap<(i64, i32), i64>,
    /// The most offsets that a leader has had above its high watermark.
    uncommitted_max: u64,
}

impl Log {
    pub(super) fn new(name: &'static str, id: TopicId, rules: Rules) -> Log {
        Log {
            name,
            id,
            rules,
            bounds: Bounds::default(),
            leader: BrokerId::NONE,
            epoch: LeaderEpoch::NONE,
            tiered_to: 0,
            written_to: BTreeMap::new(),
            deletion_asked: 0,
            acknowledged: BTreeMap::new(),
            behind_in: None,
            is_deleted: false,
            lost_markers: BTreeMap::new(),
            decided: BTreeMap::new(),
            batches: BTreeMap::new(),
            open: BTreeMap::new(),
            sequences: BTreeMap::new(),
            uncommitted_max: 0,
        }
    }

    /// Returns the batch that contains `offset`.
    pub(super) fn batch(&self, offset: i64) -> Option<&Batch> {
        let (_, batch) = self.batches.range(..=offset).next_back()?;
        (offset <= batch.header.last_offset().0).then_some(batch)
    }

    /// Returns the batches that have offsets from `offset` on.
    pub(super) fn batches_from(&self, offset: i64) -> impl Iterator<Item = &Batch> {
        let first = self.batch(offset);
        let from = first.map_or(offset, |batch| batch.header.base_offset.0);
        self.batches.range(from..).map(|(_, batch)| batch)
    }

    pub(super) fn bytes_from(&self, offset: i64) -> u64 {
        let batches = self.batches_from(offset);
        batches.map(|batch| batch.bytes.len() as u64).sum()
    }

    /// Follows the newest leader.
    pub(super) fn observe(&mut self, world: &World) -> Result<(), Violation> {
        let brokers = world.machines.iter().filter_map(Machine::broker);
        for broker in brokers {
            let replica = broker.replicas.partitions.get(self.name, 0);
            let leader = replica.filter(|it| it.is_led_here() && it.trust() == Trust::Proven);
            let Some(leader) = leader else { continue };
            let Ok(marks) = leader.marks() else { continue };
            self.written_to
                .insert(broker.node_id, marks.log_end_offset.0);
            if marks.leader_epoch < self.epoch {
                continue;
            }
            if leader.is_behind_tier() {
                self.behind_in = Some(marks.leader_epoch);
                continue;
            }
            if marks.leader_epoch > self.epoch {
                self.leader = broker.node_id;
                self.epoch = marks.leader_epoch;
                self.compare(&leader, &marks)?;
            }
            self.read(&leader, &marks)?;
            self.note_decided(&leader, &marks);
            self.check_start(&leader, marks.log_start_offset.0, world.clock.wall_ms())?;
        }
        let end = self.bounds.end;
        while let Some(first) = self.acknowledged.first_entry().filter(|it| *it.key() < end) {
            let (offset, crc) = first.remove_entry();
            if self.batch(offset).map(|batch| batch.header.crc) != Some(crc) {
                return wrong(self, format!("lacks the acknowledged batch at {offset}"));
            }
        }
        Ok(())
    }

    fn note_decided(&mut self, leader: &Partition, marks: &Watermarks) {
        if marks.high_watermark >= marks.epoch_start_offset {
            return;
        }
        for (&producer, _) in self.open.iter().filter(|(_, offsets)| !offsets.is_empty()) {
            let outcome = leader.next_outcome(ProducerId(producer), Offset(self.bounds.end));
            if let Ok(Some(commits)) = outcome {
                self.decided.insert(producer, commits);
            }
        }
    }

    /// Compares a new leader's log with this copy, and drops what it was allowed to lose.
    fn compare(&mut self, leader: &Partition, marks: &Watermarks) -> Result<(), Violation> {
        let Ok(epochs) = leader.leader_epochs() else {
            return Ok(());
        };
        let start = marks.log_start_offset;
        self.lost_markers
            .retain(|_, (offset, _)| *offset >= start.0);
        let differs = |batch: &Batch| {
            let offset = batch.header.base_offset.max(start);
            (epochs.epoch_of(offset) != Some(batch.header.leader_epoch)).then_some(offset)
        };
        let cut = self.batches_from(start.0).find_map(differs);
        let cut = cut.unwrap_or(Offset(i64::MAX)).min(marks.log_end_offset).0;
        if cut >= self.bounds.end {
            return Ok(());
        }
        if !self.rules.is_unclean || cut < self.tiered_to {
            let what = format!("has lost its records from {cut} on: {marks:?}, {epochs:?}");
            return wrong(self, what);
        }
        self.batches.retain(|_, it| it.header.last_offset().0 < cut);
        for (&offset, batch) in &mut self.batches {
            if batch.marker.take_if(|marker| *marker >= cut).is_none() {
                continue;
            }
            if (start.0..self.tiered_to).contains(&offset) {
                let producer = batch.header.producer_id.0;
                let commits = batch.outcome == Outcome::Committed;
                self.lost_markers.insert(producer, (offset, commits));
                self.open.entry(producer).or_default().push(offset);
            }
            batch.outcome = Outcome::Unknown;
        }
        for offsets in self.open.values_mut() {
            offsets.retain(|offset| self.batches.contains_key(offset));
        }
        self.acknowledged.clear();
        self.bounds.end = cut;
        self.bounds.losses += 1;
        Ok(())
    }

    /// Reads the newly committed batches.
    fn read(&mut self, leader: &Partition, marks: &Watermarks) -> Result<(), Violation> {
        let uncommitted = (marks.log_end_offset - marks.high_watermark).unsigned_abs();
        self.uncommitted_max = self.uncommitted_max.max(uncommitted);
        if self.bounds.losses > 0 {
            // A former leader may return with records that it alone has deleted.
            self.bounds.end = self.bounds.end.max(marks.log_start_offset.0);
        }
        while self.bounds.end < marks.high_watermark.0 {
            let bytes = batch_at(leader, Offset(self.bounds.end));
            let Ok(view) = RecordBatchView::parse(&bytes) else {
                return wrong(self, format!("cannot be read at its end: {marks:?}"));
            };
            self.append(view)?;
        }
        Ok(())
    }

    fn append(&mut self, view: RecordBatchView<'_>) -> Result<(), Violation> {
        let header = *view.header();
        let offset = header.base_offset.0;
        let producer = header.producer_id.0;
        let mut outcome = Outcome::Committed;
        // A second unclean election may bring back a log in which the transaction continues.
        if let Some((_, commits)) = self.lost_markers.remove(&producer)
            && self.bounds.losses == 1
            && view.check().ok().and_then(ended_transaction) != Some(commits)
        {
            let what = format!("lacks the marker of a tiered transaction at {offset}");
            return wrong(self, what);
        }
        if let Some(commits) = view.check().ok().and_then(ended_transaction) {
            if self.decided.remove(&producer) == Some(!commits) && self.bounds.losses == 0 {
                return wrong(
                    self,
                    format!("has changed the outcome of a transaction at {offset}"),
                );
            }
            for open in self.open.remove(&producer).unwrap_or_default() {
                let batch = self.batches.get_mut(&open).expect("open batches exist");
                batch.marker = Some(offset);
                batch.outcome = if commits { outcome } else { Outcome::Aborted };
            }
        } else if view.is_transactional() {
            outcome = Outcome::Open;
            self.open.entry(producer).or_default().push(offset);
        } else {
            let key = (producer, header.base_sequence);
            let first = self.sequences.insert(key, offset);
            if first >= Some(self.bounds.kept_from) && !self.rules.is_unclean {
                return wrong(self, format!("has one batch at {first:?} and at {offset}"));
            }
        }
        let records = Records::open(view, RecordLimits::default());
        let records = records.into_iter().flatten().flatten();
        let batch = Batch {
            bytes: Bytes::copy_from_slice(view.bytes()),
            header,
            timestamps: records.map(|record| record.timestamp).collect(),
            outcome,
            marker: None,
        };
        self.batches.insert(offset, batch);
        self.bounds.end = header.last_offset().0 + 1;
        Ok(())
    }

    fn check_start(
        &mut self,
        leader: &Partition,
        start: i64,
        now_ms: i64,
    ) -> Result<(), Violation> {
        let state = leader.tier_view().and_then(|view| view.state);
        let state = state.unwrap_or_default();
        self.bounds.tier_end = state.index.end.0;
        self.tiered_to = self.tiered_to.max(state.index.end.0);
        self.bounds.deleted_to = self.bounds.deleted_to.max(start.min(state.start.0));
        let was_dropped = self.rules.is_switched && start <= state.index.dropped_to.0;
        let from = self.bounds.kept_from.max(self.deletion_asked);
        if start > from && !was_dropped && !self.has_expired(from, start, now_ms) {
            return wrong(self, format!("has deleted too much: it starts at {start}"));
        }
        self.bounds.kept_from = self.bounds.kept_from.max(start);
        Ok(())
    }

    /// Whether retention allows the deletion of the offsets from `from` up to `start`.
    fn has_expired(&self, from: i64, start: i64, now_ms: i64) -> bool {
        let gone = self.batches_from(from);
        let gone = gone.take_while(|batch| batch.header.base_offset.0 < start);
        let youngest_ms = gone.map(|batch| batch.header.max_timestamp).max();
        let is_old = |limit_ms: i64| youngest_ms < Some(now_ms - limit_ms);
        // A leader also counts the records that are not committed yet.
        let left_bytes = self.bytes_from(start) + self.uncommitted_max * OFFSET_BYTES_MAX;
        let is_spare = |limit_bytes: u64| left_bytes >= limit_bytes;
        let rules = &self.rules;
        rules.retention_ms.is_some_and(is_old) || rules.retention_bytes.is_some_and(is_spare)
    }
}
