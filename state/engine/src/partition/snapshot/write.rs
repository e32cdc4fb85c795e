//! Writes a snapshot. It is always built from the log alone, so that an error in one snapshot
//! cannot propagate to the next.

use std::io::IoSlice;
use std::sync::Arc;

use ottla_protocol::batch::BatchHeader;
use ottla_state::{Digest, Offsets, Refusal};
use ottla_storage::disk::DiskFile;

use super::files::{Block, CONTENTS, Contents, Folder, KEYS, SUMMARY, Segment, Summary};
use crate::partition::covered_range::CoveredRange;
use crate::partition::page::Packer;
use crate::partition::replay::Replay;
use crate::partition::source::records_at;
use crate::partition::{QueryContext, Replica};

const BLOCK_KEYS: usize = if cfg!(test) { 3 } else { 1024 };
const WRITE_BYTES: usize = if cfg!(test) { 200 } else { 1 << 20 };
const SEGMENT_BYTES: u64 = if cfg!(test) { 500 } else { 1 << 30 };
/// The file is synced after this many bytes, because producers' syncs wait behind unsynced data on
/// the same disk.
const SYNC_BYTES: u64 = 4 << 20;

pub(super) fn snapshot(
    context: &QueryContext<'_>,
    folder: &Folder,
    covered_range: CoveredRange,
    partition_count: i32,
) -> Result<Summary, Refusal> {
    let replica = context.replica;
    let taken_ms = replica.bounds()?.now_ms;
    folder.create()?;
    let mut keys = Output::create(replica, folder, KEYS)?;
    let mut blocks = Vec::new();
    let mut replay = Replay::new(
        replica,
        covered_range.start..covered_range.end,
        covered_range.settled,
    );
    let survey = context
        .surveyor(partition_count)
        .survey(&mut replay, |table| {
            for entries in table.sorted().chunks(BLOCK_KEYS) {
                let mut bytes = Vec::new();
                for (hash, offset) in entries {
                    bytes.extend(hash.bytes());
                    bytes.extend(offset.to_be_bytes());
                }
                keys.append(&bytes)?;
                let (last, _) = entries[entries.len() - 1];
                blocks.push(Block {
                    last_hash: (last.0, last.1),
                    end: keys.size_bytes,
                    crc: crc32c::crc32c(&bytes),
                });
            }
            Ok(())
        })?;
    keys.sync()?;
    let (segments, digest) = segments(replica, folder, &survey.values)?;
    let ends = segments.iter().filter_map(|segment| segment.batches.last());
    let mut size_bytes = keys.size_bytes + ends.map(|(_, end)| end).sum::<u64>();
    let contents = Contents {
        survey,
        segments,
        blocks,
    };
    size_bytes += folder.store(CONTENTS, &contents)?;
    let summary = Summary {
        of: replica.id(),
        covered_range,
        hash_key: context.limits.hash_key,
        taken_ms,
        size_bytes,
        digest,
    };
    folder.store(SUMMARY, &summary)?;
    if covered_range.fits(replica, &replica.bounds()?)? {
        Ok(summary)
    } else {
        Err(Refusal::Removed)
    }
}

fn segments(
    replica: &dyn Replica,
    folder: &Folder,
    values: &Offsets,
) -> Result<(Vec<Segment>, Digest), Refusal> {
    let mut segments = Vec::new();
    let mut digest = Digest::default();
    let mut packer = Packer::default();
    while let Some(base_offset) = values.iter_from(packer.next_offset).next() {
        let mut segment = Segment {
            base_offset,
            batches: Vec::new(),
        };
        let mut output = Output::create(replica, folder, &segment.name())?;
        let mut flush = |packer: &mut Packer| {
            let bytes = packer.take()?;
            let mut at = 0;
            while let Ok(header) = BatchHeader::parse(&bytes[at..]) {
                at += header.size_bytes();
                segment
                    .batches
                    .push((header.last_offset().0, output.size_bytes + at as u64));
            }
            output.append(&bytes)?;
            Ok::<_, Refusal>(output.size_bytes < SEGMENT_BYTES)
        };
        records_at(replica, values.iter_from(base_offset), |record| {
            digest += Digest::of(record);
            packer.push(record)?;
            Ok(packer.size_bytes() < WRITE_BYTES || flush(&mut packer)?)
        })?;
        flush(&mut packer)?;
        output.sync()?;
        segments.push(segment);
    }
    Ok((segments, digest))
}

struct Output<'a> {
    replica: &'a dyn Replica,
    folder: &'a Folder,
    file: Arc<dyn DiskFile>,
    size_bytes: u64,
    synced_bytes: u64,
}

impl<'a> Output<'a> {
    fn create(
        replica: &'a dyn Replica,
        folder: &'a Folder,
        name: &str,
    ) -> Result<Output<'a>, Refusal> {
        let file = folder
            .disk
            .create(&folder.below(name).path)
            .map_err(|error| folder.failed(&error))?;
        Ok(Output {
            replica,
            folder,
            file,
            size_bytes: 0,
            synced_bytes: 0,
        })
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), Refusal> {
        self.replica.admit(bytes.len() as u64)?;
        let written = self.file.write_at(self.size_bytes, &[IoSlice::new(bytes)]);
        written.map_err(|error| self.folder.failed(&error))?;
        self.size_bytes += bytes.len() as u64;
        if self.size_bytes - self.synced_bytes >= SYNC_BYTES {
            self.sync()
        } else {
            Ok(())
        }
    }

    fn sync(&mut self) -> Result<(), Refusal> {
        self.synced_bytes = self.size_bytes;
        self.file
            .sync_data()
            .map_err(|error| self.folder.failed(&error))
    }
}
