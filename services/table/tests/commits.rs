//! Committers in this process, on a real broker and a fake store, with a fault at every request.

mod database;
mod migrations;
mod removals;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::error::Outcome;
use ottla_client::state::Remote;
use ottla_compat_tests::rust_client::{self as client, Producer, Record, value_record};
use ottla_compat_tests::tier::files;
use ottla_protocol::types::TopicId;
use ottla_rows::NoSchemas;
use ottla_store::fake::{Fake, Fault};
use ottla_table::{Committer, Definition, Settings, Source, Tables};
use ottla_testkit::broker::Broker;
use ottla_testkit::tier::quick_or_long;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use crate::reader::{self, Replay};

const PARTITIONS: i32 = 2;
const FOREVER: Duration = Duration::from_secs(86_400);

fn settings() -> Settings {
    Settings {
        delete_lag_ms: i64::MAX,
        ..Settings::default()
    }
}

/// The topic `t` and its table.
#[derive(Clone)]
struct World {
    bootstrap: String,
    store: Fake,
    /// The location of the tables. It has their files only after `export`.
    tables: PathBuf,
    kind: &'static str,
    format: &'static str,
    file_bytes: usize,
    producer: Arc<Mutex<(Producer, StdRng)>>,
}

impl World {
    fn start(kind: &'static str) -> Result<(World, Broker, TempDir)> {
        let broker = Broker::start_ours(|it| it.with("ottla.durability", "memory"))?;
        // The files are exported often, which takes little time in memory.
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
        client::create_topic(
            broker.bootstrap(),
            "t",
            PARTITIONS,
            &[("retention.ms", "-1")],
        )?;
        let producer = Producer::new(broker.bootstrap(), &[("linger.ms", "0")])?;
        let world = World {
            bootstrap: broker.bootstrap().to_owned(),
            store: Fake::immediate(&folder.path().to_string_lossy()),
            tables: folder.path().to_owned(),
            kind,
            format: "raw",
            file_bytes: 64 << 20,
            producer: Arc::new(Mutex::new((producer, StdRng::seed_from_u64(39)))),
        };
        Ok((world, broker, folder))
    }

    fn connect(&self) -> Outcome<Cluster> {
        Cluster::connect(ClientOptions {
            bootstrap: vec![self.bootstrap.clone()],
            client_id: "test".to_owned(),
            timeout: client::TIMEOUT,
            access: Default::default(),
            log_notice: |_| {},
        })
    }

    /// `script` returns the fault of each request.
    fn committer(
        &self,
        mut script: impl FnMut() -> Option<Fault> + Send + 'static,
    ) -> Result<Committer> {
        let store = self.store.scripted_store("committer", move |_| script());
        let tables =
            Tables::new(store, &self.tables.to_string_lossy()).with_file_bytes(self.file_bytes);
        let mut committer = Committer::new(&tables, "t", self.topic_id()?, &self.tables);
        committer.settings = Some(settings());
        Ok(committer)
    }

    fn topic_id(&self) -> Result<TopicId> {
        Ok(TopicId(
            self.connect()?.existing_topics(&["t".to_owned()])?[0].topic_id,
        ))
    }

    fn healthy(&self) -> Result<Committer> {
        self.committer(|| None)
    }

    /// The table's folder is moved away once the committer has sent as many more requests as the
    /// returned counter says. A negative counter never moves it.
    fn committer_with_move(&self) -> Result<(Committer, Arc<Mutex<i32>>)> {
        let countdown = Arc::new(Mutex::new(-1));
        let (requests_left, store) = (Arc::clone(&countdown), self.store.clone());
        let committer = self.committer(move || {
            let mut left = requests_left.lock();
            if *left == 0 {
                store.lock().objects.clear();
            }
            *left -= 1;
            None
        })?;
        Ok((committer, countdown))
    }

    fn commit(&self, committer: &mut Committer, retention: Duration) -> Outcome {
        self.commit_without_sweep(committer, retention)?;
        committer.sweep(retention, None)
    }

