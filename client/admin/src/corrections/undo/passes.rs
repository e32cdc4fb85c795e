//! Replays the keys of the chosen writes in the order of their bytes. Each pass over the records
//! replays as many of the next keys as fit in memory.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::record::brief::quoted;
use ottla_client::value_codec::ValueCodec;
use ottla_protocol::record::RecordRef;
use ottla_state::topic::{Entry, RecordPosition};
use ottla_state::{Brokers, Offsets};

use super::choice::Chosen;
use super::constant_changes::ConstantChanges;
use super::gaps::Gap;
use super::history::{self, Role, Undone, Write};
use super::key_ranges::KeyRanges;
use super::period::Period;
use super::records::Records;
use super::replay::{Replay, Skipped};
use super::slot::{Notes, Slot};
use super::{Undo, change_event};
use crate::forget::is_erasure;
use crate::json_memory::check_fields;
use crate::version::Version;

const MEMORY_BYTES_MAX: usize = 256 << 20;
/// The approximate memory for a key, without its bytes and its records.
const KEY_BYTES: usize = size_of::<Slot>() + 100;
/// How many records of a key's history are read to find the fields that every write changes.
const SAMPLED_RECORDS_MAX: usize = 50;

/// The keys of one pass.
#[derive(Default)]
pub(super) struct Pass {
    pub(super) slots: BTreeMap<Vec<u8>, Box<Slot>>,
    /// The first key that is left to the next pass.
    pub(super) next: Option<Vec<u8>>,
    /// In the first pass, this is the number of chosen records without a key.
    pub(super) keyless: u64,
    /// These offsets include all replayed records of the keys.
    records: Vec<Offsets>,
    size_bytes: usize,
}

impl Pass {
    fn get(&mut self, key: Option<&[u8]>) -> Option<&mut Slot> {
        let key = key.filter(|key| self.next.as_deref().is_none_or(|next| *key < next))?;
        self.slots.get_mut(key).map(Box::as_mut)
    }

    fn shrink_to(&mut self, memory_bytes: usize) {
        while self.size_bytes > memory_bytes
            && self.slots.len() > 1
            && let Some((key, slot)) = self.slots.pop_last()
        {
            self.size_bytes -= KEY_BYTES + key.len() + slot.size_bytes();
            self.next = Some(key);
        }
    }
}

/// The passes over one topic.
pub(super) struct Passes<'a> {
    pub(super) undo: &'a Undo,
    pub(super) period: &'a Period,
    pub(super) records: Records,
    pub(super) chosen: Chosen,
    /// The records whose keys are replayed: the chosen ones, and those that may hide one.
    candidates: Vec<Offsets>,
    /// The topic is known to keep the timestamps that producers set.
    pub(super) has_create_time: bool,
    /// The memory for the fields of one value.
    field_memory_bytes: usize,
    /// The second pass sets this.
    ranges: OnceCell<Option<KeyRanges>>,
    pub(super) constant_changes: RefCell<ConstantChanges>,
}

fn has(sets: &[Offsets], position: RecordPosition) -> bool {
    sets[position.partition as usize].contains(position.offset)
}

