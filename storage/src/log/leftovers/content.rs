//! Recognises leftovers by what the files themselves say, where no listing describes a folder.
//!
//! The base offset and the leader epoch of a batch are outside its CRC, and file times depend on
//! clocks. Each rule therefore needs two independent signs, so that damage is never mistaken for a
//! leftover. A file that cannot be read proves nothing.

use std::io;

use ottla_protocol::batch::BatchHeader;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};

use super::listing::is_part_of_a_log;
use crate::disk::{DirEntry, Disk, DiskFile, is_out_of_descriptors, read_file};
use crate::layout::{PARTITION_METADATA, SegmentFile};
use crate::log::history::{compacted_below, compaction_bound, read_local_start};
use crate::log::index::decode_aborted;
use crate::log::metadata;
use crate::log::scan::{LOOKUP_BYTES, Scan, ScanError};
use crate::log::segment::{INDEX_FILE_BYTES_MAX, INDEX_FILES, Segment, path};

/// The end of a segment's readable batches.
#[derive(Clone, Copy)]
struct End {
    offset: Offset,
    /// The segment reaches at least this far, even if the offset of its last batch is damaged.
    proven: Offset,
    leader_epoch: LeaderEpoch,
}

struct Folder<'a> {
    disk: &'a dyn Disk,
    dir: &'a str,
    entries: Vec<DirEntry>,
    segments: Vec<Segment>,
}

/// Returns the files that the rest of the folder contradicts: segments that overlap or cannot
/// follow the one before them, indexes of transactions that their segment does not have, and files
/// that are older than the topic.
pub(super) fn contradicted(
    disk: &dyn Disk,
    dir: &str,
    log_start: Offset,
) -> io::Result<Vec<String>> {
    let folder = Folder::read(disk, dir)?;
    let created_ms = folder.created_ms();
    let predates_topic = |name: &str| {
        let times = created_ms.and_then(|created| Some((folder.modified_ms(name)?, created)));
        times.is_some_and(|(modified, created)| modified < created)
    };
    let log_start = log_start.max(read_local_start(disk, dir).unwrap_or(Offset::ZERO));
    let stale = folder.stale_segments(log_start, &predates_topic)?;
    let stale_indexes = folder.stale_transaction_indexes(&stale)?;
    // If all segments are older than the topic, an operator has put them here.
    let has_own_segment = folder
        .segments
        .iter()
        .any(|one| !predates_topic(&name(one)));
    let is_leftover = |entry: &&DirEntry| match SegmentFile::parse(&entry.name) {
        Some((base, SegmentFile::Log)) => stale.contains(&base),
        Some((base, kind)) if INDEX_FILES.contains(&kind) && stale_indexes.contains(&base) => true,
        _ => has_own_segment && predates_topic(&entry.name),
    };
    let leftovers = folder.entries.iter().filter(is_leftover);
    Ok(leftovers.map(|entry| entry.name.clone()).collect())
}

/// For a log without gaps whose records below `needed_from` are stored elsewhere too. Returns the
/// files before the last segment that starts by that offset and does not follow the one before it.
pub fn before_gap(disk: &dyn Disk, dir: &str, needed_from: Offset) -> io::Result<Vec<String>> {
    let folder = Folder::read(disk, dir)?;
    let mut start = Offset::ZERO;
    for pair in folder.segments.windows(2) {
        let base = pair[1].base_offset;
        if base <= needed_from
            && folder
                .end_of(&pair[0])?
                .is_some_and(|end| end.offset != base)
        {
            start = base;
        }
    }
    let names = folder.entries.into_iter().map(|entry| entry.name);
    let is_before = |name: &String| SegmentFile::parse(name).is_some_and(|(at, _)| at < start);
    Ok(names.filter(is_before).collect())
}

fn name(segment: &Segment) -> String {
    SegmentFile::Log.name(segment.base_offset)
}

/// Turns an error into `None`, unless the caller can try again with more descriptors.
fn unless_unreadable<T>(read: io::Result<Option<T>>) -> io::Result<Option<T>> {
    match read {
        Err(error) if !is_out_of_descriptors(&error) => Ok(None),
        other => other,
    }
}

