//! Reads a snapshot for the duration of one query.

use std::cell::RefCell;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use ottla_protocol::batch::BatchHeader;
use ottla_protocol::record::{RecordLimits, RecordRef};
use ottla_state::query::Survey;
use ottla_state::{Digest, Offsets, Refusal};
use ottla_storage::disk::{DiskFile, read_exact_at};

use super::files::{CONTENTS, Contents, Folder, KEY_BYTES, KEYS, Summary, bad};
use crate::partition::Replica;
use crate::partition::source::{Source, records_at};
use crate::partition::table::{HashKey, KeyHash};

pub(in crate::partition) struct Snapshot<'a> {
    replica: &'a dyn Replica,
    folder: &'a Folder,
    summary: &'a Summary,
    contents: &'a Contents,
    /// The most recently read segment file, with its base offset.
    segment: RefCell<Option<(i64, Arc<dyn DiskFile>)>>,
}

impl<'a> Snapshot<'a> {
    pub(super) fn new(
        replica: &'a dyn Replica,
        folder: &'a Folder,
        summary: &'a Summary,
        contents: &'a Contents,
    ) -> Snapshot<'a> {
        Snapshot {
            replica,
            folder,
            summary,
            contents,
            segment: RefCell::default(),
        }
    }

    pub(crate) fn end(&self) -> i64 {
        self.summary.covered_range.end
    }

    pub(crate) fn hash_key(&self) -> HashKey {
        self.summary.hash_key
    }

    pub(crate) fn digest(&self) -> Digest {
        self.summary.digest
    }

    pub(crate) fn survey(&self) -> &Survey {
        &self.contents.survey
    }

    /// Verifies the snapshot by reading its other files completely. `of_records` is the digest of
    /// the records in its segments.
    pub(crate) fn check(&self, of_records: Digest) -> Result<(), Refusal> {
        self.folder.load::<Contents>(CONTENTS)?;
        let blocks = self.contents.blocks.iter();
        self.offsets_of(blocks.map(|block| KeyHash(block.last_hash.0, block.last_hash.1)))?;
        if of_records == self.digest() {
            Ok(())
        } else {
            Err(self.damaged("the snapshot's records do not match its digest".to_owned()))
        }
    }

    /// Returns the last offsets of the given keys that the snapshot contains. `hashes` must be in
    /// ascending order.
    pub(in crate::partition) fn offsets_of(
        &self,
        hashes: impl IntoIterator<Item = KeyHash>,
    ) -> Result<Offsets, Refusal> {
        let file = self.folder.open(KEYS)?;
        let blocks = &self.contents.blocks;
        let mut found = Offsets::default();
        let mut at_hand = None;
        let mut bytes = Bytes::new();
        for hash in hashes {
            let at = blocks.partition_point(|block| block.last_hash < (hash.0, hash.1));
            let Some(block) = blocks.get(at) else { break };
            if at_hand.replace(at) != Some(at) {
                self.reached(self.end())?;
                let start = at.checked_sub(1).map_or(0, |before| blocks[before].end);
                bytes =
                    read_exact_at(&*file, start..block.end).map_err(|error| bad(KEYS, error))?;
                if crc32c::crc32c(&bytes) != block.crc {
                    return Err(bad(KEYS, "its checksum is wrong"));
                }
            }
            let entries = bytes.as_chunks::<KEY_BYTES>().0;
            let wanted = hash.bytes();
            if let Ok(at) = entries.binary_search_by(|entry| entry[..16].cmp(&wanted)) {
                found.insert((&entries[at][16..]).get_i64());
            }
        }
        Ok(found)
    }

    /// Visits the records at `offsets`, all of which must be among the snapshot's values.
    pub(crate) fn records_at(
        &self,
        offsets: impl Iterator<Item = i64>,
        visit: impl FnMut(&RecordRef<'_>) -> Result<bool, Refusal>,
    ) -> Result<bool, Refusal> {
        match records_at(self, offsets, visit) {
            Err(Refusal::Removed) => Err(self.damaged("records are missing".to_owned())),
            other => other,
        }
    }
}

impl Source for Snapshot<'_> {
    fn read(&self, offset: i64, max_bytes: u32) -> Result<Vec<Bytes>, Refusal> {
        self.reached(offset)?;
        let mut segments = self.contents.segments.iter();
        let found = segments.find(|one| one.batches.last().is_some_and(|last| last.0 >= offset));
        let Some(segment) = found else {
            return Ok(Vec::new());
        };
        let batches = &segment.batches;
        let first = batches.partition_point(|(last, _)| *last < offset);
        let start = first.checked_sub(1).map_or(0, |before| batches[before].1);
        let count = batches.partition_point(|(_, end)| *end <= start + u64::from(max_bytes));
        let end = batches[count.max(first + 1) - 1].1;
        let file = match self.segment.take() {
            Some((base, file)) if base == segment.base_offset => file,
            _ => self.folder.open(&segment.name())?,
        };
        // The file is read, not memory-mapped, because it may be truncated or deleted at any time.
        let bytes =
            read_exact_at(&*file, start..end).map_err(|error| bad(&segment.name(), error))?;
        self.segment.replace(Some((segment.base_offset, file)));
        // Verify the offsets separately, because a batch's checksum does not cover its base offset.
        let mut position = start;
        for &(last, next) in batches[first..].iter().take_while(|(_, next)| *next <= end) {
            let header = BatchHeader::parse(&bytes[(position - start) as usize..]);
            if !header.is_ok_and(|header| header.last_offset().0 == last) {
                let why = format!("the batch at byte {position} is corrupt");
                return Err(bad(&segment.name(), why));
            }
            position = next;
        }
        Ok(vec![bytes])
    }

    fn reached(&self, offset: i64) -> Result<(), Refusal> {
        self.replica.reached(offset)
    }

    fn record_limits(&self) -> RecordLimits {
        RecordLimits::default()
    }

    fn damaged(&self, why: String) -> Refusal {
        Refusal::BadSnapshot(why)
    }
}
