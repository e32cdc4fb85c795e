//! Tests a log directory on a stalled disk: a frozen ext4 file system on a loop device, on which
//! writes and syncs block in the kernel. All other partitions must still be served, and no
//! acknowledged record may be missing after the thaw. Needs root.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::group_wire::{self, Who};
use ottla_compat_tests::power::{self, Disk};
use ottla_compat_tests::rust_client::{self as client, Producer};
use ottla_compat_tests::wire::{self, Raw};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::require;
use ottla_testkit::wait::{eventually, pace, until_true};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// More partitions than there are network threads.
const PARTITIONS: i32 = 16;
/// Each of two topics has producers for eight partitions on the disk and for two elsewhere.
const PARTITIONS_UNDER_LOAD: usize = 2 * (8 + 2);
/// The minimum time for which the disk is frozen, several times the broker's stall timeout.
const FROZEN: Duration = Duration::from_secs(8);

/// Tracks the requests that must not block on the disk. A blocked one would finish only after the
/// thaw.
#[derive(Default)]
struct Requests {
    next: AtomicU64,
    open: Mutex<BTreeMap<u64, &'static str>>,
}

impl Requests {
    fn run<T>(&self, what: &'static str, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.open.lock().unwrap().insert(number, what);
        let done = work().context(what);
        self.open.lock().unwrap().remove(&number);
        done
    }

    /// Waits until all requests that have begun so far have ended.
    fn wait_for_open(&self) -> Result<()> {
        let begun = self.next.load(Ordering::Relaxed);
        eventually(|| match self.open.lock().unwrap().range(..begun).next() {
            Some((_, what)) => anyhow::bail!("{what} waits for the disk"),
            None => Ok(()),
        })
    }
}

fn start(folder: &Path, disk: &Disk) -> Result<Broker> {
    let dirs = format!(
        "{},{}",
        folder.join("data").display(),
        disk.path().join("data").display()
    );
    Broker::start(Settings::new(folder)?.with("log.dirs", dirs))
}

/// Splits a topic's partitions into those on `disk` and the others.
fn placed(disk: &Disk, topic: &str) -> (Vec<i32>, Vec<i32>) {
    (0..PARTITIONS).partition(|index| {
        let name = format!("{topic}-{index}");
        disk.path().join("data").join(name).exists()
    })
}

/// Waits until the broker has noticed the stall.
fn wait_until_hung(broker: &Broker) -> Result<()> {
    let is_hung =
        |line: &str| line.starts_with("ottla_log_directory_hung") && line.ends_with(" 1.0");
    until_true("a directory is said to hang", || {
        Ok(broker.http_get("/metrics")?.1.lines().any(is_hung))
    })
}

/// Sends one record, and returns the error code and offset from the response.
fn send(connection: &mut Raw, topic: &str, partition: i32, number: u64) -> Result<(i16, i64)> {
    let batch = wire::record_batch(&[number.to_string().as_bytes()]);
    let answer = connection.call(&wire::produce_request(topic, partition, &batch))?;
    wire::produce_result(&answer, topic)
}

fn numbers(bootstrap: &str, topic: &str, partition: i32) -> Result<Vec<u64>> {
    let records = client::read_all(bootstrap, topic, partition)?;
    let value = |record: &client::Record| -> Result<u64> {
        let value = record.value.as_deref().context("a value")?;
        Ok(std::str::from_utf8(value)?.parse()?)
    };
    records.iter().map(value).collect()
}

/// The acknowledged records: topic, partition, offset and value.
type Acknowledged = Mutex<Vec<(&'static str, i32, i64, u64)>>;

struct World<'a> {
    broker: &'a Broker,
    stop: AtomicBool,
    next: AtomicU64,
    acknowledged: Acknowledged,
    requests: Requests,
}

