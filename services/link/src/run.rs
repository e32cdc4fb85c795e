//! Runs the links on one broker. Each link has these jobs: a planner, a copier for each source
//! broker that leads a needed partition, a metadata sync, which is active on only one broker of the
//! cluster, and a monitor, which reports to the board. A promoted link has only the monitor and a
//! watch of its source. One further job reports the losses of all links, including deleted ones.
//!
//! No progress is stored on disk: a copy resumes at the end of its log.

mod checker;
mod copier;
mod losses;
mod metadata_sync;
mod monitor;
mod planner;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use ottla_client::cluster::offsets::At;
use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_platform::{Signal, now, wall_ms};
use ottla_protocol::link::CHECK_SUFFIX;
use ottla_protocol::types::{BrokerId, TopicId};
use ottla_service::{
    Board, Context, CopyKind, Failure, FailureKind, Job, JobHandle, Lane, Next, Reporter,
};
use parking_lot::Mutex;

use crate::definition::{Keys, Link, State};
use crate::layout::{Layout, LocalTopic};
use crate::report::{CheckLine, Health, Line, Progress};
use copier::Share;
use planner::Remote;

/// The delay between the steps of a job whose link is not following.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// The maximum delay between a record's time and its becoming readable at the source, by this
/// broker's clock.
const SOURCE_LAG_MS: i64 = 250;

/// The interface to the broker in which links run.
pub trait Node: Send + Sync {
    fn id(&self) -> i32;
    /// The limit on one Fetch response of a source broker.
    fn fetch_bytes_max(&self) -> usize;
    fn board(&self) -> Board;
    fn live_brokers(&self) -> Vec<BrokerId>;
    fn link_names(&self) -> Vec<String>;
    fn link(&self, name: &str) -> Option<Link>;
    /// Returns the topics whose `ottla.mirror.of` names this link.
    fn copies(&self, link: &str) -> Vec<LocalTopic>;
    fn has_topic(&self, name: &str) -> bool;
    /// Returns a topic, unless it is deleted.
    fn topic(&self, id: TopicId) -> Option<LocalTopic>;
    /// Returns whether a topic is deleted and can no longer be undeleted.
    fn is_purged(&self, id: TopicId) -> bool;
    /// Returns the keys of [`ottla_protocol::link::LOSSES`].
    fn losses(&self) -> Keys;
    /// Returns `None` if this broker has no replica of the partition, and 0 if its log cannot be
    /// read.
    fn log_start_offset(&self, topic: TopicId, partition: i32) -> Option<i64>;
    /// Returns when the last committed record of this broker's replica was appended, if that is
    /// known. It may block on the disk.
    fn last_append_ms(&self, topic: TopicId, partition: i32) -> Option<i64>;
    /// Returns whether this is a valid topic setting in this cluster.
    fn accepts_config(&self, key: &str, value: &str) -> bool;
    /// Returns whether the feature level allows [`ottla_protocol::link::OWN_KEYS`].
    fn lists_own_keys(&self) -> bool;
    /// Returns whether this broker has a remote tier.
    fn has_tier(&self) -> bool;
    /// Connects to this cluster with the broker's own permissions.
    fn connect(&self) -> Outcome<Cluster>;
    fn source_options(&self, link: &Link) -> Outcome<ClientOptions>;
}

pub struct Links {
    node: Arc<dyn Node>,
    /// `None` once the broker is stopping.
    running: Mutex<Option<Running>>,
}

#[derive(Default)]
struct Running {
    links: BTreeMap<String, Started>,
    /// `None` until the cluster has a gap.
    losses: Option<JobHandle>,
}

impl Links {
    pub fn new(node: Arc<dyn Node>) -> Links {
        let running = Mutex::new(Some(Running::default()));
        Links { node, running }
    }

