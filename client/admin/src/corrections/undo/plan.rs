//! Turns the replay of one key into its plan: the changes to list, and the records to append.

use ottla_client::cut;
use ottla_client::record::Record;
use ottla_client::value_codec::ValueCodec;

use super::choice::UNDO_HEADER;
use super::history::{self, UNDONE_HEADER};
use super::passes::Passes;
use super::replay::{Action, Correction, FieldChange};
use super::rules::Fit;
use super::slot::{Notes, Slot};

pub(super) struct KeyPlan {
    pub(super) key: Vec<u8>,
    /// The key as JSON, if it has a schema.
    pub(super) decoded_key: Option<String>,
    /// Consumers read partitions in any order, so each one that has the key gets the record.
    pub(super) partitions: Vec<i32>,
    pub(super) correction: Correction,
    pub(super) notes: Notes,
    pub(super) has_undecided: bool,
    /// The reason why the key needs a correction, or may need one, but gets none.
    pub(super) left: Option<Action>,
    pub(super) fits: Vec<Fit>,
}

impl KeyPlan {
    pub(super) fn shown_key(&self) -> &[u8] {
        let decoded = self.decoded_key.as_ref();
        decoded.map_or(&self.key, String::as_bytes)
    }

    pub(super) fn record(&self) -> Option<&Record> {
        self.correction.record.as_ref()?.as_ref().ok()
    }

    /// Returns the records to append, for all partitions of the key.
    pub(super) fn records(&self) -> Vec<Record> {
        let mut records = Vec::new();
        for (record, &partition) in self.record().into_iter().cycle().zip(&self.partitions) {
            records.push(Record {
                partition,
                ..record.clone()
            });
            // As in Debezium, a tombstone follows the event, so that compaction removes the key.
            if record.value.is_some() && self.correction.target.is_none() {
                let mut tombstone = Record {
                    partition,
                    value: None,
                    ..record.clone()
                };
                tombstone.headers.retain(history::is_for_tombstone);
                records.push(tombstone);
            }
        }
        records
    }

    /// Lists a key that gets no correction with the `reason`, and with its present value.
    fn list_whole(&mut self, reason: Action, now: Option<&[u8]>) {
        self.left = Some(reason);
        self.correction.changes.push(FieldChange {
            action: reason,
            field: String::new(),
            now: now.map(Vec::from),
            earlier: None,
        });
    }

    /// Gives up the correction, and lists its changes with the `reason`.
    pub(super) fn leave(&mut self, reason: Action) {
        if self.record().is_some() {
            self.correction.record = None;
            self.correction.replace_actions(reason);
            self.left = Some(reason);
        }
    }
}

impl Passes<'_> {
    pub(super) fn plan(&self, key: &[u8], slot: &Slot, codec: &mut dyn ValueCodec) -> KeyPlan {
        let mut plan = self.plan_committed(key, slot, codec);
        // Without `live`, the open transaction aborts an undo that has a record for the key.
        if slot.has_open_write && plan.left.is_none() {
            match plan.record() {
                None => plan.list_whole(Action::InTransaction, None),
                Some(_) if self.undo.is_live() => plan.leave(Action::InTransaction),
                Some(_) => {}
            }
        }
        plan
    }

    fn plan_committed(&self, key: &[u8], slot: &Slot, codec: &mut dyn ValueCodec) -> KeyPlan {
        let mut plan = KeyPlan {
            key: key.to_vec(),
            decoded_key: None,
            partitions: slot.partitions.clone(),
            correction: Correction::default(),
            notes: slot.notes.clone(),
            has_undecided: slot.has_undecided,
            left: None,
            fits: Vec::new(),
        };
        if slot.is_too_large {
            plan.correction.record = Some(Err("its records do not fit in memory".to_owned()));
            plan.correction.changes.push(FieldChange {
                action: Action::Impossible,
                field: String::new(),
                now: None,
                earlier: None,
            });
            return plan;
        }
        let Some(last) = slot.replay.last.as_ref().filter(|_| slot.is_current) else {
            return plan;
        };
        let (undo, topic) = (self.undo, self.topic());
        if slot.is_unknown() {
            plan.list_whole(Action::Unknown, last.json.as_deref());
        } else {
            let fields = &undo.choice.fields;
            plan.correction = (slot.replay).finish(undo.side, fields, &undo.rules, topic, codec);
            let is_sum =
                |it: &FieldChange| slot.replay.sums().iter().any(|sum| sum.contains(&it.field));
            if slot.replay.has_doubtful_sums
                || slot.may_build_on_aborted && plan.correction.changes.iter().any(is_sum)
            {
                plan.correction = Correction::default();
                plan.notes.has_doubtful_sum = true;
                plan.list_whole(Action::Unknown, last.json.as_deref());
            }
        }
        if slot.notes.writes > 0 && !slot.notes.is_gone {
            plan.fits = slot.replay.fits(&undo.rules);
        }
        if plan.partitions.is_empty() {
            plan.partitions.push(last.entry.partition);
        }
        let undone = std::mem::take(&mut plan.notes.undone);
        if let Some(Ok(record)) = &mut plan.correction.record {
            self.mark(record, undone, slot);
        }
        if undo.is_live() && plan.partitions.len() > 1 {
            plan.leave(Action::Scattered);
        }
        let mut only_key = last.entry.clone();
        only_key.record.value = None;
        plan.decoded_key = codec.decoded(topic, &only_key).key.map(|json| json.text);
        plan
    }

    /// Gives a correction its timestamp and its headers.
    fn mark(&self, record: &mut Record, mut undone: history::Undone, slot: &Slot) {
        // With its old timestamp, retention could delete the record immediately.
        record.timestamp_ms = ottla_platform::wall_ms();
        undone.set_time(record.timestamp_ms, self.has_create_time);
        let own = [UNDONE_HEADER, UNDO_HEADER].map(str::as_bytes);
        record.headers.retain(|it| !own.contains(&&it.0[..]));
        let crc = history::checksum(&record.key, &record.value, &record.headers);
        let undone = undone.into_json(&self.undo.choice.fields, slot.replay.sums(), crc);
        let from = cut::name(&self.period.from).into_bytes();
        let values = [undone, from].map(Some);
        record
            .headers
            .extend(own.map(Vec::from).into_iter().zip(values));
    }
}
