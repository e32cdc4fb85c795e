//! Plans the keys of the chosen writes in the order of their bytes. Each pass over the records
//! replays as many of the next keys as fit in memory.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::record::brief::quoted;
use ottla_client::value_codec::ValueCodec;
use ottla_state::topic::{Entry, Pages, RecordPosition};
use ottla_state::{Brokers, Offsets};

use super::choice::Choice;
use super::history::{self, CopiedHeaders, Role, UNDONE_HEADER, Undone, Write};
use super::key_ranges::KeyRanges;
use super::merge::Side;
use super::period::Records;
use super::replay::{Correction, Replay, Skipped};
use crate::append_order::AppendOrder;
use crate::forget::is_erasure;
use crate::version::Version;

const MEMORY_BYTES_MAX: usize = 256 << 20;
/// The approximate memory for a key, without its bytes and its records.
const KEY_BYTES: usize = 400;

/// The plan for one key.
pub(super) struct KeyPlan {
    pub(super) key: Vec<u8>,
    /// The key as JSON, if it has a schema.
    pub(super) decoded_key: Option<String>,
    /// Consumers read partitions in any order, so each one that has the key gets the record.
    pub(super) partitions: Vec<i32>,
    pub(super) correction: Correction,
    pub(super) notes: Notes,
}

/// What a replay has met among the records of a key.
#[derive(Default)]
pub(super) struct Notes {
    /// The number of chosen writes.
    pub(super) writes: u64,
    /// The chosen writes, if the topic has transactions.
    pub(super) skipped: Vec<(RecordPosition, Skipped)>,
    pub(super) has_undecided: bool,
    pub(super) has_undecodable: bool,
    /// A later write has deleted the key, or retention has.
    pub(super) is_gone: bool,
    /// A correction follows a chosen write.
    pub(super) is_corrected: bool,
    /// The number of corrections that meet the conditions, but are not chosen. An exact copy of a
    /// correction from before the period cannot be told from these.
    pub(super) omitted: u64,
    undone: Undone,
}

#[derive(Default)]
struct Slot {
    replay: Replay,
    notes: Notes,
    /// Set for a key that is in several partitions.
    partitions: Vec<i32>,
    /// An earlier undo has written the key since its first chosen write.
    has_correction: bool,
    /// The records of either kind of key. They are replayed when all are read.
    buffered: AppendOrder<Version>,
    buffered_bytes: usize,
    copied_headers: CopiedHeaders,
}

impl Slot {
    fn size_bytes(&self) -> usize {
        self.replay.size_bytes()
            + self.buffered_bytes
            + size_of_val(&self.notes.skipped[..])
            + self.notes.undone.size_bytes()
    }
}

/// The keys of one pass.
#[derive(Default)]
struct Slots {
    by_key: BTreeMap<Vec<u8>, Box<Slot>>,
    /// These offsets include all replayed records of the keys.
    records: Vec<Offsets>,
    size_bytes: usize,
    /// The first key that is left to the next pass.
    end: Option<Vec<u8>>,
}

impl Slots {
    fn get(&mut self, key: Option<&[u8]>) -> Option<&mut Slot> {
        let key = key.filter(|key| self.end.as_deref().is_none_or(|end| *key < end))?;
        self.by_key.get_mut(key).map(Box::as_mut)
    }

    fn shrink_to(&mut self, memory_bytes: usize) {
        while self.size_bytes > memory_bytes
            && self.by_key.len() > 1
            && let Some((key, slot)) = self.by_key.pop_last()
        {
            self.size_bytes -= KEY_BYTES + key.len() + slot.size_bytes();
            self.end = Some(key);
        }
    }
}

pub(super) struct Passes<'a> {
    pub(super) records: &'a Records,
    pub(super) chosen: Vec<Offsets>,
    pub(super) choice: &'a Choice,
    pub(super) side: Side,
    /// The topic is known to keep the timestamps that producers set.
    pub(super) has_create_time: bool,
    /// The second pass sets this.
    pub(super) ranges: OnceCell<Option<KeyRanges>>,
}

pub(super) struct Pass {
    pub(super) plans: Vec<KeyPlan>,
    /// The first key of the next pass.
    pub(super) next: Option<Vec<u8>>,
    /// In the first pass, this is the number of chosen records without a key.
    pub(super) keyless: u64,
}

fn has(sets: &[Offsets], position: RecordPosition) -> bool {
    sets[position.partition as usize].contains(position.offset)
}

