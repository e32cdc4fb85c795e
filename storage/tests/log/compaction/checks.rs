//! The invariants of a compacted log, checked over the whole log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_protocol::batch::{BatchHeader, RecordBatchView};
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::Offset;
use ottla_storage::log::{Log, LogConfig, OpenLog, ProducerEntry};

use super::world::{DELETE_RETENTION_MS, DIR, Entry, Fate, World};
use crate::log::world::read_all;

impl World {
    pub(super) fn compact_and_check(&mut self, context: &str) {
        let before = self.with(|log| log.producers().clone());
        let cleanable = self.cleanable();
        let stats = self.compact();
        let stats = stats.unwrap_or_else(|error| panic!("{context}: {error}"));
        assert_eq!(stats.unreadable, 0, "{context}");
        let (after, to) = self.with(|log| (log.producers().clone(), log.compacted_to().0));
        assert!(before == after, "{context}");
        assert!(to <= cleanable.first_uncleanable.0, "{context}");
        let is_held = to < cleanable.first_uncleanable.0 && !stats.map_full;
        match stats.map_full {
            false if is_held => assert!(
                self.marker_of(to) >= Some(cleanable.decided_to.0),
                "{context}: held at {to}"
            ),
            false => assert_eq!(to, cleanable.first_uncleanable.0, "{context}"),
            true => assert!(to > cleanable.first_dirty.0, "{context}: no progress"),
        }
        if !is_held || to > cleanable.first_dirty.0 {
            self.check_compacted(to, context);
            self.check_empty(stats.map_full, context);
        }
        self.verify(context);
    }

    /// The offset of the marker that ends the transaction of the batch at `offset`.
    fn marker_of(&self, offset: i64) -> Option<i64> {
        let mut headers = self.batches().into_iter().map(|(header, _)| header);
        let producer = headers
            .find(|header| header.last_offset().0 >= offset)?
            .producer_id;
        let marker =
            headers.find(|header| header.is_control() && header.producer_id == producer)?;
        Some(marker.base_offset.0)
    }

    /// Checks that below `to` only the last record of each key is left.
    pub(super) fn check_compacted(&mut self, to: i64, context: &str) {
        let now_ms = self.now_ms;
        let start = self.with(|log| log.local_log_start_offset()).0;
        let mut seen = BTreeMap::new();
        for (header, entries) in self.batches() {
            let expired = header.has_delete_horizon() && header.base_timestamp <= now_ms;
            for (offset, entry) in entries {
                if !(start..to).contains(&offset) || header.is_control() {
                    continue;
                }
                assert!(entry.key.is_some(), "{context}: {offset} has no key");
                let earlier = seen.insert(entry.key.clone(), offset);
                assert_eq!(earlier, None, "{context}: {offset} is not alone");
                let gone = entry.value.is_none() && expired;
                assert!(!gone, "{context}: tombstone {offset} should be gone");
                // If the offset map covers only part of a batch, the next round is the first to
                // cover all of it.
                if entry.value.is_none() && header.last_offset().0 < to {
                    assert!(header.has_delete_horizon(), "{context}: {offset}");
                    self.marked.entry(offset).or_insert(now_ms);
                }
                assert_ne!(self.model[&offset].fate, Fate::Aborted, "{context}");
            }
        }
    }

    /// Checks that each empty batch is the last batch of a known producer, or of the round.
    fn check_empty(&self, map_full: bool, context: &str) {
        let producers = self.with(|log| log.producers().clone());
        let (batches, to) = (self.batches(), self.with(|log| log.compacted_to()));
        let below = |header: &&BatchHeader| map_full || header.last_offset() < to;
        let headers = batches.iter().map(|(header, _)| header);
        let empty = headers.filter(|header| header.record_count == 0);
        for header in empty.filter(below) {
            let last = producers.get(header.producer_id).and_then(|entry| {
                let last = entry.batches().last();
                last.map(|batch| batch.last_offset)
            });
            // If the offset map was full, the rest is left to later rounds.
            let ends_round = map_full || header.last_offset().next() == to;
            assert!(
                last == Some(header.last_offset()) || ends_round,
                "{context}: {header:?}"
            );
        }
    }

    /// Every batch of the log, in order.
    pub(super) fn batches(&self) -> Vec<(BatchHeader, Vec<(i64, Entry)>)> {
        let bytes = self.with(|log| read_all(log));
        batches_of(&bytes)
    }

