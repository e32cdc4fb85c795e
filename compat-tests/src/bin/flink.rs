//! `flink [FILTER]`: Flink copies a topic, chained and unchained and with both of its strategies
//! for transactional ids, while the three brokers are killed in turn. Each record must be in the
//! copy exactly once. `scripts/flink` fetches Flink and runs this.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::{self as client, value_record};
use ottla_testkit::process::{cache, wait};

/// The test cases. Each names the Flink version, the operator chaining, and the strategy for
/// transactional ids.
const CASES: [&str; 8] = [
    "2.0-chained-INCREMENTING",
    "2.0-chained-POOLING",
    "2.0-unchained-INCREMENTING",
    "2.0-unchained-POOLING",
    "2.2-chained-INCREMENTING",
    "2.2-chained-POOLING",
    "2.2-unchained-INCREMENTING",
    "2.2-unchained-POOLING",
];
const PARTITIONS: i32 = 4;
const RECORDS: i32 = 4_000;
const BETWEEN_KILLS: Duration = Duration::from_secs(2);
const COPY_MAX: Duration = Duration::from_secs(300);

/// The Flink process, which is killed on drop.
struct Job(Child);

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn main() -> Result<()> {
    let filter = std::env::args().nth(1).unwrap_or_default();
    let cases = Vec::from_iter(CASES.into_iter().filter(|name| name.contains(&filter)));
    ensure!(!cases.is_empty(), "no case has \"{filter}\" in its name");
    for name in cases {
        let folder = tempfile::tempdir()?;
        if let Err(error) = copy(name, folder.path()) {
            let kept = folder.keep();
            return Err(error.context(format!("{name}: the logs are in {}", kept.display())));
        }
    }
    Ok(())
}

fn copy(name: &str, folder: &Path) -> Result<()> {
    let mut cluster = Cluster::start(folder, 3)?;
    let bootstrap = cluster.bootstrap.clone();
    for topic in ["input", "output"] {
        client::create_topic(&bootstrap, topic, PARTITIONS, &[])?;
    }
    for partition in 0..PARTITIONS {
        let numbers = (0..RECORDS).filter(|number| number % PARTITIONS == partition);
        let records = Vec::from_iter(numbers.map(|n| value_record(n.to_string().as_bytes())));
        let settings = [("enable.idempotence", "true")];
        client::produce(&bootstrap, "input", partition, &records, &settings)?;
    }
    let began = Instant::now();
    let mut job = start(&bootstrap, name, &folder.join("flink.log"))?;
    let kills = kill_brokers_until_it_ends(&mut cluster, &mut job)?;
    let mut copied = committed_numbers(&bootstrap)?;
    let count = copied.len();
    copied.dedup();
    let distinct = copied.len();
    println!(
        "{name}: {count} records, {distinct} of {RECORDS} distinct, {kills} brokers killed, {} s",
        began.elapsed().as_secs()
    );
    ensure!(
        count == distinct && copied == Vec::from_iter(0..RECORDS),
        "records are missing or doubled"
    );
    ensure!(kills >= 3, "not every broker was killed");
    Ok(())
}

fn start(bootstrap: &str, name: &str, log: &Path) -> Result<Job> {
    let (version, arguments) = name.split_once('-').context("a case has a version")?;
    let (flink, log) = (cache().join("flink").join(version), File::create(log)?);
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx768m"]);
    java.args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp"]);
    java.arg(format!("{0}/classes:{0}/jars/*", flink.display()));
    java.args(["FlinkCopy", bootstrap, "input", "output"]);
    java.args(arguments.split('-'));
    Ok(Job(java.stdout(log.try_clone()?).stderr(log).spawn()?))
}

/// Kills brokers from Flink's first write until the job ends. Returns the number of kills.
fn kill_brokers_until_it_ends(cluster: &mut Cluster, job: &mut Job) -> Result<i32> {
    let (began, mut kills) = (Instant::now(), 0);
    loop {
        if let Some(status) = wait(&mut job.0, BETWEEN_KILLS) {
            ensure!(status.success(), "Flink ended with {status}");
            return Ok(kills);
        }
        ensure!(began.elapsed() < COPY_MAX, "no end after {COPY_MAX:?}");
        if kills == 0 && committed_numbers(&cluster.bootstrap)?.is_empty() {
            continue;
        }
        let victim = kills % 3 + 1;
        cluster.take(victim)?.kill()?;
        kills += 1;
        std::thread::sleep(Duration::from_millis(500));
        cluster.begin(victim)?;
        cluster.wait_until_ready()?;
        cluster.wait_until_whole("output")?;
    }
}

/// Returns the committed numbers in the output topic, sorted.
fn committed_numbers(bootstrap: &str) -> Result<Vec<i32>> {
    let settings = [("isolation.level", "read_committed")];
    let mut numbers = Vec::new();
    for partition in 0..PARTITIONS {
        for record in client::read_to_end(bootstrap, "output", partition, &settings)? {
            numbers.push(String::from_utf8(record.value.unwrap_or_default())?.parse()?);
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}
