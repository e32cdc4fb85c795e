//! Compares states read from an archive with a model, by seed. Covers transactions whose markers
//! reach two topics at different times, retention and compaction before and after backups, and lost
//! objects.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use ottla_archive::as_of::Archived;
use ottla_archive::catalog::Catalog;
use ottla_archive::format::{Draft, Kind, Manifest, Name, PartitionOffsets, Piece, Topic};
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId, TopicId};
use ottla_state::{At, Cut, StateError};
use ottla_storage::log::{AppendTimeMetadata, Marker, Span, WindowBound};
use ottla_store::Store;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

const CREATED_MS: i64 = 1_800_000_000_000;
const TOPICS: [&str; 2] = ["orders", "stock"];

/// Maps each key to the partition and offset of its value.
type Table = BTreeMap<u8, (usize, i64)>;

#[derive(Clone, Copy)]
enum What {
    Value(u8),
    Tombstone(u8),
    End { committed: bool, stamp_ms: i64 },
}

struct Append {
    what: What,
    time_ms: i64,
    /// The transaction, if any. Each transaction has its own producer id.
    transaction: Option<i64>,
    is_compacted: bool,
}

#[derive(Default)]
struct Log {
    appends: Vec<Append>,
    deletions: Vec<WindowBound>,
    compaction: WindowBound,
    /// The offsets as of the last backup.
    marks: PartitionOffsets,
}

struct World {
    rng: StdRng,
    now_ms: i64,
    /// Two partitions for each of the two topics.
    logs: [Log; 4],
    /// The pending transaction markers, each with its log and its transaction.
    ending: Vec<(usize, i64, What)>,
    open: BTreeMap<i64, BTreeSet<usize>>,
    folder: TempDir,
    catalog: Catalog,
    objects: Vec<PathBuf>,
    has_times: bool,
    has_lost: bool,
}

fn id(topic: usize) -> TopicId {
    let id = uuid::Builder::from_unix_timestamp_millis(CREATED_MS as u64, &[topic as u8; 10]);
    TopicId(id.into_uuid())
}

impl Append {
    fn batch(&self, offset: i64) -> Bytes {
        let producer_id = ProducerId(self.transaction.unwrap_or(-1));
        let batch = match self.what {
            What::End {
                committed,
                stamp_ms,
            } => {
                let stamp_ms = Some(stamp_ms);
                Marker {
                    producer_id,
                    producer_epoch: 0,
                    committed,
                    coordinator_epoch: 0,
                    stamp_ms,
                }
                .batch(self.time_ms)
            }
            What::Value(key) | What::Tombstone(key) => {
                let value = matches!(self.what, What::Value(_)).then_some(&b"v"[..]);
                let batch = BatchBuilder::new().producer(producer_id, 0, 0);
                let mut batch = batch.transactional(self.transaction.is_some());
                batch.append(self.time_ms, Some(&[key]), value, &[]).build()
            }
        };
        let mut batch = batch.unwrap();
        batch.stamp(Offset(offset), LeaderEpoch(0));
        batch.freeze()
    }
}

impl Log {
    fn bound(&self, below: i64, now_ms: i64) -> WindowBound {
        WindowBound {
            below: Offset(below),
            cut: Offset(self.appends.len() as i64),
            time_ms: Some(now_ms),
        }
    }

    fn compact(&mut self, now_ms: i64) {
        let mut seen = BTreeSet::new();
        for one in self
            .appends
            .iter_mut()
            .rev()
            .filter(|one| one.transaction.is_none())
        {
            if let What::Value(key) | What::Tombstone(key) = one.what {
                one.is_compacted = !seen.insert(key);
            }
        }
        self.compaction = self.bound(self.appends.len() as i64, now_ms);
    }