impl World<'_> {
    fn running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    fn send(&self, connection: &mut Raw, topic: &'static str, partition: i32) -> Result<i16> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (code, offset) = send(connection, topic, partition, number)?;
        if code == 0 {
            let mut all = self.acknowledged.lock().expect("nobody panics with it");
            all.push((topic, partition, offset, number));
        }
        Ok(code)
    }

    /// Waits until each partition under load has acknowledged another record.
    fn wait_for_writes(&self) -> Result<()> {
        let acknowledged = || self.acknowledged.lock().expect("nobody panics with it");
        let known = acknowledged().len();
        until_true("every partition under load takes a record", || {
            let written =
                BTreeSet::from_iter(acknowledged()[known..].iter().map(|it| (it.0, it.1)));
            Ok(written.len() == PARTITIONS_UNDER_LOAD)
        })
    }

    /// Runs a client of a partition on a healthy disk.
    fn healthy(&self, topic: &'static str, partition: i32) -> Result<()> {
        let mut connection = Raw::connect(self.broker.bootstrap())?;
        while self.running() {
            let produce = || self.send(&mut connection, topic, partition);
            let code = self.requests.run("a produce", produce)?;
            ensure!(code == 0, "{topic}-{partition} answered {code}");
            pace(Duration::from_millis(2));
        }
        Ok(())
    }

    fn consumer(&self, topic: &'static str, partition: i32) -> Result<()> {
        let mut from = 0;
        while self.running() {
            let consume = || client::consume(self.broker.bootstrap(), topic, partition, from, 1);
            self.requests.run("a consume", consume)?;
            from += 1;
        }
        Ok(())
    }

    /// Produces to a partition on the stalled disk. Requests may block or get a retriable error.
    fn hung(&self, topic: &'static str, partition: i32) -> Result<u64> {
        let mut refused = 0;
        let mut connection = Raw::connect(self.broker.bootstrap())?;
        while self.running() {
            match self.send(&mut connection, topic, partition)? {
                0 => {}
                // KAFKA_STORAGE_ERROR and NOT_LEADER_OR_FOLLOWER: nothing was stored.
                56 | 6 => refused += 1,
                code => anyhow::bail!("{topic}-{partition} answered {code}"),
            }
            pace(Duration::from_millis(5));
        }
        Ok(refused)
    }

    /// Repeatedly opens new connections and queries the broker's status.
    fn onlooker(&self) -> Result<()> {
        let bootstrap = self.broker.bootstrap();
        while self.running() {
            for path in ["/live", "/metrics"] {
                let (status, _) = self.requests.run("HTTP", || self.broker.http_get(path))?;
                ensure!(status == 200, "{path}: {status}");
            }
            let rows = self
                .requests
                .run("ApiVersions", || wire::api_versions(bootstrap))?;
            ensure!(!rows.is_empty(), "no APIs");
            let ask = || Raw::connect(bootstrap)?.call(&wire::metadata_request(9));
            self.requests.run("Metadata", ask)?;
            pace(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Repeatedly creates a topic, produces to it and deletes it.
    fn admin(&self) -> Result<()> {
        let bootstrap = self.broker.bootstrap();
        let mut connection = Raw::connect(bootstrap)?;
        for round in 0.. {
            if !self.running() {
                break;
            }
            let topic = format!("new-{round}");
            let create = || client::create_topic(bootstrap, &topic, 2, &[]);
            self.requests.run("CreateTopics", create)?;
            // New partitions avoid a disk that is known to be stalled, but may be placed on it just
            // before that.
            let (code, _) = send(&mut connection, &topic, 0, round)?;
            ensure!(matches!(code, 0 | 56), "{topic} answered {code}");
            let delete = || client::delete_topic(bootstrap, &topic);
            self.requests.run("DeleteTopics", delete)?;
            pace(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Checks that every acknowledged record is at its acknowledged offset.
    fn check(&self) -> Result<usize> {
        let acknowledged = self.acknowledged.lock().expect("nobody panics with it");
        let mut stored = BTreeMap::new();
        for (topic, partition, offset, number) in &*acknowledged {
            let there = match stored.entry((topic, partition)) {
                std::collections::btree_map::Entry::Occupied(known) => known.into_mut(),
                std::collections::btree_map::Entry::Vacant(new) => {
                    new.insert(numbers(self.broker.bootstrap(), topic, *partition)?)
                }
            };
            let found = there.get(usize::try_from(*offset)?);
            ensure!(
                found == Some(number),
                "{topic}-{partition}: {number} at {offset} was acknowledged, found {found:?}"
            );
        }
        Ok(acknowledged.len())
    }
}

#[test]
fn a_disk_that_hangs_holds_only_its_own_partitions_and_loses_nothing() -> Result<()> {
    require!(power::MOUNTS);
    let folder = tempfile::tempdir()?;
    let disk = Disk::new(folder.path())?;
    let broker = start(folder.path(), &disk)?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, "commit", PARTITIONS, &[])?;
    let memory = [("ottla.durability", "memory")];
    client::create_topic(&bootstrap, "memory", PARTITIONS, &memory)?;
    let world = World {
        broker: &broker,
        stop: AtomicBool::new(false),
        next: AtomicU64::new(0),
        acknowledged: Mutex::default(),
        requests: Requests::default(),
    };
    let producer = Producer::retrying(&bootstrap)?;
    client::create_topic(&bootstrap, "doomed", 2, &[])?;
    thread::scope(|scope| -> Result<()> {
        let mut healthy = Vec::new();
        let mut hung = Vec::new();
        for topic in ["commit", "memory"] {
            let (on_disk, elsewhere) = placed(&disk, topic);
            ensure!(on_disk.len() == 8 && elsewhere.len() == 8, "{on_disk:?}");
            let world = &world;
            for &partition in &elsewhere[..2] {
                healthy.push(scope.spawn(move || world.healthy(topic, partition)));
                healthy.push(scope.spawn(move || world.consumer(topic, partition)));
            }
            for partition in on_disk {
                // Use two producers per partition, so that some block on the partition lock and
                // some on the disk.
                hung.push(scope.spawn(move || world.hung(topic, partition)));
                hung.push(scope.spawn(move || world.hung(topic, partition)));
            }
        }
        healthy.push(scope.spawn(|| world.onlooker()));
        healthy.push(scope.spawn(|| world.admin()));
        let during = frozen(&world, &disk, &producer);
        world.stop.store(true, Ordering::Relaxed);
        for one in healthy {
            one.join().expect("no thread panics")?;
        }
        let mut refused = 0;
        for one in hung {
            refused += one.join().expect("no thread panics")?;
        }
        println!("{refused} batches were refused meanwhile");
        during
    })?;
    producer.flush(Duration::from_secs(60))?;
    let error = producer.deliveries.first_error();
    ensure!(
        error.is_none(),
        "a patient producer lost a record: {error:?}"
    );
    let kept = world.check()?;
    println!("{kept} records were acknowledged, all are there");
    broker.stop()?;
    Ok(())
}

/// Freezes the disk under load, and then thaws it.
fn frozen(world: &World<'_>, disk: &Disk, producer: &Producer) -> Result<()> {
    let (on_disk, _) = placed(disk, "commit");
    world.wait_for_writes()?;
    let ice = disk.freeze()?;
    let began = Instant::now();
    // Delete a topic with a partition on each disk, and recreate it before the stall is detected.
    let bootstrap = world.broker.bootstrap();
    let delete = || client::delete_topic(bootstrap, "doomed");
    world.requests.run("DeleteTopics", delete)?;
    let create = || client::create_topic(bootstrap, "doomed", 2, &[]);
    world.requests.run("CreateTopics", create)?;
    while began.elapsed() < FROZEN {
        let number = world.next.fetch_add(1, Ordering::Relaxed);
        producer.send_value("commit", on_disk[0], number.to_string().as_bytes())?;
        pace(Duration::from_millis(20));
    }
    wait_until_hung(world.broker)?;
    world.requests.wait_for_open()?;
    drop(ice);
    world.wait_for_writes()?;
    for partition in 0..2 {
        let records = client::read_all(bootstrap, "doomed", partition)?;
        ensure!(
            records.is_empty(),
            "a new topic has {} records",
            records.len()
        );
        let deleted = disk.path().join("data").join(format!("doomed-{partition}"));
        until_true("the deleted topic is gone", || Ok(!deleted.exists()))?;
    }
    let mut connection = Raw::connect(world.broker.bootstrap())?;
    for partition in on_disk {
        until_true("the partition takes records again", || {
            Ok(world.send(&mut connection, "commit", partition)? == 0)
        })?;
    }
    Ok(())
}

/// No write is in progress when the disk stalls, so topic creation is the first operation to hit
/// the stall.
#[test]
fn a_disk_that_hangs_unnoticed_does_not_hold_the_metadata() -> Result<()> {
    require!(power::MOUNTS);
    let folder = tempfile::tempdir()?;
    let disk = Disk::new(folder.path())?;
    let broker = start(folder.path(), &disk)?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, "old", 2, &[])?;
    // The thaw comes after these requests, so one that blocked on the disk would time out.
    let ice = disk.freeze()?;
    client::create_topic(&bootstrap, "new", 8, &[]).context("CreateTopics")?;
    for partition in 0..8 {
        let record = client::value_record(b"v");
        client::produce(&bootstrap, "new", partition, &[record], &[]).context("a produce")?;
    }
    let (_, metrics) = broker.http_get("/metrics")?;
    let hung = metrics
        .lines()
        .find(|line| line.starts_with("ottla_log_directory_hung") && line.ends_with(" 1.0"));
    let log = broker.settings().log_text();
    ensure!(hung.is_some(), "no directory is said to hang:\n{log}");
    client::alter_topic(&bootstrap, "old", &[("retention.ms", "1000000")])
        .context("AlterConfigs")?;
    client::delete_topic(&bootstrap, "old").context("DeleteTopics")?;
    drop(ice);
    let left = || -> Result<Vec<String>> {
        let names = std::fs::read_dir(disk.path().join("data"))?;
        let names = names.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let names = names.collect::<Result<Vec<_>>>()?;
        Ok(names
            .into_iter()
            .filter(|n| n.starts_with("new") || n.starts_with("old"))
            .collect())
    };
    eventually(|| {
        ensure!(left()?.is_empty(), "left behind: {:?}", left()?);
        Ok(())
    })?;
    broker.stop()?;
    Ok(())
}

/// Commits an offset as a consumer that is not a group member.
fn commit(bootstrap: &str, group: &str) -> Result<i16> {
    let mut connection = Raw::connect(bootstrap)?;
    group_wire::commit(&mut connection, &Who::in_group(group), "t", "")
}

/// Some groups have their offsets partition on the stalled disk, and others do not.
#[test]
fn groups_whose_coordinators_are_elsewhere_go_on_while_a_disk_hangs() -> Result<()> {
    require!(power::MOUNTS);
    let folder = tempfile::tempdir()?;
    let disk = Disk::new(folder.path())?;
    let broker = start(folder.path(), &disk)?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, "t", 1, &[])?;
    let groups: Vec<String> = (0..40).map(|n| format!("group-{n}")).collect();
    for group in &groups {
        until_true("the group has a coordinator", || {
            if commit(&bootstrap, group)? == 0 {
                return Ok(true);
            }
            // Creates the offsets topic if it does not exist.
            let _ = client::committed(&bootstrap, group, "t");
            Ok(false)
        })?;
    }
    let done = AtomicU64::new(0);
    let done = thread::scope(|scope| -> Result<u64> {
        let _ice = disk.freeze()?;
        for group in &groups {
            scope.spawn(|| {
                if matches!(commit(&bootstrap, group), Ok(0)) {
                    done.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let began = Instant::now();
        wait_until_hung(&broker)?;
        until_true("ten groups commit while the disk is frozen", || {
            broker.http_get("/metrics")?;
            wire::api_versions(&bootstrap)?;
            Ok(began.elapsed() > FROZEN && done.load(Ordering::Relaxed) >= 10)
        })?;
        Ok(done.load(Ordering::Relaxed))
    })?;
    println!("{done} of 40 groups went on");
    ensure!((10..40).contains(&done), "{done} groups went on");
    Ok(())
}
