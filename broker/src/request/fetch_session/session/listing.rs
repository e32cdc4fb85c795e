//! The part of a connection's implicit session that turns a full request into changes of the
//! session. It remembers the order of the latest request, in which the partitions are read and
//! answered.

use ottla_protocol::fetch_view::FetchPartition;
use ottla_protocol::fetch_writer::PartitionOffsets;
use ottla_protocol::types::Offset;
use ottla_replica::metadata::TopicKey;

use super::Session;
use crate::request::fetch_session::implicit::Listed;
use crate::request::fetch_session::{Asked, Reader, Target};

#[derive(Default)]
pub(super) struct Listing {
    /// The slots in the order of the latest request.
    slots: Vec<u32>,
    /// The place of the first of them. The others have consecutive places.
    first_place: u64,
}

impl Session {
    /// Makes the listed partitions those of the session. Returns the request's number and the
    /// partitions that it must read. Returns `None` if a partition is listed twice, after which the
    /// session is unusable.
    pub(in crate::request::fetch_session) fn begin_listed(
        &mut self,
        reader: Reader,
        topics: &[(TopicKey, &[FetchPartition])],
    ) -> Option<(u64, Vec<Target>)> {
        self.apply(Asked {
            targets: Vec::new(),
            forgotten: Vec::new(),
            reader,
        });
        let previous = self.listing.take().unwrap_or_default();
        let mut listing = Listing {
            slots: Vec::with_capacity(previous.slots.len()),
            first_place: self.places_made + 1,
        };
        // Clients repeat or rotate their list, so the next partition rarely needs a lookup.
        let mut expected = 0;
        for (topic, partitions) in topics {
            for asked in *partitions {
                let hint = previous.slots.get(expected).copied();
                let known = self.slot_of(topic, asked.partition, hint);
                let entry = known.and_then(|slot| self.entry(slot));
                if let Some(entry) = entry {
                    if entry.place >= listing.first_place {
                        return None;
                    }
                    expected = (entry.place - previous.first_place) as usize + 1;
                }
                let slot = match entry {
                    Some(entry) if entry.target.is_asked_as(asked) => entry.target.slot,
                    _ => self.put(Target::asked(topic.clone(), asked)),
                };
                let place = listing.first_place + listing.slots.len() as u64;
                self.entries[slot as usize].as_mut()?.place = place;
                self.places_made = place;
                listing.slots.push(slot);
            }
        }
        if listing.slots.len() < self.size() {
            self.forget_before(listing.first_place, &previous.slots);
        }
        self.listing = Some(listing);
        Some(self.begin_turn())
    }

    fn slot_of(&self, topic: &TopicKey, partition: i32, hint: Option<u32>) -> Option<u32> {
        let is_it = |slot: &u32| {
            let target = self.entry(*slot).map(|entry| &entry.target);
            target.is_some_and(|it| it.partition == partition && it.topic == *topic)
        };
        hint.filter(is_it)
            .or_else(|| self.slots.get(&(topic.clone(), partition)).copied())
    }

    /// Removes those of `slots` whose place is before `first_place`.
    fn forget_before(&mut self, first_place: u64, slots: &[u32]) {
        for slot in slots {
            if let Some(entry) = self.entry(*slot).filter(|it| it.place < first_place) {
                self.forget(&(entry.target.topic.clone(), entry.target.partition));
            }
        }
        let entries = &self.entries;
        self.active.retain(|slot| entries[*slot as usize].is_some());
    }

    /// Calls `visit` for each partition of the latest request, in its order. `targets` are those
    /// that the request has read.
    pub(in crate::request::fetch_session) fn for_each_listed(
        &self,
        targets: &[Target],
        mut visit: impl FnMut(&Target, Listed),
    ) {
        let place = |index: &usize| self.entry(targets[*index].slot).map(|entry| entry.place);
        let mut order = Vec::from_iter(0..targets.len());
        order.sort_unstable_by_key(place);
        let mut order = order.into_iter().peekable();
        let slots = self.listing.iter().flat_map(|listing| &listing.slots);
        for entry in slots.filter_map(|slot| self.entry(*slot)) {
            let target = &entry.target;
            let read = order.next_if(|index| targets[*index].slot == target.slot);
            let listed = match read {
                Some(index) => Listed::Read(index),
                None => Listed::Idle(PartitionOffsets {
                    high_watermark: target.told.map_or(Offset(-1), |it| it.high_watermark),
                    last_stable_offset: entry.last_stable_offset,
                    log_start_offset: target.told.map_or(Offset(-1), |it| it.log_start_offset),
                }),
            };
            visit(target, listed);
        }
    }
}
