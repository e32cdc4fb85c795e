//! The checks of the share group. They use what the workers send and receive, the reported start
//! offsets, and the logs. They never read the state of a share partition.
//!
//! - A record is accepted, or given up after a rejection or at the delivery limit. With dead
//!   letters, a record that was given up has one, and no other record does.
//! - A fetch acquires no record that was known to be finished when the fetch was sent.
//! - Within one leadership, a record is not handed out during a lock or a pause, and its holder's
//!   acknowledgement is not refused. Locks are not stored, so a new leader knows none.
//! - With `read_committed`, only records of committed transactions are delivered.
//!
//! An acknowledgement below the start offset is confirmed without effect. A confirmation therefore
//! shows that the record is finished, but shows how only if the worker still had the lock.

mod outcomes;

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::record::Record;
use ottla_protocol::types::{BrokerId, LeaderEpoch};
use uuid::Uuid;

use super::log::Log;
use super::{Counts, DEAD_LETTER_TOPIC, Settings, World};
use crate::model::Violation;

/// Kafka's acknowledge types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Gap = 0,
    Accept = 1,
    Release = 2,
    Reject = 3,
    Renew = 4,
}

/// The time for which one process leads a partition in one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leadership {
    pub(super) broker: BrokerId,
    pub(super) process: u64,
    pub(super) epoch: LeaderEpoch,
}

/// The part of a worker's request that concerns one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exchange {
    pub(super) topic: Uuid,
    pub(super) member: u64,
    pub(super) sent_at: Duration,
    /// `None` unless the broker has had the same leadership since the request was sent.
    pub(super) leadership: Option<Leadership>,
}

/// The acknowledgement of one offset that was sent.
#[derive(Debug)]
pub(super) struct Ack {
    pub(super) offset: i64,
    pub(super) kind: Kind,
    count: i16,
    /// The worker had the lock at least until this time.
    locked_until: Duration,
    /// Whether the record was known to be finished when this was sent.
    is_late: bool,
}

/// The latest delivery of a record in one leadership.
#[derive(Debug)]
struct Lock {
    leadership: Leadership,
    member: u64,
    count: i16,
    /// The lock does not end before this time.
    until: Duration,
}

/// What is known about one offset.
#[derive(Debug, Default)]
struct History {
    locks: Vec<Lock>,
    /// The highest delivery count that a worker saw.
    count: i16,
    /// The fetches that may have acquired the record and were never answered.
    unanswered: i16,
    /// The acknowledgements that may have taken effect.
    accepts: u32,
    rejects: u32,
    /// Whether a worker that had the lock got its acceptance confirmed.
    is_accepted: bool,
    /// When the last release was confirmed, and the count of that delivery.
    released: Option<(Duration, i16)>,
    finished_at: Option<Duration>,
}

impl History {
    fn lock(&mut self, leadership: Option<Leadership>) -> Option<&mut Lock> {
        let mut locks = self.locks.iter_mut();
        locks.find(|lock| Some(lock.leadership) == leadership)
    }

    fn was_finished_before(&self, time: Duration) -> bool {
        self.finished_at.is_some_and(|at| at < time)
    }
}

struct Partition {
    log: Log,
    histories: Vec<History>,
    /// The highest start offset that was reported.
    start: usize,
    /// When the latest fetch that had no error was sent.
    fetched_at: Duration,
}

pub(super) struct Oracle {
    pub(super) settings: Settings,
    partitions: BTreeMap<Uuid, Partition>,
    letters: Log,
    counts: Counts,
}

fn violation(log: &Log, offset: i64, what: &str, more: impl std::fmt::Debug) -> Violation {
    let what = format!("{} at {offset} {what}: {more:?}", log.name);
    Violation::Answer { what }
}

impl Oracle {
    pub(super) fn new(settings: Settings, topics: impl Iterator<Item = (Uuid, String)>) -> Oracle {
        let partition = |name| Partition {
            log: Log::new(name),
            histories: Vec::new(),
            start: 0,
            fetched_at: Duration::ZERO,
        };
        Oracle {
            settings,
            partitions: topics.map(|(id, name)| (id, partition(name))).collect(),
            letters: Log::new(DEAD_LETTER_TOPIC.to_owned()),
            counts: Counts::new(),
        }
    }

    pub(super) fn count(&mut self, what: &'static str, times: impl Into<u64>) {
        *self.counts.entry(what).or_default() += times.into();
    }

