//! A hash table of each key's last offset, in bounded memory. A key is represented by 16 bytes of a
//! keyed hash. When the table is full, the upper half of its hash range is deferred to a later
//! pass.
//!
//! It uses open addressing, like compaction's table, but grows on demand and inserts keys in
//! groups. The table is far larger than any CPU cache, and waiting for one cache miss after another
//! would take half the time of a pass.

use std::hint::black_box;

use memmap2::MmapMut;
use siphasher::sip128::SipHasher13;

/// The memory budget per key: its slot and the table's spare capacity, twice while the table is
/// rehashed.
const KEY_BYTES: usize = 80;

/// The key of the hash function. It is random, so that clients cannot construct collisions.
pub(super) type HashKey = (u64, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyHash(pub(super) u64, pub(super) u64);

impl KeyHash {
    #[inline]
    pub(super) fn of(hash_key: HashKey, key: &[u8]) -> KeyHash {
        let hash = SipHasher13::new_with_keys(hash_key.0, hash_key.1).hash(key);
        KeyHash(hash.h1, hash.h2)
    }

    pub(super) fn bytes(self) -> [u8; 16] {
        (u128::from(self.0) << 64 | u128::from(self.1)).to_be_bytes()
    }
}

/// A key's hash and its last offset. For a tombstone, the offset's bitwise complement, which is
/// negative.
pub(super) type Slot = (KeyHash, i64);

/// The offset that marks a free slot. No record has it.
const FREE: i64 = i64::MAX;

/// The initial number of slots, which fit in one memory page.
const FIRST_SLOTS: usize = 128;

/// The slot array, in huge pages where the system has them. With small pages, each probe of a large
/// table also causes a TLB miss. An all-zero slot is free, so new memory needs no initialization.
struct Slots {
    memory: MmapMut,
    len: usize,
}

impl Slots {
    fn new(len: usize) -> Slots {
        let memory = MmapMut::map_anon(len * size_of::<Slot>())
            .expect("could not allocate memory for the table of keys");
        ottla_os::prefer_huge_pages(&memory);
        Slots { memory, len }
    }

    #[inline]
    fn get(&self, at: usize) -> Slot {
        let words = &self.memory.as_chunks().0[at * 3..][..3];
        let word = |n: usize| u64::from_ne_bytes(words[n]);
        (KeyHash(word(0), word(1)), word(2) as i64 ^ FREE)
    }

    #[inline]
    fn set(&mut self, at: usize, (hash, last): Slot) {
        let words = &mut self.memory.as_chunks_mut().0[at * 3..][..3];
        words[0] = hash.0.to_ne_bytes();
        words[1] = hash.1.to_ne_bytes();
        words[2] = (last ^ FREE).to_ne_bytes();
    }

    /// Prefetches slots and their neighbours. Independent loads overlap their memory latency, and
    /// more of them overlap if the loop does nothing else.
    fn load(&self, places: impl Iterator<Item = usize>) {
        let starts: Vec<usize> = places.map(|at| at * size_of::<Slot>()).collect();
        let byte = |at: usize| self.memory.get(at).copied().unwrap_or_default();
        let both_lines = |all, start: &usize| all ^ byte(*start) ^ byte(start + 63);
        black_box(starts.iter().fold(0, both_lines));
    }

    fn taken(&self) -> impl Iterator<Item = Slot> {
        (0..self.len)
            .map(|at| self.get(at))
            .filter(|slot| slot.1 != FREE)
    }
}

pub(super) struct Table {
    /// At most two thirds of the slots are used, so every probe terminates.
    slots: Slots,
    len: usize,
    slots_max: usize,
    /// The inclusive range of hashes, by their first half, that belong to this pass.
    low: u64,
    high: u64,
}

impl Table {
    pub(super) fn new(memory_bytes: usize) -> Table {
        let slots_max = (memory_bytes / KEY_BYTES * 3 / 2).max(8);
        Table {
            slots: Slots::new(FIRST_SLOTS.min(slots_max)),
            len: 0,
            slots_max,
            low: 0,
            high: u64::MAX,
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Slot> {
        self.slots.taken()
    }

    /// Returns all entries sorted by hash. Tombstones have their plain offset.
    pub(super) fn sorted(&self) -> Vec<(KeyHash, i64)> {
        let mut all = Vec::with_capacity(self.len);
        all.extend(self.iter().map(|(hash, last)| (hash, last.max(!last))));
        all.sort_unstable_by_key(|(hash, _)| *hash);
        all
    }

    #[inline]
    pub(super) fn takes(&self, hash: KeyHash) -> bool {
        (self.low..=self.high).contains(&hash.0)
    }

    /// Returns how often the hash range of a pass has been halved.
    pub(super) fn depth(&self) -> usize {
        (self.high - self.low).leading_zeros() as usize
    }

    /// Returns the greatest [`Table::depth`] at which a hash that this pass accepted still belongs
    /// to the pass.
    pub(super) fn depth_of(&self, hash: KeyHash) -> usize {
        (hash.0 - self.low).leading_zeros() as usize
    }

    /// Inserts a group of keys. Calls `on_new` with the index in `group` of each new key.
    pub(super) fn put(&mut self, group: &[Slot], mut on_new: impl FnMut(usize)) {
        self.slots
            .load(group.iter().map(|(hash, _)| self.home(*hash)));
        for (at, slot) in group.iter().enumerate() {
            if self.insert(*slot) {
                on_new(at);
                self.make_room();
            }
        }
    }

    /// Starts the next pass. Returns false after the last one.
    pub(super) fn next_pass(&mut self) -> bool {
        let Some(low) = self.high.checked_add(1) else {
            return false;
        };
        (self.low, self.high) = (low, low.saturating_add(self.high - self.low));
        self.slots.memory.fill(0);
        self.len = 0;
        true
    }

    /// Returns a hash's first probe position. It uses the half of the hash that does not select the
    /// pass.
    #[inline]
    fn home(&self, hash: KeyHash) -> usize {
        ((u128::from(hash.1) * self.slots.len as u128) >> 64) as usize
    }

    /// Inserts or updates a key. Returns true if the key is new.
    #[inline(always)]
    fn insert(&mut self, slot: Slot) -> bool {
        if !self.takes(slot.0) {
            return false;
        }
        let mut at = self.home(slot.0);
        while self.slots.get(at).0 != slot.0 && self.slots.get(at).1 != FREE {
            at = if at + 1 == self.slots.len { 0 } else { at + 1 };
        }
        let is_new = self.slots.get(at).1 == FREE;
        self.slots.set(at, slot);
        self.len += usize::from(is_new);
        is_new
    }

    fn make_room(&mut self) {
        while self.len * 3 > self.slots.len * 2 {
            if self.slots.len == self.slots_max {
                self.high = self.low.midpoint(self.high);
            }
            let count = (self.slots.len * 4).min(self.slots_max);
            let before = std::mem::replace(&mut self.slots, Slots::new(count));
            self.len = 0;
            for slot in before.taken() {
                self.insert(slot);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_that_grows_and_overflows_tells_the_last_offset_of_each_key_once() {
        let slot = |n: i64| (KeyHash::of((1, 2), &(n % 5000).to_be_bytes()), n);
        let slots: Vec<Slot> = (0..7000).map(slot).collect();
        let (mut table, mut lasts) = (Table::new(2000 * KEY_BYTES), Vec::new());
        loop {
            slots.chunks(100).for_each(|group| table.put(group, drop));
            assert!(table.len <= 2000);
            lasts.extend(table.iter());
            if !table.next_pass() {
                break;
            }
        }
        lasts.sort_by_key(|slot| slot.1);
        assert_eq!(lasts, slots[2000..]);
    }
}
