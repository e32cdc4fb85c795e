//! A consumer in a share group. It acquires records, which are then locked for it, and
//! acknowledges each of them.
//!
//! It never prefetches, so it holds only the records that a fetch has returned. A background thread
//! keeps the membership alive while the caller works. The locks are not renewed unless the caller
//! asks for it. It needs ShareFetch version 2 (Kafka 4.2), which has an exact limit on records.

mod acquired;
mod membership;
mod session;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;

use crate::cluster::{Cluster, name_of};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::record::Record;
use crate::retry::Backoff;
use membership::Membership;
use session::{Fetched, Session};

/// The longest wait of one request, which bounds how long a new assignment goes unnoticed.
const REQUEST_WAIT: Duration = Duration::from_millis(500);
/// With several leaders, the time in which each of them is asked once.
const ROUND_WAIT: Duration = Duration::from_millis(200);
/// Consecutive failures are retried for this many times the client's timeout.
const RETRY_TIMEOUT_FACTOR: u32 = 3;

type PartitionId = (TopicId, i32);
/// A partition and an offset.
type RecordId = (PartitionId, i64);

/// The limits of one fetch.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    pub records: usize,
    /// A soft limit on the stored size: the first batch is read even if it is larger.
    pub size_bytes: usize,
    /// How long to wait for the first record.
    pub wait: Duration,
}

/// What is to become of an acquired record. The values are those of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// The record is done.
    Accept = 1,
    /// The record is delivered again, unless it has reached the group's delivery limit.
    Release = 2,
    /// The record is not delivered again. It becomes a dead letter if the group has those.
    Reject = 3,
    /// The record stays acquired, and its lock starts again.
    Renew = 4,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub kind: AcknowledgeType,
}

impl Acknowledgement {
    pub fn of(record: &Record, kind: AcknowledgeType) -> Self {
        Self {
            topic: record.topic.clone(),
            partition: record.partition,
            offset: record.offset,
            kind,
        }
    }

    fn failure(&self, code: ErrorCode, message: Option<&str>) -> Error {
        let Self {
            topic,
            partition,
            offset,
            ..
        } = self;
        let record = format!("offset {offset} of \"{topic}\" partition {partition}");
        let why = match code {
            ErrorCode::INVALID_RECORD_STATE => {
                "its lock has expired or was lost with a connection, or it was already acknowledged"
            }
            ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH => {
                "the partition has a new leader, which delivers the record again"
            }
            _ => return Error::broker(&format!("acknowledging {record}"), code.0, message),
        };
        let what = format!("this member does not hold {record}");
        Error::new(Reason::RecordNotAcquired, ErrorKind::Conflict, what)
            .why(message.map_or_else(|| why.to_owned(), |text| format!("{why} ({text})")))
            .code(code)
    }
}

/// A member of a share group. Dropping it releases its records and leaves the group without
/// waiting for the brokers.
pub struct ShareConsumer {
    cluster: Cluster,
    group: String,
    topics: Vec<String>,
    membership: Membership,
    /// The assignment for which `routes` was computed, or `None` if it must be computed again.
    routed: Option<BTreeSet<PartitionId>>,
    /// The assigned partitions by leader.
    routes: BTreeMap<i32, BTreeSet<PartitionId>>,
    topic_names: BTreeMap<TopicId, String>,
    sessions: BTreeMap<i32, Session>,
    /// Counts the fetch requests, so that the leaders take turns.
    turn: usize,
    lock_duration: Option<Duration>,
    /// The time of the first failure in a row, and the delays between the retries.
    failing: Option<(Instant, Backoff)>,
}

impl ShareConsumer {
    /// Joins `group`, and creates it if it does not exist. The topics must exist.
    pub fn join(mut cluster: Cluster, group: &str, topics: &[String]) -> Outcome<Self> {
        let topics = Vec::from_iter(BTreeSet::from_iter(topics.iter().cloned()));
        cluster.existing_topics(&topics)?;
        let membership = Membership::join(cluster.another(), group, &topics)?;
        Ok(Self {
            cluster,
            group: group.to_owned(),
            topics,
            membership,
            routed: None,
            routes: BTreeMap::new(),
            topic_names: BTreeMap::new(),
            sessions: BTreeMap::new(),
            turn: 0,
            lock_duration: None,
            failing: None,
        })
    }

