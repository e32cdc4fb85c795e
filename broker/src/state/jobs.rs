//! The queue of questions. A request is answered when its job is done, or after a moment with a
//! ticket to ask again; a job that nobody asks after is ended.
//!
//! Lanes keep short questions from waiting behind long ones. Within a lane jobs take turns, a
//! question each. Deliberately absent: threads.

use ottla_replica::task::{Executor, Notifier};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_replica::purgatory::Waiter;
use ottla_state::Refusal;
use ottla_state::question::{self, Answer, Ask, Edge, Question, Want, Work};
use parking_lot::Mutex;
use rand::Rng;

use super::{States, by_index, by_log, not_now};

const ABANDONED_AFTER: Duration = Duration::from_secs(3);
const JOBS_MAX: usize = 256;
/// Of all answers that are not fetched yet; a client takes no more in one.
const HELD_BYTES_MAX: usize = 250 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Every question begins here.
    Quick,
    /// Reads a log, and holds little.
    Search,
    /// Reads a log into a table of keys.
    Pass,
    /// Waits for the other lanes, of all brokers. Used only with an authorizer.
    Cluster,
    /// Waits for the store of the archive, if there is one.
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

    /// Where no index has the answer.
    fn of(ask: &Ask) -> Lane {
        match ask {
            ask if ask.is_for_archive() => Lane::Archive,
            Ask::State(.., Want::Survey { .. } | Want::Digest) | Ask::TakeSnapshot(_) => Lane::Pass,
            Ask::State(.., Want::Key(_) | Want::History(_) | Want::Times(_))
            | Ask::Commits(_)
            | Ask::Endings(_)
            | Ask::Stand(Edge::Stamp(_)) => Lane::Search,
            Ask::Torn(..) | Ask::Decided(_) => Lane::Cluster,
            _ => Lane::Quick,
        }
    }
}

#[derive(Default)]
pub(crate) struct Jobs {
    inner: Mutex<Inner>,
    /// They wake the threads of each lane.
    pub(super) lanes: [Arc<Notifier>; Lane::ALL.len()],
    /// Wakes the thread that makes passes while no records are appended.
    pub(super) spare: Arc<Notifier>,
    /// Wakes the snapshot task, which also removes abandoned jobs.
    pub(super) reaper: Arc<Notifier>,
}

#[derive(Default)]
struct Inner {
    by_ticket: BTreeMap<u64, Job>,
    /// By lane: the jobs that have a question waiting there.
    turns: [VecDeque<u64>; Lane::ALL.len()],
}

struct Job {
    /// By lane, with their places.
    waiting: [VecDeque<(usize, Question)>; Lane::ALL.len()],
    /// Thousandths of each question.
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
    fn push(&mut self, ticket: u64, lane: Lane, question: (usize, Question)) {
        if let Some(job) = self.by_ticket.get_mut(&ticket) {
            if job.waiting[lane as usize].is_empty() {
                self.turns[lane as usize].push_back(ticket);
            }
            job.waiting[lane as usize].push_back(question);
        }
    }

    fn pop(&mut self, lane: Lane) -> Option<(u64, (usize, Question))> {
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

    fn finish(&mut self, ticket: u64, at: usize, mut answer: Result<Answer, Refusal>) {
        let held_bytes: usize = self.by_ticket.values().map(|job| job.held_bytes).sum();
        let Some(job) = self.by_ticket.get_mut(&ticket) else {
            return;
        };
        let size_bytes = answer.as_ref().map_or(0, Answer::size_bytes);
        if size_bytes > HELD_BYTES_MAX {
            answer = Err(Refusal::Failed(
                "its state has too many keys for one answer; ask by prefix".to_owned(),
            ));
        } else if held_bytes + size_bytes > HELD_BYTES_MAX {
            answer = Err(not_now("the broker holds too many answers"));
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

    /// Those that wait or run.
    pub(crate) fn count(&self) -> usize {
        self.inner.lock().by_ticket.len()
    }

    pub(super) fn forget_abandoned(&self, now: Instant) {
        self.inner
            .lock()
            .by_ticket
            .retain(|_, job| job.is_wanted(now));
    }

    /// The ticket of the job; `waiter` fires when it is done.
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
        let questions = match work {
            Work::New(questions) => questions,
            Work::Ticket(ticket) => {
                if let Some(job) = self.inner.lock().by_ticket.get_mut(&ticket) {
                    (job.asked_at, job.waiter) = (asked_at, waiter);
                }
                return Ok(ticket);
            }
        };
        let ticket = states.rng.lock().random();
        let mut inner = self.inner.lock();
        if inner.by_ticket.len() >= JOBS_MAX {
            return Err(not_now(format!(
                "{JOBS_MAX} others wait for states already"
            )));
        }
        let job = Job {
            waiting: Default::default(),
            progress: vec![0; questions.len()],
            answers: BTreeMap::new(),
            held_bytes: 0,
            asked_at,
            waiter,
        };
        inner.by_ticket.insert(ticket, job);
        for question in questions.into_iter().enumerate() {
            inner.push(ticket, Lane::Quick, question);
        }
        drop(inner);
        self.notify(Lane::Quick);
        Ok(ticket)
    }

    /// Answers are given once.
    pub(crate) fn look(&self, ticket: u64) -> question::Reply {
        let mut inner = self.inner.lock();
        if let Some(job) = inner.by_ticket.get(&ticket).filter(|job| !job.is_done()) {
            return question::Reply::Working {
                ticket,
                done: job.progress.iter().sum(),
            };
        }
        match inner.by_ticket.remove(&ticket) {
            Some(job) => question::Reply::Done(job.answers.into_values().collect()),
            None => question::Reply::Refused(not_now("the broker has ended the work")),
        }
    }

    /// False when the lane is empty.
    pub(crate) fn run_one(&self, states: &States, lane: Lane, executor: &dyn Executor) -> bool {
        let Some((ticket, (at, question))) = self.inner.lock().pop(lane) else {
            return false;
        };
        let watch = |offset| {
            let mut inner = self.inner.lock();
            let Some(job) = inner.by_ticket.get_mut(&ticket) else {
                return false;
            };
            job.progress[at] = job.progress[at].max(question.ask.thousandths(offset));
            job.is_wanted(states.clock.now()) && !executor.is_stopping()
        };
        let slower = Lane::of(&question.ask);
        let work = || match lane == slower {
            true => Some(by_log(states, &question, &watch, Some(executor))),
            false => by_index(states, &question, &watch),
        };
        let defect = || {
            Some(Err(Refusal::Failed(
                "a defect of the broker; its log has more".to_owned(),
            )))
        };
        match crate::panics::catch(work).unwrap_or_else(defect) {
            Some(answer) => self.inner.lock().finish(ticket, at, answer),
            None => {
                self.inner.lock().push(ticket, slower, (at, question));
                self.notify(slower);
            }
        }
        true
    }
}
