//! Folds the keys of a state in the state's order. Each pass over the events folds as many of the
//! next keys as fit in memory.

use std::collections::HashMap;

use bytes::Bytes;
use ottla_protocol::record::RecordRef;
use ottla_state::topic::{Entry, Pages, RecordPosition, State};
use ottla_state::{Brokers, Offsets, StateError};

use super::fold::{Fold, Total, without_value};
use super::values::Decode;
use super::{failed, fold_history};
use crate::append_order::AppendOrder;

/// The approximate memory for a key, and for a buffered event, without their bytes.
const KEY_BYTES: usize = 512;
const EVENT_BYTES: usize = 256;

pub(super) struct Groups {
    fold: Fold,
    state: State,
    /// The committed records, by partition.
    events: Vec<Offsets>,
    memory_bytes: usize,
    /// The last record of the last key that has been folded.
    after: Option<RecordPosition>,
    /// The number of keys with which the next pass begins. It follows the number that fitted.
    keys_max: usize,
}

struct Slot {
    /// The key's record in the state, without its value.
    last: Entry,
    total: Total,
    /// For a key in several partitions: its events with their append times. They can be folded
    /// only when all have been read.
    buffered: Option<AppendOrder<Entry>>,
    size_bytes: usize,
}

/// The keys of one pass.
#[derive(Default)]
struct Group {
    slots: Vec<Slot>,
    by_key: HashMap<Bytes, usize>,
    size_bytes: usize,
}

fn position(entry: &Entry) -> RecordPosition {
    RecordPosition {
        partition: entry.partition,
        offset: entry.record.offset.0,
    }
}

impl Group {
    fn slot(&mut self, record: &RecordRef<'_>) -> Option<&mut Slot> {
        let at = *self.by_key.get(record.key()?)?;
        self.slots.get_mut(at)
    }

    fn add_key(&mut self, last: &Entry) {
        let last = without_value(last);
        let key = last.record.key.clone().unwrap_or_default();
        let size_bytes = KEY_BYTES + key.len();
        self.size_bytes += size_bytes;
        self.by_key.insert(key, self.slots.len());
        self.slots.push(Slot {
            last,
            total: Total::default(),
            buffered: None,
            size_bytes,
        });
    }

    fn add_event(
        &mut self,
        partition: i32,
        record: &RecordRef<'_>,
        fold: &Fold,
        decode: &mut Decode,
    ) {
        let Some(slot) = self.slot(record) else {
            return;
        };
        let event = Entry {
            partition,
            record: record.to_owned(),
        };
        let before = slot.size_bytes;
        if let Some(events) = &mut slot.buffered {
            events.push(position(&event), event);
            slot.size_bytes += EVENT_BYTES + record.size_bytes();
        } else {
            slot.size_bytes -= slot.total.size_bytes();
            slot.total.add(fold, &event, decode);
            slot.size_bytes += slot.total.size_bytes();
        }
        let after = slot.size_bytes;
        self.size_bytes = self.size_bytes - before + after;
    }

    /// Leaves the last keys to a later pass until the others fit. The first key always stays.
    fn shrink_to(&mut self, memory_bytes: usize) {
        while self.size_bytes > memory_bytes
            && self.slots.len() > 1
            && let Some(slot) = self.slots.pop()
        {
            self.size_bytes -= slot.size_bytes;
            self.by_key
                .remove(&slot.last.record.key.unwrap_or_default());
        }
    }

    fn has_buffers(&self) -> bool {
        self.slots.iter().any(|slot| slot.buffered.is_some())
    }
}

impl Groups {
    pub(super) fn new(fold: Fold, state: State, events: Vec<Offsets>, memory_bytes: usize) -> Self {
        Groups {
            fold,
            state,
            events,
            memory_bytes,
            after: None,
            keys_max: memory_bytes / KEY_BYTES + 1,
        }
    }

