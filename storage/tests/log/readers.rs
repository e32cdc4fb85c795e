//! Readers on a real disk while a log is appended to, rolled, truncated above its high watermark,
//! trimmed by retention, compacted and released. Each record read must be the one committed at its
//! offset, complete and in order, and removed records must not reappear. A replica concurrently
//! reads up to the log end offset, including data that will be truncated, and holds on to the
//! bytes.
//!
//! The bytes are fetched after the lock is released, in each way a broker uses: from the tail
//! cache, by a read, by a memory map, and by `sendfile` to a socket. There are fewer descriptors
//! and maps than segments.
//!
//! These tests caught each of the following injected bugs:
//! - a truncation, or the installation of a compacted segment, does not clear the tail cache;
//! - a read goes to the end of a segment, above the high watermark;
//! - a file range is not pinned;
//! - a file is truncated in place while a reader has it mapped, or the map of a file that a
//!   truncation replaced is reused;
//! - a compacted segment is installed while its second source segment is still in the log;
//! - a segment's handle is released while the file has a temporary name, so that its old name is
//!   opened.

use std::io::Read as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ottla_protocol::batch::{BatchBuilder, RecordBatchView};
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use ottla_storage::disk::{Budget, FileRange, RealDisk, RecordData};
use ottla_storage::log::compact::{CompactionLimits, CompactionPolicy, LogAccess, compact};
use ottla_storage::log::{
    AppendAt, FlushWork, Log, LogConfig, Origin, ReadError, Retention, TailBudget,
};
use ottla_testkit::wait::{SetOnDrop, pace};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const READERS: u64 = 3;
/// Large enough for many reads to be memory-mapped.
const VALUE_BYTES: usize = 2_400;
const KEYS: i64 = 23;

/// A log behind a lock, and what was committed to it.
struct Shared {
    log: Mutex<Log>,
    /// For each offset, the write attempt that was committed. Extended before the high watermark
    /// advances.
    committed: Mutex<Vec<u64>>,
    high_watermark: AtomicU64,
    /// Changed only under the log's lock.
    truncations: AtomicU64,
    stop: AtomicBool,
}

impl LogAccess for Shared {
    fn with_log<T>(&self, f: impl FnOnce(&mut Log) -> T) -> Option<T> {
        Some(f(&mut self.log.lock()))
    }
}

