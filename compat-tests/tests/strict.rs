//! `ottla dev --strict` gives Apache Kafka's answers to the requests that Ottla otherwise serves.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::batch::{self, Batch, Rec};
use ottla_compat_tests::wire::{Bytes, Raw, api_versions_request, header};
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::ports::free_port;
use ottla_testkit::recorded::{Answers, JAVA_IF_LIVE, compare_with_kafka};
use ottla_testkit::require;
use ottla_testkit::wait::{eventually, until_true};
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

const TOPIC: &str = "orders";
const TIMEOUT_MS: i32 = 30_000;
/// The errors of a coordinator that is not ready yet.
const NOT_READY: [i16; 3] = [14, 15, 16];

/// Dropping this stops the broker.
struct Dev(Child, String);

impl Dev {
    fn start(flags: &[&str]) -> Result<Dev> {
        let mut child = Command::new(ottla_binary()?)
            .args("dev --memory --port=0 -o json --exit-on-eof".split(' '))
            .args(flags)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("a pipe")?).lines();
        let ready: serde_json::Value = serde_json::from_str(&lines.next().context("a line")??)?;
        let bootstrap = ready["bootstrap"].as_str().context("an address")?;
        Ok(Dev(child, bootstrap.to_owned()))
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // Waiting closes the broker's standard input.
        let _ = self.0.wait();
    }
}

fn compact(bytes: Bytes, text: &str) -> Bytes {
    bytes.i8(text.len() as i8 + 1).raw(text.as_bytes())
}

/// Returns the error code at the offset that `find` gives for the response.
fn code(raw: &mut Raw, request: &Bytes, find: impl Fn(&[u8]) -> Option<usize>) -> Result<i16> {
    let answer = raw.call(&request.framed())?;
    let bytes = find(&answer).and_then(|at| answer.get(at..at + 2));
    Ok(i16::from_be_bytes(bytes.context("no code")?.try_into()?))
}

fn position(bytes: &[u8], text: &str) -> Option<usize> {
    let mut windows = bytes.windows(text.len());
    windows.position(|it| it == text.as_bytes())
}

fn metadata(raw: &mut Raw, name: &str) -> Result<i16> {
    let request = header(3, 4, 1).i32(1).string(name).i8(1);
    code(raw, &request, |it| position(it, name)?.checked_sub(4))
}

fn create_with(raw: &mut Raw, key: &str, value: &str) -> Result<i16> {
    let topic = header(19, 2, 1).i32(1).string(key).i32(1).i16(1).i32(0);
    let request = topic.i32(1).string(key).string(value).i32(TIMEOUT_MS).i8(0);
    code(raw, &request, |it| Some(position(it, key)? + key.len()))
}

/// Sends a request of a flexible version whose response begins with the throttle time and a code.
fn ask_coordinator(raw: &mut Raw, key_type: i8, request: &Bytes) -> Result<i16> {
    eventually(|| {
        raw.call(&header(10, 1, 1).string("x").i8(key_type).framed())?;
        let code = code(raw, request, |_| Some(9))?;
        ensure!(!NOT_READY.contains(&code), "error {code}");
        Ok(code)
    })
}

fn heartbeat(raw: &mut Raw, group: &str, epoch: i32) -> Result<i16> {
    let member = compact(compact(header(68, 1, 1).i8(0), group), "member").i32(epoch);
    let settings = compact(member, "instance").i8(0).i32(TIMEOUT_MS);
    // One topic, no pattern, no assignor, and no partitions.
    let request = compact(settings.i8(2), TOPIC).i8(0).i8(0).i8(1).i8(0);
    ask_coordinator(raw, 0, &request)
}

/// Produces a compressed batch that has one record fewer than it says, as the Java client.
fn produce_wrong_batch(raw: &mut Raw) -> Result<i16> {
    let software = compact(
        compact(header(18, 3, 1).i8(0), "apache-kafka-java"),
        "4.4.0",
    );
    raw.call(&software.i8(0).framed())?;
    let mut batch = Batch::new(1, &[Rec::default()])?;
    until_true("the partition has a leader", || {
        Ok(batch::produce(raw, TOPIC, &batch.bytes())?.error == 0)
    })?;
    (batch.count, batch.last_offset_delta) = (2, 1);
    Ok(batch::produce(raw, TOPIC, &batch.bytes())?.error)
}