    /// Returns the folded records of the next keys, or `None` after the last key.
    pub(super) fn next(
        &mut self,
        brokers: &mut dyn Brokers,
        decode: &mut Decode,
    ) -> Result<Option<Vec<Entry>>, StateError> {
        let mut group = self.next_keys(brokers)?;
        if group.slots.is_empty() {
            return Ok(None);
        }
        let scattered = self.state.scattered().keys_only();
        scattered.visit(brokers, |_, record| {
            if let Some(slot) = group.slot(record) {
                slot.buffered = Some(AppendOrder::default());
            }
        })?;
        let mut pages = Pages::of(&self.state.cut, &self.events_of(&group));
        while let Some(page) = pages.next(brokers)? {
            page.each(|record| {
                group.add_event(page.partition, record, &self.fold, decode);
                group.shrink_to(self.memory_bytes);
                Ok::<_, StateError>(())
            })?;
            if group.size_bytes > self.memory_bytes && group.has_buffers() {
                // The events of a single key do not fit. Its history needs much less memory.
                let last = group.slots.remove(0).last;
                self.after = Some(position(&last));
                let key = last.record.key.unwrap_or_default();
                let history = self.state.cut.history(brokers, &[&key])?;
                let entry = fold_history(brokers, history, &self.fold, decode)?;
                return Ok(Some(Vec::from_iter(entry)));
            }
        }
        self.read_append_times(brokers, &mut group)?;
        self.after = group.slots.last().map(|slot| position(&slot.last));
        self.keys_max = 2 * group.slots.len();
        let mut entries = Vec::with_capacity(group.slots.len());
        for mut slot in group.slots {
            for event in slot.buffered.unwrap_or_default().into_sorted() {
                slot.total.add(&self.fold, &event, decode);
            }
            entries.extend(slot.total.into_entry(&slot.last).map_err(failed)?);
        }
        Ok(Some(entries))
    }

    fn next_keys(&self, brokers: &mut dyn Brokers) -> Result<Group, StateError> {
        let (page, _) = self.state.page(self.after, self.keys_max as u64);
        let mut lasts = page.records().entries();
        let mut group = Group::default();
        while (group.slots.is_empty() || group.size_bytes < self.memory_bytes)
            && let Some(last) = lasts.next(brokers)?
        {
            group.add_key(&last);
        }
        group.shrink_to(self.memory_bytes);
        Ok(group)
    }

    /// Returns the records that may be events of the group's keys.
    fn events_of(&self, group: &Group) -> Vec<Offsets> {
        let mut lasts = vec![Offsets::default(); self.events.len()];
        for place in group.slots.iter().map(|slot| position(&slot.last)) {
            lasts[place.partition as usize].insert(place.offset);
        }
        let is_anywhere = group.has_buffers();
        let of_partition = |(partition, (all, lasts)): (i32, (&Offsets, Offsets))| {
            let events = all - &(self.state.offsets(partition) - &lasts);
            if is_anywhere {
                return events;
            }
            let later = events.clone().from(lasts.last().map_or(0, |last| last + 1));
            &events - &later
        };
        let partitions = (0..).zip(self.events.iter().zip(lasts));
        partitions.map(of_partition).collect()
    }

    fn read_append_times(
        &self,
        brokers: &mut dyn Brokers,
        group: &mut Group,
    ) -> Result<(), StateError> {
        let mut offsets = vec![Offsets::default(); self.events.len()];
        let buffers = group.slots.iter().flat_map(|slot| &slot.buffered);
        buffers.for_each(|events| events.add_offsets_to(&mut offsets));
        let mut untimed: u64 = offsets.iter().map(Offsets::len).sum();
        let keys = Pages::of(&self.state.cut, &offsets).keys_only();
        keys.visit(brokers, |place, record| {
            if let Some(events) = group.slot(record).and_then(|slot| slot.buffered.as_mut()) {
                untimed -= u64::from(events.set_time(place, record.timestamp));
            }
        })?;
        if untimed > 0 {
            let why = "compaction removed events while they were being read".to_owned();
            return Err(super::events_removed(&self.state.cut, why));
        }
        Ok(())
    }
}
