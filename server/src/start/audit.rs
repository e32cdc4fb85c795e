//! The threads that write [`ottla_broker::audit`]: one to the file and one to the topic, so that a
//! partition without a leader does not hold up the file.

use std::collections::VecDeque;
use std::error::Error;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_client::blocking::Client;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::ProduceRequest;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use parking_lot::Mutex;

use super::StartError;
use super::followers::connect;
use super::threads::{Crew, wait_until, within};
use ottla_broker::broker::Broker;
use ottla_broker::handlers::topics::metadata::creation;
use ottla_broker::handlers::wire::wire_name;
use ottla_broker::seldom::Seldom;

const INTERVAL: Duration = Duration::from_millis(250);
const REPEATS_INTERVAL: Duration = Duration::from_secs(60);
const ANSWER_MAX: Duration = Duration::from_secs(5);
const STOP_MAX: Duration = Duration::from_secs(2);
/// Lines that wait for the topic.
const BACKLOG_MAX: usize = 50_000;
/// The longest lines still fit into a batch of 1 MiB.
const BATCH_LINES_MAX: usize = 150;
const PRODUCE_VERSION: i16 = 9;

/// They end when this is dropped, and the file gets what is left.
pub(super) struct AuditThreads {
    writer: Arc<Writer>,
    crew: Crew,
}

struct Writer {
    broker: Arc<Broker>,
    backlog: Mutex<VecDeque<String>>,
    warnings: Seldom,
}

impl AuditThreads {
    /// `None`: no audit log is configured.
    pub(super) fn start(broker: &Arc<Broker>) -> Result<Option<AuditThreads>, StartError> {
        let rights = &broker.config.rights;
        if !broker.audit.is_on() {
            return Ok(None);
        }
        if let Some(path) = &rights.audit_file {
            append(path, "").map_err(|error| StartError::AuditFile(path.clone(), error))?;
        }
        if !rights.has_authorizer {
            tracing::warn!("the audit log has only logins until authorizer.class.name is set");
        }
        let writer = Arc::new(Writer {
            broker: Arc::clone(broker),
            backlog: Mutex::default(),
            warnings: Seldom::default(),
        });
        let crew = crew(&writer).map_err(StartError::Threads)?;
        Ok(Some(AuditThreads { writer, crew }))
    }

    /// Before a stop, while the topic can still be written to.
    pub(super) fn drain(&self) {
        self.write_all();
        wait_until(self.writer.broker.clock.now() + STOP_MAX, || {
            self.writer.backlog.lock().is_empty()
        });
    }

    fn write_all(&self) {
        let writer = Arc::clone(&self.writer);
        within(writer.broker.clock.now() + STOP_MAX, "audit", move || {
            writer.write(true)
        });
    }
}

impl Drop for AuditThreads {
    fn drop(&mut self) {
        self.crew.stop_until(self.writer.broker.clock.now());
        self.write_all();
    }
}

fn crew(shared: &Arc<Writer>) -> io::Result<Crew> {
    let (mut crew, writer) = (Crew::new(), Arc::clone(shared));
    let mut counted_since = writer.broker.clock.now();
    crew.add("audit", move || {
        let now = writer.broker.clock.now();
        let with_repeats = now >= counted_since + REPEATS_INTERVAL;
        if with_repeats {
            counted_since = now;
        }
        writer.write(with_repeats);
        Some(now + INTERVAL)
    })?;
    if let Some(topic) = shared.broker.config.rights.audit_topic.clone() {
        let (writer, mut client) = (Arc::clone(shared), None);
        crew.add("audit-topic", move || {
            let pause = writer.send(&topic, &mut client).unwrap_or_else(|error| {
                client = None;
                writer.warn(format_args!("audit lines wait for topic {topic}: {error}"));
                INTERVAL * 4
            });
            Some(writer.broker.clock.now() + pause)
        })?;
    }
    Ok(crew)
}

impl Writer {
    fn write(&self, with_repeats: bool) {
        let rights = &self.broker.config.rights;
        let (lines, mut lost) = self.broker.audit.take(with_repeats);
        if let Some(path) = &rights.audit_file
            && !lines.is_empty()
            && let Err(error) = append(path, &(lines.join("\n") + "\n"))
        {
            lost += lines.len();
            self.warn(format_args!(
                "audit lines are lost: {}: {error}",
                path.display()
            ));
        }
        if rights.audit_topic.is_some() {
            let mut backlog = self.backlog.lock();
            let room = BACKLOG_MAX - backlog.len();
            lost += lines.len().saturating_sub(room);
            backlog.extend(lines.into_iter().take(room));
        }
        self.broker.metrics.audit_lost(lost);
    }

    /// Sends one batch, and says how long to pause.
    fn send(&self, name: &str, client: &mut Option<Client>) -> Result<Duration, Box<dyn Error>> {
        let (broker, mut batch) = (&self.broker, BatchBuilder::new());
        for line in self.backlog.lock().iter().take(BATCH_LINES_MAX) {
            batch.append(broker.clock.wall_ms(), None, Some(line.as_bytes()), &[]);
        }
        if batch.is_empty() {
            return Ok(INTERVAL);
        }
        let image = broker.metadata.image();
        let Some(topic) = image.topics.by_name(name) else {
            let command = creation(&broker.topics(), vec![name.into()]);
            broker.controller.submit(command, Box::new(drop));
            let exists = || broker.metadata.image().topics.by_name(name).is_some();
            return match wait_until(broker.clock.now() + ANSWER_MAX, exists) {
                true => Ok(Duration::ZERO),
                false => Err("it cannot be created; `ottla topic create` says why".into()),
            };
        };
        let index = broker.node_id.0 as usize % topic.partitions.len();
        let client = match client {
            Some(client) => client,
            None => client.insert(connect(
                broker,
                topic.partitions[index].leader,
                "audit",
                ANSWER_MAX,
            )?),
        };
        let partition = PartitionProduceData::default()
            .with_index(index as i32)
            .with_records(Some(batch.build()?.freeze()));
        let topic = TopicProduceData::default()
            .with_name(wire_name(name))
            .with_partition_data(vec![partition]);
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(ANSWER_MAX.as_millis() as i32)
            .with_topic_data(vec![topic]);
        let response = client.call(PRODUCE_VERSION, &request)?;
        let mut partitions = response
            .responses
            .iter()
            .flat_map(|one| &one.partition_responses);
        let error = ErrorCode(partitions.next().ok_or("an empty answer")?.error_code);
        if !error.is_ok() {
            return Err(error.to_string().into());
        }
        self.backlog.lock().drain(..batch.record_count() as usize);
        Ok(Duration::ZERO)
    }

    fn warn(&self, what: std::fmt::Arguments<'_>) {
        if self.warnings.admit(self.broker.clock.now()).is_some() {
            tracing::warn!("{what}");
        }
    }
}

/// The file is opened each time, so that it can be rotated by renaming it.
fn append(path: &Path, text: &str) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)?
        .write_all(text.as_bytes())
}
