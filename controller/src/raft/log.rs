//! The Raft log. All entries are stored in a `storage` log, and those that Raft may still request
//! are also kept in memory.
//!
//! Each entry is one record batch: offset = index, partition leader epoch = term, timestamp = the
//! wall-clock time of the proposal. The batch's single record has the key
//! `[format u8][entry type u8][context]` and the entry's data as its value, so any tool that reads
//! a partition can read this log too. `append` syncs before it returns.
//!
//! Invariant: the entries in memory are consecutive, and the last of them is the end of the log.

use std::collections::VecDeque;
use std::sync::Arc;

use ottla_protocol::batch::{BatchBuilder, RecordBatch, RecordBatchView};
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use ottla_storage::disk::{Disk, RecordData};
use ottla_storage::log::{
    AppendAt, Log, LogConfig, LogError, OpenLog, Origin, TailBudget, leftovers,
};
use raft::eraftpb::Entry;
use uuid::Uuid;

use super::error::{ControllerError, damaged};

pub(super) const DIRECTORY: &str = "ottla-metadata/log";
const LEFTOVERS: &str = "ottla-metadata/leftovers";
/// The id that Kafka gives its own metadata topic.
const TOPIC_ID: TopicId = TopicId(Uuid::from_u128(1));
const ENTRY_FORMAT: u8 = 1;
/// The maximum size of one entry's data.
pub(super) const ENTRY_BYTES_MAX: usize = 15 << 20;
const READ_BYTES: u32 = 1 << 20;

pub(super) struct EntryLog {
    log: Log,
    entries: VecDeque<Entry>,
}

impl EntryLog {
    /// Opens the log, or creates an empty one, and loads the entries after `after`. The log may
    /// start anywhere up to the entry that follows `snapshot`, the index of the newest snapshot.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        after: u64,
        snapshot: u64,
    ) -> Result<EntryLog, ControllerError> {
        let exists = disk
            .exists(DIRECTORY)
            .map_err(ControllerError::io(DIRECTORY))?;
        if !exists {
            let log = Log::create(disk, DIRECTORY, TOPIC_ID, config()).map_err(failed)?;
            return Ok(EntryLog {
                log,
                entries: VecDeque::new(),
            });
        }
        set_aside_leftovers(&*disk, offset(snapshot + 1))
            .map_err(ControllerError::io(DIRECTORY))?;
        // The log is short and has no other integrity check, so it is always validated in full.
        // Recovery trusts data below the recovery point only up to a producer snapshot, and this
        // log has none.
        let from = OpenLog {
            recovery_point: offset(snapshot + 1),
            log_start_offset: Offset(0),
            clean: false,
            synced: false,
        };
        let (log, report) = Log::open(disk, DIRECTORY, config(), from, 0).map_err(failed)?;
        tracing::debug!(?report, "metadata log opened");
        let entries = decode_entries(&locate(&log, offset(after + 1), log.log_end_offset())?)?;
        Ok(EntryLog { log, entries })
    }

    /// Whether there are entries on disk. Does not open (and thereby repair) the log, because
    /// without a snapshot its valid start is unknown.
    pub(super) fn exists(disk: &dyn Disk) -> Result<bool, ControllerError> {
        let io = || ControllerError::io(DIRECTORY);
        if !disk.exists(DIRECTORY).map_err(io())? {
            return Ok(false);
        }
        let files = disk.list(DIRECTORY).map_err(io())?;
        Ok(files
            .iter()
            .any(|file| file.name.ends_with(".log") && file.len_bytes > 0))
    }

    /// The index that the next entry gets, unless entries are overwritten.
    pub(super) fn next_index(&self) -> u64 {
        self.log.log_end_offset().0.unsigned_abs()
    }

    pub(super) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.index)
    }

    pub(super) fn get(&self, index: u64) -> Option<&Entry> {
        let first = self.entries.front()?.index;
        self.entries
            .get(usize::try_from(index.checked_sub(first)?).ok()?)
    }

    /// Returns the entries `low..high`, which must be in memory.
    pub(super) fn range(&self, low: u64, high: u64) -> impl Iterator<Item = &Entry> {
        (low..high).map_while(|index| self.get(index))
    }

    /// Discards all entries. The next entry gets the index `next`.
    pub(super) fn restart_at(&mut self, next: u64) -> Result<(), ControllerError> {
        self.log
            .truncate_fully_and_start_at(offset(next))
            .map_err(failed)?;
        self.entries.clear();
        Ok(())
    }

    /// Appends and syncs entries, first truncating the log at the index of the first one.
    pub(super) fn append(&mut self, entries: &[Entry]) -> Result<(), ControllerError> {
        let Some(first) = entries.first() else {
            return Ok(());
        };
        assert!(
            first.index <= self.next_index(),
            "an append must not leave a gap in the metadata log"
        );
        if first.index < self.next_index() {
            self.log.truncate_to(offset(first.index)).map_err(failed)?;
            while self
                .entries
                .back()
                .is_some_and(|last| last.index >= first.index)
            {
                self.entries.pop_back();
            }
        }
        let mut rolled = false;
        for entry in entries {
            let at = AppendAt {
                leader_epoch: leader_epoch(entry.term),
                now_ms: proposed_at_ms(entry),
                origin: Origin::Replica,
            };
            let appended = self.log.append(encode_entry(entry)?, &at).map_err(failed)?;
            assert!(
                appended.base_offset == offset(entry.index),
                "the offset of a metadata log entry must equal its Raft index"
            );
            rolled |= appended.rolled;
            self.entries.push_back(entry.clone());
        }
        self.sync(rolled)
    }

    fn sync(&mut self, rolled: bool) -> Result<(), ControllerError> {
        let work = if rolled {
            self.log.begin_checkpoint()
        } else {
            self.log.begin_flush()
        };
        let result = work.run();
        let failure = result
            .as_ref()
            .err()
            .map(|error| match error.raw_os_error() {
                Some(code) => std::io::Error::from_raw_os_error(code),
                None => std::io::Error::from(error.kind()),
            });
        self.log.finish_flush(work, result);
        failure.map_or(Ok(()), |error| Err(ControllerError::Sync(error)))
    }

    /// Drops the entries up to and including `index` from memory.
    pub(super) fn release_through(&mut self, index: u64) {
        while self
            .entries
            .front()
            .is_some_and(|first| first.index <= index)
        {
            self.entries.pop_front();
        }
    }

    /// Advances the log start past `index` and deletes the segments below it.
    pub(super) fn delete_through(&mut self, index: u64) -> Result<(), ControllerError> {
        self.log
            .advance_log_start_offset(offset(index + 1))
            .map_err(failed)?;
        let old = self.log.delete_segments_below_log_start().map_err(failed)?;
        old.remove().map_err(|source| {
            failed(LogError::Io {
                path: self.log.dir().to_owned(),
                source,
            })
        })
    }

    /// Returns the index of the first entry on disk.
    pub(super) fn first_on_disk(&self) -> u64 {
        self.log.local_log_start_offset().0.unsigned_abs()
    }

    /// Returns the location of the entries `low..=high` on disk.
    pub(super) fn locate(&self, low: u64, high: u64) -> Result<Vec<RecordData>, ControllerError> {
        locate(&self.log, offset(low), offset(high + 1))
    }
}

