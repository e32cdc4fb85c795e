//! Runs group members as separate processes, sends them commands and logs their events.
//!
//! A member is a small program in `compat-tests/clients/` that wraps an unmodified client. It
//! prints one line of JSON per event and reads commands from its standard input. All assertions are
//! made here, so the scenarios ([`scenarios`]) are the same for every client ([`clients`]). This
//! module is independent of the group protocol, and queries the broker through the Rust client.

pub mod clients;
mod load;
mod log;
pub mod neighbour;
pub mod scenarios;

pub use load::Load;
pub use log::{Entry, Event, Kind, Log};

use crate::rust_client as client;
use anyhow::{Context as _, Result, bail};
use clients::GroupClient;
use ottla_testkit::process;
use ottla_testkit::wait::eventually;
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::ops::RangeInclusive;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// The timeout for an expected event, which only ends a test that would hang.
pub const LIMIT: Duration = ottla_testkit::wait::TIMEOUT;

/// The session timeout for scenarios in which no member dies permanently. It is longer than a JVM
/// takes to restart on a busy machine.
const SESSION_MS: &str = "60000";
const HEARTBEAT_MS: &str = "400";

/// A running scenario: its topic, the members that were started, and their events.
pub struct Stage<'a> {
    pub client: &'static GroupClient,
    pub bootstrap: &'a str,
    pub topic: String,
    pub group: String,
    pub log: Arc<Log>,
    members: Vec<Member>,
}

struct Member {
    child: Child,
    stdin: Option<ChildStdin>,
    readers: Vec<std::thread::JoinHandle<()>>,
}

impl<'a> Stage<'a> {
    /// Creates a stage with a new topic of `partitions`. `name` distinguishes it from other
    /// scenarios.
    pub fn new(
        client: &'static GroupClient,
        bootstrap: &'a str,
        name: &str,
        partitions: i32,
    ) -> Result<Stage<'a>> {
        let prefix = format!("{}-{name}-{}", client.name, std::process::id());
        let topic = format!("{prefix}-topic");
        client::create_topic(bootstrap, &topic, partitions, &[])?;
        // Some clients treat a topic that is not visible yet as a permanent error.
        client::wait_for_topic(bootstrap, &topic)?;
        Ok(Stage {
            client,
            bootstrap,
            topic,
            group: format!("{prefix}-group"),
            log: Arc::default(),
            members: Vec::new(),
        })
    }

    /// Creates a stage for an existing topic.
    pub fn on_topic(client: &'static GroupClient, bootstrap: &'a str, topic: &str) -> Stage<'a> {
        Stage {
            client,
            bootstrap,
            topic: topic.to_owned(),
            group: format!("{topic}-group"),
            log: Arc::default(),
            members: Vec::new(),
        }
    }

    /// Starts a member. `options`, such as `reset=earliest`, override the defaults.
    pub fn start(&mut self, options: &[(&str, &str)]) -> Result<usize> {
        let mut all = BTreeMap::from([
            ("bootstrap", self.bootstrap),
            ("topic", &self.topic),
            ("group", &self.group),
            ("reset", "earliest"),
            ("session_ms", SESSION_MS),
            ("heartbeat_ms", HEARTBEAT_MS),
            ("commit", "manual"),
        ]);
        all.extend(self.client.options.iter().copied());
        all.extend(options.iter().copied());
        let mut command = (self.client.command)(&all);
        let member = Member::start(&mut command, self.members.len(), &self.log)?;
        self.members.push(member);
        Ok(self.members.len() - 1)
    }

    /// Sends a command to a member, which responds with an event.
    pub fn tell(&mut self, member: usize, command: &str) -> Result<()> {
        let stdin = self.members[member].stdin.as_mut();
        let stdin = stdin.context("the member was ended before")?;
        writeln!(stdin, "{command}").with_context(|| format!("member {member} is gone"))
    }

    /// Waits until `found` returns `Some` for the event log.
    pub fn wait<T>(&self, what: &str, found: impl Fn(&[Entry]) -> Option<T>) -> Result<T> {
        self.log.wait(what, LIMIT, found)
    }

    /// Returns the number of events so far, as a position to search from later.
    pub fn now(&self) -> usize {
        self.log.len()
    }

    /// Closes a member gracefully, as its client does at the end of a program.
    pub fn close(&mut self, member: usize) -> Result<()> {
        if self.client.closes_by_signal {
            process::terminate(&self.members[member].child)?;
        } else {
            self.tell(member, "close")?;
        }
        let status = process::wait(&mut self.members[member].child, LIMIT);
        let status = status
            .with_context(|| format!("member {member} does not end:\n{}", self.log.tail()))?;
        self.members[member].join();
        if !status.success() {
            bail!("member {member} ended with {status}:\n{}", self.log.tail());
        }
        self.log.add(member, Event::of(Kind::Closed));
        Ok(())
    }

    /// Kills a member with SIGKILL, so that it does not leave the group.
    pub fn kill(&mut self, member: usize) -> Result<()> {
        self.members[member].kill();
        self.log.add(member, Event::of(Kind::Killed));
        Ok(())
    }

    /// Returns the group's committed offsets and their metadata, as another client sees them.
    pub fn committed(&self) -> Result<BTreeMap<i32, (i64, String)>> {
        client::committed(self.bootstrap, &self.group, &self.topic)
    }

    /// Waits until the broker reports `offset` as committed for partition 0.
    pub fn wait_committed(&self, offset: i64) -> Result<String> {
        self.wait_committed_in(offset..=offset)
    }

    fn wait_committed_in(&self, offsets: RangeInclusive<i64>) -> Result<String> {
        let committed = eventually(|| match self.committed()?.get(&0) {
            Some((found, metadata)) if offsets.contains(found) => Ok(metadata.clone()),
            found => bail!("committed {found:?}, not {offsets:?}"),
        });
        committed.with_context(|| self.log.tail())
    }

    /// Appends `count` records to partition 0.
    pub fn produce(&self, count: usize) -> Result<()> {
        let records = vec![client::value_record(b"value"); count];
        client::produce(self.bootstrap, &self.topic, 0, &records, &[])?;
        Ok(())
    }
}

impl Member {
    fn start(command: &mut Command, index: usize, log: &Arc<Log>) -> Result<Member> {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot start {command:?}"))?;
        let outputs: [Option<Box<dyn Read + Send>>; 2] = [
            child.stdout.take().map(|pipe| Box::new(pipe) as _),
            child.stderr.take().map(|pipe| Box::new(pipe) as _),
        ];
        let readers = outputs.into_iter().flatten().map(|pipe| {
            let log = Arc::clone(log);
            std::thread::spawn(move || {
                let mut lines = BufReader::new(pipe).split(b'\n');
                while let Some(Ok(line)) = lines.next() {
                    log.add_line(index, &String::from_utf8_lossy(&line));
                }
            })
        });
        Ok(Member {
            readers: readers.collect(),
            stdin: child.stdin.take(),
            child,
        })
    }

    fn join(&mut self) {
        for reader in self.readers.drain(..) {
            let _ = reader.join();
        }
    }

    fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.stdin = None;
        self.join();
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
    }
}