    fn commit_without_sweep(&self, committer: &mut Committer, retention: Duration) -> Outcome {
        let definition = Definition {
            kind: self.kind.to_owned(),
            format: self.format.to_owned(),
        };
        let mut cluster = self.connect()?;
        let mut source = Source {
            brokers: &mut Remote::new(&mut cluster),
            schemas: &mut NoSchemas,
        };
        committer.commit(&mut source, &definition, retention)
    }

    /// Produces a few values, tombstones and records without a key.
    fn change(&self) -> Result<()> {
        let (producer, random) = &mut *self.producer.lock();
        for _ in 0..8 {
            let key: i32 = random.random_range(0..60);
            let value = random.random::<u32>().to_string().into_bytes();
            let record = Record {
                key: (key > 0).then(|| key.to_string().into_bytes()),
                value: random.random_bool(0.8).then_some(value),
                ..value_record(&[])
            };
            producer.send("t", key % PARTITIONS, &record)?;
        }
        producer.flush(client::TIMEOUT)
    }

    /// Copies the store to the location of the tables, where the reader looks for them.
    fn export(&self) -> Result<&Path> {
        if let Ok(folder) = reader::folder(&self.tables) {
            std::fs::remove_dir_all(folder)?;
        }
        for (path, bytes) in &self.store.lock().objects {
            let file = self.tables.join(path);
            std::fs::create_dir_all(file.parent().unwrap())?;
            std::fs::write(file, bytes)?;
        }
        Ok(&self.tables)
    }

    /// Checks that the newest snapshot has all records, and that every snapshot equals a replay.
    fn check(&self) -> Result<()> {
        let replay = Replay::of(&self.bootstrap, PARTITIONS)?;
        let snapshots = reader::snapshots(self.export()?)?;
        for snapshot in &snapshots {
            let (found, expected) = (reader::rows(snapshot)?, replay.rows(self.kind, snapshot));
            ensure!(found == expected, "{snapshot}\n{found:?}\n{expected:?}");
        }
        let end = |at| Ok(client::watermarks(&self.bootstrap, "t", at)?.1);
        let ends = ottla_state::Cut((0..PARTITIONS).map(end).collect::<Result<_>>()?);
        ensure!(snapshots.last().unwrap()["summary"]["ottla.cut"] == ends.to_string());
        let folder = reader::folder(&self.tables)?;
        let hint = |part: &str| std::fs::read(folder.join(part).join("metadata/version-hint.text"));
        ensure!(hint("rows")? == hint("errors")?);
        Ok(())
    }

    /// Expires all earlier snapshots, and checks that no other file is left.
    fn check_nothing_leaks(&self) -> Result<()> {
        let mut committer = self.healthy()?;
        self.change()?;
        self.commit(&mut committer, Duration::ZERO)?;
        ottla_testkit::wait::eventually(|| {
            self.commit(&mut committer, Duration::ZERO)?;
            ensure!(reader::snapshots(self.export()?)?.len() == 1);
            Ok(())
        })?;
        self.check()?;
        let used = reader::files(&reader::snapshots(&self.tables)?[0])?;
        ensure!(used[1].len() <= 16 && used[2].len() <= 8, "{used:?}");
        let used = BTreeSet::from_iter(used.iter().flatten().map(PathBuf::from));
        let folder = reader::folder(&self.tables)?;
        let stored = |part: &Path| [files(part, "parquet"), files(part, "avro")].concat();
        ensure!(BTreeSet::from_iter(stored(&folder.join("rows"))) == used);
        ensure!(stored(&folder.join("errors")).len() == 2);
        ensure!(files(&folder, "json").len() <= 2 * 25);
        Ok(())
    }
}