    pub(super) fn into_counts(self) -> Counts {
        self.counts
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = (Uuid, &str)> {
        self.partitions.iter().map(|(id, it)| (*id, &*it.log.name))
    }

    pub(super) fn name(&self, topic: Uuid) -> &str {
        &self.partitions[&topic].log.name
    }

    fn partition(&mut self, topic: Uuid) -> &mut Partition {
        let partition = self.partitions.get_mut(&topic);
        partition.expect("the group subscribes to this topic")
    }

    /// Call this after every step of the brokers, before the workers act.
    pub(super) fn read_logs(&mut self, world: &World) -> Result<(), Violation> {
        for Partition { log, histories, .. } in self.partitions.values_mut() {
            log.read(world)?;
            histories.resize_with(log.entries.len(), History::default);
        }
        self.letters.read(world)
    }

    /// Checks one acquired offset. `record` is what the response has there.
    pub(super) fn acquired(
        &mut self,
        fetch: &Exchange,
        offset: i64,
        count: i16,
        record: Option<&Record>,
        now: Duration,
    ) -> Result<(), Violation> {
        let settings = self.settings;
        let Partition { log, histories, .. } = self.partition(fetch.topic);
        let Some(entry) = log.entries.get(offset as usize) else {
            return Err(violation(log, offset, "is beyond the committed log", fetch));
        };
        let history = &mut histories[offset as usize];
        let is_uncounted = |(at, released)| at < fetch.sent_at && count <= released;
        let wrong = if entry.record.as_ref() != record {
            Some("differs from the log")
        } else if settings.is_read_committed && !entry.is_committed {
            Some("is delivered although its transaction is not committed")
        } else if history.was_finished_before(fetch.sent_at) {
            Some("is delivered after it was finished")
        } else if !(1..=settings.delivery_limit).contains(&count) {
            Some("has an impossible delivery count")
        } else if history.released.is_some_and(is_uncounted) {
            Some("has lost a delivery from its count")
        } else {
            // A response with a lower count was overtaken by that of the next delivery.
            match history
                .lock(fetch.leadership)
                .filter(|it| it.count <= count)
            {
                Some(lock) if lock.count == count || now < lock.until => Some("is held twice"),
                Some(lock) if now < lock.until + settings.pause_after(lock.count) => {
                    Some("is delivered during its pause")
                }
                _ => None,
            }
        };
        if let Some(what) = wrong {
            return Err(violation(log, offset, what, (now, count, fetch, &*history)));
        }
        let is_again = history.lock(fetch.leadership).is_some();
        let is_from_new_leader = !is_again && !history.locks.is_empty();
        history.count = history.count.max(count);
        if let Some(leadership) = fetch.leadership
            && history
                .lock(fetch.leadership)
                .is_none_or(|it| it.count < count)
        {
            history.locks.retain(|lock| lock.leadership != leadership);
            history.locks.push(Lock {
                leadership,
                member: fetch.member,
                count,
                until: fetch.sent_at + settings.lock,
            });
        }
        self.count("deliveries", true);
        self.count("redeliveries", is_again);
        self.count(
            "redeliveries after a pause",
            is_again && !settings.pause.is_zero(),
        );
        self.count("redeliveries by a new leader", is_from_new_leader);
        Ok(())
    }

    pub(super) fn fetched(&mut self, fetch: &Exchange) {
        self.partition(fetch.topic).fetched_at = fetch.sent_at;
    }

    pub(super) fn were_all_fetched_since(&self, time: Duration) -> bool {
        self.partitions.values().all(|it| it.fetched_at > time)
    }

    /// Notes a fetch that may have acquired records and will never be answered.
    pub(super) fn fetch_lost(&mut self, fetch: &Exchange) {
        for history in &mut self.partition(fetch.topic).histories {
            history.unanswered += i16::from(!history.was_finished_before(fetch.sent_at));
        }
    }

    /// Notes that a worker sends the acknowledgement of a delivery.
    pub(super) fn send(&mut self, request: &Exchange, offset: i64, count: i16, kind: Kind) -> Ack {
        let history = &mut self.partition(request.topic).histories[offset as usize];
        let mut ack = Ack {
            offset,
            kind,
            count,
            locked_until: Duration::ZERO,
            is_late: history.finished_at.is_some(),
        };
        history.accepts += u32::from(kind == Kind::Accept && !ack.is_late);
        history.rejects += u32::from(kind == Kind::Reject && !ack.is_late);
        for lock in history
            .locks
            .iter_mut()
            .filter(|it| it.member == request.member)
        {
            if Some(lock.leadership) == request.leadership {
                ack.locked_until = lock.until;
            }
            if kind != Kind::Renew {
                lock.until = lock.until.min(request.sent_at);
            }
        }
        ack
    }

    /// Checks the result of a request's acknowledgements for one partition.
    pub(super) fn answered(
        &mut self,
        request: &Exchange,
        acks: &[Ack],
        error: ErrorCode,
        now: Duration,
    ) -> Result<(), Violation> {
        let lock_duration = self.settings.lock;
        let had_lock = |ack: &Ack| request.leadership.is_some() && now < ack.locked_until;
        let is_refused = matches!(
            error,
            ErrorCode::INVALID_RECORD_STATE
                | ErrorCode::INVALID_REQUEST
                | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        );
        let Partition { log, histories, .. } = self.partition(request.topic);
        if error == ErrorCode::INVALID_RECORD_STATE && acks.iter().all(had_lock) {
            let what = "has lost its lock early";
            return Err(violation(log, acks[0].offset, what, (now, request, acks)));
        }
        for ack in acks {
            let history = &mut histories[ack.offset as usize];
            match ack.kind {
                Kind::Accept if is_refused => history.accepts -= u32::from(!ack.is_late),
                Kind::Reject if is_refused => history.rejects -= u32::from(!ack.is_late),
                _ if !error.is_ok() => {}
                Kind::Release => history.released = Some((now, ack.count)),
                Kind::Renew => {
                    if let Some(lock) = history.lock(request.leadership).filter(|_| had_lock(ack)) {
                        lock.until = request.sent_at + lock_duration;
                    }
                }
                Kind::Gap | Kind::Accept | Kind::Reject => {
                    history.finished_at.get_or_insert(now);
                    history.is_accepted |= ack.kind == Kind::Accept && had_lock(ack);
                }
            }
        }
        for ack in acks {
            let what = match ack.kind {
                _ if is_refused => "refused acknowledgements",
                _ if !error.is_ok() => "acknowledgements with an unknown outcome",
                _ if ack.is_late => "confirmations without effect",
                Kind::Gap => "gaps",
                Kind::Accept => "acceptances",
                Kind::Release => "releases",
                Kind::Reject => "rejections",
                Kind::Renew => "renewals",
            };
            self.count(what, true);
        }
        Ok(())
    }

    /// Notes that a member's session with `broker` may end from now on.
    pub(super) fn session_ends(&mut self, member: u64, broker: BrokerId, now: Duration) {
        for partition in self.partitions.values_mut() {
            let histories = partition.histories[partition.start..].iter_mut();
            for lock in histories.flat_map(|history| &mut history.locks) {
                if lock.member == member && lock.leadership.broker == broker {
                    lock.until = lock.until.min(now);
                }
            }
        }
    }

    /// Notes a start offset from the group's description. Returns true if it is the log's end.
    pub(super) fn start_reported(
        &mut self,
        topic: Uuid,
        start: i64,
        now: Duration,
    ) -> Result<bool, Violation> {
        let partition = self.partition(topic);
        let end = partition.log.end();
        if start > end {
            return Err(violation(
                &partition.log,
                start,
                "starts beyond its end",
                end,
            ));
        }
        while (partition.start as i64) < start {
            partition.histories[partition.start]
                .finished_at
                .get_or_insert(now);
            partition.start += 1;
        }
        Ok(start == end)
    }

    fn partition_named(&mut self, name: &str) -> &mut Partition {
        let mut partitions = self.partitions.values_mut();
        let partition = partitions.find(|it| it.log.name == name);
        partition.expect("the group subscribes to this topic")
    }

    /// Forgets the records from `end` on, which the log has lost. They belong to no transaction.
    pub(super) fn tail_lost(&mut self, name: &str, end: usize) {
        let partition = self.partition_named(name);
        let lost = partition.log.entries.len().saturating_sub(end);
        partition.log.entries.truncate(end);
        partition.histories.truncate(end);
        partition.start = partition.start.min(end);
        self.count("finished records that a log lost", lost as u64);
    }

    /// Checks that the records from `offset` on were delivered.
    pub(super) fn check_delivered_from(
        &mut self,
        name: &str,
        offset: usize,
    ) -> Result<(), Violation> {
        let Partition { log, histories, .. } = self.partition_named(name);
        let mut new = histories.iter().enumerate().skip(offset);
        match new.find(|(_, history)| history.count == 0) {
            Some((at, history)) => {
                let what = "took the place of a lost record, and was not delivered";
                Err(violation(log, at as i64, what, history))
            }
            None => Ok(()),
        }
    }

    /// Describes the first unfinished record of each partition, for a failure report.
    pub(super) fn state(&self) -> String {
        let describe = |it: &Partition| {
            let name = &it.log.name;
            let end = it.log.end();
            let next = it.histories.get(it.start);
            format!(
                "{name}: {} of {end}, fetched at {:?}, {next:?}",
                it.start, it.fetched_at
            )
        };
        format!(
            "{:#?}",
            Vec::from_iter(self.partitions.values().map(describe))
        )
    }
}