fn ask(address: &str, sasl_address: &str) -> Result<Answers> {
    let raw = &mut Raw::connect(address)?;
    let mut answers = Answers::new();
    let mut note = |question: &str, code: i16| {
        answers.push((question.to_owned(), format!("error {code}")));
    };
    note(
        "the first Metadata request for a topic",
        metadata(raw, TOPIC)?,
    );
    until_true("the topic exists", || Ok(metadata(raw, TOPIC)? == 0))?;
    note(
        "Metadata for a name with @",
        metadata(raw, "orders@offsets.0-0")?,
    );
    for (key, value) in [
        ("message.format.version", "2.8"),
        ("message.timestamp.difference.max.ms", "1000"),
        ("message.downconversion.enable", "true"),
        ("ottla.durability", "memory"),
        ("confluent.value.schema.validation", "false"),
    ] {
        note(
            &format!("a topic with {key}"),
            create_with(raw, key, value)?,
        );
    }
    for (key, value) in [
        ("min.insync.replicas", "1"),
        ("num.io.threads", "100"),
        ("log.cleaner.threads", "9"),
        ("log.cleaner.threads", "0"),
        ("remote.log.manager.copier.thread.pool.size", "100"),
        ("remote.log.manager.expiration.thread.pool.size", "100"),
        ("remote.log.manager.follower.thread.pool.size", "100"),
        ("remote.log.reader.threads", "100"),
        ("ssl.keystore.type", "JKS"),
    ] {
        let broker = header(44, 0, 1).i32(1).i8(4).string("1");
        let change = broker.i32(1).string(key).i8(0).string(value).i8(1);
        note(
            &format!("{key}={value} for one broker"),
            code(raw, &change, |_| Some(12))?,
        );
    }
    let request = header(37, 0, 1).i32(1).string(TOPIC).i32(2).i32(0);
    let after_name = |it: &[u8]| Some(position(it, TOPIC)? + TOPIC.len());
    let added = code(raw, &request.i32(TIMEOUT_MS).i8(1), after_name)?;
    note("CreatePartitions with an empty list of assignments", added);
    note(
        "a compressed batch with a wrong count",
        produce_wrong_batch(raw)?,
    );
    note(
        "a heartbeat for an unknown group",
        heartbeat(raw, "none", 5)?,
    );
    ensure!(heartbeat(raw, "static", 0)? == 0);
    note(
        "a static member's first heartbeat, again",
        heartbeat(raw, "static", 0)?,
    );
    let abort = compact(header(26, 5, 1).i8(0), "x")
        .i64(7)
        .i16(0)
        .i8(0)
        .i8(0);
    note(
        "the abort of an unknown producer",
        ask_coordinator(raw, 1, &abort)?,
    );
    let login = &mut Raw::connect(sasl_address)?;
    ensure!(code(login, &header(17, 1, 1).string("PLAIN"), |_| Some(4))? == 0);
    let versions = login.call(&api_versions_request(0))?;
    note("ApiVersions after SaslHandshake", versions[5].into());
    let describe = header(32, 1, 1).i32(1).i8(2).string(TOPIC).i32(-1).i8(0);
    let keys = raw.call(&describe.framed())?;
    ensure!(position(&keys, "retention.ms").is_some());
    let has_own = position(&keys, "ottla.").is_some().to_string();
    answers.push(("whether a topic has keys of Ottla".to_owned(), has_own));
    Ok(answers)
}

fn ask_dev(flags: &[&str]) -> Result<Answers> {
    let with_user = Dev::start(&[flags, &["--user=app:secret"]].concat())?;
    ask(&Dev::start(flags)?.1, &with_user.1)
}

fn ask_kafka() -> Result<Answers> {
    let folder = tempfile::tempdir()?;
    let settings = Settings::new(folder.path())?;
    let sasl_address = format!("127.0.0.1:{}", free_port()?);
    let port = settings.port;
    let clients = format!("PLAINTEXT://127.0.0.1:{port},SASL_PLAINTEXT://{sasl_address}");
    let controller = format!("CONTROLLER://127.0.0.1:{}", settings.http_port);
    let protocols = "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT";
    let jaas = "org.apache.kafka.common.security.plain.PlainLoginModule required;";
    let properties = [
        ("listeners", &*format!("{clients},{controller}")),
        ("advertised.listeners", &clients),
        ("listener.security.protocol.map", protocols),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("listener.name.sasl_plaintext.plain.sasl.jaas.config", jaas),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()));
    let kafka = Broker::start_apache_kafka_in(settings, &properties)?;
    ask(kafka.bootstrap(), &sasl_address)
}

#[test]
fn only_a_strict_broker_refuses_what_apache_kafka_refuses() -> Result<()> {
    require!(JAVA_IF_LIVE);
    let strict = ask_dev(&["--strict"])?;
    compare_with_kafka("strict", &strict, ask_kafka)?;
    for (strict, default) in strict.iter().zip(ask_dev(&[])?) {
        assert_ne!(*strict, default);
    }
    Ok(())
}
