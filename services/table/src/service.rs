//! The threads that keep a broker's tables. No other thread ever waits for them.
//!
//! The leader of a topic's first partition commits its tables. The other brokers with replicas read
//! the commits from the store, so a log releases only records that its own broker has seen there.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use ottla_client::cluster::Cluster;
use ottla_client::error::Outcome;
use ottla_client::state::Remote;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use ottla_rows::Schemas;
use parking_lot::Mutex;

use crate::catalog::Catalog;
use crate::committer::Committer;
use crate::properties::{Definition, Properties};
use crate::store::{Head, Tables};
use crate::table::Source;

/// With two threads, the first commit of a large topic does not stop all other tables.
const THREADS: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Fewer failures in a row are not reported, because every change of leader may cause one.
const FAILURES_TO_REPORT: u32 = 3;
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A request that waits for ten commit intervals is reported, within these limits.
const WAIT_REPORTED: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(60)];

/// The interface to the broker in which the service runs.
pub trait Host: Send + Sync + 'static {
    fn connect(&self) -> Outcome<Cluster>;
    fn schemas(&self, topic: &str) -> Box<dyn Schemas>;
    /// Returns the topics with tables of which this broker has a replica.
    fn topics(&self) -> Vec<Topic>;
    /// Returns the value of `ottla.table.id`.
    fn marker(&self) -> Option<String>;
    /// Returns a folder for temporary files.
    fn scratch(&self) -> PathBuf;
    /// Allows retention and compaction to remove the records below these offsets, in logs that
    /// have records of these epochs.
    fn release(&self, topic: TopicId, offsets: Vec<(Offset, LeaderEpoch)>);
    /// Sets or clears the reason why a topic's table makes no progress.
    fn report(&self, topic: TopicId, failure: Option<String>);
}

#[derive(Clone, PartialEq, Eq)]
pub struct Topic {
    pub name: Arc<str>,
    pub id: TopicId,
    pub definition: Definition,
    pub interval: Duration,
    pub retention: Duration,
    pub is_committer: bool,
}

/// Runs until it is dropped. Its threads are not joined: a mount may hang forever, and a commit can
/// be interrupted at any point.
pub struct Service(Arc<Shared>);

struct Shared {
    host: Box<dyn Host>,
    tables: Tables,
    catalog: Option<Catalog>,
    /// The id of the marker that this broker writes if the cluster has none.
    new_marker: String,
    /// A job is `None` while a thread works on it.
    jobs: Mutex<BTreeMap<TopicId, Option<Job>>>,
    stopping: AtomicBool,
}

struct Job {
    topic: Topic,
    due: Instant,
    committer: Option<Committer>,
    /// The newest version that was reported to the broker, and to the catalog.
    released: Option<i64>,
    cataloged: Option<i64>,
    failures: u32,
    logged: Option<Instant>,
}

impl Service {
    pub fn start(tables: Tables, catalog: Option<Catalog>, host: impl Host) -> io::Result<Service> {
        let service = Service(Arc::new(Shared {
            host: Box::new(host),
            tables,
            catalog,
            new_marker: crate::random_uuid().to_string(),
            jobs: Mutex::default(),
            stopping: AtomicBool::new(false),
        }));
        for _ in 0..THREADS {
            let shared = Arc::clone(&service.0);
            let builder = thread::Builder::new().name("tables".to_owned());
            builder.spawn(move || shared.work())?;
        }
        let shared = Arc::clone(&service.0);
        let builder = thread::Builder::new().name("tables-watch".to_owned());
        builder.spawn(move || shared.report_waits())?;
        Ok(service)
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.0.stopping.store(true, Ordering::Release);
    }
}

impl Shared {
    fn is_running(&self) -> bool {
        !self.stopping.load(Ordering::Acquire)
    }

    fn work(&self) {
        while self.is_running() {
            let Some(mut job) = self.take_due_job() else {
                thread::sleep(POLL_INTERVAL);
                continue;
            };
            let began = Instant::now();
            let outcome = match job.topic.is_committer {
                true => job.commit(self),
                false => job.watch(self),
            };
            if self.is_running() {
                job.note(self, began, outcome);
            }
            self.jobs.lock().insert(job.topic.id, Some(job));
        }
    }

    /// Reports a store that hangs. The threads that wait for it cannot.
    fn report_waits(&self) {
        let mut reported = Vec::new();
        while self.is_running() {
            thread::sleep(Duration::from_secs(1));
            let wait = self.tables.store.longest_wait();
            let [least, most] = WAIT_REPORTED;
            if wait < least {
                reported.drain(..).for_each(|id| self.host.report(id, None));
                continue;
            }
            let mut topics = self.host.topics();
            topics.retain(|topic| wait >= (topic.interval * 10).min(most));
            let why = format!("the store has not answered for {} s", wait.as_secs());
            for topic in topics {
                self.host.report(topic.id, Some(why.clone()));
                if !reported.contains(&topic.id) {
                    reported.push(topic.id);
                }
            }
        }
    }

