//! Tests transactions of unmodified clients: every consumed record must be in the output exactly
//! once, whichever process is killed.

use anyhow::{Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::{self as client, TIMEOUT, value_record};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::process::wait;
use ottla_testkit::require;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use rdkafka::{Message as _, Offset, TopicPartitionList};
use std::io::{self, BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const COMMITTED: &[(&str, &str)] = &[("isolation.level", "read_committed")];

/// Returns the number of rounds, which `OTTLA_TRANSACTION_ROUNDS` overrides.
fn rounds() -> usize {
    let wanted = std::env::var("OTTLA_TRANSACTION_ROUNDS").ok();
    wanted.and_then(|text| text.parse().ok()).unwrap_or(1)
}

fn values(bootstrap: &str, topic: &str, partition: i32) -> Result<Vec<Vec<u8>>> {
    let records = client::read_to_end(bootstrap, topic, partition, COMMITTED)?;
    Ok(records.into_iter().filter_map(|one| one.value).collect())
}

fn numbers(count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|n| n.to_string().into_bytes()).collect()
}

/// Kafka's own tool: it copies a topic in transactions, and aborts some of them at random.
///
/// It prints a line with its transactional id before each transaction. The id is so long that a
/// pipe holds fewer than 40 lines, so the tool cannot finish unless its output is read.
fn copier(bootstrap: &str, input: &str, output: &str, by_group: bool) -> Command {
    let mut program = ottla_compat_tests::jvm::current();
    program.arg("org.apache.kafka.tools.TransactionalMessageCopier");
    program.args(["--broker-list", bootstrap, "--input-partition", "0"]);
    program.args(["--input-topic", input, "--output-topic", output]);
    let id = format!("{output:x<2000}");
    program.args([
        "--transactional-id",
        id.as_str(),
        "--consumer-group",
        output,
    ]);
    program.args(["--transaction-size", "50", "--transaction-timeout", "10000"]);
    program.arg("--enable-random-aborts");
    if by_group {
        program.args(["--group-mode", "--use-group-metadata"]);
    }
    program.stdout(Stdio::null()).stderr(Stdio::inherit());
    program
}

#[test]
fn copies_with_random_aborts_are_exact_whichever_broker_is_killed() -> Result<()> {
    require!(JAVA);
    let (count, kills_max) = ottla_testkit::tier::quick_or_long((5_000, 3), (20_000, 100));
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    let bootstrap = cluster.bootstrap.clone();
    client::create_topic(&bootstrap, "input", 1, &[])?;
    let records: Vec<_> = numbers(count).iter().map(|n| value_record(n)).collect();
    client::produce(&bootstrap, "input", 0, &records, &[("acks", "all")])?;
    for (round, by_group) in (0..rounds()).flat_map(|round| [(round, false), (round, true)]) {
        let output = format!("output-{round}-{by_group}");
        client::create_topic(&bootstrap, &output, 1, &[])?;
        let mut victims = (1..=3).cycle().skip(round);
        let (mut kills, mut killed_at, began) = (0, 0, Instant::now());
        loop {
            let mut program = copier(&bootstrap, "input", &output, by_group);
            if kills == 0 {
                program.stdout(Stdio::piped());
            }
            let mut running = program.spawn()?;
            // Until the first kill, a line is read only if nothing has been copied yet.
            let mut progress = running.stdout.take().map(BufReader::new);
            let ended = loop {
                if let Some(ended) = wait(&mut running, Duration::from_millis(200)) {
                    break ended;
                }
                if began.elapsed() > Duration::from_secs(600) {
                    running.kill()?;
                    running.wait()?;
                    anyhow::bail!("{output} takes too long\n{}", cluster.log_tails());
                }
                if kills == kills_max {
                    continue;
                }
                // A kill must interrupt copying, so the output must have grown since the last one.
                let Ok((_, end)) = client::watermarks(&bootstrap, &output, 0) else {
                    continue;
                };
                if end <= killed_at {
                    if let Some(lines) = &mut progress {
                        lines.skip_until(b'\n')?;
                    }
                    continue;
                }
                killed_at = end;
                let victim = victims.next().expect("it goes on for ever");
                cluster.take(victim)?.kill()?;
                kills += 1;
                if let Some(mut lines) = progress.take() {
                    let is_done = running.try_wait()?.is_some_and(|ended| ended.success());
                    ensure!(!is_done, "the copy has ended before the first kill");
                    std::thread::spawn(move || io::copy(&mut lines, &mut io::sink()));
                }
                cluster.wait_until_replaced(victim, &output)?;
                cluster.begin(victim)?;
                cluster.wait_until_ready()?;
                cluster.wait_until_whole(&output)?;
            };
            // The producer may be fenced by its own previous instance, and is then restarted.
            if ended.success() {
                break;
            }
        }
        let copied = values(&bootstrap, &output, 0)?;
        println!("{output}: {kills} brokers killed in {:?}", began.elapsed());
        ensure!(kills > 0, "nothing happened");
        ensure!(
            copied == numbers(count),
            "{output}: {} of {count} records, or others",
            copied.len()
        );
    }
    Ok(())
}

/// Consumes from the committed position, and produces what it read in one transaction.
struct Pipeline {
    consumer: BaseConsumer,
    producer: ThreadedProducer<DefaultProducerContext>,
}

impl Pipeline {
    fn start(bootstrap: &str) -> Result<Pipeline> {
        let settings = [
            ("group.id", "pipeline"),
            ("isolation.level", "read_committed"),
            ("enable.auto.commit", "false"),
            ("auto.offset.reset", "earliest"),
        ];
        let consumer = client::consumer(bootstrap, &settings)?;
        let mut assignment = TopicPartitionList::new();
        assignment.add_partition_offset("input", 0, Offset::Stored)?;
        consumer.assign(&assignment)?;
        let settings = [
            ("transactional.id", "pipeline"),
            // Every call times out long before this, so the test cannot pass by waiting for a
            // transaction to expire.
            ("transaction.timeout.ms", "900000"),
        ];
        let producer: ThreadedProducer<_> = client::config(bootstrap, &settings).create()?;
        producer.init_transactions(TIMEOUT)?;
        Ok(Pipeline { consumer, producer })
    }

    /// Copies up to `count` records in one transaction.
    fn turn(&self, count: usize, commit: bool) -> Result<()> {
        self.producer.begin_transaction()?;
        let (mut next, deadline) = (None, Instant::now() + TIMEOUT);
        for _ in 0..count {
            let message = loop {
                ensure!(Instant::now() < deadline, "nothing to read");
                if let Some(Ok(message)) = self.consumer.poll(Duration::from_millis(100)) {
                    break message;
                }
            };
            next = Some(message.offset() + 1);
            let value = message.payload().unwrap_or_default();
            let record = BaseRecord::<(), _>::to("output")
                .partition(0)
                .payload(value);
            self.producer
                .send(record)
                .map_err(|(error, _)| anyhow::Error::from(error))?;
        }
        let mut position = TopicPartitionList::new();
        position.add_partition_offset("input", 0, Offset::Offset(next.unwrap_or(0)))?;
        let group = self.consumer.group_metadata();
        let group = group.ok_or_else(|| anyhow::anyhow!("no group"))?;
        self.producer
            .send_offsets_to_transaction(&position, &group, TIMEOUT)?;
        match commit {
            true => self.producer.commit_transaction(TIMEOUT)?,
            false => self.producer.abort_transaction(TIMEOUT)?,
        }
        Ok(())
    }
}

#[test]
fn a_pipeline_whose_only_broker_is_killed_right_after_a_commit_goes_on_at_once() -> Result<()> {
    const ROUNDS: usize = 4;
    let folder = tempfile::tempdir()?;
    let mut broker = Broker::start(Settings::new(folder.path())?)?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, "input", 1, &[])?;
    client::create_topic(&bootstrap, "output", 1, &[])?;
    let records: Vec<_> = numbers(ROUNDS * 20)
        .iter()
        .map(|n| value_record(n))
        .collect();
    client::produce(&bootstrap, "input", 0, &records, &[])?;
    for _ in 0..ROUNDS {
        let pipeline = Pipeline::start(&bootstrap)?;
        pipeline.turn(10, true)?;
        pipeline.turn(5, false)?;
        drop(pipeline);
        let pipeline = Pipeline::start(&bootstrap)?;
        pipeline.turn(10, true)?;
        broker = Broker::start(broker.kill()?)?;
    }
    let copied = values(&bootstrap, "output", 0)?;
    ensure!(copied == numbers(ROUNDS * 20), "{} records", copied.len());
    Ok(())
}
