//! One pass over the records of a period. It compares the writes of as many keys as fit in memory,
//! in the order of their bytes, and leaves the rest to the next pass.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::record::brief::quoted;
use ottla_client::value_codec::ValueCodec;
use ottla_protocol::record::RecordRef;
use ottla_state::query::PAGE_RECORDS_MAX;
use ottla_state::topic::{Entry, Pages, RecordPosition};
use ottla_state::{Brokers, Offsets};

use super::Records;
use super::tally::{Effect, Tallies, WriterIndex};
use crate::append_order::AppendOrder;
use crate::json::differences;
use crate::json_memory::field_memory_bytes;
use crate::version::Version;

const MEMORY_BYTES_MAX: usize = 512 << 20;
/// The approximate memory for a key, a buffered record and an effect, without their bytes.
const KEY_BYTES: usize = 300;
const RECORD_BYTES: usize = 128;
const EFFECT_BYTES: usize = 16;

struct Write {
    /// It is `None` for a record from before the period, and for a writer that is not listed.
    writer: Option<WriterIndex>,
    json: Option<Bytes>,
}

#[derive(Default)]
struct Slot {
    previous: Option<Bytes>,
    effects: BTreeSet<(WriterIndex, Effect)>,
    /// Set for a key that is in several partitions. Its records are compared when all are read.
    buffered: Option<AppendOrder<Write>>,
    buffered_bytes: usize,
}

impl Slot {
    fn size_bytes(&self) -> usize {
        let previous_bytes = self.previous.as_ref().map_or(0, Bytes::len);
        previous_bytes + self.buffered_bytes + EFFECT_BYTES * self.effects.len()
    }

    fn compare(&mut self, write: Write, tallies: &mut Tallies, memory_bytes: usize) {
        let previous = std::mem::replace(&mut self.previous, write.json);
        let both = [previous.as_deref(), self.previous.as_deref()];
        let Some(writer) = write.writer.filter(|_| both[0] != both[1]) else {
            return;
        };
        let mut note = |effect: Option<Effect>| {
            let effects = [Effect::Changed].into_iter().chain(effect);
            self.effects.extend(effects.map(|effect| (writer, effect)));
        };
        match both {
            [None, _] => note(Some(Effect::Added)),
            [_, None] => note(Some(Effect::Deleted)),
            _ if both
                .map(field_memory_bytes)
                .iter()
                .any(|it| *it > memory_bytes) =>
            {
                tallies.all[usize::from(writer)].has_more_fields = true;
                note(None);
            }
            _ => differences(both, &mut |path, _| note(tallies.field(writer, path))),
        }
    }
}

struct Pass<'a> {
    records: &'a Records,
    tallies: &'a mut Tallies,
    /// The memory for the keys. The comparison of two values may take as much again.
    memory_bytes: usize,
    slots: BTreeMap<Vec<u8>, Slot>,
    size_bytes: usize,
    /// The first key of this pass, and that of the next one. The first pass has no first key.
    first: Option<Vec<u8>>,
    end: Option<Vec<u8>>,
}

/// Counts the changes of the keys from `first` on, and returns the first key of the next pass. The
/// first pass also counts the writes.
pub(super) fn run(
    brokers: &mut dyn Brokers,
    codec: &mut dyn ValueCodec,
    records: &Records,
    tallies: &mut Tallies,
    first: Option<Vec<u8>>,
) -> Outcome<Option<Vec<u8>>> {
    let mut pass = Pass {
        records,
        tallies,
        memory_bytes: brokers.memory_bytes().min(MEMORY_BYTES_MAX) / 2,
        slots: BTreeMap::new(),
        size_bytes: 0,
        first,
        end: None,
    };
    let scattered = records.last.scattered().keys_only();
    scattered.visit(brokers, |_, record| {
        if let Some(key) = record.key().filter(|key| pass.has(key)) {
            pass.add_slot(key).buffered.get_or_insert_default();
            pass.shrink();
        }
    })?;
    for (partition, replayed) in records.replayed.iter().enumerate() {
        let mut next = 0;
        loop {
            let some = Offsets::ascending(replayed.iter_from(next).take(PAGE_RECORDS_MAX));
            let Some(last) = some.last() else { break };
            next = last + 1;
            pass.read(brokers, codec, partition, some)?;
        }
    }
    pass.finish(brokers)
}