    fn piece(&self, from: i64, end: i64, has_times: bool) -> Piece {
        let all = (from..end).map(|offset| (offset, &self.appends[offset as usize]));
        let left = all.filter(|(_, one)| !one.is_compacted);
        let spans = left.clone().filter(|_| has_times).map(|(at, one)| Span {
            from: Offset(at),
            end: Offset(at + 1),
            time_ms: one.time_ms,
        });
        Piece {
            offsets: from..end,
            append_metadata: Some(AppendTimeMetadata {
                compaction: self.compaction,
                spans: spans.collect(),
                ..AppendTimeMetadata::default()
            }),
            batches: left.flat_map(|(at, one)| one.batch(at)).collect(),
            ..Piece::default()
        }
    }
}

impl World {
    fn new(seed: u64) -> World {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path().to_str().unwrap(), &[]).unwrap();
        World {
            rng: StdRng::seed_from_u64(seed),
            now_ms: CREATED_MS,
            logs: Default::default(),
            ending: Vec::new(),
            open: BTreeMap::new(),
            catalog: Catalog::open_for(store, "cluster").unwrap(),
            folder,
            objects: Vec::new(),
            has_times: true,
            has_lost: false,
        }
    }

    /// Builds a world with a random history. With `is_held`, no record is removed before it is
    /// archived.
    fn lived(seed: u64, is_held: bool) -> World {
        let mut world = World::new(seed);
        for _ in 0..4 {
            (0..10).for_each(|_| world.step());
            world.now_ms += 1;
            for (at, log) in world.logs.iter_mut().enumerate() {
                // Reads have to work without the markers that retention removed from another topic.
                let most = if is_held || at >= 2 {
                    log.marks.end
                } else {
                    log.appends.len() as i64
                };
                match world.rng.random_range(0..4) {
                    0 if log.marks.start < most => {
                        let below = world.rng.random_range(log.marks.start + 1..=most);
                        log.deletions.push(log.bound(below, world.now_ms));
                    }
                    1 if !is_held => log.compact(world.now_ms),
                    _ => {}
                }
            }
            (0..10).for_each(|_| world.step());
            world.back_up();
        }
        world
    }

    fn append(&mut self, log: usize, transaction: Option<i64>, what: What) {
        self.now_ms += 1;
        let (log, time_ms) = (&mut self.logs[log], self.now_ms);
        if let What::End {
            committed: true,
            stamp_ms,
        } = what
        {
            log.marks.marker_skew_ms = log.marks.marker_skew_ms.max(Some(time_ms - stamp_ms));
        }
        log.appends.push(Append {
            what,
            time_ms,
            transaction,
            is_compacted: false,
        });
    }

    /// Writes to a random partition, so that append times decide which partition has a key's latest
    /// value.
    fn write(&mut self, transaction: Option<i64>) -> usize {
        let (log, key) = (self.rng.random_range(0..4), self.rng.random_range(0..5));
        let what = if self.rng.random_bool(0.2) {
            What::Tombstone
        } else {
            What::Value
        };
        self.append(log, transaction, what(key));
        log
    }

    fn step(&mut self) {
        match self.rng.random_range(0..8) {
            0 => {
                let transaction = self.now_ms;
                let logs = (0..3).map(|_| self.write(Some(transaction))).collect();
                self.open.insert(transaction, logs);
            }
            1 | 2 if let Some((transaction, logs)) = self.open.pop_first() => {
                let what = What::End {
                    committed: self.rng.random_bool(0.8),
                    stamp_ms: self.now_ms,
                };
                self.ending
                    .extend(logs.into_iter().map(|log| (log, transaction, what)));
            }
            3..=5 if !self.ending.is_empty() => self.deliver(),
            _ => _ = self.write(None),
        }
    }

    fn deliver(&mut self) {
        let any = self.rng.random_range(0..self.ending.len());
        let (log, transaction, what) = self.ending.swap_remove(any);
        self.append(log, Some(transaction), what);
    }

    fn back_up(&mut self) {
        let time_ms = self.now_ms;
        // A backup waits until the coordinators' clocks have passed the backup time.
        self.now_ms += 1;
        while !self.ending.is_empty() {
            self.deliver();
        }
        (0..4).for_each(|log| self.copy(log));
        let topic = |at: usize| Topic {
            id: id(at),
            name: TOPICS[at].to_owned(),
            since_ms: time_ms,
            until_ms: time_ms,
            partitions: self.logs[2 * at..][..2]
                .iter()
                .map(|log| log.marks)
                .collect(),
        };
        let topics = vec![topic(0), topic(1)];
        self.catalog
            .publish(Manifest {
                time_ms,
                topics,
                ..Manifest::default()
            })
            .unwrap();
    }

    fn copy(&mut self, at: usize) {
        let (log, of) = (&mut self.logs[at], (id(at / 2), at as i32 % 2));
        let folder = self
            .folder
            .path()
            .join(format!("topics/{}/{}", of.0.0, of.1));
        fs::create_dir_all(&folder).unwrap();
        if log.compaction.below.0 > log.marks.end && self.rng.random() {
            (log.marks.generation, log.marks.end) = (log.marks.generation + 1, 0);
        }
        log.marks.deletion = log.deletions.last().copied().unwrap_or_default();
        log.marks.start = log.marks.deletion.below.0;
        let PartitionOffsets {
            start,
            end,
            generation,
            ..
        } = log.marks;
        if end < start {
            let name = Name {
                generation,
                offsets: end..start,
                kind: Kind::Removed,
            };
            fs::write(folder.join(name.to_string()), "").unwrap();
        }
        let mut next = end.max(start);
        log.marks.end = log.appends.len() as i64;
        while next < log.marks.end {
            // Overlap the previous object, as if a second writer had started slightly earlier.
            let mut from = (next - self.rng.random_range(0..2)).max(start);
            next = (next + self.rng.random_range(1..8)).min(log.marks.end);
            let mut draft = Draft::default();
            while from < next {
                draft.push(&log.piece(from, next.min(from + 3), self.has_times));
                from += 3;
            }
            let (name, bytes) = draft.seal(of, generation).unwrap();
            self.objects.push(folder.join(name.to_string()));
            fs::write(folder.join(name.to_string()), bytes.concat()).unwrap();
        }
    }

    fn ends(&self, time_ms: i64) -> [i64; 4] {
        let end = |log: &Log| log.appends.partition_point(|one| one.time_ms <= time_ms) as i64;
        self.logs.each_ref().map(end)
    }

    fn expected(&self, topic: usize, at: &At) -> Table {
        let mut ends = [i64::MAX; 4];
        match at {
            At::Time(time_ms) => ends = self.ends(*time_ms),
            At::Offsets(cut) => ends[2 * topic..][..2].copy_from_slice(&cut.0),
            _ => unreachable!(),
        }
        let mut counts = BTreeMap::from([(None, true)]);
        let mut all = Vec::new();
        for (place, log) in self.logs.iter().enumerate() {
            let deletion = log.deletions.iter().rfind(|bound| match at {
                At::Time(time_ms) => bound.time_ms <= Some(*time_ms),
                _ => bound.cut.0 <= ends[place],
            });
            let kept = deletion.map_or(0, |bound| bound.below.0)..ends[place];
            for (offset, one) in (0..).zip(&log.appends) {
                if let What::End {
                    committed,
                    stamp_ms,
                } = one.what
                {
                    *counts.entry(one.transaction).or_insert(committed) &= match at {
                        At::Time(time_ms) => stamp_ms <= *time_ms,
                        _ => offset < kept.end,
                    };
                } else if place / 2 == topic && kept.contains(&offset) {
                    all.push((one, (place % 2, offset)));
                }
            }
        }
        all.retain(|(one, _)| counts.get(&one.transaction) == Some(&true));
        all.sort_by_key(|(one, _)| one.time_ms);
        let mut table = Table::new();
        for (one, place) in all {
            match one.what {
                What::Value(key) => table.insert(key, place),
                What::Tombstone(key) => table.remove(&key),
                What::End { .. } => None,
            };
        }
        table
    }

    /// Checks that every cut of the first topic is either exact or refused. Returns the two counts.
    fn check(&self, seed: u64) -> [usize; 2] {
        let archived = Archived::open(self.catalog.clone()).unwrap();
        let (mut counts, mut oldest) = ([0, 0], None);
        for time_ms in CREATED_MS..=self.catalog.newest().unwrap().time_ms {
            let offsets = At::Offsets(Cut(self.ends(time_ms)[..2].to_vec()));
            for at in [At::Time(time_ms), offsets] {
                match table(&archived, &at) {
                    Ok(table) => {
                        assert_eq!(table, self.expected(0, &at), "seed {seed} at {at:?}");
                        counts[0] += 1;
                        if let At::Time(time_ms) = at {
                            oldest.get_or_insert(time_ms);
                        }
                    }
                    Err(StateError::NotArchived { .. }) => counts[1] += 1,
                    Err(other) => panic!("seed {seed} at {at:?}: {other}"),
                }
            }
        }
        let window = archived.window(TOPICS[0]).ok();
        // The search may step over exact cuts near commits that a lost object leaves undecided.
        if !self.has_lost {
            assert_eq!(
                window.as_ref().map(|one| one.from_ms),
                oldest,
                "seed {seed}"
            );
        }
        if let Some(window) = window {
            table(&archived, &At::Time(window.to_ms)).unwrap();
        }
        counts
    }
}