    /// Starts new links, and wakes the jobs of the existing ones.
    pub fn look_again(&self) {
        let Some(Running { links, losses }) = &mut *self.running.lock() else {
            return;
        };
        match losses {
            Some(job) => job.wake(),
            None => *losses = losses::start(&self.node),
        }
        // A link whose connection has changed starts anew, while its old jobs may still write.
        let mut writers = BTreeMap::new();
        links.retain(|name, started| {
            writers.insert(name.clone(), Arc::clone(&started.run.writers));
            started.run.stored().is_some()
        });
        for started in links.values() {
            started.monitor.wake();
            started.checker.wake();
            started.run.for_each_job(JobHandle::wake);
        }
        for name in self.node.link_names() {
            if let Some(link) = self.node.link(&name) {
                let writers = writers.remove(&name).unwrap_or_default();
                links
                    .entry(name)
                    .or_insert_with(|| Run::start(&self.node, link, writers));
            }
        }
    }

    pub fn stop(&self) {
        *self.running.lock() = None;
    }

    fn all(&self) -> Vec<Arc<Run>> {
        let running = self.running.lock();
        let all = running.iter().flat_map(|it| it.links.values());
        all.map(|started| Arc::clone(&started.run)).collect()
    }

    pub fn report(&self, name: &str) -> Vec<String> {
        if let Some(name) = name.strip_suffix(CHECK_SUFFIX) {
            let run = self.all().into_iter().find(|run| run.name == name);
            let lines = run.map(|run| run.check_report.lock().clone());
            return lines
                .iter()
                .flatten()
                .flat_map(serde_json::to_string)
                .collect();
        }
        let mut lines = vec![Line::Ready];
        if let Some(run) = self.all().into_iter().find(|run| run.name == name) {
            lines.extend((run.writers.load(Ordering::SeqCst) > 0).then_some(Line::Writing));
            lines.extend(run.sync_report.lock().clone());
            lines.extend(run.late_writes.lock().iter().cloned().map(Line::Late));
            lines.extend(
                run.reported()
                    .into_iter()
                    .map(Box::new)
                    .map(Line::Partition),
            );
        }
        lines.extend(self.node.copies(name).into_iter().map(|copy| Line::Copy {
            id: copy.id.to_string(),
            name: copy.name,
        }));
        lines.extend(
            losses::of_link(&*self.node, name)
                .into_iter()
                .map(Line::Gap),
        );
        lines.iter().flat_map(serde_json::to_string).collect()
    }

    /// For a copy that this broker leads, returns a time up to which the copy has all of the
    /// source's records.
    pub fn copied_ms(&self, at: &At) -> Option<i64> {
        let of_each = self
            .all()
            .into_iter()
            .filter_map(|run| run.note(at, |one| one.copied_ms));
        let counted_ms = self.counted_ms(at).filter(|ms| *ms > 0)?;
        Some(counted_ms.min(of_each.flatten().max()? - SOURCE_LAG_MS))
    }

    /// See [`Progress::counted_ms`].
    pub fn counted_ms(&self, at: &At) -> Option<i64> {
        let runs = self.all().into_iter();
        runs.filter_map(|run| run.note(at, |one| one.counted_ms)?)
            .max()
    }

    /// Returns the progress of the partitions that this broker leads, in order, for each link that
    /// is not promoted.
    pub fn progress(&self) -> Vec<(String, Vec<Progress>)> {
        let running = self.all().into_iter().filter(|run| run.link().is_some());
        running
            .map(|run| (run.name.clone(), run.reported()))
            .collect()
    }
}

/// Stops a link's jobs when it is dropped.
struct Started {
    run: Arc<Run>,
    monitor: JobHandle,
    checker: JobHandle,
}

impl Drop for Started {
    fn drop(&mut self) {
        self.run.is_stopped.store(true, Ordering::SeqCst);
        self.run.stop_jobs();
    }
}

/// The jobs of a link that send requests.
struct Jobs {
    planner: JobHandle,
    metadata_sync: JobHandle,
    copiers: BTreeMap<Remote, JobHandle>,
}

/// Starts a job in a lane of its own, so that it waits for no other link or source broker.
fn start_alone(thread_name: &'static str, reporter: Reporter, job: impl Job) -> JobHandle {
    Lane::new(thread_name, 1).start(reporter, job)
}

