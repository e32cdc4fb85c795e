//! The jobs that keep a broker's tables.
//!
//! One broker commits a topic's tables (`committing.rs`), and passes each commit on to the catalog
//! (`publishing.rs`). The other brokers with replicas read the commits from the store
//! (`reading.rs`), so a log releases only records that its own broker has seen there. Each kind of
//! job has a lane. The job in this file starts and stops the others, and reports losses and overdue
//! commits. It never waits for a store. Only a committer reports its delays, because the metadata
//! gives the commits to a running broker that has the store.

mod access;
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
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, Outcome, Reason};
use ottla_platform::now;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use ottla_rows::Schemas;
use ottla_service::{
    Board, Context, CopyKind, Failure, FailureKind, Job, JobHandle, Lane, Next, Reporter,
};
use ottla_store::owner::{Ownership, Standing};
use parking_lot::Mutex;

use crate::catalog::Catalog;
use crate::properties::{Definition, Properties};
use crate::settings::Settings;
use crate::store::{Head, Tables};
use access::Access;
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
    /// Returns the log start offsets of a topic, with `None` for a partition that is not here.
    fn log_starts(&self, topic: TopicId) -> Vec<Option<i64>>;
    /// Returns the value of `ottla.table.id`.
    fn marker(&self) -> Option<String>;
    /// Returns what this broker may do with the store.
    fn standing(&self) -> Standing;
    /// Returns what the cluster knows about the store's owner.
    fn ownership(&self) -> Ownership;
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
    /// `None` below feature level 2.
    pub settings: Option<Settings>,
    /// Whether retention deletes the topic's records.
    pub has_retention: bool,
    pub is_committer: bool,
}

/// Runs until it is dropped.
pub struct Service {
    _jobs: [JobHandle; 3],
}

struct Shared {
    host: Box<dyn Host>,
    board: Board,
    tables: Tables,
    /// The session of [`Access`]. Its requests are small, so a long wait is a hang.
    checked_tables: Tables,
    /// Whether a commit has met an error of the store since [`Access`] last wrote to it.
    doubts_writes: AtomicBool,
    /// When [`Access`] last found the marker.
    marker_found_at: Mutex<Option<Instant>>,
    /// The shortest commit interval of this broker's topics, if it has any.
    shortest_interval: Mutex<Option<Duration>>,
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
            first_check: Some(board.first_check(CopyKind::Table, "finding the tables", "")),
        };
        let reporter = |duty| shared.reporter(duty, "");
        let lane = Lane::new("tables", 1);
        let waits = Waits::new(Arc::clone(&shared));
        let access = Access(Arc::clone(&shared));
        Service {
            _jobs: [
                lane.start(reporter("starting the tables' jobs"), assigning),
                lane.start(reporter("waiting for the tables' store"), waits),
                Lane::new("tables-check", 1).start(reporter("checking the tables' store"), access),
            ],
        }
    }
}

