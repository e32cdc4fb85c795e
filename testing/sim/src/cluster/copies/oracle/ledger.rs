//! Every record that a producer has sent, and what the producer was told about it.
//!
//! No record is sent twice, and a key belongs to one producer and one partition. So a record has at
//! most one offset, and the records of a key are in the order of their ids.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Place, Side};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The record's transaction is aborted, or its producer has not yet asked to commit it.
    Aborted,
    Unknown,
    Committed,
}

/// Who sends a record, and to which cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) side: Side,
    pub(crate) writer: usize,
    /// The number of the writer's transaction.
    pub(crate) transaction: Option<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// It is also the record's timestamp.
    pub(crate) id: i64,
    pub(crate) key: String,
    pub(crate) value: Option<String>,
    pub(super) place: Place,
    pub(super) origin: Origin,
    pub(super) sent_ms: i64,
    pub(super) outcome: Outcome,
    /// The offset that was acknowledged.
    pub(super) offset: Option<i64>,
    /// From this time on, the record and its commit marker are known to be in the log.
    pub(super) settled_ms: Option<i64>,
    /// If an unclean event may have removed the record, the log still had it at this time.
    pub(super) voided_after_ms: Option<i64>,
}

#[derive(Default)]
pub(crate) struct Ledger {
    records: BTreeMap<i64, Record>,
    ids_by_key: BTreeMap<String, Vec<i64>>,
    /// After a forced failover, both clusters may acknowledge records of one partition.
    last_acknowledged_ms: BTreeMap<(Side, Place), i64>,
    /// The lowest offset at which a partition may have had more than one history in a cluster.
    doubtful_from: BTreeMap<(Side, Place), i64>,
}

impl Ledger {
    /// Creates a record that is about to be sent.
    pub(crate) fn send(
        &mut self,
        origin: Origin,
        place: Place,
        key_number: u32,
        is_tombstone: bool,
        now_ms: i64,
    ) -> &Record {
        let last = self.records.last_key_value();
        let id = last.map_or(now_ms, |(id, _)| now_ms.max(id + 1));
        let key = format!("{}-{}-w{}-k{key_number}", place.0, place.1, origin.writer);
        self.ids_by_key.entry(key.clone()).or_default().push(id);
        let record = Record {
            id,
            key,
            value: (!is_tombstone).then(|| format!("the value of record {id}")),
            place,
            origin,
            sent_ms: now_ms,
            outcome: match origin.transaction {
                Some(_) => Outcome::Aborted,
                None => Outcome::Unknown,
            },
            offset: None,
            settled_ms: None,
            voided_after_ms: None,
        };
        self.records.entry(id).or_insert(record)
    }

    /// Notes that the batch with these records was acknowledged.
    pub(crate) fn acknowledge(&mut self, ids: &[i64], base_offset: i64, now_ms: i64) {
        for (id, offset) in ids.iter().zip(base_offset..) {
            let record = self.records.get_mut(id).expect("the record was sent");
            record.offset = Some(offset);
            if record.origin.transaction.is_none() {
                record.outcome = Outcome::Committed;
                record.settled_ms = Some(now_ms);
            }
            let log = (record.origin.side, record.place);
            self.last_acknowledged_ms.insert(log, now_ms);
        }
    }

    /// Sets the outcome of a transaction's records.
    pub(crate) fn decide(&mut self, ids: &[i64], outcome: Outcome) {
        for id in ids {
            let record = self.records.get_mut(id).expect("the record was sent");
            record.outcome = outcome;
        }
    }

    /// Notes that the markers of a transaction have been written.
    pub(crate) fn settle(&mut self, ids: &[i64], now_ms: i64) {
        for id in ids {
            let record = self.records.get_mut(id).expect("the record was sent");
            record.settled_ms = Some(now_ms);
        }
    }

    /// Notes an unclean event, which may have removed the records from an offset on. It may also
    /// have brought an earlier history back, so it reaches as far back as any earlier event in
    /// the same cluster.
    pub(crate) fn void(&mut self, side: Side, place: Place, from: i64) {
        let lowest = self.doubtful_from.entry((side, place)).or_insert(from);
        let from = from.min(*lowest);
        *lowest = from;
        for record in self.records.values_mut() {
            if record.place == place && record.offset.is_none_or(|offset| offset >= from) {
                let log = (record.origin.side, place);
                let last_ms = self.last_acknowledged_ms.get(&log).copied().unwrap_or(0);
                record.voided_after_ms.get_or_insert(last_ms);
            }
        }
    }

    pub(super) fn get(&self, id: i64) -> Option<&Record> {
        self.records.get(&id)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.values()
    }

    /// Returns `i64::MAX` for a partition without unclean events.
    pub(super) fn doubtful_from(&self, place: Place) -> i64 {
        let of = |side: Side| self.doubtful_from.get(&(side, place)).copied();
        let offsets = [Side::East, Side::West].into_iter().filter_map(of);
        offsets.min().unwrap_or(i64::MAX)
    }

    /// Whether a later record of the same key was sent by that time, and may be committed.
    pub(super) fn is_superseded(&self, record: &Record, by_ms: i64) -> bool {
        let ids = self.ids_by_key[&record.key].iter();
        let mut later = ids.filter(|id| **id > record.id);
        later.any(|id| {
            let other = &self.records[id];
            other.outcome != Outcome::Aborted && other.sent_ms <= by_ms
        })
    }

    /// Returns the offsets that a copy needs to show a record: its own, and for a transaction all
    /// at which its marker may be.
    pub(super) fn needed_offsets(&self, record: &Record) -> Range<i64> {
        let offset = record.offset.unwrap_or(0);
        let origin = record.origin;
        if origin.transaction.is_none() {
            return offset..offset + 1;
        }
        let is_of_next_transaction = |other: &&Record| {
            other.place == record.place
                && other.origin.side == origin.side
                && other.origin.writer == origin.writer
                && other.origin.transaction != origin.transaction
        };
        let later = self.records.range(record.id..).map(|(_, other)| other);
        let next = later
            .filter(is_of_next_transaction)
            .find_map(|it| it.offset);
        offset..next.unwrap_or(i64::MAX).max(offset + 1)
    }
}
