//! The jobs that keep a broker's tables.
//!
//! One broker commits a topic's tables (`committing.rs`), and passes each commit on to the catalog
//! (`publishing.rs`). The other brokers with replicas read the commits from the store
//! (`reading.rs`), so a log releases only records that its own broker has seen there. Each kind of
//! job has a lane. The job in this file starts and stops the others, and reports losses and overdue
//! commits. It never waits for a store.

mod committing;
mod publishing;
mod reading;
mod status;
#[cfg(test)]
mod tests;
mod waits;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, Outcome, Reason};
use ottla_platform::now;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, TopicId};
use ottla_rows::Schemas;
use ottla_service::{
    Board, Context, CopyKind, Failure, FailureKind, Job, JobHandle, Lane, Next, Reporter,
};
use parking_lot::Mutex;

use crate::catalog::Catalog;
use crate::properties::{Definition, Properties};
use crate::store::{Head, Tables};
use committing::Committing;
use reading::Reading;
use status::Status;
use waits::Waits;

/// With two threads, the first commit of a large topic does not stop all other tables.
const THREADS: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The interface to the broker in which the service runs.
pub trait Host: Send + Sync + 'static {
    fn connect(&self) -> Outcome<Cluster>;
    fn schemas(&self, topic: &str) -> Box<dyn Schemas>;
    /// Returns the topics whose tables this broker commits, or of which it has a replica.
    fn topics(&self) -> Vec<Topic>;
    /// Returns this broker's replicas of a topic that are in sync with a leader.
    fn replicas(&self, topic: TopicId) -> Vec<Replica>;
    /// Returns the value of `ottla.table.id`.
    fn marker(&self) -> Option<String>;
    /// Returns a folder for temporary files.
    fn scratch(&self) -> PathBuf;
    /// Allows retention and compaction to remove the records below these offsets, in logs that
    /// have records of these epochs.
    fn release(&self, topic: TopicId, offsets: Vec<(Offset, LeaderEpoch)>);
}

#[derive(Clone, PartialEq, Eq)]
pub struct Topic {
    pub name: Arc<str>,
    pub id: TopicId,
    pub definition: Definition,
    pub interval: Duration,
    pub retention: Duration,
    pub role: Role,
    /// Whether the store shows that a committer is at work whenever the table lacks records. It
    /// does not below feature level 2, and not for a mirror, whose latest cut may stay behind its
    /// logs.
    pub shows_progress: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Committer,
    Reader { committer: Option<BrokerId> },
}

pub struct Replica {
    pub partition: i32,
    pub log_start_offset: i64,
    pub high_watermark: i64,
}

/// Runs until it is dropped.
pub struct Service {
    _jobs: [JobHandle; 2],
}

struct Shared {
    host: Box<dyn Host>,
    board: Board,
    /// The store as the committers use it, and as the readers do.
    tables: Tables,
    readers_tables: Tables,
    catalog: Option<Arc<Catalog>>,
    commits: Lane,
    reads: Lane,
    publications: Lane,
    /// The id of the marker that this broker writes if the cluster has none.
    new_marker: String,
    /// The topics of which this broker has seen a log table. If such a topic gets a new table, an
    /// operator has removed the old one, and the new one begins without losses.
    had_log_table: Mutex<BTreeSet<TopicId>>,
}

impl Service {
    pub fn start(
        tables: &Tables,
        catalog: Option<Catalog>,
        host: impl Host,
        board: &Board,
    ) -> Service {
        let shared = Arc::new(Shared::new(tables, catalog, host, board));
        let assigning = Assigning {
            shared: Arc::clone(&shared),
            by_topic: BTreeMap::new(),
        };
        let lane = Lane::new("tables", 1);
        let assigning = lane.start(shared.reporter("starting the tables' jobs", ""), assigning);
        let reporter = shared.reporter("waiting for the tables' store", "");
        Service {
            _jobs: [assigning, lane.start(reporter, Waits::new(shared))],
        }
    }
}

