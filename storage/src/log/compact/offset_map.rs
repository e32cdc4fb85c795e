//! The offset map: each key's last offset, in a fixed-size table with 24 bytes per key regardless
//! of its length.
//!
//! Keys are identified by a keyed 128-bit hash. Collisions cannot be forced without the round's
//! hash key, and among a billion keys one occurs by chance once in 10^20 rounds. The table uses
//! open addressing with linear probing, and entries are never removed. Invariant: it holds at most
//! `capacity` keys, so every probe terminates.
//!
//! A bitmap of at most a sixteenth of the table's memory marks each dirty offset that a later
//! record supersedes. For those offsets the rewrite pass needs neither a hash nor a table lookup.

use std::hash::Hasher;

use ottla_protocol::types::Offset;
use siphasher::sip128::{Hasher128, SipHasher13};

/// The hash of a key, valid only for this table.
pub(crate) type KeyHash = [u64; 2];

/// The two halves of the hash, and the offset plus one. All zeroes marks a free slot.
type Slot = [u64; 3];

/// The memory that one key takes in the table.
const SLOT_BYTES: usize = size_of::<Slot>();

pub(crate) struct OffsetMap {
    slots: Vec<Slot>,
    key: (u64, u64),
    len: usize,
    capacity: usize,
    first_dirty: Offset,
    superseded: Vec<u8>,
}

impl OffsetMap {
    /// A table for `wanted` keys from `first_dirty` on, or for as many as fit `memory_bytes`,
    /// filled up to `load_factor`. There is always room for one key.
    pub(crate) fn new(
        first_dirty: Offset,
        wanted: u64,
        memory_bytes: usize,
        load_factor: f64,
        key: (u64, u64),
    ) -> OffsetMap {
        let load_factor = if load_factor > 0.0 {
            load_factor.min(0.95)
        } else {
            0.9
        };
        let most = (memory_bytes / SLOT_BYTES).max(2);
        let needed = (wanted as f64 / load_factor).min(most as f64) as usize + 2;
        let slots = needed.min(most);
        let capacity = ((slots as f64 * load_factor) as usize).clamp(1, slots - 1);
        OffsetMap {
            slots: vec![[0; 3]; slots],
            key,
            len: 0,
            capacity,
            first_dirty,
            superseded: vec![0; (wanted / 8).min(memory_bytes as u64 / 16) as usize],
        }
    }