/// The state shared by the jobs of one link. None of its locks is held while another is acquired.
struct Run {
    node: Arc<dyn Node>,
    name: String,
    created_ms: i64,
    is_stopped: AtomicBool,
    /// The addresses and the client properties with which the jobs connect to the source.
    connection: (String, Keys),
    writers: Arc<AtomicUsize>,
    /// `None` once the link has ended.
    jobs: Mutex<Option<Jobs>>,
    /// The partitions of each copier.
    shares: Mutex<BTreeMap<Remote, Share>>,
    progress: Mutex<BTreeMap<At, Progress>>,
    sync_report: Mutex<Vec<Line>>,
    check_report: Mutex<Vec<CheckLine>>,
    late_writes: Mutex<Vec<String>>,
    /// The positions that this broker's metadata sync has last given each group.
    copied_positions: Mutex<BTreeMap<String, BTreeMap<At, i64>>>,
    /// The last known addresses of the source's brokers.
    addresses: Mutex<BTreeSet<String>>,
}

impl Run {
    fn start(node: &Arc<dyn Node>, link: Link, writers: Arc<AtomicUsize>) -> Started {
        let run = Arc::new(Run {
            node: Arc::clone(node),
            name: link.name,
            created_ms: link.created_ms,
            is_stopped: AtomicBool::new(false),
            connection: (link.from, link.client),
            writers,
            jobs: Mutex::default(),
            shares: Mutex::default(),
            progress: Mutex::default(),
            sync_report: Mutex::default(),
            check_report: Mutex::default(),
            late_writes: Mutex::default(),
            copied_positions: Mutex::default(),
            addresses: Mutex::default(),
        });
        if !link.state.has_ended() {
            // The lock is taken first, because the planner adds its copiers to these jobs.
            let mut jobs = run.jobs.lock();
            *jobs = Some(Jobs {
                planner: planner::start(&run),
                metadata_sync: metadata_sync::start(&run),
                copiers: BTreeMap::new(),
            });
        }
        let monitor = monitor::start(&run);
        let checker = checker::start(&run);
        Started {
            run,
            monitor,
            checker,
        }
    }

    fn reporter(&self, duty: &'static str, name: &str) -> Reporter {
        self.node.board().reporter(CopyKind::Link, duty, name)
    }

    fn for_each_job(&self, action: impl Fn(&JobHandle)) {
        if let Some(jobs) = &*self.jobs.lock() {
            action(&jobs.planner);
            action(&jobs.metadata_sync);
            jobs.copiers.values().for_each(action);
        }
    }

    fn stop_jobs(&self) {
        *self.jobs.lock() = None;
    }

    fn stored(&self) -> Option<Link> {
        let (from, client) = &self.connection;
        let link = self.node.link(&self.name);
        link.filter(|it| (it.created_ms, &it.from, &it.client) == (self.created_ms, from, client))
    }

    /// Returns the current definition of the link, or `None` if it has ended.
    fn link(&self) -> Option<Link> {
        let is_stopped = self.is_stopped.load(Ordering::SeqCst);
        self.stored()
            .filter(|link| !is_stopped && !link.state.has_ended())
    }

    /// Runs a change to this cluster. Every such change goes through here. The writer is counted
    /// before it reads the link's state, so a broker that reports a state other than following and
    /// no writers will write nothing more.
    fn write<T>(&self, change: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
        self.writers.fetch_add(1, Ordering::SeqCst);
        let outcome = match self.link().map(|link| link.state) {
            Some(State::Following) => change(),
            _ => Err(Error::new(
                Reason::LinkNotFollowing,
                ErrorKind::Conflict,
                "the link is no longer following",
            )),
        };
        self.writers.fetch_sub(1, Ordering::SeqCst);
        outcome
    }

