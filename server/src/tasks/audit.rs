//! The tasks that write the audit log ([`ottla_broker::security::audit`]): one to the file and one
//! to the topic, so that a partition without a leader does not delay the file.

use std::collections::VecDeque;
use std::error::Error;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::ProduceRequest;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use parking_lot::Mutex;

use crate::executor::{wait_until, within};
use ottla_broker::broker::Broker;
use ottla_broker::cluster::controller_handle::ControllerHandle;
use ottla_broker::cluster::inter_broker::{Channel, InterBroker};
use ottla_broker::handlers::topics::metadata::creation;
use ottla_broker::handlers::wire::wire_name;
use ottla_broker::observe::log_rate_limiter::LogRateLimiter;
use ottla_broker::security::audit::Audit;
use ottla_broker::tasks::{Tasks, one};
use ottla_config::Config;
use ottla_metrics::Metrics;
use ottla_replica::clock::{Clock as _, RealClock};
use ottla_replica::metadata::MetadataCache;
use ottla_replica::task::{Executor, Task};

const INTERVAL: Duration = Duration::from_millis(250);
const REPEATS_INTERVAL: Duration = Duration::from_secs(60);
const ANSWER_MAX: Duration = Duration::from_secs(5);
const STOP_MAX: Duration = Duration::from_secs(2);
/// The maximum number of lines queued for the topic.
const BACKLOG_MAX: usize = 50_000;
/// The maximum number of lines in one batch, chosen so that a batch of the longest lines fits in 1
/// MiB.
const BATCH_LINES_MAX: usize = 150;

/// The state that the file task and the topic task share.
pub(crate) struct AuditWriter {
    config: Arc<Config>,
    audit: Arc<Audit>,
    metrics: Arc<Metrics>,
    backlog: Mutex<VecDeque<String>>,
    warnings: LogRateLimiter,
}

/// Writes the audit file, and queues the lines for the topic. The last lines are written on drop.
struct FileTask {
    writer: Arc<AuditWriter>,
    repeats_counted_since: Instant,
}

impl Task for FileTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let now = executor.now();
        let with_repeats = now >= self.repeats_counted_since + REPEATS_INTERVAL;
        if with_repeats {
            self.repeats_counted_since = now;
        }
        self.writer.write(with_repeats);
        Some(now + INTERVAL)
    }
}

impl Drop for FileTask {
    fn drop(&mut self) {
        self.writer.write(true);
    }
}

/// Produces the queued lines to the audit topic, which it creates if necessary.
struct TopicTask {
    writer: Arc<AuditWriter>,
    topic: String,
    metadata: Arc<MetadataCache>,
    controller: Arc<dyn ControllerHandle>,
    inter_broker: Arc<InterBroker>,
    log_dirs: Arc<ottla_replica::log_dirs::LogDirs>,
}

impl Task for TopicTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let pause = self.send(executor).unwrap_or_else(|error| {
            let topic = &self.topic;
            self.writer.warn(format_args!(
                "could not write audit lines to topic {topic}; retrying: {error}"
            ));
            INTERVAL * 4
        });
        Some(executor.now() + pause)
    }
}

impl AuditWriter {
    /// Fails if the audit file cannot be written.
    pub(crate) fn open(broker: &Broker) -> Result<Arc<AuditWriter>, (PathBuf, io::Error)> {
        let rights = &broker.config.rights;
        if let Some(path) = &rights.audit_file {
            append(path, "").map_err(|error| (path.clone(), error))?;
        }
        if broker.audit.is_on() && !rights.has_authorizer {
            tracing::warn!(
                "the audit log records only logins, because authorizer.class.name is not set"
            );
        }
        Ok(Arc::new(AuditWriter {
            config: Arc::clone(&broker.config),
            audit: Arc::clone(&broker.audit),
            metrics: Arc::clone(&broker.metrics),
            backlog: Mutex::default(),
            warnings: LogRateLimiter::default(),
        }))
    }

    pub(super) fn file_task(self: &Arc<Self>) -> Tasks {
        if !self.audit.is_on() {
            return Vec::new();
        }
        one(FileTask {
            writer: Arc::clone(self),
            repeats_counted_since: RealClock.now(),
        })
    }

