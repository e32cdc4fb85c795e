//! Kills the brokers of a secured cluster and the workers of a share group with `kill -9`, while
//! records arrive and are acknowledged.
//!
//! Each broker is killed in turn, so partition leaders, share coordinators, the group coordinator
//! and the leader of the dead-letter topic all fail. Brokers log in to each other. The workers may
//! read their group and their topic, and have no right on the dead-letter topic.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::Producer;
use ottla_testkit::broker::ottla_binary;
use ottla_testkit::ports::free_port;
use ottla_testkit::process::run_ok;
use ottla_testkit::require;
use ottla_testkit::tier::quick_or_long;
use ottla_testkit::wait::{TIMEOUT, eventually, pace, until_true};

use super::worker::{self, EXHAUSTED, Place, REJECTED, Report, Worker, value_of};
use super::{SECURED, with_all};

const NAME: &str = "jobs";
const DEAD_LETTERS: &str = "dlq.jobs";
const PARTITIONS: i32 = 3;
const DELIVERY_LIMIT: i16 = 5;

/// A killed worker keeps its partitions until its session ends, so sessions are short.
const PROPERTIES: [(&str, &str); 10] = [
    ("inter.broker.listener.name", "IN"),
    ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
    ("group.share.min.session.timeout.ms", "2000"),
    ("group.share.session.timeout.ms", "2000"),
    ("group.share.min.heartbeat.interval.ms", "200"),
    ("group.share.heartbeat.interval.ms", "200"),
    ("group.share.min.record.lock.duration.ms", "5000"),
    ("group.share.record.lock.duration.ms", "5000"),
    ("share.coordinator.state.topic.num.partitions", "6"),
    ("offsets.topic.num.partitions", "3"),
];

/// Starts three brokers, and returns the addresses of their listeners with logins.
fn start(folder: &std::path::Path) -> Result<(Cluster, Vec<String>)> {
    let mut cluster = Cluster::planned(folder, 3)?;
    let mut addresses = Vec::new();
    for number in 1..=3 {
        let address = format!("127.0.0.1:{}", free_port()?);
        let settings = cluster.settings_mut(number);
        let properties = settings.properties.iter_mut();
        for (_, value) in
            properties.filter(|it| ["listeners", "advertised.listeners"].contains(&&*it.0))
        {
            *value += &format!(",IN://{address}");
        }
        *settings = with_all(with_all(settings.clone(), &SECURED), &PROPERTIES);
        addresses.push(address);
        cluster.begin(number)?;
    }
    cluster.wait_until_ready()?;
    for resource in ["--group", "--topic"] {
        let mut allow = Command::new(ottla_binary()?);
        allow.args(["acl", "create", "-b", &cluster.bootstrap, resource, NAME]);
        run_ok(allow.args(["app", "read"]), b"")?;
    }
    Ok((cluster, addresses))
}

/// Produces to every partition until `stop` is set. Returns the number of records in each.
fn produce(bootstrap: &str, stop: &AtomicBool) -> Result<i64> {
    let producer = Producer::retrying(bootstrap)?;
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) {
        for offset in count..count + 5 {
            for partition in 0..PARTITIONS {
                producer.send_value(NAME, partition, value_of(offset).as_bytes())?;
            }
        }
        count += 5;
        producer.flush(TIMEOUT)?;
        pace(Duration::from_millis(50));
    }
    let error = producer.deliveries.first_error();
    ensure!(error.is_none(), "{error:?}");
    Ok(count)
}

/// The workers, and what those that have ended reported.
#[derive(Default)]
struct Workers {
    /// Each worker with the records that were confirmed as finished before it started.
    running: Vec<(Worker, BTreeSet<Place>)>,
    got: BTreeSet<Place>,
    finished: BTreeSet<Place>,
}

impl Workers {
    fn start(&mut self, address: &str) -> Result<()> {
        for mode in ["explicit", "limited"] {
            let worker = Worker::start(worker::franz_go(), &[address, NAME, mode, "app"])?;
            self.running.push((worker, self.finished.clone()));
        }
        Ok(())
    }

    /// A worker that was running at a confirmation may have fetched the record earlier and lost its
    /// lock. One that started afterwards must never get the record.
    fn end(&mut self, how: fn(Worker) -> Result<Report>) -> Result<()> {
        for (worker, finished_before) in std::mem::take(&mut self.running) {
            let report = how(worker)?;
            let again = report.got.keys().filter(|it| finished_before.contains(it));
            let again = Vec::from_iter(again);
            ensure!(again.is_empty(), "confirmed and delivered again: {again:?}");
            self.got.extend(report.got.keys());
            self.finished.extend(report.finished);
        }
        Ok(())
    }

