//! Tests Apache Kafka's exactly-once pipelines, all unmodified: Kafka Streams, Kafka Connect and
//! MirrorMaker. Each process is killed and restarted midway, and a read_committed consumer must
//! still see every record exactly once.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client::{self as client, Record, value_record};
use ottla_compat_tests::tools::Tools;
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_testkit::broker::Broker;
use ottla_testkit::ports::free_port;
use ottla_testkit::process::cache;
use ottla_testkit::require;
use ottla_testkit::wait::{eventually, pace};
use rdkafka::TopicPartitionList;
use rdkafka::consumer::{CommitMode, Consumer as _};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The longest wait for the next part of the output; a start alone takes 10 s on a busy machine.
const LIMIT: Duration = Duration::from_secs(120);
/// The number of input records that a program gets only after its last kill.
const WITHHELD: usize = 100;
const MIRROR_MAKER: &str = "org.apache.kafka.connect.mirror.MirrorMaker";
const SESSION_TIMEOUT: &str = "session.timeout.ms=6000\nheartbeat.interval.ms=1000\n";
/// Before it joins, a Connect worker reads its offsets topic up to the high watermark, so it waits
/// for the transaction that a killed worker left open: for a minute, by default.
const TRANSACTION_TIMEOUT: &str = "producer.transaction.timeout.ms=6000\n";

/// How often each process is killed before it may finish; `OTTLA_TRANSACTION_ROUNDS` changes it.
fn kills() -> usize {
    let wanted = std::env::var("OTTLA_TRANSACTION_ROUNDS").ok();
    wanted.and_then(|text| text.parse().ok()).unwrap_or(1)
}

/// A broker that starts the first rebalance without delay and aborts expired transactions at once;
/// only Apache Kafka, under `OTTLA_COMPAT_BROKER=kafka`, needs a setting for the latter. A
/// streams group has standby tasks and a short session timeout.
fn start_broker() -> Result<Broker> {
    Broker::start_fresh(|settings| {
        let search = "transaction.abort.timed.out.transaction.cleanup.interval.ms";
        settings
            .with("group.initial.rebalance.delay.ms", 0)
            .with(search, 500)
            .with("group.streams.initial.rebalance.delay.ms", 0)
            .with("group.streams.num.standby.replicas", 1)
            .with("group.streams.min.heartbeat.interval.ms", 500)
            .with("group.streams.heartbeat.interval.ms", 500)
            .with("group.streams.min.session.timeout.ms", 6000)
            .with("group.streams.session.timeout.ms", 6000)
    })
}

/// A program of Apache Kafka that is killed and started again.
struct Program {
    java: Command,
    running: Child,
    log: PathBuf,
}

impl Program {
    /// Starts a program with the jars in the cache directory `jars`. `folder` is also on the class
    /// path.
    fn start(folder: &Path, jars: &str, main_class: &str, arguments: &[&str]) -> Result<Program> {
        let mut java = Command::new("java");
        java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m"]);
        java.args(["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp"]);
        let (jars, classes) = (cache().join(jars), cache().join("clients/java"));
        java.arg(format!(
            "{}:{}:{}/*",
            folder.display(),
            classes.display(),
            jars.display()
        ));
        java.arg(main_class).args(arguments);
        let log = folder.join("program.log");
        let output = File::options().create(true).append(true).open(&log)?;
        java.stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let running = java.spawn()?;
        Ok(Program { java, running, log })
    }

    /// Waits for `count` committed records in `output` and returns them. Meanwhile kills and
    /// restarts the process at even intervals. The process cannot finish before the last kill,
    /// because only then does `release` supply the last [`WITHHELD`] records of its input.
    fn run_to_end(
        &mut self,
        output: &Output,
        count: usize,
        release: impl FnOnce() -> Result<()>,
    ) -> Result<Vec<Record>> {
        let began = Instant::now();
        for kill in 1..=kills() {
            let part = (count - WITHHELD) * kill / (kills() + 1);
            self.wait_until(|| Ok(output.written()? > part))?;
            println!(
                "{}: {part} written after {:?}",
                output.topic,
                began.elapsed()
            );
            self.running.kill()?;
            self.running.wait()?;
            let committed = output.committed()?.len();
            ensure!(committed < count, "it was killed too late");
            self.running = self.java.spawn()?;
        }
        release()?;
        let records = self.wait_for(output, count)?;
        println!("{}: finished after {:?}", output.topic, began.elapsed());
        Ok(records)
    }