impl Pass<'_> {
    fn has(&self, key: &[u8]) -> bool {
        self.first.as_deref() <= Some(key) && self.end.as_deref().is_none_or(|end| key < end)
    }

    fn add_slot(&mut self, key: &[u8]) -> &mut Slot {
        self.slots.entry(key.to_vec()).or_insert_with(|| {
            self.size_bytes += KEY_BYTES + key.len();
            Slot::default()
        })
    }

    fn shrink(&mut self) {
        while self.size_bytes > self.memory_bytes
            && self.slots.len() > 1
            && let Some((key, slot)) = self.slots.pop_last()
        {
            self.size_bytes -= KEY_BYTES + key.len() + slot.size_bytes();
            self.end = Some(key);
        }
    }

    /// Reads some of the records of a partition, with their writers.
    fn read(
        &mut self,
        brokers: &mut dyn Brokers,
        codec: &mut dyn ValueCodec,
        partition: usize,
        some: Offsets,
    ) -> Outcome {
        let records = self.records;
        let cut = &records.last.cut;
        let writes = &records.writes[partition];
        let mut offsets = vec![Offsets::default(); partition + 1];
        offsets[partition] = &some & writes;
        // The writers, by the end offsets of their batches.
        let mut writers = BTreeMap::new();
        if records.has_writers {
            cut.origins(brokers, &offsets, |_, origin| {
                writers.insert(origin.offsets.end, self.tallies.index_of(origin.writer));
            })?;
        } else if !offsets[partition].is_empty() {
            writers.insert(i64::MAX, self.tallies.index_of(None));
        }
        offsets[partition] = some;
        let mut pages = Pages::of(cut, &offsets);
        while let Some(page) = pages.next(brokers)? {
            page.each(|record| {
                let offset = record.offset.0;
                let position = RecordPosition {
                    partition: page.partition,
                    offset,
                };
                let mut writer = None;
                if writes.contains(offset) {
                    writer = writers.range(offset + 1..).next().and_then(|(_, it)| *it);
                    if self.first.is_none() {
                        self.tallies.count_write(writer, position);
                    }
                }
                self.add(codec, position, record, writer)
            })?;
        }
        Ok(())
    }

    fn add(
        &mut self,
        codec: &mut dyn ValueCodec,
        position: RecordPosition,
        record: &RecordRef<'_>,
        writer: Option<WriterIndex>,
    ) -> Outcome {
        let Some(key) = record.key().filter(|key| self.has(key)) else {
            return Ok(());
        };
        let entry = Entry {
            partition: position.partition,
            record: record.to_owned(),
        };
        let json = Version::of(entry, &self.records.last.cut.topic, codec)?.json;
        // The copy does not keep the whole record in memory.
        let json = json.as_deref().map(Bytes::copy_from_slice);
        let write = Write { writer, json };
        let mut slot = std::mem::take(self.add_slot(key));
        self.size_bytes -= slot.size_bytes();
        if let Some(buffered) = &mut slot.buffered {
            slot.buffered_bytes += RECORD_BYTES + write.json.as_ref().map_or(0, Bytes::len);
            buffered.push(position, write);
        } else {
            slot.compare(write, self.tallies, self.memory_bytes);
            // No later record is compared with the last one.
            slot.previous.take_if(|_| self.records.last.has(position));
        }
        if slot.buffered_bytes > self.memory_bytes {
            let what = format!("the records of key {} do not fit in memory", quoted(key));
            return Err(
                Error::new(Reason::KeyTooLarge, ErrorKind::InvalidInput, what)
                    .why("the key is in several partitions, so its records must be sorted")
                    .hint("choose a shorter period"),
            );
        }
        self.size_bytes += slot.size_bytes();
        *self.add_slot(key) = slot;
        self.shrink();
        Ok(())
    }

    /// Compares the buffered records in the order of their appends, and counts all keys.
    fn finish(mut self, brokers: &mut dyn Brokers) -> Outcome<Option<Vec<u8>>> {
        let mut offsets = vec![Offsets::default(); self.records.replayed.len()];
        for buffered in self.slots.values().flat_map(|slot| &slot.buffered) {
            buffered.add_offsets_to(&mut offsets);
        }
        let keys = Pages::of(&self.records.last.cut, &offsets).keys_only();
        keys.visit(brokers, |position, record| {
            let slot = record.key().and_then(|key| self.slots.get_mut(key));
            if let Some(buffered) = slot.and_then(|slot| slot.buffered.as_mut()) {
                buffered.set_time(position, record.timestamp);
            }
        })?;
        for mut slot in self.slots.into_values() {
            for write in slot.buffered.take().unwrap_or_default().into_sorted() {
                slot.compare(write, self.tallies, self.memory_bytes);
            }
            for (writer, effect) in slot.effects {
                self.tallies.count_key(writer, effect);
            }
        }
        Ok(self.end)
    }
}