/// Moves away the segments that a copy in two passes has brought back. Those before a gap would cut
/// off the entries after it, although the newest snapshot covers everything below `needed_from`.
fn set_aside_leftovers(disk: &dyn Disk, needed_from: Offset) -> std::io::Result<()> {
    let names = leftovers::before_gap(disk, DIRECTORY, needed_from)?;
    leftovers::set_aside(disk, DIRECTORY, &names, LEFTOVERS)?;
    let names = leftovers::find(disk, DIRECTORY, None, needed_from)?;
    leftovers::set_aside(disk, DIRECTORY, &names, LEFTOVERS)
}

fn failed(error: impl std::error::Error + Send + Sync + 'static) -> ControllerError {
    ControllerError::Log(Box::new(error))
}

fn config() -> LogConfig {
    LogConfig {
        // Old entries are deleted one segment at a time.
        segment_size_bytes: 17 << 20,
        segment_ms: i64::MAX,
        max_message_bytes: ENTRY_BYTES_MAX as u32 + (1 << 20),
        timestamp_after_max_ms: i64::MAX,
        // No tail cache is needed: entries are read back only once, at startup.
        tail_budget: TailBudget::new(0),
        ..LogConfig::default()
    }
}

fn offset(index: u64) -> Offset {
    Offset(i64::try_from(index).expect("indexes count proposals, which are fewer than 2^63"))
}

fn leader_epoch(term: u64) -> LeaderEpoch {
    LeaderEpoch(i32::try_from(term).expect("terms count elections, which are fewer than 2^31"))
}

/// Returns the entry's timestamp. Proposals carry the leader's wall-clock time as their context;
/// Raft's own entries have none.
pub(super) fn proposed_at_ms(entry: &Entry) -> i64 {
    let context: Result<[u8; 8], _> = entry.context.as_slice().try_into();
    context.map_or(0, i64::from_be_bytes).max(0)
}

