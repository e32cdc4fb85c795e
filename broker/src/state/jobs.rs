//! The queue of state queries. A request is answered when its job is done or, after a short wait,
//! with a ticket for polling again. A job that is no longer polled is cancelled.
//!
//! Each class of query has its own queue, called a lane, so that short queries do not wait behind
//! long ones. Within a lane, jobs are served round-robin, one query at a time. This module creates
//! no threads.

use ottla_config::memory::Budget;
use ottla_replica::task::{Executor, Notifier};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_replica::purgatory::Waiter;
use ottla_state::Refusal;
use ottla_state::query::{self, Answer, CutPoint, PartitionQuery, Query, Want, Work};
use parking_lot::Mutex;
use rand::RngExt;

use super::{States, TierWait, by_index, by_log, needs_waiting, not_now};

const ABANDONED_AFTER: Duration = Duration::from_secs(3);
const JOBS_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// The lane in which every query starts.
    Quick,
    /// Queries that scan a log or wait for the remote tier, and need little memory.
    Search,
    /// Queries that read a log into a table of keys.
    Pass,
    /// Queries that wait for further queries on all brokers. Used only with an authorizer.
    Cluster,
    /// Queries that wait for the archive's store, if there is an archive.
    Archive,
}

impl Lane {
    pub(crate) const ALL: [Lane; 5] = [
        Lane::Quick,
        Lane::Search,
        Lane::Pass,
        Lane::Cluster,
        Lane::Archive,
    ];

    /// Returns the lane for a query that no index can answer.
    fn of(ask: &Query) -> Lane {
        match ask {
            ask if ask.is_for_archive() => Lane::Archive,
            Query::State(.., Want::Survey { .. } | Want::Digest) | Query::TakeSnapshot(_) => {
                Lane::Pass
            }
            Query::State(.., Want::Key(_) | Want::History(_) | Want::Times(_))
            | Query::State(.., Want::Committed { .. } | Want::Origins(_))
            | Query::Commits(_)
            | Query::Endings(_)
            | Query::KeySearch(_)
            | Query::CutPosition(CutPoint::Stamp(_)) => Lane::Search,
            Query::Torn(..) | Query::Decided(_) => Lane::Cluster,
            _ => Lane::Quick,
        }
    }
}

#[derive(Default)]
pub(crate) struct Jobs {
    inner: Mutex<Inner>,
    /// For each lane, the notifier that wakes its threads.
    pub(super) lanes: [Arc<Notifier>; Lane::ALL.len()],
    /// Wakes the extra thread that serves `Lane::Pass` while no records are being appended.
    pub(super) spare: Arc<Notifier>,
    /// Wakes the snapshot task, which also removes abandoned jobs.
    pub(super) reaper: Arc<Notifier>,
}

#[derive(Default)]
struct Inner {
    by_ticket: BTreeMap<u64, Job>,
    /// For each lane, the tickets of the jobs that have a query waiting in it.
    turns: [VecDeque<u64>; Lane::ALL.len()],
}

struct Job {
    /// For each lane, the waiting queries with their indexes in the job.
    waiting: [VecDeque<(usize, PartitionQuery)>; Lane::ALL.len()],
    /// The progress of each query, in thousandths.
    progress: Vec<u64>,
    answers: BTreeMap<usize, Result<Answer, Refusal>>,
    held_bytes: usize,
    asked_at: Instant,
    waiter: Arc<Waiter>,
}

impl Job {
    fn is_done(&self) -> bool {
        self.answers.len() == self.progress.len()
    }

    fn is_wanted(&self, now: Instant) -> bool {
        now < self.asked_at + ABANDONED_AFTER
    }
}

impl Inner {
    fn push(&mut self, ticket: u64, lane: Lane, query: (usize, PartitionQuery)) {
        if let Some(job) = self.by_ticket.get_mut(&ticket) {
            if job.waiting[lane as usize].is_empty() {
                self.turns[lane as usize].push_back(ticket);
            }
            job.waiting[lane as usize].push_back(query);
        }
    }

    fn pop(&mut self, lane: Lane) -> Option<(u64, (usize, PartitionQuery))> {
        loop {
            let ticket = self.turns[lane as usize].pop_front()?;
            if let Some(job) = self.by_ticket.get_mut(&ticket) {
                let waiting = &mut job.waiting[lane as usize];
                if waiting.len() > 1 {
                    self.turns[lane as usize].push_back(ticket);
                }
                return Some((ticket, waiting.pop_front()?));
            }
        }
    }

    fn finish(
        &mut self,
        ticket: u64,
        at: usize,
        mut answer: Result<Answer, Refusal>,
        held_bytes_max: usize,
    ) {
        let held_bytes: usize = self.by_ticket.values().map(|job| job.held_bytes).sum();
        let Some(job) = self.by_ticket.get_mut(&ticket) else {
            return;
        };
        let size_bytes = answer.as_ref().map_or(0, Answer::size_bytes);
        if size_bytes > held_bytes_max {
            answer = Err(Refusal::Failed(
                "the partition's state has too many keys for one response; query it by key prefix"
                    .to_owned(),
            ));
        } else if held_bytes + size_bytes > held_bytes_max {
            answer = Err(not_now(
                "the broker holds too many query results that have not been fetched",
            ));
        } else {
            job.held_bytes += size_bytes;
        }
        job.progress[at] = 1000;
        job.answers.insert(at, answer);
        if job.is_done() {
            job.waiter.fire();
        }
    }
}