    pub fn member_id(&self) -> &str {
        self.membership.member_id()
    }

    /// Returns how long a record stays locked after it was fetched or renewed. It is known once a
    /// leader has answered a fetch.
    pub fn lock_duration(&self) -> Option<Duration> {
        self.lock_duration
    }

    /// Acquires records. It returns as soon as one leader has handed out some, or without records
    /// after `limits.wait`. Retriable errors are returned only once they have lasted for long, and
    /// the consumer remains usable after any error.
    pub fn fetch(&mut self, limits: FetchLimits) -> Outcome<Vec<Record>> {
        let began = Instant::now();
        let left = || limits.wait.saturating_sub(began.elapsed());
        let mut is_first_round = true;
        while limits.records > 0 && (is_first_round || !left().is_zero()) {
            let assigned = self.membership.assignment(left().min(REQUEST_WAIT))?;
            let mut failure = self.route(assigned).err();
            let leaders = Vec::from_iter(self.routes.keys().copied());
            for _ in 0..leaders.len() {
                self.turn = (self.turn + 1) % leaders.len();
                let wait = match leaders.len() {
                    1 => REQUEST_WAIT,
                    // A leader without records must not delay one that has some.
                    _ if is_first_round => Duration::ZERO,
                    count => ROUND_WAIT / count as u32,
                };
                let wait = wait.min(left());
                let fetched = self.fetch_from(leaders[self.turn], FetchLimits { wait, ..limits });
                if !fetched.records.is_empty() {
                    self.failing = None;
                    return Ok(fetched.records);
                }
                failure = failure.or(fetched.failure);
            }
            match failure {
                Some(failure) => self.back_off(failure)?,
                None => self.failing = None,
            }
            is_first_round = false;
        }
        Ok(Vec::new())
    }

    /// Acknowledges records, and returns the result of each in the same order. A success means that
    /// the broker has stored the acknowledgement. After [`Reason::RecordNotAcquired`] it did not
    /// take effect; after a lost connection or a timeout it may have.
    pub fn acknowledge(&mut self, all: &[Acknowledgement]) -> Vec<Outcome> {
        let mut results = Vec::with_capacity(all.len());
        let mut by_leader: BTreeMap<i32, BTreeMap<RecordId, usize>> = BTreeMap::new();
        for (index, one) in all.iter().enumerate() {
            // A record that is named twice is no longer held the second time.
            let first = self.holder_of(one).filter(|(leader, id)| {
                *by_leader
                    .entry(*leader)
                    .or_default()
                    .entry(*id)
                    .or_insert(index)
                    == index
            });
            results.push(match first {
                Some(_) => Ok(()),
                None => Err(one.failure(ErrorCode::INVALID_RECORD_STATE, None)),
            });
        }
        for (leader, indexes) in by_leader {
            let Some(session) = self.sessions.get_mut(&leader) else {
                continue;
            };
            let kinds = indexes.iter().map(|(id, index)| (*id, all[*index].kind));
            let mut answered = session.acknowledge(kinds.collect(), self.cluster.timeout());
            for (id, index) in indexes {
                results[index] = match answered.results.remove(&id) {
                    Some((ErrorCode::NONE, _)) => Ok(()),
                    Some((code, message)) => Err(all[index].failure(code, message.as_deref())),
                    None => Err(answered.lost.clone().unwrap_or_else(|| {
                        all[index].failure(ErrorCode::UNKNOWN_SERVER_ERROR, None)
                    })),
                };
            }
            if answered.lost.is_some() {
                self.sessions.remove(&leader);
            }
        }
        results
    }

    /// Releases the records that are still held, and leaves the group. If that fails, the brokers
    /// do the same when they notice that the member is gone.
    pub fn close(self) -> Outcome {
        let closed = Vec::from_iter(self.sessions.into_values().map(Session::close));
        let left = self.membership.leave();
        closed.into_iter().collect::<Outcome>().and(left)
    }