impl<'a> Passes<'a> {
    pub(super) fn new(
        undo: &'a Undo,
        period: &'a Period,
        brokers: &mut dyn Brokers,
        cluster: &mut Cluster,
        codec: &mut dyn ValueCodec,
    ) -> Outcome<Passes<'a>> {
        let timestamp_type = cluster.topic_config(&period.from.topic, "message.timestamp.type");
        let records = Records::find(brokers, period, &undo.choice.prefix)?;
        let chosen = undo
            .choice
            .among(brokers, codec, &records, period.is_open_ended)?;
        let mut candidates = chosen.certain.clone();
        for (at, candidates) in candidates.iter_mut().enumerate() {
            *candidates |= &chosen.of_unknown_writers[at];
            *candidates |= &chosen.open[at];
            let since = &records.replayed[at] - &records.initial[at];
            *candidates |= &records.losses[at].suspects(&since);
        }
        Ok(Passes {
            undo,
            period,
            records,
            chosen,
            candidates,
            has_create_time: timestamp_type.as_deref() == Some("CreateTime"),
            field_memory_bytes: brokers.memory_bytes(),
            ranges: OnceCell::new(),
            constant_changes: RefCell::default(),
        })
    }

    pub(super) fn topic(&self) -> &'a str {
        &self.period.from.topic
    }

    /// Whether every key has the records that it needs, and every write a known writer if needed.
    pub(super) fn is_exact(&self) -> bool {
        self.period.is_in_window() && self.chosen.unknown_count() == 0
    }

    /// Replays the keys from `first` on.
    pub(super) fn pass(
        &self,
        brokers: &mut dyn Brokers,
        codec: &mut dyn ValueCodec,
        first: &[u8],
    ) -> Outcome<Pass> {
        let memory_bytes = brokers.memory_bytes().min(MEMORY_BYTES_MAX);
        let Records { source, latest, .. } = &self.records;
        let mut pass = self.empty_pass(brokers, first)?;
        let candidates = self.candidates.iter().zip(&pass.records);
        let mut candidates = Vec::from_iter(candidates.map(|(all, of_range)| all & of_range));
        let pairs = candidates.iter_mut().zip(&self.chosen.open);
        pairs.for_each(|(all, open)| *all |= open);
        let sums = Rc::from(&self.undo.rules.sums[..]);
        source.keys(brokers, &candidates, |position, record| {
            let is_chosen = || has(&self.chosen.certain, position);
            pass.keyless += u64::from(record.key().is_none() && is_chosen());
            if let Some(key) = record.key()
                && key >= first
                && self.undo.choice.takes_key(key)
                && pass.next.as_deref().is_none_or(|next| key < next)
            {
                pass.slots.entry(key.to_vec()).or_insert_with(|| {
                    pass.size_bytes += KEY_BYTES + key.len();
                    Box::new(Slot {
                        replay: Replay::new(Rc::clone(&sums)),
                        ..Slot::default()
                    })
                });
                // The records take most of the memory.
                pass.shrink_to(memory_bytes / 3);
            }
        })?;
        if pass.slots.is_empty() {
            return Ok(pass);
        }
        let scattered = latest.scattered().keys_only();
        scattered.visit(brokers, |position, record| {
            if let Some(slot) = pass.get(record.key()) {
                slot.partitions.push(position.partition);
            }
        })?;
        source.keys(brokers, &self.records.undecided(), |_, record| {
            if let Some(slot) = pass.get(record.key()) {
                slot.has_undecided = true;
            }
        })?;
        source.keys(brokers, &self.chosen.open, |_, record| {
            if let Some(slot) = pass.get(record.key()) {
                slot.has_open_write = true;
            }
        })?;
        if !self.undo.rules.sums.is_empty() {
            self.find_aborted_corrections(brokers, &mut pass)?;
        }
        self.read(brokers, codec, &mut pass, memory_bytes, false)?;
        if pass.slots.values().any(|slot| slot.needs_buffer) {
            self.read(brokers, codec, &mut pass, memory_bytes, true)?;
        }
        self.read_append_times(brokers, &mut pass)?;
        pass.slots.values_mut().for_each(|slot| self.settle(slot));
        if first.is_empty() {
            self.sample_history(brokers, codec, &pass);
        }
        Ok(pass)
    }

    /// A `read_uncommitted` writer may have added to the sum in such a record.
    fn find_aborted_corrections(&self, brokers: &mut dyn Brokers, pass: &mut Pass) -> Outcome {
        let Records {
            source,
            uncommitted,
            ..
        } = &self.records;
        let mut offsets = vec![Offsets::default(); uncommitted.len()];
        source.keys(brokers, uncommitted, |position, record| {
            if pass.get(record.key()).is_some() {
                offsets[position.partition as usize].insert(position.offset);
            }
        })?;
        source.records(brokers, &offsets, |partition, record| {
            let is_correction = Undone::of_record(&record.to_owned()).is_some();
            if let Some(slot) = pass.get(record.key()).filter(|_| is_correction) {
                let offset = record.offset.0;
                slot.aborted.push(RecordPosition { partition, offset });
            }
            Ok(())
        })
    }

    fn empty_pass(&self, brokers: &mut dyn Brokers, first: &[u8]) -> Outcome<Pass> {
        if !first.is_empty() && self.ranges.get().is_none() {
            let prefix = &self.undo.choice.prefix;
            let ranges = KeyRanges::find(brokers, &self.records, &self.candidates, prefix, first)?;
            self.ranges.get_or_init(|| ranges);
        }
        let (records, next) = match self.ranges.get() {
            Some(Some(ranges)) => ranges.range_of(first),
            _ => (&self.records.replayed[..], None),
        };
        Ok(Pass {
            records: records.to_vec(),
            next,
            ..Pass::default()
        })
    }

    pub(super) fn version(&self, entry: Entry, codec: &mut dyn ValueCodec) -> Outcome<Version> {
        let mut version = Version::of(entry, self.topic(), codec)?;
        check_fields(&version, self.field_memory_bytes)?;
        change_event::unwrap(&mut version);
        Ok(version)
    }

    /// A repeated read buffers the records of the keys that need that.
    fn read(
        &self,
        brokers: &mut dyn Brokers,
        codec: &mut dyn ValueCodec,
        pass: &mut Pass,
        memory_bytes: usize,
        is_repeated: bool,
    ) -> Outcome {
        let offsets = pass.records.clone();
        let visit = |partition, record: &RecordRef<'_>| {
            let slot = pass.get(record.key());
            let is_wanted = |it: &&mut Slot| !it.is_too_large && (!is_repeated || it.needs_buffer);
            let Some(slot) = slot.filter(is_wanted) else {
                return Ok(());
            };
            let entry = Entry {
                partition,
                record: record.to_owned(),
            };
            let mut version = self.version(entry, codec)?;
            slot.copied_headers.remove_from(&mut version);
            let before = slot.size_bytes();
            if !is_repeated {
                self.note_gap(slot, &version);
            }
            if slot.partitions.is_empty() && !is_repeated {
                self.replay(slot, version);
            } else {
                slot.pass_aborted(version.position(), Undone::of(&version).is_some());
                slot.buffered_bytes += version.size_bytes();
                slot.buffered.push(version.position(), version);
            }
            let is_too_large = slot.size_bytes() - slot.replay.size_bytes() > memory_bytes;
            if is_too_large && self.undo.is_live() {
                // One busy key must not keep a live undo from the others.
                *slot = Slot {
                    is_too_large,
                    ..Slot::default()
                };
            } else if is_too_large {
                let key = quoted(record.key().unwrap_or_default());
                let what = format!("the records of key {key} do not fit in memory");
                return Err(
                    Error::new(Reason::StateRebuildFailed, ErrorKind::Other, what)
                        .hint("leave the key out with a condition such as key!=NAME"),
                );
            }
            let after = slot.size_bytes();
            pass.size_bytes = pass.size_bytes - before + after;
            pass.shrink_to(memory_bytes);
            Ok(())
        };
        self.records.source.records(brokers, &offsets, visit)
    }

    /// Notes what the key may lack before a record. The records come by partition and offset.
    fn note_gap(&self, slot: &mut Slot, version: &Version) {
        let position = version.position();
        let last = slot.last_read.replace(position);
        let previous = last.filter(|it| it.partition == position.partition);
        // The latest state does not tell of a partition in which the key has expired.
        slot.needs_buffer |= last != previous && slot.partitions.is_empty();
        slot.records = slot.records.saturating_add(1);
        if has(&self.records.initial, position) {
            slot.has_initial = true;
            return;
        }
        let losses = &self.records.losses[position.partition as usize];
        let gap = losses.before(previous.map(|it| it.offset), position.offset);
        slot.gap = slot.gap.max(gap);
        slot.has_chosen |= has(&self.chosen.certain, position);
        if has(&self.chosen.of_unknown_writers, position) && self.undo.choice.takes_kind_of(version)
        {
            slot.gap = Gap::InPeriod;
        }
    }

    fn write(&self, version: Version) -> Write {
        let is_chosen = |position| has(&self.chosen.certain, position);
        let role = match version.position() {
            position if has(&self.records.initial, position) => Role::Initial,
            _ if is_erasure(&version.entry) => Role::Other,
            position if is_chosen(position) && self.undo.choice.takes_kind_of(&version) => {
                Role::Chosen
            }
            _ => Role::Other,
        };
        Write {
            version: Rc::new(version),
            role,
        }
    }

    /// Adds the key's next record, which is in the same partition as the others.
    pub(super) fn replay(&self, slot: &mut Slot, version: Version) {
        let write = self.write(version);
        let is_chosen = write.role == Role::Chosen;
        let is_correction = Undone::of(&write.version).is_some();
        slot.pass_aborted(write.version.position(), is_correction);
        if let Some(last) = slot.replay.last.as_ref().filter(|_| !is_correction) {
            let values = [&last.json, &write.version.json];
            self.constant_changes.borrow_mut().add(values, is_chosen);
        }
        let fields = is_chosen.then(|| Vec::from_iter(&self.undo.choice.fields));
        let skipped = write.add_to(&mut slot.replay, fields.as_deref());
        self.note(&mut slot.notes, &write, skipped);
        slot.needs_buffer |= slot.notes.writes > 0 && is_correction;
    }

    fn note(&self, notes: &mut Notes, Write { version, role }: &Write, skipped: Skipped) {
        let position = version.position();
        let meets_conditions = has(&self.chosen.certain, position);
        notes.has_undecodable |= version.is_undecodable;
        notes.has_event |= version.event.is_some();
        if Undone::of_record(&version.entry.record).is_some() {
            notes.is_corrected |= notes.writes > 0;
            notes.omitted += u64::from(*role == Role::Other && meets_conditions);
        }
        notes.is_gone = version.json.is_none()
            && skipped == Skipped::Nothing
            && (notes.writes > 0 || meets_conditions && is_erasure(&version.entry));
        if *role == Role::Chosen && skipped != Skipped::Nothing {
            let place = (self.topic(), position.partition, position.offset);
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(place);
            notes.writes += 1;
            notes.writes_hash = notes.writes_hash.wrapping_add(hash);
            notes.undone.add(position);
            if self.records.latest.cut.may_have_open_transactions {
                notes.skipped.push((position, skipped));
            }
        }
    }

    fn read_append_times(&self, brokers: &mut dyn Brokers, pass: &mut Pass) -> Outcome {
        let mut offsets = vec![Offsets::default(); self.candidates.len()];
        for slot in pass.slots.values() {
            slot.buffered.add_offsets_to(&mut offsets);
        }
        let mut untimed: u64 = offsets.iter().map(Offsets::len).sum();
        (self.records.source).keys(brokers, &offsets, |position, record| {
            if let Some(slot) = pass.get(record.key()) {
                untimed -= u64::from(slot.buffered.set_time(position, record.timestamp));
            }
        })?;
        if untimed > 0 {
            return Err(compacted_meanwhile());
        }
        Ok(())
    }

    /// Replays the buffered records, and compares the key's last record with the latest state.
    fn settle(&self, slot: &mut Slot) {
        let Records { latest, losses, .. } = &self.records;
        let buffered = std::mem::take(&mut slot.buffered).into_sorted();
        let writes = Vec::from_iter(buffered.map(|it| self.write(it)));
        if !writes.is_empty() {
            let Undo { choice, rules, .. } = self.undo;
            slot.notes = Notes::default();
            slot.replay =
                history::replay(&writes, &choice.fields, &rules.sums, |write, skipped| {
                    self.note(&mut slot.notes, write, skipped)
                });
        }
        let Some(last) = &slot.replay.last else {
            return;
        };
        let RecordPosition { partition, offset } = last.position();
        if offset < self.records.log_starts[partition as usize] {
            slot.notes.is_gone = true;
            return;
        }
        // The replay ends elsewhere if a record from before the period hides all its records.
        slot.is_current = last.json.is_none() || latest.has(last.position());
        // A good deletion is final, whatever came before it.
        let may_be_chosen = has(&self.chosen.of_unknown_writers, last.position());
        if last.json.is_none() && slot.replay.ends_in_kept_record() && !may_be_chosen {
            slot.gap = Gap::None;
            return;
        }
        if last.entry.record.value.is_none() && !latest.tombstones(partition).contains(offset) {
            slot.gap = slot.gap.max(losses[partition as usize].after(offset));
        }
        // The key's earlier value may have been in another partition.
        if !slot.has_initial && losses.iter().any(|it| it.lacks_start) {
            slot.gap = slot.gap.max(Gap::OutsidePeriod);
        }
    }

    /// If too few good writes have followed the chosen ones, this looks at some earlier writes. The
    /// result is only a hint, so an error does not fail the undo.
    fn sample_history(&self, brokers: &mut dyn Brokers, codec: &mut dyn ValueCodec, pass: &Pass) {
        let mut found = self.constant_changes.borrow_mut();
        let mut slots = pass.slots.iter();
        let first = slots.find(|(_, slot)| slot.has_initial && slot.notes.writes > 0);
        let Some((key, _)) = first.filter(|_| found.lacks_good_writes()) else {
            return;
        };
        let mut sample = || -> Outcome {
            let mut entries = self.period.from.history(brokers, &[key])?.into_entries();
            let mut old = None;
            for _ in 0..SAMPLED_RECORDS_MAX {
                let Some(entry) = entries.next(brokers)? else {
                    break;
                };
                let new = self.version(entry, codec)?.json;
                found.add([&old, &new], false);
                old = new;
            }
            Ok(())
        };
        sample().ok();
    }
}

pub(super) fn compacted_meanwhile() -> Error {
    let what = "compaction or retention has removed records of the topic while they were read";
    Error::new(Reason::CutOutsideWindow, ErrorKind::NotFound, what).hint("run the undo again")
}