fn table(archived: &Archived, at: &At) -> Result<Table, StateError> {
    let (cut, brokers) = (
        archived.resolve_cut(TOPICS[0], at)?,
        &mut archived.brokers(),
    );
    let (mut entries, mut table) = (cut.state(brokers, &[])?.records().entries(), Table::new());
    while let Some(one) = entries.next(brokers)? {
        table.insert(
            one.record.key.unwrap()[0],
            (one.partition as usize, one.record.offset.0),
        );
    }
    let got = cut.get(brokers, &[&[0]])?.entry;
    assert_eq!(
        got.map(|one| one.record.offset.0),
        table.get(&0).map(|place| place.1)
    );
    Ok(table)
}

/// Set `SEEDS=500` to run more seeds.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("SEEDS").map_or(5, |count| count.parse().unwrap())
}

#[test]
fn what_was_archived_before_it_was_removed_has_every_cut() {
    for seed in seeds() {
        assert_eq!(World::lived(seed, true).check(seed)[1], 0, "seed {seed}");
    }
}

#[test]
fn what_was_removed_first_or_is_lost_spoils_some_cuts_and_falsifies_none() {
    let mut sums = [0, 0];
    for seed in seeds() {
        let mut world = World::lived(seed, false);
        let object = &world.objects[world.rng.random_range(0..world.objects.len())];
        match seed % 3 {
            0 => fs::remove_file(object).unwrap(),
            1 => fs::write(object, "something else").unwrap(),
            _ => {}
        }
        world.has_lost = seed % 3 < 2;
        let [exact, refused] = world.check(seed);
        sums = [sums[0] + exact, sums[1] + refused];
    }
    assert!(sums[0] > sums[1] / 2 && sums[1] > 0, "{sums:?}");
}