    /// Waits for `count` committed records in `output` and returns them.
    fn wait_for(&mut self, output: &Output, count: usize) -> Result<Vec<Record>> {
        let mut records = Vec::new();
        self.wait_until(|| {
            if output.written()? >= count {
                records = output.committed()?;
            }
            Ok(records.len() >= count)
        })?;
        Ok(records)
    }

    fn wait_until(&mut self, mut reached: impl FnMut() -> Result<bool>) -> Result<()> {
        let deadline = Instant::now() + LIMIT;
        while !reached()? {
            let ended = self.running.try_wait()?;
            if ended.is_some() || Instant::now() > deadline {
                let log = fs::read_to_string(&self.log)?;
                let lines: Vec<&str> = log.lines().collect();
                let tail = lines[lines.len().saturating_sub(60)..].join("\n");
                anyhow::bail!("too slow, or ended ({ended:?}):\n{tail}");
            }
            pace(Duration::from_millis(50));
        }
        Ok(())
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.running.kill();
        let _ = self.running.wait();
    }
}

/// The topic that a pipeline writes to.
struct Output {
    bootstrap: String,
    topic: &'static str,
    partitions: i32,
}

impl Output {
    fn create(bootstrap: &str, topic: &'static str, partitions: i32) -> Result<Output> {
        client::create_topic(bootstrap, topic, partitions, &[])?;
        let bootstrap = bootstrap.to_owned();
        Ok(Output {
            bootstrap,
            topic,
            partitions,
        })
    }

    /// Returns the sum of the end offsets, which includes open and aborted transactions.
    fn written(&self) -> Result<usize> {
        let mut sum = 0;
        for partition in 0..self.partitions {
            sum += client::watermarks(&self.bootstrap, self.topic, partition)?.1;
        }
        Ok(usize::try_from(sum)?)
    }

    /// Returns the records that a read_committed consumer sees, partition by partition.
    fn committed(&self) -> Result<Vec<Record>> {
        let settings = [("isolation.level", "read_committed")];
        let partitions = (0..self.partitions).map(|partition| {
            client::read_to_end(&self.bootstrap, self.topic, partition, &settings)
        });
        Ok(partitions.collect::<Result<Vec<_>>>()?.concat())
    }
}

fn text(bytes: Option<&Vec<u8>>) -> Result<String> {
    Ok(String::from_utf8(bytes.context("no bytes")?.clone())?)
}

/// Fails unless the records are the numbers from 0 up to `count` in order.
fn ensure_numbers(records: &[Record], count: usize) -> Result<()> {
    for (expected, record) in records.iter().enumerate() {
        let found = text(record.value.as_ref())?;
        ensure!(
            found == expected.to_string(),
            "{found} instead of {expected} at offset {}",
            record.offset
        );
    }
    ensure!(records.len() == count, "{} of {count}", records.len());
    Ok(())
}

fn numbers(range: std::ops::Range<usize>) -> Vec<Record> {
    range
        .map(|n| value_record(n.to_string().as_bytes()))
        .collect()
}

/// The counts that `WordCounter` must write for each word.
type Counts = BTreeMap<String, Vec<String>>;

/// Produces `count` more words, and adds their counts to `expected`.
fn produce_words(bootstrap: &str, count: usize, expected: &mut Counts) -> Result<()> {
    const WORDS: usize = 97;
    let mut words = Vec::new();
    for n in 0..count {
        let word = format!("word {}", n % WORDS);
        words.push(value_record(word.as_bytes()));
        let counts = expected.entry(word).or_default();
        counts.push((counts.len() + 1).to_string());
    }
    let (first, second) = words.split_at(count / 3);
    client::produce(bootstrap, "words", 0, first, &[])?;
    client::produce(bootstrap, "words", 1, second, &[])?;
    Ok(())
}

fn ensure_counts(records: &[Record], expected: &Counts) -> Result<()> {
    let mut counts = Counts::new();
    for record in records {
        let word = text(record.key.as_ref())?;
        let count = text(record.value.as_ref())?;
        counts.entry(word).or_default().push(count);
    }
    for (word, expected) in expected {
        let found = counts.remove(word).unwrap_or_default();
        let differs = found.iter().zip(expected).find(|(one, other)| one != other);
        ensure!(
            found == *expected,
            "{word}: {} counts of {}, the first wrong one: {differs:?}",
            found.len(),
            expected.len()
        );
    }
    ensure!(counts.is_empty(), "{counts:?}");
    Ok(())
}

