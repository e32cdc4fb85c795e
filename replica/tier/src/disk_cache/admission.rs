//! Decides which downloads are written to the cache on disk.
//!
//! A consumer that reads a long history once gains nothing from the cache. Writing all of it would
//! slow that consumer down, and delay the producers' syncs on the same disk. First downloads are
//! therefore written only at a low rate. A chunk that is downloaded again while the cache could
//! still have had it is always written.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use ottla_replica::throttle::Budget;

use crate::cache::Key;

const FIRST_BYTES_PER_SECOND: u64 = 8 << 20;

#[derive(Default)]
pub(super) struct Admission {
    budget: Budget,
    /// The last downloads that were not written, oldest first, with their sizes.
    skipped: VecDeque<(Key, u64)>,
    skipped_keys: BTreeSet<Key>,
    skipped_bytes: u64,
}

impl Admission {
    /// Whether to write a chunk to a cache of `limit_bytes`.
    pub(super) fn admits(
        &mut self,
        key: Key,
        size_bytes: u64,
        limit_bytes: u64,
        now: Instant,
    ) -> bool {
        if self.skipped_keys.contains(&key) {
            return true;
        }
        if self.budget.wait(FIRST_BYTES_PER_SECOND, 0, now).is_none() {
            self.budget.spend(FIRST_BYTES_PER_SECOND, size_bytes, now);
            return true;
        }
        self.skipped.push_back((key, size_bytes));
        self.skipped_keys.insert(key);
        self.skipped_bytes += size_bytes;
        while self.skipped_bytes > limit_bytes
            && let Some((key, size_bytes)) = self.skipped.pop_front()
        {
            self.skipped_keys.remove(&key);
            self.skipped_bytes -= size_bytes;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::types::TopicId;

    use super::*;

    const CHUNK_BYTES: u64 = 4 << 20;

    #[test]
    fn a_fast_scan_is_written_only_when_it_is_repeated_and_fits() {
        let now = Instant::now();
        let written_by_two_scans = |chunks: u64| {
            let mut admission = Admission::default();
            let mut admits = |position: &u64| {
                let key = Key {
                    topic_id: TopicId::ZERO,
                    checksum: 0,
                    position: *position,
                };
                admission.admits(key, CHUNK_BYTES, 100 * CHUNK_BYTES, now)
            };
            [(); 2].map(|()| (0..chunks).filter(&mut admits).count())
        };
        let [first, second] = written_by_two_scans(90);
        assert!((1..5).contains(&first), "{first}");
        assert_eq!(first + second, 90);
        assert_eq!(written_by_two_scans(200), [first, 0]);
    }
}