#[test]
fn a_commit_counts_from_its_stamp_and_is_in_doubt_when_its_marker_may_be_lost() {
    let mut world = World::new(0);
    let end = What::End {
        committed: true,
        stamp_ms: CREATED_MS + 2,
    };
    world.append(0, Some(7), What::Value(1));
    world.append(2, Some(7), What::Value(1));
    world.copy(0);
    for (log, transaction, what) in [
        (0, None, What::Value(2)),
        (2, Some(7), end),
        (0, Some(7), end),
    ] {
        world.append(log, transaction, what);
    }
    let copied = world.objects.len();
    world.back_up();
    let archived = || Archived::open(world.catalog.clone()).unwrap();
    let keys = |ms| {
        Vec::from_iter(
            table(&archived(), &At::Time(CREATED_MS + ms))
                .unwrap()
                .into_keys(),
        )
    };
    assert_eq!([1, 2, 3].map(keys), [vec![], vec![1], vec![1, 2]]);
    let flaws = || archived().cut(id(0), CREATED_MS + 2).unwrap().flaws;
    assert_eq!(flaws(), []);
    world.objects[copied..]
        .iter()
        .for_each(|object| fs::remove_file(object).unwrap());
    assert!(
        flaws()
            .iter()
            .any(|(_, why)| why.contains("a commit may have been in progress"))
    );
}

