//! Restarts all three brokers of a cluster: at once by a power failure on real file systems, with
//! truncated logs, or one at a time. Also kills a broker that has very many producers.

use anyhow::{Result, ensure};
use ottla_compat_tests::batch::{self, Batch, Rec};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::numbers::{self, PARTITIONS, TOPIC};
use ottla_compat_tests::power::{self, Disk};
use ottla_compat_tests::rust_client::{self as client, Producer};
use ottla_compat_tests::wire::{Raw, header, record_batch};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::require;
use ottla_testkit::wait::{TIMEOUT, eventually, until_true};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const ALL: [i32; 3] = [1, 2, 3];

/// Reads a number from the environment, which long runs set, or returns the default.
fn wanted(name: &str, otherwise: i64) -> Result<i64> {
    Ok(std::env::var(name).map_or(Ok(otherwise), |text| text.parse())?)
}

fn start(cluster: &mut Cluster, numbers: &[i32]) -> Result<()> {
    numbers
        .iter()
        .try_for_each(|number| cluster.begin(*number))?;
    cluster.wait_until_ready()
}

fn kill_all(cluster: &mut Cluster) -> Result<()> {
    ALL.iter()
        .try_for_each(|number| cluster.take(*number)?.kill().map(drop))
}

/// Prepares three brokers, each with its data on a separate file system.
fn on_disks(folder: &Path) -> Result<(Vec<Disk>, Cluster)> {
    let mut cluster = Cluster::planned(folder, 3)?;
    let mut disks = Vec::new();
    for number in ALL {
        let settings = cluster.settings(number);
        let disk = Disk::new(&settings.folder)?;
        std::fs::create_dir(disk.path().join("data"))?;
        std::fs::File::open(disk.path())?.sync_all()?;
        std::os::unix::fs::symlink(disk.path().join("data"), settings.data())?;
        disks.push(disk);
    }
    start(&mut cluster, &ALL)?;
    Ok((disks, cluster))
}

/// Cuts the power of all brokers at once and restarts them. Only `spared` keeps its page cache.
fn black_out(cluster: &mut Cluster, disks: &mut [Disk], spared: Option<i32>) -> Result<()> {
    let pids = ALL.iter().map(|number| cluster.pid(*number));
    let pids = pids.collect::<Result<Vec<_>>>()?;
    let mut cut: Vec<_> = ALL.into_iter().zip(disks).collect();
    cut.retain(|(number, _)| Some(*number) != spared);
    cut.iter()
        .try_for_each(|(_, disk)| disk.cut(pids.iter().copied()))?;
    kill_all(cluster)?;
    cut.iter_mut().try_for_each(|(_, disk)| disk.restore())?;
    start(cluster, &ALL)
}

/// Runs `strike` `rounds` times while an idempotent producer sends with acks=all. Every record must
/// be acknowledged, and exist exactly once, in order, on all replicas.
fn under_load(
    cluster: &mut Cluster,
    class: &str,
    rounds: i64,
    mut strike: impl FnMut(&mut Cluster, i32) -> Result<()>,
) -> Result<()> {
    client::create_topic(
        &cluster.bootstrap,
        TOPIC,
        PARTITIONS,
        &[("ottla.durability", class)],
    )?;
    let producer = Producer::retrying(&cluster.bootstrap)?;
    let next = AtomicU64::new(0);
    for number in ALL.into_iter().cycle().take(rounds as usize) {
        cluster.wait_until_whole(TOPIC)?;
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let sender = scope.spawn(|| numbers::send(&producer, &next, &stop));
            let struck =
                numbers::wait_for_more(&producer, 3_000).and_then(|()| strike(cluster, number));
            stop.store(true, Ordering::Relaxed);
            sender
                .join()
                .expect("the sender does not panic")
                .and(struck)
        })?;
        producer.flush(TIMEOUT)?;
    }
    cluster.wait_until_whole(TOPIC)?;
    let stored = numbers::read(&cluster.bootstrap)?;
    let acknowledged = numbers::check(&producer.deliveries.all(), &stored)?;
    let sent = next.load(Ordering::Relaxed) as usize;
    ensure!(acknowledged == sent, "{acknowledged} of {sent}");
    println!("class {class}, {rounds} rounds: {acknowledged} acknowledged, none lost");
    kill_all(cluster)?;
    cluster.check_replicas(TOPIC, PARTITIONS)
}

#[test]
fn power_cuts_of_all_brokers_at_once_lose_nothing_in_class_commit() -> Result<()> {
    require!(power::MOUNTS);
    let folder = tempfile::tempdir()?;
    let (mut disks, mut cluster) = on_disks(folder.path())?;
    let cuts = wanted("OTTLA_POWER_CUTS", 3)?;
    under_load(&mut cluster, "commit", cuts, |cluster, _| {
        black_out(cluster, &mut disks, None)
    })
}

