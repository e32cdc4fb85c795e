//! Attributes each byte that a reader gets to the store, to the cache on disk or to memory.
//!
//! Every read is served from memory in the end. So a byte counts as a hit in memory only after all
//! bytes that were loaded for the partition have been counted. Read-ahead is therefore no hit, and
//! a download that nobody reads lowers the hits of later reads.

use ottla_protocol::tiering::TierReads;

#[derive(Default)]
pub(super) struct Reads {
    pub(super) served: TierReads,
    /// The bytes that were loaded and are not in `served` yet.
    from_store_bytes: u64,
    from_disk_bytes: u64,
}

impl Reads {
    pub(super) fn count_chunk(&mut self, size_bytes: u64, is_download: bool) {
        match is_download {
            true => self.from_store_bytes += size_bytes,
            false => self.from_disk_bytes += size_bytes,
        }
    }

    pub(super) fn count_served(&mut self, mut size_bytes: u64) {
        for (loaded, served) in [
            (&mut self.from_store_bytes, &mut self.served.store_bytes),
            (&mut self.from_disk_bytes, &mut self.served.disk_bytes),
        ] {
            let part = size_bytes.min(*loaded);
            *loaded -= part;
            *served += part;
            size_bytes -= part;
        }
        self.served.memory_bytes += size_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_that_is_read_in_parts_is_no_hit() {
        let mut reads = Reads::default();
        reads.count_chunk(400, true);
        assert_eq!(reads.served.hit_percent(), None);
        (0..4).for_each(|_| reads.count_served(100));
        assert_eq!(reads.served.hit_percent(), Some(0));

        reads.count_chunk(300, false);
        reads.count_served(400);
        let expected = TierReads {
            memory_bytes: 100,
            disk_bytes: 300,
            store_bytes: 400,
        };
        assert_eq!(reads.served, expected);
        assert_eq!(expected.hit_percent(), Some(50));
    }
}
