//! The last offset of each key, in bounded memory: a key is 16 bytes of a keyed hash. When the
//! table is full, the upper half of its hashes is left to a later pass.
//!
//! Open addressing, as in compaction. This table grows, and takes keys in groups: it is far larger
//! than any cache, and waiting for one slot after the other would be half the time of a pass.

use std::hint::black_box;

use memmap2::{Advice, MmapMut};
use siphasher::sip128::SipHasher13;

/// What a key may cost: its slot in a table with room to spare, and again while that is rebuilt.
const KEY_BYTES: usize = 80;

/// Random, so that nobody can make two keys meet.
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

/// A key and its last offset; of a tombstone the complement, which is negative.
pub(super) type Slot = (KeyHash, i64);

/// No record has this offset.
const FREE: i64 = i64::MAX;

/// They fit one page of memory.
const FIRST_SLOTS: usize = 128;

/// Slots in huge pages, where the system has them: with small ones, each probe of a large table
/// also waits for the page tables. Zeros are a free slot, so new memory needs no filling.
struct Slots {
    memory: MmapMut,
    len: usize,
}

impl Slots {
    fn new(len: usize) -> Slots {
        let memory =
            MmapMut::map_anon(len * size_of::<Slot>()).expect("memory for a table of keys");
        let _ = memory.advise(Advice::HugePage);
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

    /// Brings slots and their neighbours into the cache. Loads that do not depend on each other
    /// wait for the memory together: the more of them, the less else stands in their loop.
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
    /// At most two in three are taken, so a probe ends.
    slots: Slots,
    len: usize,
    slots_max: usize,
    /// Which first halves of hashes belong to this pass, both included.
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

    /// With plain offsets for tombstones, too.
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

    /// How often the hashes of a pass were halved.
    pub(super) fn depth(&self) -> usize {
        (self.high - self.low).leading_zeros() as usize
    }

    /// The greatest [`Table::depth`] at which a hash that this pass took still belongs to it.
    pub(super) fn depth_of(&self, hash: KeyHash) -> usize {
        (hash.0 - self.low).leading_zeros() as usize
    }

    /// `on_new` hears the places in the group of keys that were not known.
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

    /// False after the last one.
    pub(super) fn next_pass(&mut self) -> bool {
        let Some(low) = self.high.checked_add(1) else {
            return false;
        };
        (self.low, self.high) = (low, low.saturating_add(self.high - self.low));
        self.slots.memory.fill(0);
        self.len = 0;
        true
    }

    /// By the half that does not choose the pass.
    #[inline]
    fn home(&self, hash: KeyHash) -> usize {
        ((u128::from(hash.1) * self.slots.len as u128) >> 64) as usize
    }

    /// True for a new key.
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