    /// Runs one step of a job, which returns the delay before the next. While the link is
    /// following, a failure is reported, and so is a step that takes longer than `time_max`.
    fn step(
        &self,
        context: &Context,
        time_max: Duration,
        step: impl FnOnce(&Link) -> Result<Duration, Failure>,
    ) -> Result<Next, Failure> {
        let Some(link) = self.link() else {
            return Ok(Next::Idle(IDLE_INTERVAL));
        };
        if link.state != State::Following {
            return Ok(Next::Idle(step(&link).unwrap_or(IDLE_INTERVAL)));
        }
        context.reporter.set_deadline(Some(now() + time_max));
        step(&link).map(Next::Succeeded)
    }

    fn note<T>(&self, at: &At, change: impl FnOnce(&mut Progress) -> T) -> Option<T> {
        self.progress.lock().get_mut(at).map(change)
    }

    fn fail(&self, at: &At, failure: &Failure) {
        let cause = &failure.cause;
        let health = match failure.kind {
            FailureKind::Permanent => Health::Stopped,
            FailureKind::Transient | FailureKind::Store => Health::Retrying,
        };
        let is_new = self.note(at, |progress| {
            progress.failure = Some(Box::new(failure.clone()));
            progress.fail(health, cause, wall_ms())
        });
        if is_new == Some(true) && health == Health::Stopped {
            let link = &self.name;
            let (topic, partition) = at;
            tracing::warn!(
                link,
                topic,
                partition,
                cause,
                "a link has stopped copying a partition"
            );
        }
    }

    fn reported(&self) -> Vec<Progress> {
        let all = self.progress.lock();
        let now_ms = wall_ms();
        all.values().map(|one| one.reported(now_ms)).collect()
    }

    /// Fetches the metadata of all source topics. If the cached connection fails, tries all known
    /// brokers: a dead connection does not mean that the source is down.
    fn source_metadata(&self, link: &Link, kept: Option<Cluster>) -> Outcome<(Cluster, Layout)> {
        let (source, layout) = match kept.map(with_layout) {
            Some(Ok(seen)) if seen.1.wrong_cluster(link).is_none() => seen,
            _ => self.search(link)?,
        };
        if layout.wrong_cluster(link).is_none() {
            self.addresses.lock().clone_from(&layout.addresses);
        }
        Ok((source, layout))
    }

    /// Contacts all known source brokers in parallel, so that an unreachable site costs one timeout
    /// instead of one per broker.
    fn search(&self, link: &Link) -> Outcome<(Cluster, Layout)> {
        let options = self.node.source_options(link)?;
        let mut addresses = self.addresses.lock().clone();
        addresses.extend(options.bootstrap.iter().cloned());
        let answers = Arc::new(Mutex::new(VecDeque::new()));
        let answered = Arc::new(Signal::default());
        let mut asked = 0;
        for address in addresses {
            let options = ClientOptions {
                bootstrap: vec![address],
                ..options.clone()
            };
            let answers = Arc::clone(&answers);
            let answered = Arc::clone(&answered);
            let ask = move || {
                let answer = Cluster::connect(options).and_then(with_layout);
                answers.lock().push_back(answer);
                answered.notify();
            };
            // If the thread cannot be started, that address simply produces no result.
            asked += u64::from(ottla_platform::spawn("link-search", ask).is_ok());
        }
        let mut others = Vec::new();
        for taken in 0..asked {
            answered.wait(taken, None);
            let answer = answers.lock().pop_front();
            let answer = answer.expect("each notification follows an answer");
            match answer {
                Ok(seen) if seen.1.wrong_cluster(link).is_none() => return Ok(seen),
                other => others.push(other),
            }
        }
        // Prefer a rejection to a timeout because it is more informative, and choose
        // deterministically so that the same cause is not logged again.
        let most_informative = others.into_iter().min_by_key(|answer| {
            let error = answer.as_ref().err()?;
            Some((error.is_unavailable(), error.what.clone()))
        });
        most_informative.unwrap_or_else(|| {
            Err(Error::new(
                Reason::LinkSourceUnreachable,
                ErrorKind::Other,
                "no thread could be started",
            ))
        })
    }
}

fn with_layout(mut source: Cluster) -> Outcome<(Cluster, Layout)> {
    let layout = source.metadata(None, false)?.into();
    Ok((source, layout))
}