#[test]
fn class_memory_loses_nothing_when_one_machine_keeps_its_power() -> Result<()> {
    require!(power::MOUNTS);
    let folder = tempfile::tempdir()?;
    let (mut disks, mut cluster) = on_disks(folder.path())?;
    under_load(&mut cluster, "memory", 2, |cluster, spared| {
        black_out(cluster, &mut disks, Some(spared))
    })
}

#[test]
fn no_send_fails_in_a_rolling_restart() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    under_load(&mut cluster, "commit", 3, |cluster, number| {
        cluster.take(number)?.stop()?;
        start(cluster, &[number])
    })
}

#[test]
fn the_last_replicas_in_sync_do_not_lead_with_damaged_logs() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    client::create_topic(&cluster.bootstrap, TOPIC, 1, &[])?;
    let records = [client::value_record(b"kept")];
    client::produce(&cluster.bootstrap, TOPIC, 0, &records, &[("acks", "all")])?;
    cluster.wait_until_whole(TOPIC)?;
    // The first broker to stop leaves the ISR and the ELR, and is the only one whose log stays
    // intact.
    cluster.take(1)?.stop()?;
    for number in [2, 3] {
        let data = cluster.take(number)?.stop()?.data();
        std::fs::write(data.join(format!("{TOPIC}-0/{:020}.log", 0)), b"")?;
    }
    start(&mut cluster, &ALL)?;
    cluster.wait_until_whole(TOPIC)?;
    ensure!(client::read_all(&cluster.bootstrap, TOPIC, 0)?.len() == 1);
    cluster.check_replicas(TOPIC, 1)
}

#[test]
fn a_leader_in_a_minority_says_why_it_takes_nothing() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    client::create_topic(&cluster.bootstrap, TOPIC, 1, &[])?;
    client::produce(
        &cluster.bootstrap,
        TOPIC,
        0,
        &[client::value_record(b"v")],
        &[],
    )?;
    let leader = cluster.places(TOPIC)?[0].leader;
    for other in ALL.into_iter().filter(|number| *number != leader) {
        cluster.take(other)?.kill()?;
    }
    let mut connection = Raw::connect(cluster.broker(leader)?.bootstrap())?;
    // Requests time out (error 7) until the leader considers its followers unreachable.
    let answer = eventually(|| {
        let answer = batch::produce_within(&mut connection, TOPIC, &record_batch(&[b"v"]), 200)?;
        ensure!(answer.error != 7, "{answer:?}");
        Ok(answer)
    })?;
    let says_why = answer
        .message
        .as_ref()
        .is_some_and(|why| why.contains("majority"));
    ensure!(answer.error == 19 && says_why, "{answer:?}");
    Ok(())
}

#[test]
fn a_coordinator_that_may_be_replaced_tells_no_offsets() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    client::create_topic(&cluster.bootstrap, TOPIC, 1, &[])?;
    // The first request creates the offsets topic, and fails while its leaders are starting.
    eventually(|| client::committed(&cluster.bootstrap, "g", TOPIC))?;
    // OffsetFetch v2 for all topics. The response ends with the error code.
    let request = header(9, 2, 1).string("g").i32(-1).framed();
    let error_at = |port: u16| {
        let answer = Raw::connect(&format!("127.0.0.1:{port}"))?.call(&request)?;
        anyhow::Ok(answer[answer.len() - 1])
    };
    let is_coordinator = |one: &i32| error_at(cluster.settings(*one).port).is_ok_and(|e| e == 0);
    let (coordinators, others): (Vec<_>, Vec<_>) = ALL.into_iter().partition(is_coordinator);
    ensure!(coordinators.len() == 1, "{coordinators:?}");
    for other in others {
        cluster.take(other)?.kill()?;
    }
    until_true("the coordinator's lease ends", || {
        let error = error_at(cluster.settings(coordinators[0]).port)?;
        ensure!(matches!(error, 0 | 15), "error {error}");
        Ok(error == 15)
    })
}

#[test]
fn more_producers_than_stay_in_memory_are_all_known_after_a_kill() -> Result<()> {
    let count = wanted("OTTLA_PRODUCER_IDS", 21_000)?;
    let folder = tempfile::tempdir()?;
    let mut broker = Broker::start(Settings::new(folder.path())?)?;
    client::create_topic(
        broker.bootstrap(),
        TOPIC,
        1,
        &[("ottla.durability", "memory")],
    )?;
    let plain = Batch::new(0, &[Rec::default()])?;
    // In the second pass the batches are retries, and must get the offsets of the first pass.
    for step in [1, 37] {
        let mut connection = Raw::connect(broker.bootstrap())?;
        for producer_id in (0..count).step_by(step) {
            let one = Batch {
                producer_id,
                producer_epoch: 0,
                base_sequence: 0,
                ..plain.clone()
            };
            let answer = batch::produce(&mut connection, TOPIC, &one.bytes())?;
            ensure!(
                (answer.error, answer.base_offset) == (0, producer_id),
                "{answer:?}"
            );
        }
        println!(
            "{count} producers: {} MB resident",
            broker.resident_bytes()? / 1_000_000
        );
        broker = Broker::start(broker.kill()?)?;
    }
    Ok(())
}