impl Passes<'_> {
    /// Plans the keys from `first` on.
    pub(super) fn pass(
        &self,
        brokers: &mut dyn Brokers,
        codec: &mut dyn ValueCodec,
        first: &[u8],
    ) -> Outcome<Pass> {
        let memory_bytes = brokers.memory_bytes().min(MEMORY_BYTES_MAX);
        let latest = &self.records.latest;
        let keys_of = |offsets: &[Offsets]| Pages::of(&latest.cut, offsets).keys_only();
        let mut slots = self.empty_slots(brokers, first)?;
        let chosen = self.chosen.iter().zip(&slots.records);
        let chosen = Vec::from_iter(chosen.map(|(chosen, of_range)| chosen & of_range));
        let mut keyless = 0;
        keys_of(&chosen).visit(brokers, |_, record| {
            keyless += u64::from(record.key().is_none());
            if let Some(key) = record.key()
                && key >= first
                && key.starts_with(&self.choice.prefix)
                && slots.end.as_deref().is_none_or(|end| key < end)
            {
                slots.by_key.entry(key.to_vec()).or_insert_with(|| {
                    slots.size_bytes += KEY_BYTES + key.len();
                    Box::default()
                });
                // The records take most of the memory.
                slots.shrink_to(memory_bytes / 3);
            }
        })?;
        if !slots.by_key.is_empty() {
            latest
                .scattered()
                .keys_only()
                .visit(brokers, |position, record| {
                    if let Some(slot) = slots.get(record.key()) {
                        slot.partitions.push(position.partition);
                    }
                })?;
            keys_of(&self.records.undecided()).visit(brokers, |_, record| {
                if let Some(slot) = slots.get(record.key()) {
                    slot.notes.has_undecided = true;
                }
            })?;
            self.read(brokers, codec, &mut slots, memory_bytes, false)?;
            if slots.by_key.values().any(|slot| slot.has_correction) {
                self.read(brokers, codec, &mut slots, memory_bytes, true)?;
            }
            self.read_append_times(brokers, &mut slots)?;
        }
        let plans = slots
            .by_key
            .into_iter()
            .map(|(key, slot)| self.plan(key, *slot, codec));
        Ok(Pass {
            plans: plans.collect(),
            next: slots.end,
            keyless,
        })
    }

    fn empty_slots(&self, brokers: &mut dyn Brokers, first: &[u8]) -> Outcome<Slots> {
        if !first.is_empty() && self.ranges.get().is_none() {
            let prefix = &self.choice.prefix;
            let ranges = KeyRanges::find(brokers, self.records, &self.chosen, prefix, first)?;
            self.ranges.get_or_init(|| ranges);
        }
        let (records, end) = match self.ranges.get() {
            Some(Some(ranges)) => ranges.range_of(first),
            _ => (&self.records.replayed[..], None),
        };
        Ok(Slots {
            records: records.to_vec(),
            end,
            ..Slots::default()
        })
    }

    /// A repeated read buffers the records of the keys that have a correction.
    fn read(
        &self,
        brokers: &mut dyn Brokers,
        codec: &mut dyn ValueCodec,
        slots: &mut Slots,
        memory_bytes: usize,
        is_repeated: bool,
    ) -> Outcome {
        let cut = &self.records.latest.cut;
        let mut pages = Pages::of(cut, &slots.records);
        while let Some(page) = pages.next(brokers)? {
            page.each(|record| {
                let slot = slots.get(record.key());
                let Some(slot) = slot.filter(|it| !is_repeated || it.has_correction) else {
                    return Ok(());
                };
                let entry = Entry {
                    partition: page.partition,
                    record: record.to_owned(),
                };
                let mut version = Version::of(entry, &cut.topic, codec)?;
                slot.copied_headers.remove_from(&mut version);
                let before = slot.size_bytes();
                if slot.partitions.is_empty() && !is_repeated {
                    self.replay(slot, version);
                } else {
                    slot.buffered_bytes += version.size_bytes();
                    slot.buffered.push(version.position(), version);
                }
                let after = slot.size_bytes();
                if after - slot.replay.size_bytes() > memory_bytes {
                    let key = quoted(record.key().unwrap_or_default());
                    let what = format!("the records of key {key} do not fit in memory");
                    return Err(
                        Error::new(Reason::StateRebuildFailed, ErrorKind::Other, what)
                            .hint("leave the key out with a condition such as key!=NAME"),
                    );
                }
                slots.size_bytes = slots.size_bytes - before + after;
                slots.shrink_to(memory_bytes);
                Ok(())
            })?;
        }
        Ok(())
    }

    fn write(&self, version: Version) -> Write {
        let role = match version.position() {
            position if has(&self.records.initial, position) => Role::Initial,
            _ if is_erasure(&version.entry) => Role::Other,
            position if has(&self.chosen, position) && self.choice.takes_kind_of(&version) => {
                Role::Chosen
            }
            _ => Role::Other,
        };
        Write {
            version: Rc::new(version),
            role,
        }
    }

    fn replay(&self, slot: &mut Slot, version: Version) {
        let write = self.write(version);
        let fields = (write.role == Role::Chosen).then(|| Vec::from_iter(&self.choice.fields));
        let skipped = write.add_to(&mut slot.replay, fields.as_deref());
        self.note(&mut slot.notes, &write, skipped);
        slot.has_correction |= slot.notes.writes > 0 && Undone::of(&write.version).is_some();
    }

    fn note(&self, notes: &mut Notes, Write { version, role }: &Write, skipped: Skipped) {
        notes.has_undecodable |= version.is_undecodable;
        if Undone::of_record(&version.entry.record).is_some() {
            notes.is_corrected |= notes.writes > 0;
            notes.omitted +=
                u64::from(*role == Role::Other && has(&self.chosen, version.position()));
        }
        notes.is_gone = version.json.is_none()
            && skipped == Skipped::Nothing
            && (notes.writes > 0
                || has(&self.chosen, version.position()) && is_erasure(&version.entry));
        if *role == Role::Chosen && skipped != Skipped::Nothing {
            notes.writes += 1;
            notes.undone.add(version.position());
            if self.records.latest.cut.may_have_open_transactions {
                notes.skipped.push((version.position(), skipped));
            }
        }
    }

    fn read_append_times(&self, brokers: &mut dyn Brokers, slots: &mut Slots) -> Outcome {
        let mut offsets = vec![Offsets::default(); self.chosen.len()];
        for slot in slots.by_key.values() {
            slot.buffered.add_offsets_to(&mut offsets);
        }
        let mut untimed: u64 = offsets.iter().map(Offsets::len).sum();
        let keys = Pages::of(&self.records.latest.cut, &offsets).keys_only();
        keys.visit(brokers, |position, record| {
            if let Some(slot) = slots.get(record.key()) {
                untimed -= u64::from(slot.buffered.set_time(position, record.timestamp));
            }
        })?;
        if untimed > 0 {
            let what = "compaction has removed records of the period while they were read";
            return Err(Error::new(
                Reason::CutOutsideWindow,
                ErrorKind::NotFound,
                what,
            ));
        }
        Ok(())
    }

    fn plan(&self, key: Vec<u8>, mut slot: Slot, codec: &mut dyn ValueCodec) -> KeyPlan {
        let fields = &self.choice.fields;
        let writes = Vec::from_iter(slot.buffered.into_sorted().map(|it| self.write(it)));
        if !writes.is_empty() {
            slot.notes = Notes {
                has_undecided: slot.notes.has_undecided,
                ..Notes::default()
            };
            slot.replay = history::replay(&writes, fields, |write, skipped| {
                self.note(&mut slot.notes, write, skipped)
            });
        }
        let mut plan = KeyPlan {
            key,
            decoded_key: None,
            partitions: slot.partitions,
            correction: Correction::default(),
            notes: slot.notes,
        };
        let latest = &self.records.latest;
        // The replay ends elsewhere if a record from before the period hides all its records.
        let last = slot.replay.last.as_ref();
        let Some(last) = last.filter(|it| it.json.is_none() || latest.has(it.position())) else {
            return plan;
        };
        let RecordPosition { partition, offset } = last.position();
        if offset < self.records.log_starts[partition as usize] {
            plan.notes.is_gone = true;
            return plan;
        }
        if plan.partitions.is_empty() {
            plan.partitions.push(partition);
        }
        let topic = &latest.cut.topic;
        plan.correction = slot.replay.finish(self.side, fields, topic, codec);
        let mut undone = std::mem::take(&mut plan.notes.undone);
        if let Some(Ok(record)) = &mut plan.correction.record {
            // With its old timestamp, retention could delete the record immediately.
            record.timestamp_ms = ottla_platform::wall_ms();
            undone.set_time(record.timestamp_ms, self.has_create_time);
            let crc = history::checksum(&record.key, &record.value, &record.headers);
            record
                .headers
                .retain(|(name, _)| name != UNDONE_HEADER.as_bytes());
            record
                .headers
                .push((UNDONE_HEADER.into(), Some(undone.into_json(fields, crc))));
        }
        let mut only_key = last.entry.clone();
        only_key.record.value = None;
        plan.decoded_key = codec.decoded(topic, &only_key).key.map(|json| json.text);
        plan
    }
}