/// Kills a committer at its first request, the next one at its second, and so on, until one gets
/// through. A committer that lives throughout completes each commit.
fn kills_at_every_step(kind: &'static str, retention: Duration) -> Result<()> {
    let (world, _broker, _folder) = World::start(kind)?;
    let mut survivor = world.healthy()?;
    let mut kills = 0;
    for step in 0.. {
        let mut outcome = Ok(());
        // A request that fails leaves the store as a lost answer to the request before it does.
        let skipped = usize::from(step % quick_or_long(8, 1) != 0);
        let last_faults = [Fault::Fails, Fault::FailsAfterApplying];
        for last_fault in last_faults.into_iter().skip(skipped) {
            world.change()?;
            let mut faults = std::iter::repeat_n(None, step).chain([Some(last_fault)]);
            let mut victim =
                world.committer(move || faults.next().unwrap_or(Some(Fault::Fails)))?;
            outcome = world.commit(&mut victim, retention);
            kills += usize::from(outcome.is_err());
            world.commit(&mut survivor, retention)?;
            // Only a commit with new records merges files.
            if step % 4 == 0 {
                world.change()?;
                world.commit(&mut survivor, retention)?;
            }
            if retention.is_zero() && step % 8 == 0 {
                world.check()?;
            }
        }
        // The number of requests varies with the number of files, so one success is not the end.
        if outcome.is_ok() && step > 70 {
            break;
        }
        ensure!(step < 200, "no commit gets through");
    }
    ensure!(kills > quick_or_long(22, 40), "{kills}");
    world.check()?;
    world.check_nothing_leaks()
}

#[test]
fn a_kill_at_any_step_of_a_commit_of_a_state_doubles_and_loses_no_row() -> Result<()> {
    kills_at_every_step("state", FOREVER)
}

#[test]
fn a_kill_at_any_step_of_a_commit_and_an_expiry_of_a_log_doubles_and_loses_no_row() -> Result<()> {
    kills_at_every_step("log", Duration::ZERO)
}

#[test]
fn a_large_first_commit_survives_committers_that_never_reach_its_end() -> Result<()> {
    for kind in ["log", "state"] {
        let (mut world, _broker, _folder) = World::start(kind)?;
        world.file_bytes = 16 << 10;
        for key in 0..8_000 {
            let record = Record {
                key: Some(key.to_string().into()),
                ..value_record(&[b'v'; 300])
            };
            world
                .producer
                .lock()
                .0
                .send("t", key % PARTITIONS, &record)?;
        }
        for attempt in 0.. {
            world.change()?;
            // A committer dies as soon as the store has two more versions.
            let store = world.store.clone();
            let last = format!("/v{}.metadata.json", 2 * attempt + 2);
            let is_dead = move || store.lock().objects.keys().any(|it| it.ends_with(&last));
            let mut committer = world.committer(move || is_dead().then_some(Fault::Fails))?;
            let _may_fail = world.commit(&mut committer, FOREVER);
            if committer.head().is_some_and(|it| it.backlog() == 0) {
                ensure!(attempt >= 3);
                break;
            }
            let has_hint = world
                .store
                .lock()
                .objects
                .keys()
                .any(|it| it.contains("hint"));
            ensure!(attempt < 6 && !has_hint);
        }
        world.commit(&mut world.healthy()?, FOREVER)?;
        world.check()?;
    }
    Ok(())
}

/// Lets a second committer commit, expire and sweep between any two requests of the first.
fn two_committers(kind: &'static str) -> Result<()> {
    let (world, _broker, _folder) = World::start(kind)?;
    let (other_world, mut other) = (world.clone(), world.healthy()?);
    let countdown = Arc::new(Mutex::new(-1));
    let requests_left = Arc::clone(&countdown);
    let mut first = world.committer(move || {
        let mut left = requests_left.lock();
        // At one step, the pause is long enough for the next version to be deleted again.
        let commits = if *left == 0 {
            1
        } else {
            usize::from(*left == 1000) * 25
        };
        for _ in 0..commits {
            other_world.change().unwrap();
            other_world.commit(&mut other, Duration::ZERO).unwrap();
        }
        *left = if commits > 0 { -1 } else { *left - 1 };
        None
    })?;
    for step in (0..30).chain([1003]) {
        world.change()?;
        *countdown.lock() = step;
        // The other committer may have deleted a file that this one was about to read.
        let _may_fail = world.commit(&mut first, Duration::ZERO);
        *countdown.lock() = -1;
        let newest = reader::snapshots(world.export()?)?.pop().unwrap();
        ensure!(!reader::rows(&newest)?.is_empty());
        world.commit(&mut first, Duration::ZERO)?;
        if step % 6 == 0 || step > 30 {
            world.check()?;
        }
    }
    world.check_nothing_leaks()
}