impl Shared {
    fn committed_end(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::Acquire) as i64)
    }

    /// The number of truncations, read while none is in progress.
    fn truncations(&self) -> u64 {
        let _quiet = self.log.lock();
        self.truncations.load(Ordering::Relaxed)
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

#[test]
fn readers_beside_rolls_truncations_and_deletions_get_what_was_committed() {
    race(false);
}

#[test]
fn readers_beside_compactions_and_truncations_get_what_was_committed() {
    race(true);
}

/// On a slow machine the duration is doubled until every read path has been exercised.
fn race(compacted: bool) {
    let seconds = ottla_testkit::tier::quick_or_long(2, 4);
    let mut outcome = Ok(());
    for doubled in 0..6 {
        outcome = race_for(compacted, Duration::from_secs(seconds << doubled));
        if outcome.is_ok() {
            break;
        }
    }
    outcome.unwrap();
}

/// Panics if a reader gets a wrong record. Returns an error that names what was exercised too
/// rarely.
fn race_for(compacted: bool, time: Duration) -> Result<(), String> {
    let root = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(root.path(), &Budget::new(4, 3)).unwrap();
    let config = LogConfig {
        segment_size_bytes: 160_000,
        index_interval_bytes: 8_000,
        timestamp_after_max_ms: i64::MAX,
        zeros_from_bytes: 12_000,
        compacted,
        ..LogConfig::default()
    };
    let log = Log::create(Arc::new(disk), "t-0", TopicId::ZERO, config).unwrap();
    let shared = Shared {
        log: Mutex::new(log),
        committed: Mutex::default(),
        high_watermark: AtomicU64::new(0),
        truncations: AtomicU64::new(0),
        stop: AtomicBool::new(false),
    };
    let until = Instant::now() + time;
    let (ways, rounds) = std::thread::scope(|scope| {
        let shared = &shared;
        let stop = SetOnDrop(&shared.stop);
        let readers: Vec<_> = (0..READERS)
            .map(|seed| scope.spawn(move || Reader::new(seed).run(shared, compacted)))
            .collect();
        let replica = scope.spawn(move || Reader::new(READERS).replicate(shared));
        let worker = scope.spawn(move || work_beside(shared, compacted));
        let releaser = scope.spawn(move || release_caches(shared));
        write(shared, until);
        drop(stop);
        // ThreadSanitizer sees an explicit join, but not the wait at the end of the scope.
        releaser.join().unwrap();
        let rounds = worker.join().unwrap();
        let mut all = replica.join().unwrap();
        for reader in readers {
            all.add(&reader.join().unwrap());
        }
        (all, rounds)
    });
    let end = shared.committed_end().0 as u64;
    let least = ways.tail.min(ways.read).min(ways.viewed).min(ways.sent);
    let is_read = ways.records > end && least > 20 && (ways.refused > 0 || compacted);
    match rounds > 2 && end > 500 && is_read {
        true => Ok(()),
        false => Err(format!("{end} written, {rounds} rounds, {ways:?}")),
    }
}

/// Appends and commits, and occasionally truncates uncommitted records and writes different ones.
fn write(shared: &Shared, until: Instant) {
    let mut rng = StdRng::seed_from_u64(9);
    let (mut attempts, mut epoch) = (Vec::<u64>::new(), 0);
    let mut attempt = 0;
    while Instant::now() < until {
        for _ in 0..rng.random_range(1..8) {
            attempt += 1;
            append(shared, &mut attempts, attempt, epoch);
        }
        // Each truncation clears the tail cache, so there are phases with few truncations.
        let calm = attempt % 1_000 < 500 && rng.random_range(0..8) > 0;
        match rng.random_range(0..10) {
            0..4 if !calm => {
                let committed = shared.committed_end().0;
                let to = rng.random_range(committed..=attempts.len() as i64);
                let mut log = shared.log.lock();
                log.truncate_to(Offset(to)).unwrap();
                shared.truncations.fetch_add(1, Ordering::Relaxed);
                attempts.truncate(log.log_end_offset().0 as usize);
                epoch += 1;
                log.assign_leader_epoch(LeaderEpoch(epoch));
            }
            0..2 => flush(shared, Log::begin_checkpoint, &attempts),
            _ => flush(shared, Log::begin_flush, &attempts),
        }
        // Do not outrun the readers.
        pace(Duration::from_micros(300));
    }
}

/// Appends a batch of one to three records whose values identify the write attempt.
fn append(shared: &Shared, attempts: &mut Vec<u64>, attempt: u64, epoch: i32) {
    let mut builder = BatchBuilder::new();
    let base = attempts.len() as i64;
    for offset in base..base + 1 + attempt as i64 % 3 {
        let mut value = attempt.to_be_bytes().repeat(VALUE_BYTES / 8);
        value.extend(offset.to_be_bytes());
        builder.append(1, Some(&key_of(offset)), Some(&value), &[]);
        attempts.push(attempt);
    }
    let at = AppendAt {
        leader_epoch: LeaderEpoch(epoch),
        now_ms: 1,
        origin: Origin::Coordinator,
    };
    let batch = builder.build().unwrap();
    shared.log.lock().append(batch, &at).unwrap();
}

fn key_of(offset: i64) -> [u8; 1] {
    [(offset % KEYS) as u8]
}

fn flush(shared: &Shared, begin: fn(&Log) -> FlushWork, attempts: &[u64]) {
    let work = begin(&shared.log.lock());
    let result = work.run();
    let mut log = shared.log.lock();
    log.finish_flush(work, result);
    log.write_zeros_ahead();
    let end = log.recovery_point().0 as usize;
    shared
        .committed
        .lock()
        .clone_from(&attempts[..end].to_vec());
    shared.high_watermark.store(end as u64, Ordering::Release);
}

/// Releases the log's caches as log maintenance does for an idle log, at random times, including
/// during compaction. The tail cache is switched on and off, so that reads at the log end also come
/// from files.
fn release_caches(shared: &Shared) {
    let mut rng = StdRng::seed_from_u64(10);
    // The budget is far smaller than the data to read.
    let (none, some) = (TailBudget::new(0), TailBudget::new(600_000));
    while !shared.stopped() {
        let calm = rng.random_bool(0.1);
        let mut log = shared.log.lock();
        let tail_budget = Arc::clone(if calm { &some } else { &none });
        let config = log.config().clone();
        log.set_config(LogConfig {
            tail_budget,
            ..config
        });
        log.release_caches();
        drop(log);
        // Long enough for a compaction round to run while the tail cache holds batches.
        let most_us = if calm { 300_000 } else { 8_000 };
        pace(Duration::from_micros(rng.random_range(0..most_us)));
    }
}

/// Runs retention or the log cleaner.
fn work_beside(shared: &Shared, compacted: bool) -> u64 {
    let mut rounds = 0;
    while !shared.stopped() {
        pace(Duration::from_millis(5));
        let done = match compacted {
            true => compact_once(shared),
            false => expire(shared),
        };
        rounds += u64::from(done);
    }
    rounds
}

/// True when segments were deleted.
fn expire(shared: &Shared) -> bool {
    let high_watermark = shared.committed_end();
    let mut log = shared.log.lock();
    let retention = Retention {
        max_age_ms: None,
        max_bytes: Some(2_000_000),
    };
    if let Some(expired) = log.expired(&retention, high_watermark, 1).unwrap() {
        log.advance_log_start_offset(expired.log_start_offset)
            .unwrap();
    }
    let old = log.delete_segments_below_log_start().unwrap();
    drop(log);
    old.remove().unwrap();
    !old.is_empty()
}

/// True if a compaction round completed.
fn compact_once(shared: &Shared) -> bool {
    let policy = CompactionPolicy {
        min_lag_ms: 0,
        max_lag_ms: i64::MAX,
    };
    let end = shared.committed_end();
    let cleanable = shared.log.lock().cleanable(&policy, end, 1).unwrap();
    let limits = CompactionLimits {
        map_memory_bytes: 1 << 16,
        map_load_factor: 0.9,
        io_buffer_bytes: 64 << 10,
        delete_retention_ms: 0,
        now_ms: 1,
        hash_key: (1, 2),
    };
    // A concurrent truncation may abort the round.
    let done = compact(shared, &cleanable, limits, &mut |_| true, &mut |old| {
        old.remove().unwrap();
    });
    done.is_ok()
}

/// Counts of the read paths that readers used.
#[derive(Debug, Default)]
struct Ways {
    records: u64,
    tail: u64,
    read: u64,
    viewed: u64,
    sent: u64,
    /// Reads below the log start.
    refused: u64,
}

impl Ways {
    fn add(&mut self, other: &Ways) {
        self.records += other.records;
        self.tail += other.tail;
        self.read += other.read;
        self.viewed += other.viewed;
        self.sent += other.sent;
        self.refused += other.refused;
    }
}

struct Reader {
    rng: StdRng,
    /// Offsets that a read found to be removed by compaction.
    gone: Vec<bool>,
    socket: (UnixStream, UnixStream),
    ways: Ways,
}

impl Reader {
    fn new(seed: u64) -> Reader {
        Reader {
            rng: StdRng::seed_from_u64(seed),
            gone: Vec::new(),
            socket: UnixStream::pair().unwrap(),
            ways: Ways::default(),
        }
    }

    /// Reads committed records, like a consumer.
    fn run(mut self, shared: &Shared, compacted: bool) -> Ways {
        while !shared.stopped() {
            let log = shared.log.lock();
            // Read the end under the lock: everything below an older end may have been compacted
            // away.
            let end = shared.committed_end();
            let start = log.local_log_start_offset().min(end);
            let from = self.from(start, end);
            let size = self.rng.random_range(1..200_000);
            let read = match log.read(from, size, end, true) {
                Err(ReadError::OffsetOutOfRange { .. }) => {
                    self.ways.refused += u64::from(from < start);
                    continue;
                }
                read => read.unwrap(),
            };
            assert!(from >= log.local_log_start_offset(), "{from} was deleted");
            drop(log);
            std::thread::yield_now();
            let pieces: Vec<Vec<u8>> = read.data.iter().map(|data| self.fetch(data)).collect();
            let found = self.check(&pieces.concat(), from, shared);
            assert!(from == end || read.next_offset > from, "{from} is stuck");
            assert!(read.next_offset <= end);
            self.check_gaps(from.0, read.next_offset.0, &found, compacted);
        }
        self.ways
    }

    /// Picks an offset anywhere in the log, near its end, or below its start.
    fn from(&mut self, start: Offset, end: Offset) -> Offset {
        Offset(match self.rng.random_range(0..16) {
            0 => (start.0 - 1).max(0),
            1..6 => self.rng.random_range(start.0.max(end.0 - 300)..=end.0),
            _ => self.rng.random_range(start.0..=end.0),
        })
    }

    /// Reads up to the log end offset like a replica, including data that will be truncated. A
    /// truncation right after the read may change the bytes it fetches, but never bytes it already
    /// holds.
    fn replicate(mut self, shared: &Shared) -> Ways {
        while !shared.stopped() {
            let log = shared.log.lock();
            let truncations = shared.truncations.load(Ordering::Relaxed);
            let end = log.log_end_offset();
            let least = log.local_log_start_offset().0.max(end.0 - 60);
            let from = Offset(self.rng.random_range(least..=end.0));
            let read = log.read(from, 160_000, end, true).unwrap();
            // A caught-up replica enables the tail cache for the next appends.
            log.read(end, 1, end, true).unwrap();
            drop(log);
            for data in &read.data {
                self.hold(data, truncations, shared);
            }
        }
        self.ways
    }

    fn hold(&mut self, data: &RecordData, truncations: u64, shared: &Shared) {
        let bytes = match data {
            RecordData::Bytes(bytes) => bytes.clone(),
            RecordData::File(range) => match range.file.view(range.range()) {
                Ok(bytes) => bytes,
                Err(error) => {
                    assert!(shared.truncations() > truncations, "{error}");
                    return;
                }
            },
        };
        let copy = bytes.to_vec();
        if shared.truncations() == truncations || matches!(data, RecordData::Bytes(_)) {
            self.check_frames(&copy, None);
        }
        pace(Duration::from_micros(self.rng.random_range(0..6_000)));
        assert!(bytes == copy, "bytes changed in the hands of their holder");
    }

    fn fetch(&mut self, data: &RecordData) -> Vec<u8> {
        let range = match data {
            RecordData::Bytes(bytes) => {
                self.ways.tail += 1;
                return bytes.to_vec();
            }
            RecordData::File(range) => range,
        };
        match self.rng.random_range(0..3) {
            0 => {
                self.ways.read += 1;
                range.read().unwrap().to_vec()
            }
            1 => {
                self.ways.viewed += 1;
                let view = range.file.view(range.range());
                // The file may have been truncated, if the range was read before compaction removed
                // it.
                let view = view.unwrap_or_else(|_| range.read().unwrap());
                // A view stays valid whatever happens to its file.
                pace(Duration::from_micros(self.rng.random_range(0..300)));
                view.to_vec()
            }
            _ => {
                self.ways.sent += 1;
                self.send(range)
            }
        }
    }

    fn send(&mut self, range: &FileRange) -> Vec<u8> {
        let (mut position, end) = (range.range().start, range.range().end);
        let mut bytes = Vec::new();
        while position < end {
            let most = (end - position).min(4_096) as usize;
            let fd = range.fd().unwrap();
            let sent = rustix::fs::sendfile(&self.socket.0, fd, Some(&mut position), most).unwrap();
            assert!(sent > 0, "the file ends before the range");
            let at = bytes.len();
            bytes.resize(at + sent, 0);
            self.socket.1.read_exact(&mut bytes[at..]).unwrap();
        }
        bytes
    }

    /// Checks that every record is the committed one, and returns the offsets.
    fn check(&mut self, bytes: &[u8], from: Offset, shared: &Shared) -> Vec<i64> {
        let committed = shared.committed.lock().clone();
        let found = self.check_frames(bytes, Some(&committed));
        let before = found.first().is_some_and(|first| *first < from.0 - 2);
        assert!(!before, "an answer from {from} begins at {found:?}");
        found
    }

    /// Checks that the batches are whole and in order, and that each record belongs at its offset.
    /// If `committed` is given, each record must come from the committed write attempt.
    fn check_frames(&mut self, mut bytes: &[u8], committed: Option<&[u64]>) -> Vec<i64> {
        let mut found = Vec::new();
        while !bytes.is_empty() {
            let view = RecordBatchView::parse(bytes).unwrap();
            assert!(view.crc_is_valid(), "a torn batch after {found:?}");
            let last = found.last().copied().unwrap_or(-1);
            assert!(view.base_offset().0 > last, "offsets grow");
            for record in Records::open(view, RecordLimits::default()).unwrap() {
                let record = record.unwrap();
                let (offset, value) = (record.offset.0, record.value.unwrap());
                let (repeated, own) = value.split_at(VALUE_BYTES);
                assert_eq!(own, offset.to_be_bytes());
                assert_eq!(record.key.unwrap(), key_of(offset).as_slice());
                let attempt = match committed {
                    Some(committed) => &committed[offset as usize].to_be_bytes(),
                    None => &repeated[..8],
                };
                let same = repeated.chunks(8).all(|chunk| chunk == attempt);
                assert!(same, "offset {offset} is not what was committed");
                found.push(offset);
            }
            bytes = &bytes[view.size_bytes()..];
        }
        self.ways.records += found.len() as u64;
        found
    }

    /// Checks that only compaction leaves gaps, and that removed records do not reappear.
    fn check_gaps(&mut self, from: i64, next: i64, found: &[i64], compacted: bool) {
        self.gone.resize(self.gone.len().max(next as usize), false);
        for offset in from..next {
            let here = found.binary_search(&offset).is_ok();
            assert!(here || compacted, "{offset} is missing");
            assert!(!here || !self.gone[offset as usize], "{offset} came back");
            self.gone[offset as usize] |= !here;
        }
    }
}