impl Shared {
    fn new(tables: &Tables, catalog: Option<Catalog>, host: impl Host, board: &Board) -> Shared {
        Shared {
            host: Box::new(host),
            board: board.clone(),
            tables: tables.session("tables"),
            checked_tables: tables.session("tables"),
            doubts_writes: AtomicBool::new(false),
            marker_found_at: Mutex::default(),
            shortest_interval: Mutex::default(),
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

    /// A table has one line of commits, so it pauses while two clusters claim the store.
    fn is_paused(&self) -> bool {
        let standing = self.host.standing();
        !standing.may_write() || standing.has_conflict()
    }

    /// Takes a version as the table's newest, and releases its records. The marker is checked
    /// again, because a mount may have gone while the version was read or written.
    fn accept(&self, status: &Mutex<Status>, marker: &str, head: &Head) -> Outcome {
        self.tables.check_marker(marker)?;
        if head.backlog() > 0 {
            return Ok(());
        }
        let properties = Properties::of(&head.metadata)?;
        let branch = self.host.ownership().branch;
        // The lock keeps the hold at the version that the status names.
        let mut status = status.lock();
        let id = status.topic.id;
        if properties.definition.is_log() {
            self.had_log_table.lock().insert(id);
        }
        // The offsets of another branch say nothing about this log, until a commit rewrites them.
        if properties.branch != branch {
            return Ok(());
        }
        status.note_head(head, &properties);
        self.host.release(id, properties.position.needed_from());
        Ok(())
    }
}

/// Only an operator can end a conflict. An error of the store may concern only one topic's folder,
/// so it is left to [`Access`] to move this broker's commits to another one.
fn failure(error: Error) -> Failure {
    let kind = match error.reason {
        Reason::TableConflict => FailureKind::Permanent,
        _ => FailureKind::Transient,
    };
    Failure {
        kind,
        ..Failure::from(error)
    }
}

struct Assigning {
    shared: Arc<Shared>,
    by_topic: BTreeMap<TopicId, Work>,
    /// The first step replaces it with one for each table.
    first_check: Option<Reporter>,
}

impl Job for Assigning {
    fn step(&mut self, _: &Context) -> Result<Next, Failure> {
        let mut earlier = std::mem::take(&mut self.by_topic);
        let topics = self.shared.host.topics();
        *self.shared.shortest_interval.lock() = topics.iter().map(|it| it.interval).min();
        for topic in topics {
            // A topic may be undeleted under another name.
            let known = earlier.remove(&topic.id);
            let known = known.filter(|work| work.status.lock().topic.name == topic.name);
            let mut work = known.unwrap_or_else(|| Work::start(&self.shared, &topic));
            if self.first_check.is_some() {
                let board = &self.shared.board;
                let check = board.first_check(CopyKind::Table, "checking the table", &topic.name);
                work.first_check = Some(check);
            }
            work.update(&self.shared, &topic);
            self.by_topic.insert(topic.id, work);
        }
        self.first_check = None;
        Ok(Next::Idle(POLL_INTERVAL))
    }
}

/// This broker's work on one topic.
struct Work {
    status: Arc<Mutex<Status>>,
    /// It outlives a change of the committer, and ends with the table even if a job hangs.
    losses: Reporter,
    job: JobHandle,
    was_overtaken: bool,
    /// Only a table that existed when the broker started has one.
    first_check: Option<Reporter>,
}

impl Work {
    fn start(shared: &Arc<Shared>, topic: &Topic) -> Work {
        let status = Arc::new(Mutex::new(Status::new(topic.clone(), now())));
        Work {
            losses: shared.reporter("keeping the table", &topic.name),
            job: start_job(shared, &status, topic),
            was_overtaken: false,
            first_check: None,
            status,
        }
    }

    fn update(&mut self, shared: &Arc<Shared>, topic: &Topic) {
        let log_starts = topic.is_committer.then(|| shared.host.log_starts(topic.id));
        let found_at = *shared.marker_found_at.lock();
        let mut status = self.status.lock();
        let lacked_at = status.lacked_marker_at.take_if(|at| Some(*at) <= found_at);
        let earlier = status.set_topic(topic, now());
        let is_overtaken = log_starts.is_some_and(|starts| status.is_overtaken(&starts));
        let deadline = status.deadline();
        self.losses.set_losses(status.losses.clone());
        self.losses.set_remarks(status.remarks());
        if status.is_checked {
            drop(self.first_check.take());
        }
        drop(status);
        // The marker is back. Its report ends now, because the job may wait long for a thread.
        if lacked_at.is_some() {
            self.job.reporter().clear();
            self.job.wake();
        }
        if earlier.is_committer != topic.is_committer {
            self.job = start_job(shared, &self.status, topic);
        } else if earlier != *topic || is_overtaken && !self.was_overtaken {
            // A commit stores a loss, so the loss is reported before the interval has passed.
            self.job.wake();
        }
        self.job.reporter().set_deadline(deadline);
        self.was_overtaken = is_overtaken;
    }
}

fn start_job(shared: &Arc<Shared>, status: &Arc<Mutex<Status>>, topic: &Topic) -> JobHandle {
    match topic.is_committer {
        true => Committing::start(shared, status, topic),
        false => Reading::start(shared, status, topic),
    }
}
