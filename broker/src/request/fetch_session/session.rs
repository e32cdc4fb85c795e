//! One fetch session: its partitions, the state last sent for each, and which of them a request
//! must visit.
//!
//! An entry is *active* or *idle*. A request reads the active entries and nothing else. An entry
//! becomes active when the client lists it, when its partition puts it on the ready list, or when
//! the [`Reader`] changes. It becomes idle only after a response that found the reader at the end
//! of the log, so it stays active through errors, byte limits, throttles and lost requests. A
//! follower must also be in the ISR, and the partition then takes its fetch times from the
//! session's clock.
//!
//! Active entries are served in the session's order. Those that returned records move to its end,
//! so that all are served in turn even with a small response limit.
//!
//! Only the latest request takes the ready list and makes entries idle. An earlier one that is
//! still waiting is answered at once, or reads again if it is a credit of a stream. The session's
//! lock is taken before any lock of a partition.

mod cursors;
mod listing;

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::metadata::TopicKey;
use ottla_replica::partition::{FetchClock, Partition};
use ottla_replica::purgatory::{FetchWait, Ready, ReadyList};

use super::{Asked, Reader, SentState, Target, Visit};
use listing::Listing;

struct Entry {
    /// The session is registered with `target.hosted`.
    target: Target,
    /// The position in the session's order.
    place: u64,
    /// The index in `Session::active`, or `None` while the entry is idle.
    active_at: Option<u32>,
    /// Whether the partition may be using the session's clock.
    has_clock: bool,
    /// The value in the last response.
    last_stable_offset: Offset,
}

pub(super) struct Session {
    /// The session epoch that the next request must carry.
    pub(super) next_epoch: i32,
    pub(super) uses_topic_ids: bool,
    /// Whether the session is a replication stream (`broker/src/request/fetch_session/stream.rs`).
    pub(super) is_stream: bool,
    /// The reader and the number of the latest request.
    reader: Reader,
    request: u64,
    /// The entries by slot number. The numbers in `free_slots` have none.
    entries: Vec<Option<Entry>>,
    free_slots: Vec<u32>,
    slots: BTreeMap<(TopicKey, i32), u32>,
    places_made: u64,
    /// The slots of the active entries. While a request runs, they are its targets, in their order.
    active: Vec<u32>,
    ready: Arc<ReadyList>,
    /// A follower's fetch times. Dropping the clock stops it for all partitions.
    clock: Option<Arc<FetchClock>>,
    /// Set in an implicit session, whose order is that of its latest request.
    listing: Option<Listing>,
}

impl Session {
    pub(super) fn new(uses_topic_ids: bool, reader: Reader) -> Session {
        Session {
            next_epoch: 1,
            uses_topic_ids,
            is_stream: false,
            reader,
            request: 0,
            entries: Vec::new(),
            free_slots: Vec::new(),
            slots: BTreeMap::new(),
            places_made: 0,
            active: Vec::new(),
            ready: Arc::default(),
            clock: None,
            listing: None,
        }
    }

    /// Returns the number of partitions.
    pub(super) fn size(&self) -> usize {
        self.slots.len()
    }

    /// Applies a request. Returns its number and the partitions that it must read.
    pub(super) fn begin(&mut self, asked: Asked) -> (u64, Vec<Target>) {
        self.apply(asked);
        self.begin_turn()
    }

    /// Whether no other request has arrived or begun to read since the one with this number.
    pub(super) fn is_latest(&self, request: u64) -> bool {
        request == self.request
    }

    /// Makes the changes that a request asks for.
    pub(super) fn apply(&mut self, asked: Asked) {
        self.request += 1;
        self.ready.interrupt();
        let mut visits_all = !asked.reader.sees_the_same_as(&self.reader);
        if !asked.reader.is_same_kind(&self.reader) {
            self.unwatch_all();
            self.clock = None;
        }
        self.reader = asked.reader;
        for target in asked.targets {
            self.put(target);
        }
        for key in &asked.forgotten {
            self.forget(key);
        }
        if !asked.forgotten.is_empty() {
            // The next request of a stream may reuse the slots before anything is read.
            let entries = &self.entries;
            self.active.retain(|slot| entries[*slot as usize].is_some());
        }
        // The partitions that this request changes or removes have given up the clock by now.
        if let Some(follower) = self.reader.follower() {
            match &self.clock {
                Some(clock) => clock.fetched(follower.asked_at),
                None => {
                    self.clock = Some(Arc::new(FetchClock::new(follower.asked_at)));
                    let entries = self.entries.iter_mut().flatten();
                    entries.for_each(|entry| entry.has_clock = false);
                    visits_all = true;
                }
            }
        }
        if visits_all {
            for slot in 0..self.entries.len() as u32 {
                self.activate(slot);
            }
        }
    }