impl Shared {
    fn new(tables: &Tables, catalog: Option<Catalog>, host: impl Host, board: &Board) -> Shared {
        Shared {
            host: Box::new(host),
            board: board.clone(),
            tables: tables.session("tables"),
            readers_tables: tables.session("tables"),
            catalog: catalog.map(Arc::new),
            commits: Lane::new("tables-commit", THREADS),
            reads: Lane::new("tables-read", THREADS),
            publications: Lane::new("tables-catalog", THREADS),
            new_marker: crate::random_uuid().to_string(),
            had_log_table: Mutex::default(),
        }
    }

    fn reporter(&self, duty: &'static str, topic: &str) -> Reporter {
        self.board.reporter(CopyKind::Table, duty, topic)
    }

    /// Takes a version as the table's newest, and releases its records. The marker is checked
    /// again, because a mount may have gone while the version was read or written.
    fn accept(&self, status: &Mutex<Status>, marker: &str, head: &Head) -> Outcome {
        self.tables.check_marker(marker)?;
        let properties = Properties::of(&head.metadata)?;
        // The lock keeps the hold at the version that the status names.
        let mut status = status.lock();
        let id = status.topic.id;
        if properties.definition.is_log() {
            self.had_log_table.lock().insert(id);
        }
        status.note_head(head, &properties, now());
        self.host.release(id, properties.position.needed_from());
        Ok(())
    }
}

/// Only an operator can end a conflict.
fn failure(error: Error) -> Failure {
    let is_permanent = error.reason == Reason::TableConflict;
    let mut failure = Failure::from(error);
    if is_permanent {
        failure.kind = FailureKind::Permanent;
    }
    failure
}

struct Assigning {
    shared: Arc<Shared>,
    by_topic: BTreeMap<TopicId, Jobs>,
}

impl Job for Assigning {
    fn step(&mut self, _: &Context) -> Result<Next, Failure> {
        let mut earlier = std::mem::take(&mut self.by_topic);
        for topic in self.shared.host.topics() {
            // A topic may be undeleted under another name.
            let known = earlier.remove(&topic.id);
            let known = known.filter(|jobs| jobs.status.lock().topic.name == topic.name);
            let mut jobs = known.unwrap_or_else(|| Jobs::start(&self.shared, &topic));
            jobs.update(&self.shared, &topic);
            self.by_topic.insert(topic.id, jobs);
        }
        Ok(Next::Idle(POLL_INTERVAL))
    }
}

/// This broker's work on one topic.
struct Jobs {
    status: Arc<Mutex<Status>>,
    /// It outlives a change of the committer, and ends with the table even if a job hangs.
    reporter: Reporter,
    reading: JobHandle,
    committing: Option<JobHandle>,
    was_overtaken: bool,
}

impl Jobs {
    fn start(shared: &Arc<Shared>, topic: &Topic) -> Jobs {
        let status = Arc::new(Mutex::new(Status::new(topic.clone(), now())));
        let reading = Reading::new(shared, &status, topic);
        let of_reading = shared.reporter("reading the tables' store", &topic.name);
        Jobs {
            reporter: shared.reporter("the next commit", &topic.name),
            reading: shared.reads.start(of_reading, reading),
            committing: None,
            was_overtaken: false,
            status,
        }
    }

    fn update(&mut self, shared: &Arc<Shared>, topic: &Topic) {
        let replicas = shared.host.replicas(topic.id);
        let mut status = self.status.lock();
        let has_changed = status.set_topic(topic, now());
        let is_overtaken = status.is_overtaken(&replicas);
        let deadline = status.deadline(&replicas, now());
        self.reporter.set_deadline(Some(deadline));
        self.reporter.set_losses(status.losses.clone());
        drop(status);
        if has_changed {
            self.reading.wake();
        }
        match &self.committing {
            _ if topic.role != Role::Committer => self.committing = None,
            None => self.committing = Some(Committing::start(shared, &self.status, topic)),
            // A commit stores a loss, so the loss is reported before the interval has passed.
            Some(job) if has_changed || is_overtaken && !self.was_overtaken => job.wake(),
            Some(_) => {}
        }
        self.was_overtaken = is_overtaken;
    }
}