impl Jobs {
    fn notify(&self, lane: Lane) {
        self.lanes[lane as usize].notify();
        self.reaper.notify();
        if lane == Lane::Pass {
            self.spare.notify();
        }
    }

    /// Returns the number of queued and running jobs.
    pub(crate) fn count(&self) -> usize {
        self.inner.lock().by_ticket.len()
    }

    pub(super) fn forget_abandoned(&self, now: Instant) {
        self.inner
            .lock()
            .by_ticket
            .retain(|_, job| job.is_wanted(now));
    }

    /// Submits a job or polls an existing one, and returns its ticket. `waiter` fires when the job
    /// is done.
    pub(crate) fn enter(
        &self,
        states: &States,
        work: Work,
        waiter: Arc<Waiter>,
    ) -> Result<u64, Refusal> {
        if states.is_starting() {
            return Err(not_now("the broker is starting"));
        }
        let asked_at = states.clock.now();
        self.forget_abandoned(asked_at);
        let queries = match work {
            Work::New(queries) => queries,
            Work::Ticket(ticket) => {
                if let Some(job) = self.inner.lock().by_ticket.get_mut(&ticket) {
                    job.asked_at = asked_at;
                    job.waiter = waiter;
                }
                return Ok(ticket);
            }
        };
        let ticket = states.rng.lock().random();
        let mut inner = self.inner.lock();
        if inner.by_ticket.len() >= JOBS_MAX {
            return Err(not_now(format!(
                "{JOBS_MAX} other state queries are already waiting"
            )));
        }
        let job = Job {
            waiting: Default::default(),
            progress: vec![0; queries.len()],
            answers: BTreeMap::new(),
            held_bytes: 0,
            asked_at,
            waiter,
        };
        inner.by_ticket.insert(ticket, job);
        for query in queries.into_iter().enumerate() {
            inner.push(ticket, Lane::Quick, query);
        }
        drop(inner);
        self.notify(Lane::Quick);
        Ok(ticket)
    }

    /// Returns a job's progress or its results. The results can be fetched only once.
    pub(crate) fn look(&self, ticket: u64) -> query::Reply {
        let mut inner = self.inner.lock();
        if let Some(job) = inner.by_ticket.get(&ticket).filter(|job| !job.is_done()) {
            return query::Reply::Working {
                ticket,
                done: job.progress.iter().sum(),
            };
        }
        match inner.by_ticket.remove(&ticket) {
            Some(job) => query::Reply::Done(job.answers.into_values().collect()),
            None => query::Reply::Refused(not_now("the broker cancelled the query")),
        }
    }

    /// Runs one query from `lane`. Returns false if the lane is empty.
    pub(crate) fn run_one(&self, states: &States, lane: Lane, executor: &dyn Executor) -> bool {
        let Some((ticket, (at, query))) = self.inner.lock().pop(lane) else {
            return false;
        };
        let watch = |offset| {
            let mut inner = self.inner.lock();
            let Some(job) = inner.by_ticket.get_mut(&ticket) else {
                return false;
            };
            job.progress[at] = job.progress[at].max(query.ask.thousandths(offset));
            job.is_wanted(states.clock.now()) && !executor.is_stopping()
        };
        let own_lane = Lane::of(&query.ask);
        let work = || {
            let from_index = |tier_wait| by_index(states, &query, &watch, tier_wait);
            let from_log = |tier_wait| by_log(states, &query, &watch, tier_wait, Some(executor));
            if lane != Lane::Quick {
                // The first attempt with the index may have ended at the remote tier.
                let is_tiered = states.tier.is_enabled();
                let answer = is_tiered.then(|| from_index(TierWait::Allowed)).flatten();
                return answer.or_else(|| Some(from_log(TierWait::Allowed)));
            }
            let answer = match own_lane {
                Lane::Quick => Some(from_log(TierWait::Refused)),
                _ => from_index(TierWait::Refused),
            };
            answer.filter(|answer| !needs_waiting(answer))
        };
        let defect = || {
            Some(Err(Refusal::Failed(
                "internal error: the query panicked; see the broker's log".to_owned(),
            )))
        };
        match crate::observe::panics::catch(work).unwrap_or_else(defect) {
            Some(answer) => {
                let held_bytes_max = states.memory().bytes_for(Budget::STATE_RESULTS);
                self.inner.lock().finish(ticket, at, answer, held_bytes_max);
            }
            None => {
                let slower = match own_lane {
                    Lane::Quick => Lane::Search,
                    other => other,
                };
                self.inner.lock().push(ticket, slower, (at, query));
                self.notify(slower);
            }
        }
        true
    }
}