#[test]
fn a_mirror_that_is_behind_the_compaction_of_its_source_is_exact_at_the_time_of_its_backup() {
    let mut world = World::new(0);
    for key in [1, 2, 3] {
        world.append(0, None, What::Value(key));
    }
    // The source has replaced key 2 at offset 4, which the mirror has not copied yet.
    world.logs[0].appends[1].is_compacted = true;
    world.logs[0].compaction = WindowBound {
        below: Offset(3),
        cut: Offset(5),
        time_ms: Some(CREATED_MS + 10),
    };
    let backup_ms = CREATED_MS + 20;
    world.now_ms = backup_ms;
    world.back_up();
    let archived = Archived::open(world.catalog.clone()).unwrap();
    assert_eq!(archived.cut(id(0), backup_ms).unwrap().flaws, []);
    let state = table(&archived, &At::Time(backup_ms)).unwrap();
    assert_eq!(state, Table::from([(1, (0, 0)), (3, (0, 2))]));

    // No backup shows what the mirror had at an earlier time.
    let flaws = archived.cut(id(0), backup_ms - 1).unwrap().flaws;
    assert_eq!(flaws.len(), 1, "{flaws:?}");
    assert!(flaws[0].1.contains("were compacted"), "{flaws:?}");
}

#[test]
fn a_promoted_mirror_is_exact_if_it_reaches_the_cut_of_its_source_while_the_backup_runs() {
    let backup_ms = CREATED_MS + 20;
    // The second time is that of the log's own compaction, which has used the later records.
    for (compacted_ms, is_exact) in [(CREATED_MS + 10, true), (backup_ms + 2, false)] {
        let mut world = World::new(0);
        for key in [1, 2, 3] {
            world.append(0, None, What::Value(key));
        }
        world.logs[0].appends[1].is_compacted = true;
        world.logs[0].compaction = WindowBound {
            below: Offset(3),
            cut: Offset(5),
            time_ms: Some(compacted_ms),
        };
        // The backup also copies these records, which are from after its time.
        world.now_ms = backup_ms;
        for key in [4, 2] {
            world.append(0, None, What::Value(key));
        }
        world.now_ms = backup_ms;
        world.back_up();
        let archived = Archived::open(world.catalog.clone()).unwrap();
        let flaws = archived.cut(id(0), backup_ms).unwrap().flaws;
        assert_eq!(flaws.is_empty(), is_exact, "{flaws:?}");
        if is_exact {
            let state = table(&archived, &At::Time(backup_ms)).unwrap();
            assert_eq!(state, Table::from([(1, (0, 0)), (3, (0, 2))]));
        }
    }
}

#[test]
fn without_append_times_the_timestamps_serve_and_the_answer_says_so() {
    let mut world = World {
        has_times: false,
        ..World::new(0)
    };
    (0..40).for_each(|_| _ = world.write(None));
    world.back_up();
    assert_eq!(world.check(0)[1], 0);
    let archived = Archived::open(world.catalog.clone()).unwrap();
    assert!(
        archived
            .resolve_cut(TOPICS[0], &At::Time(CREATED_MS + 20))
            .unwrap()
            .by_timestamps
    );
}
