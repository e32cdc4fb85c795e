//! Runs a worker of a share group as a process, and reads what it reports.
//!
//! The programs take `BOOTSTRAP NAME MODE [USER]`, where NAME is both the group and the topic, and
//! leave the group when their input ends. The modes are:
//!
//! - `implicit`: the client accepts every record by itself.
//! - `explicit`: the value decides. The worker rejects `reject`, always releases `poison`, releases
//!   `retry` on its first delivery, and accepts everything else.
//! - `limited`: likewise, but it fetches at most seven records, and first renews their locks.
//!
//! They print `got PARTITION OFFSET DELIVERY_COUNT VALUE`, `polled RECORDS` and `error TEXT`. Once
//! the broker has confirmed it, they print `renewed RECORDS`, or `finished PARTITION OFFSET` for an
//! accepted or rejected record.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client as client;
use ottla_testkit::process::{self, cache, root};
use ottla_testkit::wait::{TIMEOUT, eventually};

/// A partition and an offset.
pub(super) type Place = (i32, i64);

pub(super) const REJECTED: &str = "Offset rejected by client.";
pub(super) const EXHAUSTED: &str = "Offset delivery count exceeded the threshold.";

/// Returns the value of the record with this number.
pub(super) fn value_of(number: i64) -> &'static str {
    match number % 20 {
        3 => "reject",
        8 | 9 => "retry",
        14 => "poison",
        _ => "accept",
    }
}

pub(super) fn franz_go() -> Command {
    Command::new(cache().join("clients/go/share-worker"))
}

pub(super) fn confluent_kafka() -> Command {
    let mut python = Command::new(cache().join("clients/python/bin/python"));
    python.arg(root().join("compat-tests/clients/share_worker.py"));
    python
}

pub(super) fn java() -> Command {
    let mut java = ottla_compat_tests::jvm::current();
    java.arg("ShareWorker");
    java
}

/// Makes an admin call of franz-go for the group, and returns what it prints.
pub(super) fn administer(bootstrap: &str, name: &str, call: &str) -> Result<String> {
    let output = process::run(franz_go().args([bootstrap, name, call]), b"")?;
    Ok(output.all().trim().to_owned())
}

/// What a worker has printed.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// The delivery counts with which it got each record.
    pub(super) got: BTreeMap<Place, Vec<i16>>,
    pub(super) finished: BTreeSet<Place>,
    pub(super) largest_poll: usize,
    pub(super) renewed: usize,
    pub(super) errors: Vec<String>,
}

pub(super) struct Worker {
    child: Child,
    output: PathBuf,
    _folder: tempfile::TempDir,
}

impl Worker {
    pub(super) fn start(mut program: Command, arguments: &[&str]) -> Result<Worker> {
        let folder = tempfile::tempdir()?;
        let output = folder.path().join("output");
        program.args(arguments).stdin(Stdio::piped());
        Ok(Worker {
            child: program.stdout(std::fs::File::create(&output)?).spawn()?,
            output,
            _folder: folder,
        })
    }

    /// Also checks that each record has the value that belongs to its offset.
    pub(super) fn report(&self) -> Result<Report> {
        let text = std::fs::read_to_string(&self.output)?;
        let whole_lines = &text[..text.rfind('\n').unwrap_or(0)];
        let mut report = Report::default();
        for line in whole_lines.lines() {
            match Vec::from_iter(line.split(' '))[..] {
                ["got", partition, offset, count, value] => {
                    let place = (partition.parse()?, offset.parse()?);
                    ensure!(value == value_of(place.1), "{line}");
                    report.got.entry(place).or_default().push(count.parse()?);
                }
                ["finished", partition, offset] => {
                    let place = (partition.parse()?, offset.parse()?);
                    report.finished.insert(place);
                }
                ["polled", count] => report.largest_poll = report.largest_poll.max(count.parse()?),
                ["renewed", count] => report.renewed += count.parse::<usize>()?,
                _ => report.errors.push(line.to_owned()),
            }
        }
        Ok(report)
    }

    pub(super) fn check_alive(&mut self) -> Result<()> {
        let status = self.child.try_wait()?;
        ensure!(status.is_none(), "{status:?}: {:?}", self.report()?.errors);
        Ok(())
    }

    /// Lets the worker leave its group.
    pub(super) fn close(mut self) -> Result<Report> {
        drop(self.child.stdin.take());
        let status = process::wait(&mut self.child, TIMEOUT).context("the worker does not end")?;
        ensure!(status.success(), "{status}: {:?}", self.report()?.errors);
        self.report()
    }

    /// Ends the worker with SIGKILL.
    pub(super) fn kill(mut self) -> Result<Report> {
        self.check_alive()?;
        self.child.kill()?;
        self.child.wait()?;
        self.report()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads partition 0 of a dead-letter topic, and checks the copies. Returns the place, the delivery
/// count and the message of each dead letter.
pub(super) fn dead_letters(bootstrap: &str, topic: &str) -> Result<Vec<(Place, i16, String)>> {
    let records = eventually(|| client::read_all(bootstrap, topic, 0))?;
    let letters = records.iter().map(|record| {
        let header = |name: &str| {
            let mut headers = record.headers.iter();
            let found = headers.find(|(key, _)| *key == format!("__dlq.errors.{name}"));
            let value = found.and_then(|(_, value)| value.clone());
            anyhow::Ok(String::from_utf8(value.context("a header is missing")?)?)
        };
        let place: Place = (header("partition")?.parse()?, header("offset")?.parse()?);
        let copy = record.value.as_deref();
        ensure!(copy == Some(value_of(place.1).as_bytes()), "{record:?}");
        Ok((
            place,
            header("delivery.count")?.parse()?,
            header("message")?,
        ))
    });
    letters.collect()
}

/// Gives the group `name` the dead-letter topic `dlq.NAME`, and creates that and the topic `name`.
pub(super) fn create_queue(bootstrap: &str, name: &str, partitions: i32) -> Result<()> {
    super::Target::ottla(bootstrap).play(&format!(
        "config group={name} share.auto.offset.reset=earliest \
         errors.deadletterqueue.topic.name=dlq.{name} \
         errors.deadletterqueue.copy.record.enable=true"
    ))?;
    let enabled = [("errors.deadletterqueue.group.enable", "true")];
    client::create_topic(bootstrap, &format!("dlq.{name}"), 1, &enabled)?;
    client::create_topic(bootstrap, name, partitions, &[])?;
    client::wait_for_topic(bootstrap, name)
}