#[test]
fn kafka_streams_counts_every_word_once_though_it_is_killed() -> Result<()> {
    const COUNT: usize = 100_000;
    require!(JAVA);
    let (folder, broker) = (tempfile::tempdir()?, start_broker()?);
    let bootstrap = broker.bootstrap();
    client::create_topic(bootstrap, "words", 2, &[])?;
    let output = Output::create(bootstrap, "counts", 2)?;
    let mut expected = Counts::new();
    produce_words(bootstrap, COUNT - WITHHELD, &mut expected)?;
    let state = folder.path().join("state").display().to_string();
    let arguments = [bootstrap, &state];
    let mut program = Program::start(folder.path(), "kafka/cp", "WordCounter", &arguments)?;
    let release = || produce_words(bootstrap, WITHHELD, &mut expected);
    let records = program.run_to_end(&output, COUNT, release)?;
    ensure_counts(&records, &expected)
}

#[test]
fn a_revert_undoes_a_faulty_version_of_a_streams_application() -> Result<()> {
    const PART: usize = 20_000;
    require!(JAVA);
    let broker = Broker::start_ours(|it| it.with("group.initial.rebalance.delay.ms", 0))?;
    let bootstrap = broker.bootstrap();
    client::create_topic(bootstrap, "words", 2, &[])?;
    let output = Output::create(bootstrap, "counts", 2)?;
    // Each version starts with an empty folder for its local state.
    let start = |version: &str| -> Result<_> {
        let folder = tempfile::tempdir()?;
        let state = folder.path().join("state").display().to_string();
        let keeps_records = "repartition.purge.interval.ms=3600000";
        let arguments = [bootstrap, &state, keeps_records, version];
        let program = Program::start(folder.path(), "kafka/cp", "WordCounter", &arguments)?;
        Ok((program, folder))
    };
    let counts = || -> Result<BTreeMap<String, String>> {
        let mut last = BTreeMap::new();
        for record in output.committed()? {
            match (text(record.key.as_ref())?, &record.value) {
                (word, None) => last.remove(&word),
                (word, count) => last.insert(word, text(count.as_ref())?),
            };
        }
        Ok(last)
    };
    let mut expected = Counts::new();
    produce_words(bootstrap, PART, &mut expected)?;
    let mut good = start("faulty=false")?;
    // At this time the application is at work, so records are waiting in its repartition topic.
    good.0.wait_until(|| Ok(!counts()?.is_empty()))?;
    let time = client::time_between();
    good.0.wait_for(&output, PART)?;
    drop(good);
    produce_words(bootstrap, PART, &mut expected)?;
    let last = |(word, all): (&String, &Vec<String>)| (word.clone(), all.len().to_string());
    let expected = BTreeMap::from_iter(expected.iter().map(last));
    let mut faulty = start("faulty=true")?;
    faulty.0.wait_for(&output, 3 * PART)?;
    ensure!(counts()? != expected);

    let topics = "word-counter-counts-changelog counts";
    let revert = format!("state revert {topics} --group word-counter --at {time} --yes");
    let refused = ottla(bootstrap, &revert)?.all();
    ensure!(refused.contains("E1210"), "{refused}");
    drop(faulty);
    println!("{}", eventually(|| ottla_ok(bootstrap, &revert))?);
    let mut done = 0;
    for count in counts()?.values() {
        done += count.parse::<usize>()?;
    }
    let all = output.committed()?.len() + 2 * PART - done;
    let mut repaired = start("faulty=false")?;
    repaired.0.wait_for(&output, all)?;
    ensure!(counts()? == expected, "{:?}", counts()?);
    Ok(())
}