    /// Returns a new request number, and the partitions that this request must read.
    pub(super) fn begin_turn(&mut self) -> (u64, Vec<Target>) {
        self.request += 1;
        for ready in self.ready.take() {
            self.note_ready(ready);
        }
        (self.request, self.order_active())
    }

    fn entry(&self, slot: u32) -> Option<&Entry> {
        self.entries[slot as usize].as_ref()
    }

    /// Adds a partition at the end of the order, or updates the fetch parameters of an existing
    /// one. Returns its slot.
    fn put(&mut self, target: Target) -> u32 {
        let key = (target.topic.clone(), target.partition);
        if let Some(&slot) = self.slots.get(&key) {
            self.detach_clock(slot);
            if let Some(Entry { target: known, .. }) = &mut self.entries[slot as usize] {
                known.offset = target.offset;
                known.max_bytes = target.max_bytes;
                known.current_leader_epoch = target.current_leader_epoch;
                known.last_fetched_epoch = target.last_fetched_epoch;
                known.streamed = target.streamed;
                // The follower of a stream has ignored the responses that were under way.
                known.told = known.told.filter(|_| target.streamed.is_none());
            }
            self.activate(slot);
            return slot;
        }
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.entries.push(None);
            self.entries.len() as u32 - 1
        });
        self.places_made += 1;
        self.entries[slot as usize] = Some(Entry {
            target: Target { slot, ..target },
            place: self.places_made,
            active_at: None,
            has_clock: false,
            last_stable_offset: Offset(-1),
        });
        self.slots.insert(key, slot);
        self.activate(slot);
        slot
    }

    /// Removes a partition. The caller must remove its slot from `active`.
    fn forget(&mut self, key: &(TopicKey, i32)) {
        let Some(slot) = self.slots.remove(key) else {
            return;
        };
        self.detach_clock(slot);
        if let Some(follower) = self.reader.follower()
            && let Some(partition) = self.entry(slot).and_then(|it| it.target.hosted.as_ref())
        {
            partition.note_withdrawal(follower.id);
        }
        self.unwatch(slot);
        self.entries[slot as usize] = None;
        self.free_slots.push(slot);
    }

    fn activate(&mut self, slot: u32) {
        if let Some(entry) = &mut self.entries[slot as usize]
            && entry.active_at.is_none()
        {
            entry.active_at = Some(self.active.len() as u32);
            self.active.push(slot);
        }
    }

    fn note_ready(&mut self, ready: Ready) {
        if ready.is_dropped {
            self.watch(ready.slot);
        }
        self.activate(ready.slot);
    }

    /// Sorts the active entries by their places, and returns them.
    fn order_active(&mut self) -> Vec<Target> {
        let entries = &mut self.entries;
        let place = |slot: &u32| entries[*slot as usize].as_ref().map(|entry| entry.place);
        self.active.sort_unstable_by_key(place);
        let mut targets = Vec::with_capacity(self.active.len());
        for (at, slot) in (0u32..).zip(&self.active) {
            if let Some(entry) = &mut entries[*slot as usize] {
                entry.active_at = Some(at);
                targets.push(entry.target.clone());
            }
        }
        targets
    }

    /// See [`super::Plan::set_hosted`].
    pub(super) fn set_hosted(&mut self, request: u64, slot: u32, partition: &Arc<Partition>) {
        if request != self.request {
            return;
        }
        self.unwatch(slot);
        if let Some(entry) = &mut self.entries[slot as usize] {
            entry.target.hosted = Some(Arc::clone(partition));
        }
        self.watch(slot);
    }

    fn watch(&self, slot: u32) {
        if let Some(entry) = self.entry(slot)
            && let Some(partition) = &entry.target.hosted
        {
            partition.watch_session(self.reader.isolation, &self.ready, slot);
        }
    }

    fn unwatch(&mut self, slot: u32) {
        if let Some(entry) = &mut self.entries[slot as usize]
            && let Some(partition) = entry.target.hosted.take()
        {
            partition.unwatch_session(self.reader.isolation, &self.ready, slot);
        }
    }

    fn unwatch_all(&mut self) {
        for slot in 0..self.entries.len() as u32 {
            self.unwatch(slot);
        }
    }

    /// See [`super::Plan::take_changed`].
    pub(super) fn take_changed(
        &mut self,
        request: u64,
        targets: &mut Vec<Target>,
    ) -> Option<Vec<usize>> {
        if request != self.request {
            return None;
        }
        let mut all = self.ready.take();
        all.sort_unstable_by_key(|ready| self.entry(ready.slot).map(|entry| entry.place));
        let mut changed = Vec::new();
        for ready in all {
            let Some(entry) = self.entry(ready.slot) else {
                continue;
            };
            match entry.active_at {
                Some(at) => changed.push(at as usize),
                None => targets.push(entry.target.clone()),
            }
            self.note_ready(ready);
        }
        debug_assert_eq!(targets.len(), self.active.len());
        Some(changed)
    }

    /// See [`super::Plan::park`].
    pub(super) fn park(&self, request: u64, wait: &Arc<FetchWait>) -> Arc<ReadyList> {
        if request == self.request {
            self.ready.park(wait);
        } else {
            wait.waiter().fire();
        }
        Arc::clone(&self.ready)
    }

    /// Records what a response says about each of its targets, and makes the idle ones idle.
    pub(super) fn finish<'a>(
        &mut self,
        request: u64,
        visits: impl Iterator<Item = (&'a Target, Visit)>,
    ) {
        let is_latest = request == self.request;
        if is_latest {
            self.active.clear();
        }
        for (target, visit) in visits {
            let slot = target.slot;
            // A later request may have given the slot to another partition or listing.
            let entry = self.entries[slot as usize]
                .as_mut()
                .filter(|entry| entry.target.is_same_entry(target));
            let Some(entry) = entry else { continue };
            entry.target.told = Some(SentState::from(&visit.said));
            entry.last_stable_offset = visit.last_stable_offset;
            if visit.said.has_records && self.listing.is_none() {
                self.places_made += 1;
                entry.place = self.places_made;
            }
            if !is_latest {
                continue;
            }
            entry.active_at = None;
            let is_idle = match visit.idle_in {
                Some(leader_epoch) => self.attach_clock(slot, leader_epoch),
                None => false,
            };
            if !is_idle {
                self.detach_clock(slot);
                self.activate(slot);
            }
        }
    }

    /// Gives the clock to a partition in which a follower was found at the log end. Returns whether
    /// the entry may be idle, which a consumer's always may.
    fn attach_clock(&mut self, slot: u32, leader_epoch: LeaderEpoch) -> bool {
        let Some(follower) = self.reader.follower() else {
            return true;
        };
        let (Some(entry), Some(clock)) = (&mut self.entries[slot as usize], &self.clock) else {
            return false;
        };
        let Target { hosted, offset, .. } = &entry.target;
        let is_attached = hosted.as_ref().is_some_and(|partition| {
            partition.attach_clock(&follower, clock, leader_epoch, *offset)
        });
        entry.has_clock |= is_attached;
        is_attached
    }

    /// Makes sure that later requests do not count for the partition unless they visit it.
    fn detach_clock(&mut self, slot: u32) {
        if let Some(entry) = &mut self.entries[slot as usize]
            && std::mem::take(&mut entry.has_clock)
            && let Some(partition) = &entry.target.hosted
            && let Some(follower) = self.reader.follower()
            && let Some(clock) = &self.clock
            && partition.detach_clock(follower.id, clock).is_err()
        {
            self.clock = None;
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.unwatch_all();
    }
}