    fn finished_by_running(&mut self) -> Result<BTreeSet<Place>> {
        let mut finished = BTreeSet::new();
        for (worker, _) in &mut self.running {
            worker.check_alive()?;
            finished.extend(worker.report()?.finished);
        }
        Ok(finished)
    }

    /// Waits until the workers have finished further records of every partition.
    fn wait_for_progress(&mut self) -> Result<()> {
        let before = self.finished_by_running()?;
        let outcome = until_true("progress in every partition", || {
            let now = self.finished_by_running()?;
            let count = |index| now.difference(&before).filter(|it| it.0 == index).count();
            Ok((0..PARTITIONS).all(|index| count(index) >= 40))
        });
        outcome.with_context(|| {
            let reports = self.running.iter().filter_map(|it| it.0.report().ok());
            let errors = BTreeSet::from_iter(reports.flat_map(|report| report.errors));
            format!("the workers' errors: {errors:?}")
        })
    }
}

fn kill_in_turn(cluster: &mut Cluster, addresses: &[String], workers: &mut Workers) -> Result<()> {
    workers.start(&addresses[0])?;
    // The partitions have different leaders, so some dead letters go to another broker.
    let places = cluster.places(NAME)?;
    let leaders = BTreeSet::from_iter(places.iter().map(|place| place.leader));
    ensure!(leaders.len() > 1, "{places:?}");
    until_true("dead letters from every partition", || {
        let letters = worker::dead_letters(&cluster.bootstrap, DEAD_LETTERS)?;
        Ok((0..PARTITIONS).all(|index| letters.iter().any(|it| it.0.0 == index)))
    })?;
    for round in 0..quick_or_long(3, 30) {
        workers.wait_for_progress()?;
        let victim = round % 3 + 1;
        cluster.take(victim)?.kill()?;
        // New workers show what the new leaders have forgotten. In every third round the old ones
        // must get through the failover instead.
        if (round + round / 3) % 3 != 1 {
            workers.end(Worker::kill)?;
            workers.start(&addresses[victim as usize % 3])?;
        }
        workers.wait_for_progress()?;
        cluster.begin(victim)?;
        cluster.wait_until_ready()?;
        for topic in [NAME, DEAD_LETTERS, "__share_group_state"] {
            cluster.wait_until_whole(topic)?;
        }
    }
    Ok(())
}

/// Checks that each record was accepted or has the dead letter that the rules give it.
fn check_outcomes(bootstrap: &str, count: i64, got: &BTreeSet<Place>) -> Result<()> {
    let mut dead = BTreeSet::new();
    for (place, deliveries, message) in worker::dead_letters(bootstrap, DEAD_LETTERS)? {
        // Killed workers can take any record to the delivery limit.
        let is_right = (message == EXHAUSTED && deliveries == DELIVERY_LIMIT)
            || (message == REJECTED && value_of(place.1) == "reject");
        ensure!(is_right, "{place:?} after {deliveries}: {message}");
        dead.insert(place);
    }
    for place in (0..PARTITIONS).flat_map(|index| (0..count).map(move |offset| (index, offset))) {
        let value = value_of(place.1);
        let is_accepted = ["accept", "retry"].contains(&value) && got.contains(&place);
        ensure!(
            is_accepted || dead.contains(&place),
            "{place:?} ({value}) is lost"
        );
    }
    Ok(())
}

#[test]
fn killed_brokers_and_workers_lose_no_record_and_repeat_no_confirmed_one() -> Result<()> {
    require!(GO_CLIENTS);
    let folder = tempfile::tempdir()?;
    let (mut cluster, addresses) = start(folder.path())?;
    let (bootstrap, first) = (
        cluster.bootstrap.clone(),
        cluster.broker(1)?.bootstrap().to_owned(),
    );
    worker::create_queue(&first, NAME, PARTITIONS)?;
    cluster.wait_until_whole(NAME)?;
    let mut workers = Workers::default();
    let stop = AtomicBool::new(false);
    let (killed, count) = std::thread::scope(|scope| {
        let producer = scope.spawn(|| produce(&bootstrap, &stop));
        let killed = kill_in_turn(&mut cluster, &addresses, &mut workers);
        stop.store(true, Ordering::Relaxed);
        (killed, producer.join().expect("no panic"))
    });
    killed.with_context(|| cluster.log_tails())?;
    let count = count?;
    let ends = (0..PARTITIONS).map(|index| format!("{index}: start {count}, lag 0"));
    let ends = Vec::from_iter(ends).join("\n");
    eventually(|| {
        let offsets = worker::administer(&first, NAME, "offsets")?;
        ensure!(offsets == ends, "{offsets}\n{}", cluster.log_tails());
        Ok(())
    })?;
    workers.end(Worker::close)?;
    check_outcomes(&bootstrap, count, &workers.got)
}