impl<'a> Folder<'a> {
    fn read(disk: &'a dyn Disk, dir: &'a str) -> io::Result<Folder<'a>> {
        let mut entries = disk.list(dir)?;
        entries.retain(is_part_of_a_log);
        let segment = |entry: &DirEntry| match SegmentFile::parse(&entry.name)? {
            (base, SegmentFile::Log) => {
                let size_bytes = u32::try_from(entry.len_bytes).ok()?;
                Some(Segment::existing(base, size_bytes, 0))
            }
            _ => None,
        };
        let segments = entries.iter().filter_map(segment).collect();
        Ok(Folder {
            disk,
            dir,
            entries,
            segments,
        })
    }

    fn modified_ms(&self, name: &str) -> Option<i64> {
        let path = format!("{}/{name}", self.dir);
        self.disk.modified_ms(&path).ok()?
    }

    /// Returns a time before which the topic did not exist, by the controller's clock and by this
    /// machine's.
    fn created_ms(&self) -> Option<i64> {
        let here = self.modified_ms(PARTITION_METADATA)?;
        Some(here.min(metadata::read(self.disk, self.dir).created_ms()?))
    }

    fn stale_segments(
        &self,
        log_start: Offset,
        predates_topic: &dyn Fn(&str) -> bool,
    ) -> io::Result<Vec<Offset>> {
        let mut stale = Vec::new();
        let Some((mut kept, rest)) = self.segments.split_first() else {
            return Ok(stale);
        };
        for next in rest {
            // A leftover is never newer than the segment that took its place, so most segments need
            // not be read.
            let times = self.modified_ms(&name(kept));
            let times = times.zip(self.modified_ms(&name(next)));
            let is_newer = times.is_some_and(|(before, after)| before < after);
            let base = next.base_offset;
            let end = match is_newer || base <= log_start {
                true => None,
                false => self.end_of(kept)?.filter(|end| end.offset != base),
            };
            let is_stale = match end {
                None => false,
                Some(end) => {
                    let first = self.batch_from(next, base)?.flatten();
                    let goes_back = first.is_some_and(|one| one.leader_epoch < end.leader_epoch);
                    // A gap is no sign where compaction may have made it.
                    end.proven > base
                        || (goes_back && base > compacted_below(self.disk, self.dir))
                        || (predates_topic(&name(next)) && !predates_topic(&name(kept)))
                }
            };
            // A segment of the earlier topic may begin exactly where the log ends now.
            let follows_own_segment = || {
                let created_ms = metadata::read(self.disk, self.dir).created_ms();
                times
                    .zip(created_ms)
                    .is_some_and(|((kept, _), created)| kept >= created)
            };
            match is_stale || (!is_newer && predates_topic(&name(next)) && follows_own_segment()) {
                true => stale.push(base),
                false => kept = next,
            }
        }
        Ok(stale)
    }

    /// Returns the segments whose transaction index names an abort marker that they do not have.
    /// Only compaction and truncation remove markers, so other segments are not read.
    fn stale_transaction_indexes(&self, stale: &[Offset]) -> io::Result<Vec<Offset>> {
        let is_own = |segment: &&Segment| !stale.contains(&segment.base_offset);
        let own = Vec::from_iter(self.segments.iter().filter(is_own));
        let mut compacted = None;
        let mut found = Vec::new();
        for (at, segment) in own.iter().enumerate() {
            let base = segment.base_offset;
            let index = SegmentFile::TransactionIndex.name(base);
            if self
                .entries
                .binary_search_by(|one| one.name.cmp(&index))
                .is_err()
            {
                continue;
            }
            let is_sealed = at + 1 < own.len();
            let below = *compacted.get_or_insert_with(|| compacted_below(self.disk, self.dir));
            if is_sealed && base >= below {
                continue;
            }
            let index = path(self.dir, base, SegmentFile::TransactionIndex);
            let bytes = read_file(self.disk, &index, INDEX_FILE_BYTES_MAX);
            let aborted = unless_unreadable(bytes.map(|bytes| decode_aborted(&bytes, base)))?;
            let Some(first) = aborted.and_then(|all| all.first().copied()) else {
                continue;
            };
            let is_marker = |header: &BatchHeader| {
                header.base_offset == first.last_offset
                    && header.producer_id == first.producer_id
                    && header.is_control()
                    && header.record_count > 0
            };
            match self.batch_from(segment, first.last_offset)? {
                Some(Some(header)) if !is_marker(&header) => found.push(base),
                Some(None) if is_sealed => found.push(base),
                _ => {}
            }
        }
        Ok(found)
    }

    /// Returns the first batch that ends at or after `offset`, `Some(None)` if the segment has
    /// none, and `None` if it is damaged.
    fn batch_from(
        &self,
        segment: &Segment,
        offset: Offset,
    ) -> io::Result<Option<Option<BatchHeader>>> {
        let read = || -> io::Result<Option<Option<BatchHeader>>> {
            let file = self.disk.open(&segment.path(self.dir))?;
            let mut buffer = [0; LOOKUP_BYTES];
            let mut scan = segment.scan(&*file, 0, &mut buffer);
            loop {
                match scan.next() {
                    Ok(Some(found)) if found.header.last_offset() < offset => {}
                    Ok(Some(found)) => {
                        return Ok(scan.crc_is_valid(&found)?.then_some(Some(found.header)));
                    }
                    Ok(None) => return Ok(Some(None)),
                    Err(ScanError::Bad { .. }) => return Ok(None),
                    Err(ScanError::Io(error)) => return Err(error),
                }
            }
        };
        unless_unreadable(read())
    }

    fn end_of(&self, segment: &Segment) -> io::Result<Option<End>> {
        unless_unreadable(self.read_end(segment))
    }

    fn read_end(&self, segment: &Segment) -> io::Result<Option<End>> {
        let file = self.disk.open(&segment.path(self.dir))?;
        let index = segment.load_index(self.disk, self.dir);
        let mut buffer = [0; LOOKUP_BYTES];
        let mut scan = segment.scan(&*file, 0, &mut buffer);
        let entry = index.as_ref().and_then(|one| one.offsets.last().copied());
        let indexed = segment.verified(&mut scan, entry)?;
        scan.position = indexed;
        let mut before_last = segment.base_offset;
        let mut last = None;
        loop {
            let expected = scan.expected;
            match scan.next() {
                Ok(Some(found)) => (before_last, last) = (expected, Some(found)),
                Ok(None) | Err(ScanError::Bad { .. }) => break,
                Err(ScanError::Io(error)) => return Err(error),
            }
        }
        let Some(last) = last else {
            return Ok((segment.size_bytes == 0).then_some(End {
                offset: segment.base_offset,
                proven: segment.base_offset,
                leader_epoch: LeaderEpoch::NONE,
            }));
        };
        if !scan.crc_is_valid(&last)? {
            return Ok(None);
        }
        let offset = last.header.last_offset().next();
        let relative = segment.relative(last.header.last_offset());
        let youngest = index.and_then(|index| index.times.last().copied());
        let ends_a_compacted_group = || {
            last.end() == scan.end
                && self.segments.iter().any(|one| one.base_offset == offset)
                && offset <= compacted_below(self.disk, self.dir)
        };
        let is_confirmed = last.header.base_offset == before_last
            || (indexed > 0 && last.position == indexed)
            || youngest.is_some_and(|entry| entry.relative == relative)
            || ends_a_compacted_group();
        Ok(Some(End {
            offset,
            proven: if is_confirmed { offset } else { before_last },
            leader_epoch: last.header.leader_epoch,
        }))
    }
}