    pub(super) fn verify(&mut self, context: &str) {
        let (start, end) = self.with(|log| {
            log.check_invariants();
            (log.local_log_start_offset().0, log.log_end_offset().0)
        });
        assert_eq!(end, self.end, "{context}");
        let batches = self.batches();
        let last = batches.last().map(|(header, _)| header.last_offset().0 + 1);
        assert!(
            last.is_none_or(|last| last == end),
            "{context}: the end moved"
        );
        let mut found = BTreeSet::new();
        for (header, entries) in &batches {
            for (offset, entry) in entries {
                if header.is_control() {
                    continue;
                }
                assert!(self.alive.contains(offset), "{context}: {offset} came back");
                assert_eq!(self.model[offset].entry, *entry, "{context}: {offset}");
                found.insert(*offset);
            }
        }
        // The last committed record of each key.
        let mut last = BTreeMap::new();
        for (offset, written) in self.model.range(start..) {
            if let (Some(key), Fate::Committed) = (&written.entry.key, written.fate) {
                last.insert(key.clone(), *offset);
            }
        }
        for (key, offset) in last {
            let tombstone = self.model[&offset].entry.value.is_none();
            let marked = self.marked.get(&offset).copied();
            let may_be_gone = marked.is_some_and(|at| self.now_ms >= at + DELETE_RETENTION_MS);
            assert!(
                found.contains(&offset) || (tombstone && may_be_gone),
                "{context}: {key:?} lost its last record {offset}, marked {marked:?}: {:?}",
                self.history_of(&key)
            );
        }
        // Records of open transactions are kept too.
        for (offset, written) in self.model.range(start..) {
            let open = written.fate == Fate::Open;
            assert!(!open || found.contains(offset), "{context}: {offset}");
        }
        let producers = self.with(|log| log.producers().clone());
        for (id, entry) in producers.iter() {
            if let Some(Offset(first)) = entry.current_transaction_first_offset {
                let fate = self.model[&first].fate;
                assert_eq!(fate, Fate::Open, "{context}: {id:?} is open from {first}");
            }
        }
        // A batch that straddles the log start offset also returns its records below it.
        self.alive
            .retain(|offset| found.contains(offset) || *offset < start);
        self.verify_read_committed(&batches, context);
        self.verify_rebuild(context);
    }

    /// For failure messages: the offset, producer and transaction outcome of each record with this
    /// key, and whether it has a value.
    pub(super) fn history_of(&self, key: &[u8]) -> Vec<(i64, i64, Fate, bool)> {
        let of_key = self
            .model
            .iter()
            .filter(|(_, one)| one.entry.key.as_deref() == Some(key));
        of_key
            .map(|(at, one)| (*at, one.producer, one.fate, one.entry.value.is_some()))
            .collect()
    }

    /// Checks that read_committed consumers see no aborted records.
    pub(super) fn verify_read_committed(
        &self,
        batches: &[(BatchHeader, Vec<(i64, Entry)>)],
        context: &str,
    ) {
        let (start, end) = self.with(|log| (log.local_log_start_offset(), log.log_end_offset()));
        let aborted = self
            .with(|log| log.aborted_transactions(start, end))
            .unwrap();
        for (header, entries) in batches {
            if !header.is_transactional() || header.is_control() {
                continue;
            }
            let hidden = aborted.iter().any(|one| {
                one.producer_id == header.producer_id
                    && one.first_offset <= header.base_offset
                    && header.last_offset() <= one.last_offset
            });
            for (offset, _) in entries {
                let fate = self.model[offset].fate;
                assert_eq!(
                    hidden,
                    fate == Fate::Aborted,
                    "{context}: {offset} {fate:?}"
                );
            }
        }
    }

    /// Checks that a log rebuilt from the segment files alone has the same producer state.
    pub(super) fn verify_rebuild(&self, context: &str) {
        if self.saved.log_start_offset > Offset(0) {
            return;
        }
        let copy = crate::log::seeds::segments_alone(&self.disk, DIR);
        let open = OpenLog {
            clean: false,
            synced: false,
            ..self.saved
        };
        let config = LogConfig {
            compacted: true,
            ..self.config.clone()
        };
        let (naive, report) = Log::open(Arc::new(copy), DIR, config, open, 0).unwrap();
        assert_eq!(naive.log_end_offset().0, self.end, "{context}: {report:?}");
        let state = self.with(|log| log.producers().clone());
        for (id, entry) in state.iter() {
            let Some(rebuilt) = naive.producers().get(id) else {
                assert!(self.lost, "{context}: {id:?} is forgotten");
                continue;
            };
            // Compaction keeps only a producer's last batch.
            let last = |entry: &ProducerEntry| {
                let last = entry.batches().last();
                last.map(|one| (one.last_sequence, one.last_offset, one.offset_delta))
            };
            let (found, wanted) = (last(rebuilt), last(entry));
            // A round keeps the batch that was last at the time. If that batch is lost later, an
            // older one becomes the last again, and only snapshots have it.
            if !self.lost {
                assert_eq!(found, wanted, "{context}: {id:?}");
            }
            assert_eq!(rebuilt.epoch, entry.epoch, "{context}");
            let open = entry.current_transaction_first_offset;
            assert_eq!(rebuilt.current_transaction_first_offset, open, "{context}");
        }
        assert!(naive.producers().len() <= state.len(), "{context}");
    }
}

pub(super) fn batches_of(bytes: &[u8]) -> Vec<(BatchHeader, Vec<(i64, Entry)>)> {
    let mut rest = bytes;
    let mut found = Vec::new();
    let mut expected = 0;
    while !rest.is_empty() {
        let view = RecordBatchView::parse(rest).unwrap();
        assert!(view.crc_is_valid());
        assert!(view.base_offset().0 >= expected, "offsets grow");
        expected = view.last_offset().0 + 1;
        let records = Records::open(view, RecordLimits::default()).unwrap();
        let entries = records.map(|record| {
            let record = record.unwrap();
            let entry = Entry {
                key: record.key.map(|key| key.to_vec()),
                value: record.value.map(|value| value.to_vec()),
                timestamp: record.timestamp,
            };
            (record.offset.0, entry)
        });
        found.push((*view.header(), entries.collect()));
        rest = &rest[view.size_bytes()..];
    }
    found
}