    /// Finds the leader from which a record was last acquired, if its lock has not expired. That
    /// must be checked here, because a broker confirms any acknowledgement of a record that another
    /// member has finished in the meantime.
    fn holder_of(&self, one: &Acknowledgement) -> Option<(i32, RecordId)> {
        let (topic_id, _) = self.topic_names.iter().find(|it| *it.1 == one.topic)?;
        let id = ((*topic_id, one.partition), one.offset);
        let sessions = self.sessions.iter();
        let holders = sessions.filter_map(|(leader, it)| Some((it.locked_until(id)?, *leader)));
        let (until, leader) = holders.max()?;
        (Instant::now() < until).then_some((leader, id))
    }

    /// Finds the leaders of the assigned partitions. If it fails for some, the others are routed.
    fn route(&mut self, assigned: BTreeSet<PartitionId>) -> Outcome {
        if self.routed.as_ref() == Some(&assigned) {
            return Ok(());
        }
        self.routed = None;
        let metadata = self.cluster.metadata(Some(&self.topics), false)?;
        self.routes.clear();
        let mut outcome = Ok(());
        for topic in &metadata.topics {
            let name = name_of(topic);
            let doing = format!("fetching \"{name}\"");
            if topic.error_code != 0 {
                outcome = Err(Error::broker(&doing, topic.error_code, None));
                continue;
            }
            self.topic_names.retain(|_, known| known != name);
            let topic_id = TopicId(topic.topic_id);
            self.topic_names.insert(topic_id, name.to_owned());
            for partition in &topic.partitions {
                let id = (topic_id, partition.partition_index);
                match partition.leader_id.0 {
                    _ if !assigned.contains(&id) => {}
                    ..0 => outcome = Err(Error::leader_not_available(&doing)),
                    leader => drop(self.routes.entry(leader).or_default().insert(id)),
                }
            }
        }
        let routes = &self.routes;
        self.sessions
            .retain(|leader, session| routes.contains_key(leader) || session.holds_records());
        // The assignment may name a topic that this broker does not know yet.
        if outcome.is_ok() && routes.values().map(BTreeSet::len).sum::<usize>() < assigned.len() {
            outcome = Err(Error::leader_not_available("fetching"));
        }
        self.routed = outcome.is_ok().then_some(assigned);
        outcome
    }

    fn fetch_from(&mut self, leader: i32, limits: FetchLimits) -> Fetched {
        let fetched = self.try_fetch_from(leader, limits);
        let fetched = fetched.unwrap_or_else(|failure| {
            self.sessions.remove(&leader);
            Fetched {
                failure: Some(failure),
                ..Fetched::default()
            }
        });
        if fetched.failure.is_some() {
            self.routed = None;
        }
        for notice in &fetched.notices {
            self.cluster.log_notice(notice);
        }
        self.lock_duration = fetched.lock_duration.or(self.lock_duration);
        fetched
    }

    fn try_fetch_from(&mut self, leader: i32, limits: FetchLimits) -> Outcome<Fetched> {
        let session = match self.sessions.entry(leader) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mut connection = self.cluster.open_connection(leader)?;
                connection.set_response_timeout(self.cluster.timeout() + REQUEST_WAIT)?;
                let member_id = self.membership.member_id();
                entry.insert(Session::new(connection, &self.group, member_id)?)
            }
        };
        session.fetch(&self.routes[&leader], &self.topic_names, limits)
    }

    /// Waits before the next attempt. Returns the error if it is not retriable, or if failures have
    /// lasted too long.
    fn back_off(&mut self, failure: Error) -> Outcome {
        if !failure.is_retriable() {
            return Err(failure);
        }
        let (since, backoff) = self.failing.get_or_insert_with(|| {
            if failure.is_unavailable() {
                self.cluster
                    .log_notice(&format!("{}; trying again", failure.what));
            }
            (Instant::now(), Backoff::endless())
        });
        backoff.wait();
        if since.elapsed() <= self.cluster.timeout() * RETRY_TIMEOUT_FACTOR {
            return Ok(());
        }
        *since = Instant::now();
        Err(failure)
    }
}