/// Returns the offset below which compaction may have rewritten a log, and a producer snapshot
/// proves that its segments were synced. Journaled batches below it are not needed.
pub(crate) fn compacted_and_synced_below(
    disk: &dyn Disk,
    dir: &str,
    topic_id: TopicId,
) -> io::Result<Offset> {
    let bound = compaction_bound(disk, dir);
    let times = bound.time_ms.zip(topic_id.created_ms());
    let is_of_earlier_topic = times.is_some_and(|(compacted, created)| compacted < created);
    if bound.below == Offset::ZERO || is_of_earlier_topic {
        return Ok(Offset::ZERO);
    }
    let entries = disk.list(dir)?;
    let files = entries
        .iter()
        .filter_map(|one| SegmentFile::parse(&one.name));
    let snapshots = files.filter(|(_, kind)| *kind == SegmentFile::ProducerSnapshot);
    let synced = snapshots.map(|(offset, _)| offset).max();
    Ok(bound.below.min(synced.unwrap_or(Offset::ZERO)))
}

/// Returns the batch of a segment that contains the byte at `position`, if it is intact. The search
/// starts at the batch boundary `from`, and advances it for the next search.
pub(crate) fn intact_batch_at(
    file: &dyn DiskFile,
    base_offset: Offset,
    from: &mut u64,
    position: u64,
) -> Option<BatchHeader> {
    let mut buffer = [0; LOOKUP_BYTES];
    let mut scan = Scan::new(
        file,
        *from,
        file.len_bytes().ok()?,
        base_offset,
        &mut buffer,
    );
    loop {
        let found = scan.next().ok()??;
        *from = found.position;
        if found.end() > position {
            return scan.crc_is_valid(&found).ok()?.then_some(found.header);
        }
    }
}
