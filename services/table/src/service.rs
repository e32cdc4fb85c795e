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
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::state::Remote;
use ottla_protocol::types::TopicId;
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
/// How long a broker that does not commit waits for a table before it reports that it finds none.
const FIRST_COMMIT_WAIT: Duration = Duration::from_secs(3600);

/// The interface to the broker in which the service runs.
pub trait Host: Send + Sync + 'static {
    fn connect(&self) -> Outcome<Cluster>;
    fn schemas(&self, topic: &str) -> Box<dyn Schemas>;
    /// Returns the topics with tables of which this broker has a replica.
    fn topics(&self) -> Vec<Topic>;
    /// Returns a folder for temporary files.
    fn scratch(&self) -> PathBuf;
    /// Allows retention and compaction to remove the records below these offsets.
    fn release(&self, topic: TopicId, offsets: Vec<i64>);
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
    /// A job is `None` while a thread works on it.
    jobs: Mutex<BTreeMap<TopicId, Option<Job>>>,
    stopping: AtomicBool,
}

struct Job {
    topic: Topic,
    due: Instant,
    started: Instant,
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
            jobs: Mutex::default(),
            stopping: AtomicBool::new(false),
        }));
        for _ in 0..THREADS {
            let shared = Arc::clone(&service.0);
            let builder = thread::Builder::new().name("tables".to_owned());
            builder.spawn(move || shared.work())?;
        }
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
                (job.topic, job.due) = (topic, now);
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
            started: now,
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
        let mut source = Source {
            brokers: &mut Remote::new(&mut cluster).watched_by(|_, _| shared.is_running()),
            schemas: &mut *shared.host.schemas(name),
        };
        let committed = committer.commit(&mut source, &self.topic.definition, self.topic.retention);
        let Some(head) = committer.head() else {
            return committed;
        };
        release(shared, *id, head)?;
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
        let store = shared.tables.of(&self.topic.name, self.topic.id);
        match store.newest_version()? {
            Some(version) if self.released != Some(version) => {
                release(shared, self.topic.id, &store.read_head(version)?)?;
                self.released = Some(version);
            }
            None if self.started.elapsed() > FIRST_COMMIT_WAIT => {
                let what = "this broker finds no table, so it keeps all records";
                let why = "the first commit is still running, or the brokers do not share the \
                           directory in ottla.table.url";
                return Err(Error::new(Reason::NoTable, ErrorKind::NotFound, what).why(why));
            }
            _ => {}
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
        let (id, why) = (error.reason.id(), error.summary());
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

fn release(shared: &Shared, topic: TopicId, head: &Head) -> Outcome {
    let position = Properties::of(&head.metadata)?.position;
    shared.host.release(topic, position.resume());
    Ok(())
}