fn encode_entry(entry: &Entry) -> Result<RecordBatch, ControllerError> {
    let mut key = vec![ENTRY_FORMAT, entry.entry_type as u8];
    key.extend_from_slice(&entry.context);
    let mut builder = BatchBuilder::new()
        .base_offset(offset(entry.index))
        .leader_epoch(leader_epoch(entry.term));
    builder.append(proposed_at_ms(entry), Some(&key), Some(&entry.data), &[]);
    builder.build().map_err(failed)
}

fn decode_entry(batch: &RecordBatchView<'_>) -> Result<Entry, ControllerError> {
    let header = batch.header();
    let damaged = |problem| damaged(DIRECTORY, problem);
    let limits = RecordLimits::default();
    let mut records = Records::open(*batch, limits).map_err(failed)?;
    let record = records
        .next_ref()
        .ok_or_else(|| damaged("a batch has no record"))?;
    let record = record.map_err(failed)?;
    let (Some(key), Some(value)) = (record.key(), record.value()) else {
        return Err(damaged("an entry has no key or no value"));
    };
    let [format, entry_type, context @ ..] = key else {
        return Err(damaged("the key of an entry is too short"));
    };
    ControllerError::check_format(DIRECTORY, *format, ENTRY_FORMAT)?;
    Ok(Entry {
        entry_type: i32::from(*entry_type),
        term: u64::try_from(header.leader_epoch.0).map_err(|_| damaged("a term is negative"))?,
        index: header.base_offset.0.unsigned_abs(),
        data: value.to_vec(),
        context: context.to_vec(),
        ..Entry::default()
    })
}

fn locate(log: &Log, from: Offset, end: Offset) -> Result<Vec<RecordData>, ControllerError> {
    let mut found = Vec::new();
    let mut from = from.max(log.local_log_start_offset());
    while from < end.min(log.log_end_offset()) {
        let read = log.read(from, READ_BYTES, end, true).map_err(failed)?;
        found.extend(read.data);
        from = read.next_offset;
    }
    Ok(found)
}

pub(super) fn decode_entries(located: &[RecordData]) -> Result<VecDeque<Entry>, ControllerError> {
    let mut entries = VecDeque::<Entry>::new();
    for data in located {
        let bytes = match data {
            RecordData::Bytes(bytes) => bytes.clone(),
            RecordData::File(range) => range.read().map_err(ControllerError::io(DIRECTORY))?,
        };
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let batch = RecordBatchView::parse(rest).map_err(failed)?;
            push_entry(&mut entries, decode_entry(&batch)?)?;
            rest = &rest[batch.size_bytes()..];
        }
    }
    Ok(entries)
}

fn push_entry(entries: &mut VecDeque<Entry>, entry: Entry) -> Result<(), ControllerError> {
    let follows = |last: &Entry| entry.index == last.index + 1 && entry.term >= last.term;
    if !entries.back().is_none_or(follows) {
        return Err(damaged(DIRECTORY, "the log entries are not consecutive"));
    }
    entries.push_back(entry);
    Ok(())
}

#[cfg(test)]
mod tests {
    use ottla_storage::disk::{MemoryDisk, read_file, write_file_atomically};

    use super::*;

    fn entries(indexes: std::ops::Range<u64>) -> Vec<Entry> {
        let entry = |index| Entry {
            index,
            term: 1,
            data: vec![7],
            ..Entry::default()
        };
        indexes.map(entry).collect()
    }

    #[test]
    fn a_segment_from_before_an_installed_snapshot_does_not_cut_off_the_entries_after_it() {
        // The old segment ends before the snapshot, or overlaps the new one.
        for old_end in [10, 103] {
            let disk = Arc::new(MemoryDisk::new());
            disk.create_dir("ottla-metadata").unwrap();
            let mut log = EntryLog::open(disk.clone(), 1, 1).unwrap();
            log.restart_at(2).unwrap();
            log.append(&entries(2..old_end)).unwrap();
            let name = "00000000000000000002.log";
            let path = format!("{DIRECTORY}/{name}");
            let old = read_file(&*disk, &path, u64::MAX).unwrap();
            log.restart_at(101).unwrap();
            log.append(&entries(101..105)).unwrap();
            drop(log);
            write_file_atomically(&*disk, &path, &old).unwrap();
            let log = EntryLog::open(disk.clone(), 100, 100).unwrap();
            assert_eq!((log.first_index(), log.next_index()), (Some(101), 105));
            assert!(disk.exists(&format!("{LEFTOVERS}/{name}")).unwrap());
        }
    }
}