    pub(crate) fn clear(&mut self) {
        self.slots.fill([0; 3]);
        self.superseded.fill(0);
        self.len = 0;
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Records a key's offset, which must exceed all earlier ones. Returns false if the table is
    /// full.
    pub(crate) fn put(&mut self, hash: KeyHash, offset: Offset) -> bool {
        let at = self.find(hash);
        let earlier = Offset(self.slots[at][2] as i64 - 1);
        if self.slots[at][2] == 0 {
            if self.len >= self.capacity {
                return false;
            }
            self.len += 1;
        } else if let Some((byte, bit)) = self.bit_of(earlier) {
            self.superseded[byte] |= bit;
        }
        self.slots[at] = [hash[0], hash[1], offset.0 as u64 + 1];
        true
    }

    /// Disables the bitmap if a batch's offsets are not strictly ascending and in range. Call it
    /// before inserting the batch's keys. Offsets inside a compressed batch come from the client,
    /// and two records with the same offset would share a bit.
    pub(crate) fn check_offsets(&mut self, keys: &[(KeyHash, Offset)], batch_last: Offset) {
        let ascend = keys.is_sorted_by(|one, next| one.1 < next.1);
        if !ascend || keys.last().is_some_and(|last| last.1 > batch_last) {
            self.superseded = Vec::new();
        }
    }

    /// Prefetches the slots of all these keys at once. `put` would take the cache misses one at a
    /// time.
    pub(crate) fn load_slots(&self, keys: &[(KeyHash, Offset)]) {
        let seen = keys.iter().map(|(hash, _)| self.slots[self.home(*hash)]);
        std::hint::black_box(seen.fold(0, |all, slot| all ^ slot[0] ^ slot[2]));
    }

    /// Whether a record with the same key exists at a higher offset.
    pub(crate) fn is_superseded(&self, key: &[u8], offset: Offset, batch_last: Offset) -> bool {
        match self.bit_of(offset).filter(|_| offset <= batch_last) {
            Some((byte, bit)) => self.superseded[byte] & bit != 0,
            None => self.get(key).is_some_and(|last| offset < last),
        }
    }

    fn bit_of(&self, offset: Offset) -> Option<(usize, u8)> {
        let place = usize::try_from(offset - self.first_dirty).ok()?;
        (place / 8 < self.superseded.len()).then_some((place / 8, 1 << (place % 8)))
    }

    /// The last offset of a key, if it is in the table.
    fn get(&self, key: &[u8]) -> Option<Offset> {
        let slot = self.slots[self.find(self.hash(key))];
        slot[2].checked_sub(1).map(|offset| Offset(offset as i64))
    }

    pub(crate) fn hash(&self, key: &[u8]) -> KeyHash {
        let mut hasher = SipHasher13::new_with_keys(self.key.0, self.key.1);
        hasher.write(key);
        let hash = hasher.finish128();
        [hash.h1, hash.h2]
    }

    /// Maps a hash to its first slot. The high half of the product is uniform over the table and
    /// needs no division.
    fn home(&self, hash: KeyHash) -> usize {
        ((u128::from(hash[0]) * self.slots.len() as u128) >> 64) as usize
    }

    /// Returns the slot that holds this hash, or the free slot where it would be inserted.
    fn find(&self, hash: KeyHash) -> usize {
        let slots = self.slots.len();
        let mut at = self.home(hash);
        loop {
            let slot = &self.slots[at];
            if slot[2] == 0 || slot[..2] == hash {
                return at;
            }
            at = if at + 1 == slots { 0 } else { at + 1 };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_last_offset_of_each_key_is_found_as_in_a_map() {
        let mut map = OffsetMap::new(Offset(1_001), 17_000, 1 << 20, 0.9, (1, 2));
        let mut model = BTreeMap::new();
        for n in 0..20_000u64 {
            let key = (n.wrapping_mul(0x9e37_79b9) % 5_000).to_be_bytes();
            assert!(map.put(map.hash(&key), Offset(n as i64)));
            model.insert(key, Offset(n as i64));
        }
        assert_eq!(map.len(), model.len());
        for n in 0..6_000u64 {
            let key = n.to_be_bytes();
            assert_eq!(map.get(&key), model.get(&key).copied());
        }
        assert_eq!(map.get(b""), None);
        for n in 0..20_000u64 {
            let (key, offset) = (
                (n.wrapping_mul(0x9e37_79b9) % 5_000).to_be_bytes(),
                Offset(n as i64),
            );
            assert_eq!(
                map.is_superseded(&key, offset, offset),
                offset < model[&key],
                "{n}"
            );
        }
    }

    #[test]
    fn records_that_claim_one_offset_do_not_share_their_fate() {
        let mut map = OffsetMap::new(Offset(0), 100, 1 << 20, 0.9, (1, 2));
        let keys = [(b"a", 0), (b"b", 0), (b"a", 2)].map(|(key, at)| (map.hash(key), Offset(at)));
        map.check_offsets(&keys, Offset(2));
        assert!(keys.iter().all(|(key, offset)| map.put(*key, *offset)));
        assert!(map.is_superseded(b"a", Offset(0), Offset(2)));
        assert!(!map.is_superseded(b"b", Offset(0), Offset(2)));
    }

    #[test]
    fn a_full_table_takes_known_keys_and_no_new_ones() {
        let mut map = OffsetMap::new(Offset(0), u64::MAX, 100 * SLOT_BYTES, 0.5, (3, 4));
        for n in 0..50u8 {
            assert!(map.put(map.hash(&[n]), Offset(0)), "{n}");
        }
        assert!(!map.put(map.hash(&[50]), Offset(1)));
        assert!(map.put(map.hash(&[49]), Offset(2)));
        assert_eq!(map.get(&[49]), Some(Offset(2)));
        assert_eq!(map.get(&[50]), None);
    }

    #[test]
    fn memory_follows_the_number_of_keys_and_is_bounded() {
        let bytes = |wanted, memory| {
            OffsetMap::new(Offset(0), wanted, memory, 0.9, (0, 0))
                .slots
                .len()
                * 24
        };
        assert!(bytes(100, 1 << 30) < 4 << 10);
        assert!(bytes(u64::MAX, 1 << 20) <= 1 << 20);
        // The smallest table still takes a key.
        let mut smallest = OffsetMap::new(Offset(0), 0, 0, 0.0, (0, 0));
        let key = smallest.hash(b"k");
        assert!(smallest.put(key, Offset(0)));
    }
}