/// Returns the numbers of active and standby tasks of each member of the word counter's streams
/// group, or nothing unless the group is stable.
fn stable_tasks(tools: &mut Tools) -> Result<Vec<[usize; 2]>> {
    let described = tools.call("request", r#"89 1 {"groupIds":["word-counter"]}"#)?;
    let described: Value = serde_json::from_str(&described).context(described)?;
    let group = &described["groups"][0];
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let tasks = |member: &Value| {
        ["activeTasks", "standbyTasks"].map(|role| {
            let parts = list(&member["assignment"][role]).into_iter();
            parts.map(|part| list(&part["partitions"]).len()).sum()
        })
    };
    let mut members: Vec<[usize; 2]> = list(&group["members"]).iter().map(tasks).collect();
    members.retain(|_| group["groupState"] == "Stable");
    Ok(members)
}

#[test]
fn a_streams_group_counts_every_word_once_though_one_of_two_instances_is_killed() -> Result<()> {
    const PART: usize = 10_000;
    require!(JAVA);
    let broker = start_broker()?;
    let bootstrap = broker.bootstrap();
    client::create_topic(bootstrap, "words", 2, &[])?;
    let output = Output::create(bootstrap, "counts", 2)?;
    let mut tools = Tools::start(bootstrap)?;
    let folders = [tempfile::tempdir()?, tempfile::tempdir()?];
    let start = |folder: &Path| {
        let state = folder.join("state").display().to_string();
        let arguments = [bootstrap, &state, "group.protocol=streams"];
        Program::start(folder, "kafka/cp", "WordCounter", &arguments)
    };
    let mut expected = Counts::new();
    produce_words(bootstrap, PART, &mut expected)?;
    // The second instance joins while the first has state, and takes half of its tasks.
    let mut survivor = start(folders[0].path())?;
    survivor.wait_until(|| Ok(output.written()? > 0))?;
    let mut victim = start(folders[1].path())?;
    victim.wait_until(|| Ok(stable_tasks(&mut tools)? == [[2, 1], [2, 1]]))?;
    produce_words(bootstrap, 3 * PART, &mut expected)?;
    victim.wait_until(|| Ok(output.written()? > 2 * PART))?;
    drop(victim);
    produce_words(bootstrap, PART, &mut expected)?;
    survivor.wait_until(|| Ok(stable_tasks(&mut tools)? == [[4, 0]]))?;
    ensure_counts(&survivor.wait_for(&output, 5 * PART)?, &expected)
}

/// Submits the connector to a Connect worker, which accepts it once the worker has joined its
/// group.
fn put_connector(port: u16, settings: &str) -> bool {
    let (address, path) = (format!("127.0.0.1:{port}"), "/connectors/numbers/config");
    let answer = ottla_testkit::http::request(&address, "PUT", path, settings);
    answer.is_ok_and(|(status, _)| status / 100 == 2)
}

fn worker_settings(bootstrap: &str, port: u16) -> String {
    let mut text = format!(
        "bootstrap.servers={bootstrap}\ngroup.id=connect\nlisteners=http://127.0.0.1:{port}\n\
         exactly.once.source.support=enabled\nplugin.discovery=service_load\n\
         {SESSION_TIMEOUT}{TRANSACTION_TIMEOUT}"
    );
    for part in ["key", "value"] {
        let converter = "org.apache.kafka.connect.storage.StringConverter";
        text.push_str(&format!("{part}.converter={converter}\n"));
    }
    for part in ["config", "offset", "status"] {
        text.push_str(&format!("{part}.storage.topic=connect-{part}\n"));
        text.push_str(&format!("{part}.storage.replication.factor=1\n"));
    }
    text
}

#[test]
fn kafka_connect_writes_every_number_once_though_its_worker_is_killed() -> Result<()> {
    const COUNT: usize = 3_000;
    require!(JAVA);
    let (folder, broker) = (tempfile::tempdir()?, start_broker()?);
    let bootstrap = broker.bootstrap();
    let output = Output::create(bootstrap, "numbers", 1)?;
    // The Connect worker finds connectors through these service files. Without them, it spends
    // seconds scanning all jars.
    let services = folder.path().join("META-INF/services");
    fs::create_dir_all(&services)?;
    let interface = "org.apache.kafka.connect.source.SourceConnector";
    fs::write(services.join(interface), "NumberSource\n")?;
    let (port, settings) = (free_port()?, folder.path().join("worker.properties"));
    fs::write(&settings, worker_settings(bootstrap, port))?;

    let main_class = "org.apache.kafka.connect.cli.ConnectDistributed";
    let arguments = [&*settings.to_string_lossy()];
    let mut program = Program::start(folder.path(), "kafka/cp", main_class, &arguments)?;
    let release_file = folder.path().join("release");
    let connector = serde_json::json!({
        "connector.class": "NumberSource",
        "topic": "numbers",
        "count": COUNT.to_string(),
        "withheld": WITHHELD.to_string(),
        "release.file": release_file.display().to_string(),
    });
    let connector = connector.to_string();
    program.wait_until(|| Ok(put_connector(port, &connector)))?;
    let records = program.run_to_end(&output, COUNT, || Ok(fs::write(&release_file, "")?))?;
    ensure_numbers(&records, COUNT)
}

fn mirror_settings(first: &str, second: &str) -> String {
    let mut text = format!(
        "clusters=first,second\nfirst.bootstrap.servers={first}\n\
         second.bootstrap.servers={second}\nfirst->second.enabled=true\n\
         topics=copied\ngroups=reader\nemit.heartbeats.enabled=false\n\
         replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy\n\
         sync.group.offsets.enabled=true\nsync.group.offsets.interval.seconds=1\n\
         emit.checkpoints.interval.seconds=1\nrefresh.groups.interval.seconds=1\n\
         plugin.discovery=service_load\n{SESSION_TIMEOUT}second.{TRANSACTION_TIMEOUT}"
    );
    // Translate group offsets exactly, instead of to an offset up to 100 records earlier.
    text.push_str("offset.lag.max=0\n");
    let own_topics = [
        "heartbeats.topic",
        "checkpoints.topic",
        "offset-syncs.topic",
    ];
    let of_connect = ["config.storage", "offset.storage", "status.storage"];
    for topic in own_topics.iter().chain(&of_connect) {
        text.push_str(&format!("{topic}.replication.factor=1\n"));
    }
    text.push_str("replication.factor=1\n");
    text
}

#[test]
fn mirror_maker_copies_every_record_once_and_the_groups_offset_though_it_is_killed() -> Result<()> {
    const COUNT: usize = 100_000;
    require!(JAVA, MIRROR_MAKER);
    let folder = tempfile::tempdir()?;
    let first = start_broker()?;
    let second = start_broker()?;
    let (first, second) = (first.bootstrap(), second.bootstrap());
    client::create_topic(first, "copied", 1, &[])?;
    let output = Output::create(second, "copied", 1)?;
    client::produce(first, "copied", 0, &numbers(0..COUNT - WITHHELD), &[])?;
    let settings = folder.path().join("mirror.properties");
    // Exactly-once mode needs the workers' internal REST server.
    let once = "second.exactly.once.source.support=enabled\n\
                dedicated.mode.enable.internal.rest=true\nlisteners=http://127.0.0.1:0\n";
    fs::write(&settings, mirror_settings(first, second) + once)?;
    let arguments = [&*settings.to_string_lossy()];
    let mut program = Program::start(folder.path(), "kafka/mirror", MIRROR_MAKER, &arguments)?;
    let withheld = numbers(COUNT - WITHHELD..COUNT);
    let release = || client::produce(first, "copied", 0, &withheld, &[]).map(drop);
    let records = program.run_to_end(&output, COUNT, release)?;
    ensure_numbers(&records, COUNT)?;

    // The group has read everything on the first broker, and must resume at that position on the
    // second.
    let mut position = TopicPartitionList::new();
    position.add_partition_offset("copied", 0, rdkafka::Offset::Offset(COUNT.try_into()?))?;
    let reader = client::consumer(first, &[("group.id", "reader")])?;
    reader.commit(&position, CommitMode::Sync)?;
    let last = records.last().context("no records")?.offset;
    program.wait_until(|| {
        let committed = client::committed(second, "reader", "copied")?;
        Ok(committed.get(&0).is_some_and(|(offset, _)| *offset > last))
    })?;
    client::produce(first, "copied", 0, &numbers(COUNT..COUNT + 100), &[])?;
    program.wait_until(|| Ok(output.committed()?.len() >= COUNT + 100))?;
    let records = output.committed()?;
    ensure_numbers(&records, COUNT + 100)?;
    let (offset, _) = client::committed(second, "reader", "copied")?[&0];
    let rest = records.iter().filter(|record| record.offset >= offset);
    ensure!(
        rest.count() == 100,
        "the group is at {offset}, not after {last}"
    );
    Ok(())
}

#[test]
fn mirror_maker_copies_from_apache_kafka_and_to_it() -> Result<()> {
    const COUNT: usize = 1_000;
    require!(JAVA, MIRROR_MAKER);
    let folder = tempfile::tempdir()?;
    let (ours, theirs) = (start_broker()?, Broker::start_apache_kafka(&[])?);
    let (ours, theirs) = (ours.bootstrap(), theirs.bootstrap());
    let flows = [(ours, "there", theirs), (theirs, "back", ours)];
    for (from, topic, _) in flows {
        client::create_topic(from, topic, 1, &[("retention.ms", "86400000")])?;
        client::produce(from, topic, 0, &numbers(0..COUNT), &[])?;
    }
    let settings = folder.path().join("mirror.properties");
    let both =
        "second->first.enabled=true\nfirst->second.topics=there\nsecond->first.topics=back\n";
    fs::write(&settings, mirror_settings(ours, theirs) + both)?;
    let arguments = [&*settings.to_string_lossy()];
    let mut program = Program::start(folder.path(), "kafka/mirror", MIRROR_MAKER, &arguments)?;
    for (_, topic, to) in flows {
        // MirrorMaker creates the topic with the configuration of the source topic.
        let output = Output {
            bootstrap: to.to_owned(),
            topic,
            partitions: 1,
        };
        program.wait_until(|| Ok(output.written().is_ok_and(|written| written >= COUNT)))?;
        ensure_numbers(&output.committed()?, COUNT)?;
    }
    Ok(())
}
