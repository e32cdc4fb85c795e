//! The interface to a cluster, and the sending of queries through it: to all brokers concurrently,
//! with retries while leaders change.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ottla_protocol::types::{BrokerId, TopicId};
use parking_lot::Mutex;

use crate::query::{
    Answer, Expected, PartitionQuery, QUERIES_MAX, REQUEST_BYTES_MAX, Reply, Request, Work, encode,
};
use crate::topic::decided::TRANSACTIONS_TOPIC;
use crate::{Refusal, StateError};

/// How long a query for a partition is retried before it fails.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The interval within which all working brokers are polled once for their progress.
const ROUND_MS: usize = 250;

pub trait Brokers {
    /// Returns the layout of one topic, or of all topics. It is not an error if the transaction
    /// state topic does not exist.
    fn layout(&mut self, topic: Option<&str>) -> Result<Vec<TopicLayout>, StateError>;
    /// Sends a request to a broker. The caller retries on [`StateError::Unreachable`].
    fn call(&mut self, broker: BrokerId, request: Request) -> Result<Reply, StateError>;
    /// Returns true if ACLs may hide topics from [`Brokers::layout`].
    fn may_hide_topics(&self) -> bool {
        false
    }
    /// Returns the memory that a comparison of keys may take. With less, it needs more passes.
    fn memory_bytes(&self) -> usize {
        usize::MAX
    }
    fn now(&self) -> Instant;
    fn pause(&mut self, pause: Duration);
    /// Reports the progress of the current step. Returning false cancels the work.
    fn progress(&mut self, done: u64, total: u64) -> bool;
}

#[derive(Clone, Debug)]
pub struct TopicLayout {
    pub name: String,
    pub id: TopicId,
    pub partitions: Vec<Replicas>,
}