#[test]
fn two_committers_of_a_state_double_and_lose_no_row() -> Result<()> {
    two_committers("state")
}

#[test]
fn two_committers_of_a_log_double_and_lose_no_row() -> Result<()> {
    two_committers("log")
}

#[test]
fn a_committer_notices_that_another_table_has_the_version_that_it_knows() -> Result<()> {
    let (world, _broker, _folder) = World::start("log")?;
    world.change()?;
    world.commit(&mut world.healthy()?, FOREVER)?;
    let real = std::mem::take(&mut world.store.lock().objects);
    let mut committer = world.healthy()?;
    world.commit(&mut committer, FOREVER)?;
    world.store.lock().objects = real;
    world.change()?;
    world.commit(&mut committer, FOREVER)?;
    world.check()
}

#[test]
fn a_folder_that_is_moved_away_at_any_step_of_a_refused_commit_gives_a_new_table() -> Result<()> {
    let (log, _broker, _folder) = World::start("log")?;
    log.change()?;
    log.commit(&mut log.healthy()?, FOREVER)?;
    let old = log.store.lock().objects.clone();
    let state = World {
        kind: "state",
        ..log
    };
    for step in 0.. {
        state.store.lock().objects.clone_from(&old);
        let (mut committer, countdown) = state.committer_with_move()?;
        *countdown.lock() = step;
        let outcome = state.commit(&mut committer, FOREVER);
        if *countdown.lock() >= 0 {
            ensure!(outcome.is_err() && step >= 4, "{step}");
            break;
        }
        state.commit(&mut committer, FOREVER)?;
        state.check()?;
    }
    Ok(())
}

#[test]
fn a_folder_that_is_moved_away_while_a_commit_is_prepared_gives_a_new_table() -> Result<()> {
    let (world, _broker, _folder) = World::start("log")?;
    let (mut committer, countdown) = world.committer_with_move()?;
    world.change()?;
    world.commit(&mut committer, FOREVER)?;
    // Four requests find the head, and at least four more write the new files.
    for step in 0..8 {
        world.change()?;
        *countdown.lock() = step;
        let _may_fail = world.commit(&mut committer, FOREVER);
        ensure!(*countdown.lock() < 0);
        world.commit(&mut committer, FOREVER)?;
        world.check()?;
    }
    Ok(())
}

#[test]
fn a_sweep_keeps_the_files_of_expired_snapshots_until_the_catalog_has_dropped_them() -> Result<()> {
    let (world, _broker, _folder) = World::start("state")?;
    let mut committer = world.healthy()?;
    for _ in 0..12 {
        world.change()?;
        world.commit(&mut committer, FOREVER)?;
    }
    let all = reader::snapshots(world.export()?)?;
    let in_catalog = committer.head().unwrap().metadata.snapshots[3].clone();
    ottla_testkit::wait::eventually(|| {
        world.commit_without_sweep(&mut committer, Duration::ZERO)?;
        ensure!(committer.head().unwrap().metadata.snapshots.len() == 1);
        Ok(())
    })?;
    committer.sweep(Duration::ZERO, Some(&in_catalog))?;
    world.export()?;
    for (at, snapshot) in all.iter().enumerate() {
        ensure!(reader::rows(snapshot).is_ok() == (at >= 3), "{at}");
    }
    world.check_nothing_leaks()
}