    pub(super) fn topic_task(self: &Arc<Self>, broker: &Broker) -> Tasks {
        let Some(topic) = &self.config.rights.audit_topic else {
            return Vec::new();
        };
        one(TopicTask {
            writer: Arc::clone(self),
            topic: topic.to_string(),
            metadata: Arc::clone(&broker.metadata),
            controller: Arc::clone(&broker.controller),
            inter_broker: Arc::clone(&broker.inter_broker),
            log_dirs: Arc::clone(&broker.replicas.log_dirs),
        })
    }

    /// Writes the pending lines before a shutdown, while the topic can still be written to.
    pub(crate) fn drain(self: &Arc<Self>) {
        if self.audit.is_on() {
            let writer = Arc::clone(self);
            within(RealClock.now() + STOP_MAX, "audit", move || {
                writer.write(true)
            });
            wait_until(RealClock.now() + STOP_MAX, || {
                self.backlog.lock().is_empty()
            });
        }
    }

    fn write(&self, with_repeats: bool) {
        let rights = &self.config.rights;
        let (lines, mut lost) = self.audit.take(with_repeats);
        if let Some(path) = &rights.audit_file
            && !lines.is_empty()
            && let Err(error) = append(path, &(lines.join("\n") + "\n"))
        {
            lost += lines.len();
            self.warn(format_args!(
                "audit lines are lost: could not write to {}: {error}",
                path.display()
            ));
        }
        if rights.audit_topic.is_some() {
            let mut backlog = self.backlog.lock();
            let spare = BACKLOG_MAX - backlog.len();
            lost += lines.len().saturating_sub(spare);
            backlog.extend(lines.into_iter().take(spare));
        }
        self.metrics.audit_lost(lost);
    }

    fn warn(&self, what: std::fmt::Arguments<'_>) {
        if self.warnings.admit(RealClock.now()).is_some() {
            tracing::warn!("{what}");
        }
    }
}

impl TopicTask {
    /// Sends one batch to the topic and returns how long to pause before the next.
    fn send(&self, executor: &dyn Executor) -> Result<Duration, Box<dyn Error>> {
        let name = self.topic.as_str();
        let node_id = ottla_protocol::BrokerId(self.writer.config.node_id);
        let mut batch = BatchBuilder::new();
        for line in self.writer.backlog.lock().iter().take(BATCH_LINES_MAX) {
            batch.append(RealClock.wall_ms(), None, Some(line.as_bytes()), &[]);
        }
        if batch.is_empty() {
            return Ok(INTERVAL);
        }
        let image = self.metadata.image();
        let Some(topic) = image.topics.by_name(name) else {
            let topics = ottla_broker::broker::Topics {
                node_id,
                config: &self.writer.config,
                metadata: &self.metadata,
                controller: &*self.controller,
                log_dirs: &self.log_dirs,
            };
            let command = creation(&topics, vec![name.into()]);
            self.controller.submit(command, Box::new(drop));
            let exists = || self.metadata.image().topics.by_name(name).is_some();
            return if wait_until(RealClock.now() + ANSWER_MAX, exists) {
                Ok(Duration::ZERO)
            } else {
                Err("the topic could not be created; run `ottla topic create` to see why".into())
            };
        };
        let index = node_id.0 as usize % topic.partitions.len();
        let leader = topic.partitions[index].leader;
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
        let response = self
            .inter_broker
            .call(leader, Channel::Audit, &request, executor)?;
        let mut partitions = response
            .responses
            .iter()
            .flat_map(|one| &one.partition_responses);
        let error = ErrorCode(
            partitions
                .next()
                .ok_or("the Produce response is empty")?
                .error_code,
        );
        if !error.is_ok() {
            return Err(error.to_string().into());
        }
        self.writer
            .backlog
            .lock()
            .drain(..batch.record_count() as usize);
        Ok(Duration::ZERO)
    }
}

/// Appends to the audit file. The file is reopened on every write, so that it can be rotated by
/// renaming it.
fn append(path: &Path, text: &str) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)?
        .write_all(text.as_bytes())
}