impl TopicLayout {
    pub(crate) fn refused(&self, partition: usize, refusal: Refusal) -> StateError {
        StateError::Refused {
            topic: self.name.clone(),
            partition: partition as i32,
            refusal,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Replicas {
    pub leader: BrokerId,
    pub all: Vec<BrokerId>,
    pub in_sync: Vec<BrokerId>,
}

/// Exponential backoff with a timeout, for conditions that usually resolve within a millisecond.
#[derive(Default)]
pub(crate) struct Backoff {
    since: Option<Instant>,
    pause: Duration,
}

impl Backoff {
    /// Sleeps for the next backoff interval. Returns false once the timeout has passed.
    pub(crate) fn wait(&mut self, brokers: &mut dyn Brokers) -> Result<bool, StateError> {
        let since = *self.since.get_or_insert_with(|| brokers.now());
        self.pause = (self.pause * 2).clamp(Duration::from_millis(1), PAUSE_MAX);
        if self.pause == PAUSE_MAX {
            report_progress(brokers, 0, 1)?;
        }
        brokers.pause(self.pause);
        Ok(brokers.now() < since + RETRY_TIMEOUT)
    }

    /// Like [`Backoff::wait`], but fails with the reason `why` once the timeout has passed.
    pub(crate) fn wait_or_fail(
        &mut self,
        brokers: &mut dyn Brokers,
        why: &str,
    ) -> Result<(), StateError> {
        let timed_out = || StateError::Unreachable(why.to_owned());
        self.wait(brokers)?.then_some(()).ok_or_else(timed_out)
    }
}

pub(crate) fn report_progress(
    brokers: &mut dyn Brokers,
    done: u64,
    total: u64,
) -> Result<(), StateError> {
    brokers
        .progress(done, total)
        .then_some(())
        .ok_or(StateError::GivenUp)
}

/// A query for a specific replica, or for the current leader if the broker is `None`.
pub(crate) type Addressed = (Option<BrokerId>, PartitionQuery);

/// A query that a broker is working on while the caller does other work.
pub(crate) struct PendingQuery(BrokerId, Reply);

impl PendingQuery {
    /// Waits for the answer. Returns `None` on any error: the caller then uses [`Leaders::ask`],
    /// which retries or reports it.
    pub(crate) fn answer<T: Expected>(self, brokers: &mut dyn Brokers) -> Option<T> {
        let PendingQuery(broker, mut reply) = self;
        loop {
            let work = match reply {
                Reply::Working { ticket, .. } => Work::Ticket(ticket),
                Reply::Done(mut all) => return T::of(all.pop()?.ok()?).ok(),
                Reply::Refused(_) => return None,
            };
            let wait_ms = ROUND_MS as u16;
            reply = brokers.call(broker, Request { work, wait_ms }).ok()?;
            if let Reply::Working { done, .. } = reply {
                report_progress(brokers, done.min(1000), 1000).ok()?;
            }
        }
    }
}

/// The cached partition leaders of some or all topics.
#[derive(Debug)]
pub(crate) struct Leaders {
    /// The topic names, or `None` for all topics.
    names: Option<Vec<String>>,
    known: Mutex<BTreeMap<TopicId, TopicLayout>>,
    changes: AtomicUsize,
}

impl Leaders {
    pub(crate) fn of(
        brokers: &mut dyn Brokers,
        topic: Option<&str>,
    ) -> Result<Leaders, StateError> {
        Ok(Leaders::new(topic, brokers.layout(topic)?))
    }

    /// Loads the leaders of a topic, and of the transaction state topic if it exists.
    pub(crate) fn with_coordinators(
        brokers: &mut dyn Brokers,
        topic: &str,
    ) -> Result<Leaders, StateError> {
        let names = Some(vec![topic.to_owned(), TRANSACTIONS_TOPIC.to_owned()]);
        let all = layouts(brokers, names.as_deref())?;
        Ok(Leaders {
            names,
            ..Leaders::new(None, all)
        })
    }

    pub(crate) fn new(topic: Option<&str>, all: Vec<TopicLayout>) -> Leaders {
        Leaders {
            names: topic.map(|name| vec![name.to_owned()]),
            changes: AtomicUsize::new(0),
            known: Mutex::new(all.into_iter().map(|topic| (topic.id, topic)).collect()),
        }
    }

    pub(crate) fn topics(&self) -> Vec<TopicLayout> {
        self.known.lock().values().cloned().collect()
    }

    /// Returns the number of leader changes observed so far.
    pub(crate) fn changes(&self) -> usize {
        self.changes.load(Ordering::Relaxed)
    }

    /// Sends the queries. Returns all answers, or the first refusal.
    pub(crate) fn ask<T: Expected>(
        &self,
        brokers: &mut dyn Brokers,
        queries: &[Addressed],
    ) -> Result<Vec<T>, StateError> {
        let answers = self.ask_each(brokers, queries)?.into_iter().zip(queries);
        answers
            .map(|(answer, (_, query))| answer.map_err(|why| self.refused(query, why)))
            .collect()
    }

    /// Sends a query once, without retries and without waiting for the answer.
    pub(crate) fn begin(
        &self,
        brokers: &mut dyn Brokers,
        (to, query): Addressed,
    ) -> Option<PendingQuery> {
        let to = to.or_else(|| self.leader(&query))?;
        let work = Work::New(vec![query]);
        let reply = brokers.call(to, Request { work, wait_ms: 0 }).ok()?;
        Some(PendingQuery(to, reply))
    }

    pub(crate) fn refused(&self, query: &PartitionQuery, refusal: Refusal) -> StateError {
        let known = self.known.lock();
        let topic = known.get(&query.topic_id).map(|topic| topic.name.clone());
        StateError::Refused {
            topic: topic.unwrap_or_default(),
            partition: query.partition,
            refusal,
        }
    }

    pub(crate) fn ask_each<T: Expected>(
        &self,
        brokers: &mut dyn Brokers,
        queries: &[Addressed],
    ) -> Result<Vec<Result<T, Refusal>>, StateError> {
        let leaderless = |_| Err(Refusal::NotNow("the partition has no leader".to_owned()));
        let mut answers: Vec<_> = queries.iter().map(leaderless).collect();
        let mut backoff = Backoff::default();
        loop {
            let mut calls = BTreeMap::<BrokerId, Call>::new();
            for (at, (to, query)) in queries.iter().enumerate() {
                if is_open(&answers[at])
                    && let Some(to) = to.or_else(|| self.leader(query))
                {
                    calls.entry(to).or_default().left.push_back(at);
                }
            }
            exchange(brokers, calls, queries, &mut answers)?;
            if !answers.iter().any(is_open) || !backoff.wait(brokers)? {
                break;
            }
            self.refresh(brokers)?;
        }
        let expected = |answer| match answer {
            Ok(answer) => T::of(answer).map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        };
        answers.into_iter().map(expected).collect()
    }

    fn leader(&self, query: &PartitionQuery) -> Option<BrokerId> {
        let known = self.known.lock();
        let partitions = &known.get(&query.topic_id)?.partitions;
        let leader = partitions.get(query.partition as usize)?.leader;
        (leader != BrokerId::NONE).then_some(leader)
    }

    fn refresh(&self, brokers: &mut dyn Brokers) -> Result<(), StateError> {
        let mut fresh = match layouts(brokers, self.names.as_deref()) {
            Err(StateError::Unreachable(_)) => return Ok(()),
            other => Leaders::new(None, other?).known.into_inner(),
        };
        for (id, known) in self.known.lock().iter_mut() {
            // A recreated topic of the same name has a different history.
            let fresh = fresh
                .remove(id)
                .ok_or_else(|| StateError::UnknownTopic(known.name.clone()))?;
            let pairs = known.partitions.iter().zip(&fresh.partitions);
            let changed = pairs.filter(|(old, new)| old.leader != new.leader).count();
            self.changes.fetch_add(changed, Ordering::Relaxed);
            *known = fresh;
        }
        Ok(())
    }
}

fn layouts(
    brokers: &mut dyn Brokers,
    names: Option<&[String]>,
) -> Result<Vec<TopicLayout>, StateError> {
    let Some(names) = names else {
        return brokers.layout(None);
    };
    let mut all = Vec::new();
    for name in names {
        all.extend(brokers.layout(Some(name))?);
    }
    Ok(all)
}

fn is_open(answer: &Result<Answer, Refusal>) -> bool {
    matches!(answer, Err(Refusal::NotNow(_)))
}

/// One broker's share of a list of queries, as indexes into that list.
#[derive(Default)]
struct Call {
    left: VecDeque<usize>,
    sent: Vec<usize>,
    /// The ticket and progress of the request that the broker is working on.
    working: Option<(u64, u64)>,
}

impl Call {
    fn next_work(&mut self, queries: &[Addressed]) -> Work {
        if let Some((ticket, _)) = self.working.take() {
            return Work::Ticket(ticket);
        }
        let mut size_bytes = 0;
        while self.sent.len() < QUERIES_MAX
            && size_bytes < REQUEST_BYTES_MAX / 4
            && let Some(at) = self.left.pop_front()
        {
            size_bytes += encode(&queries[at].1, 0).len();
            self.sent.push(at);
        }
        let sent = self.sent.iter().map(|at| queries[*at].1.clone());
        Work::New(sent.collect())
    }
}

/// Polls the brokers in turn until each has answered or failed.
fn exchange(
    brokers: &mut dyn Brokers,
    mut calls: BTreeMap<BrokerId, Call>,
    queries: &[Addressed],
    answers: &mut [Result<Answer, Refusal>],
) -> Result<(), StateError> {
    while !calls.is_empty() {
        let wait_ms = (ROUND_MS / calls.len()) as u16;
        for (broker, call) in &mut calls {
            let work = call.next_work(queries);
            let reply = match brokers.call(*broker, Request { work, wait_ms }) {
                Err(StateError::Unreachable(why)) => Reply::Refused(Refusal::NotNow(why)),
                other => other?,
            };
            match reply {
                Reply::Working { ticket, done } => call.working = Some((ticket, done)),
                Reply::Done(all) => {
                    for (at, answer) in call.sent.drain(..).zip(all) {
                        answers[at] = answer;
                    }
                }
                Reply::Refused(refusal) => {
                    for at in call.sent.drain(..).chain(call.left.drain(..)) {
                        answers[at] = Err(refusal.clone());
                    }
                }
            }
        }
        calls.retain(|_, call| call.working.is_some() || !call.left.is_empty());
        if !calls.is_empty() {
            let answered = answers.iter().filter(|answer| !is_open(answer)).count() as u64;
            let begun = calls.values().filter_map(|call| Some(call.working?.1));
            let total = queries.len() as u64 * 1000;
            let done = begun.fold(answered * 1000, u64::saturating_add);
            report_progress(brokers, done.min(total), total)?;
        }
    }
    Ok(())
}
