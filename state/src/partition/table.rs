//! The last offset of each key, in bounded memory: a key is 16 bytes of a keyed hash. When the
//! table is full, the upper half of its hashes is left to a later pass.
//!
//! Open addressing, as in compaction. This table grows, and takes keys in groups: it is far larger
//! than any cache, and waiting for one slot after the other would be half the time of a pass.

use std::hint::black_box;

use siphasher::sip128::SipHasher13;

/// What a key may cost: its slot in a table with room to spare, and again while that is rebuilt.
const KEY_BYTES: usize = 80;

/// Random, so that nobody can make two keys meet.
pub(super) type HashKey = (u64, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyHash(pub(super) u64, pub(super) u64);

impl KeyHash {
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

pub(super) struct Table {
    /// At most two in three are taken, so a probe ends.
    slots: Vec<Slot>,
    len: usize,
    slots_max: usize,
    /// Which first halves of hashes belong to this pass, both included.
    low: u64,
    high: u64,
}

impl Table {
    pub(super) fn new(memory_bytes: usize) -> Table {
        Table {
            slots: vec![(KeyHash(0, 0), FREE); 8],
            len: 0,
            slots_max: (memory_bytes / KEY_BYTES * 3 / 2).max(8),
            low: 0,
            high: u64::MAX,
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Slot> {
        self.slots.iter().copied().filter(|slot| slot.1 != FREE)
    }

    /// With plain offsets for tombstones, too.
    pub(super) fn sorted(&self) -> Vec<(KeyHash, i64)> {
        let mut all = Vec::with_capacity(self.len);
        all.extend(self.iter().map(|(hash, last)| (hash, last.max(!last))));
        all.sort_unstable_by_key(|(hash, _)| *hash);
        all
    }

    pub(super) fn takes(&self, hash: KeyHash) -> bool {
        (self.low..=self.high).contains(&hash.0)
    }

    /// `on_new` hears the places in the group of keys that were not known.
    pub(super) fn put(&mut self, group: &[Slot], mut on_new: impl FnMut(usize)) {
        // Loads that do not depend on each other wait for the memory together.
        let mut loaded = 0;
        for (hash, _) in group {
            let at = self.home(*hash);
            loaded ^= self.slots[at].0.0 ^ self.slots.get(at + 2).map_or(0, |next| next.1 as u64);
        }
        black_box(loaded);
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
        self.slots.iter_mut().for_each(|slot| slot.1 = FREE);
        self.len = 0;
        true
    }

    /// By the half that does not choose the pass.
    fn home(&self, hash: KeyHash) -> usize {
        ((u128::from(hash.1) * self.slots.len() as u128) >> 64) as usize
    }

    /// True for a new key.
    #[inline]
    fn insert(&mut self, slot: Slot) -> bool {
        if !self.takes(slot.0) {
            return false;
        }
        let mut at = self.home(slot.0);
        while self.slots[at].0 != slot.0 && self.slots[at].1 != FREE {
            at = if at + 1 == self.slots.len() {
                0
            } else {
                at + 1
            };
        }
        let is_new = std::mem::replace(&mut self.slots[at], slot).1 == FREE;
        self.len += usize::from(is_new);
        is_new
    }

    fn make_room(&mut self) {
        while self.len * 3 > self.slots.len() * 2 {
            if self.slots.len() == self.slots_max {
                self.high = self.low.midpoint(self.high);
            }
            let count = (self.slots.len() * 4).min(self.slots_max);
            let before = std::mem::replace(&mut self.slots, vec![(KeyHash(0, 0), FREE); count]);
            self.len = 0;
            for slot in before.into_iter().filter(|slot| slot.1 != FREE) {
                self.insert(slot);
            }
        }
    }
}