    /// Updates the jobs from the broker's metadata, and takes the one that is most overdue.
    fn take_due_job(&self) -> Option<Job> {
        let mut jobs = self.jobs.lock();
        let topics = BTreeMap::from_iter(self.host.topics().into_iter().map(|it| (it.id, it)));
        jobs.retain(|id, job| job.is_none() || topics.contains_key(id));
        let now = Instant::now();
        for (id, topic) in topics {
            let new = || Some(Job::new(topic.clone(), now));
            if let Some(job) = jobs.entry(id).or_insert_with(new)
                && job.topic != topic
            {
                job.topic = topic;
                job.due = now;
            }
        }
        let due = |job: &Option<Job>| job.as_ref().map(|job| job.due).filter(|due| *due <= now);
        let waiting = jobs.values_mut().filter(|job| due(job).is_some());
        waiting.min_by_key(|job| due(job))?.take()
    }
}

impl Job {
    fn new(topic: Topic, now: Instant) -> Job {
        Job {
            topic,
            due: now,
            committer: None,
            released: None,
            cataloged: None,
            failures: 0,
            logged: None,
        }
    }

    fn commit(&mut self, shared: &Shared) -> Outcome {
        let Topic { name, id, .. } = &self.topic;
        let new = || Committer::new(&shared.tables, name, *id, &shared.host.scratch());
        let committer = self.committer.get_or_insert_with(new);
        let mut cluster = shared.host.connect()?;
        let marker = match shared.host.marker() {
            Some(marker) => marker,
            None => {
                shared.tables.mark(&shared.new_marker, &mut cluster)?;
                shared.new_marker.clone()
            }
        };
        shared.tables.check_marker(&marker)?;
        let memory_bytes = 4 * shared.tables.file_bytes;
        let mut source = Source {
            brokers: &mut Remote::new(&mut cluster)
                .within(memory_bytes)
                .watched_by(|_, _| shared.is_running()),
            schemas: &mut *shared.host.schemas(name),
        };
        let committed = committer.commit(&mut source, &self.topic.definition, self.topic.retention);
        let Some(head) = committer.head() else {
            return committed;
        };
        if let Err(error) = release(shared, &marker, *id, head) {
            // The head may be one that the real store does not have.
            self.committer = None;
            return Err(error);
        }
        self.released = Some(head.version);
        // The catalog must have dropped the expired snapshots before their files are deleted.
        if let Some(catalog) = &shared.catalog
            && self.cataloged != self.released
        {
            catalog
                .publish(name, head)
                .or_else(|error| committed.clone().and(Err(error)))?;
            self.cataloged = self.released;
        }
        committed?;
        committer.sweep(self.topic.retention)
    }

    fn watch(&mut self, shared: &Shared) -> Outcome {
        self.committer = None;
        let Some(marker) = shared.host.marker() else {
            return Ok(());
        };
        shared.tables.check_marker(&marker)?;
        let store = shared.tables.of(&self.topic.name, self.topic.id);
        let newest = store.newest_version()?;
        if let Some(version) = newest.filter(|_| newest != self.released) {
            release(shared, &marker, self.topic.id, &store.read_head(version)?)?;
            self.released = newest;
        }
        Ok(())
    }

    /// Reports the outcome of a run, and plans the next.
    fn note(&mut self, shared: &Shared, began: Instant, outcome: Outcome) {
        let topic = &*self.topic.name;
        self.due = began + self.topic.interval;
        let Err(error) = outcome else {
            if self.logged.take().is_some() {
                tracing::info!(topic, "the table has recovered");
            }
            self.failures = 0;
            return shared.host.report(self.topic.id, None);
        };
        let pause = POLL_INTERVAL * (2 << self.failures.min(10));
        self.due = Instant::now() + pause.min(RETRY_INTERVAL_MAX);
        self.failures = self.failures.saturating_add(1);
        let id = error.reason.id();
        let why = error.summary();
        if self.failures < FAILURES_TO_REPORT {
            return tracing::debug!(topic, id, why, "a table failed");
        }
        if self.logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            tracing::warn!(topic, id, why, "a table makes no progress");
            self.logged = Some(Instant::now());
        }
        shared.host.report(self.topic.id, Some(why));
    }
}

/// The marker is checked again, because a mount may have gone while the head was read or written.
fn release(shared: &Shared, marker: &str, topic: TopicId, head: &Head) -> Outcome {
    shared.tables.check_marker(marker)?;
    let position = Properties::of(&head.metadata)?.position;
    shared.host.release(topic, position.needed_from());
    Ok(())
}
