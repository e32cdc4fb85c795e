//! The share session with one leader, and the records that were acquired through it.
//!
//! A session owns its connection, because a broker releases a member's records when that connection
//! ends. After a request has failed as a whole, the caller drops the session, so that the client
//! and the broker agree again: there is no session, and no record is held.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use ottla_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use ottla_protocol::types::TopicId;

use super::acquired::unpack;
use super::{AcknowledgeType, FetchLimits, PartitionId, RecordId};
use crate::cluster::{Connection, accepted, error_text, group_id, str_bytes};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::record::Record;
use crate::retry::Backoff;

const VERSION: i16 = 2;
const OPENING_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;
/// The acquire mode in which the broker keeps to the limit on records exactly.
const RECORD_LIMIT_MODE: i8 = 1;
/// The acknowledge type for offsets without a record.
const GAP: i8 = 0;
/// The least wait of a fetch that adds partitions, in which the leader can load their state.
const LOADING_WAIT: Duration = Duration::from_millis(100);

/// An error code, with the broker's message.
type Answer = (ErrorCode, Option<String>);
/// Ascending ranges of offsets with their acknowledge type, by partition.
type Ranges = BTreeMap<PartitionId, Vec<(RangeInclusive<i64>, i8)>>;

#[derive(Default)]
pub(super) struct Fetched {
    pub(super) records: Vec<Record>,
    pub(super) lock_duration: Option<Duration>,
    /// The error of a partition. It repeats with the next fetch if its cause remains.
    pub(super) failure: Option<Error>,
    pub(super) notices: Vec<String>,
}

#[derive(Default)]
pub(super) struct Acknowledged {
    pub(super) results: BTreeMap<RecordId, Answer>,
    /// The error that ended the session. It is the result of the remaining records.
    pub(super) lost: Option<Error>,
}

pub(super) struct Session {
    connection: Connection,
    group: api::GroupId,
    member_id: api::StrBytes,
    next_epoch: i32,
    /// The partitions that the broker has in this session.
    partitions: BTreeSet<PartitionId>,
    /// The acquired records, each with the time by which its lock has certainly expired.
    held: BTreeMap<RecordId, Instant>,
}

impl Session {
    pub(super) fn new(mut connection: Connection, group: &str, member_id: &str) -> Outcome<Self> {
        if connection.version_of::<api::ShareFetchRequest>(VERSION)? < VERSION {
            let what = "the broker cannot limit the records that a share consumer acquires";
            return Err(Error::new(Reason::UnsupportedApi, ErrorKind::Other, what)
                .why("this needs ShareFetch version 2, which Kafka has since 4.2"));
        }
        // Ctrl-C must not cost the session, or the result of an acknowledgement.
        connection.outlast_signals();
        Ok(Self {
            connection,
            group: group_id(group),
            member_id: str_bytes(member_id),
            next_epoch: OPENING_EPOCH,
            partitions: BTreeSet::new(),
            held: BTreeMap::new(),
        })
    }

    pub(super) fn locked_until(&self, id: RecordId) -> Option<Instant> {
        self.held.get(&id).copied()
    }

    pub(super) fn holds_records(&self) -> bool {
        let now = Instant::now();
        self.held.values().any(|until| now < *until)
    }

    fn take_epoch(&mut self) -> i32 {
        let next = self.next_epoch.checked_add(1).unwrap_or(1);
        std::mem::replace(&mut self.next_epoch, next)
    }

    /// Acquires records of `partitions`, and acknowledges the acquired offsets that have none.
    pub(super) fn fetch(
        &mut self,
        partitions: &BTreeSet<PartitionId>,
        names: &BTreeMap<TopicId, String>,
        limits: FetchLimits,
    ) -> Outcome<Fetched> {
        let request = self.fetch_request(partitions, limits);
        let response = self.connection.call(VERSION, &request)?;
        accepted("fetching", response.error_code, response.error_message)?;
        let now = Instant::now();
        self.held.retain(|_, until| now < *until);
        let lock_duration = millis(response.acquisition_lock_timeout_ms);
        let mut fetched = Fetched {
            lock_duration: Some(lock_duration).filter(|duration| !duration.is_zero()),
            ..Fetched::default()
        };
        let mut skipped = Ranges::new();
        for topic in &response.responses {
            let topic_id = TopicId(topic.topic_id);
            let Some(name) = names.get(&topic_id) else {
                continue;
            };
            for partition in &topic.partitions {
                let id = (topic_id, partition.partition_index);
                if partition.error_code != 0 {
                    let doing = format!("fetching \"{name}\" partition {}", id.1);
                    let message = error_text(partition.error_message.as_ref());
                    let failure = Error::broker(&doing, partition.error_code, message);
                    // An error that needs the user's attention takes precedence.
                    if fetched.failure.as_ref().is_none_or(Error::is_retriable) {
                        fetched.failure = Some(failure);
                    }
                    continue;
                }
                let mut unpacked = unpack(name, partition);
                let locked = |record: &Record| ((id, record.offset), now + lock_duration);
                self.held.extend(unpacked.records.iter().map(locked));
                fetched.records.append(&mut unpacked.records);
                // The delivery limit takes care of records that no member can read.
                let kind = match unpacked.damage {
                    Some(why) => {
                        fetched.notices.push(format!(
                            "releasing unreadable records of \"{name}\" partition {}: {why}",
                            id.1
                        ));
                        AcknowledgeType::Release as i8
                    }
                    None => GAP,
                };
                for range in unpacked.missing {
                    skipped.entry(id).or_default().push((range, kind));
                }
            }
        }
        if !skipped.is_empty() {
            // If a partition refuses, its offsets are acquired again after their locks expire.
            self.send(skipped)?;
        }
        Ok(fetched)
    }

    fn fetch_request(
        &mut self,
        partitions: &BTreeSet<PartitionId>,
        limits: FetchLimits,
    ) -> api::ShareFetchRequest {
        let added = partitions.difference(&self.partitions);
        let added = added.map(|id| (id.0, FetchPartition::default().with_partition_index(id.1)));
        let added = Vec::from_iter(by_topic_id(added).map(|(id, partitions)| FetchTopic {
            topic_id: id.0,
            partitions,
        }));
        let removed = by_topic_id(self.partitions.difference(partitions).copied());
        let removed = Vec::from_iter(removed.map(|(id, partitions)| ForgottenTopic {
            topic_id: id.0,
            partitions,
        }));
        self.partitions.clone_from(partitions);
        let wait = if added.is_empty() {
            limits.wait
        } else {
            limits.wait.max(LOADING_WAIT)
        };
        let clamped = |value: usize| i32::try_from(value).unwrap_or(i32::MAX).max(1);
        api::ShareFetchRequest::default()
            .with_group_id(Some(self.group.clone()))
            .with_member_id(Some(self.member_id.clone()))
            .with_share_session_epoch(self.take_epoch())
            .with_max_wait_ms(wait.as_millis() as i32)
            .with_min_bytes(1)
            .with_max_bytes(clamped(limits.size_bytes))
            .with_max_records(clamped(limits.records))
            .with_batch_size(clamped(limits.records))
            .with_share_acquire_mode(RECORD_LIMIT_MODE)
            .with_topics(added)
            .with_forgotten_topics_data(removed)
    }

    /// Acknowledges held records. It retries for up to `timeout` while the leader cannot store the
    /// acknowledgements.
    pub(super) fn acknowledge(
        &mut self,
        all: BTreeMap<RecordId, AcknowledgeType>,
        timeout: Duration,
    ) -> Acknowledged {
        let mut done = Acknowledged::default();
        let mut backoff = Backoff::within(timeout);
        let mut requests = vec![all];
        while let Some(request) = requests.pop() {
            let ranges = ranges_of(request.iter().map(|(id, kind)| (*id, *kind)));
            let (answers, lock_duration) = match self.send(ranges) {
                Ok(answered) => answered,
                Err(lost) => {
                    done.lost = Some(lost);
                    break;
                }
            };
            // The acknowledgements of a partition apply together or not at all, so one expired lock
            // fails the others. They are sent again in parts that are treated alike.
            let mut parts: BTreeMap<PartitionId, BTreeSet<_>> = BTreeMap::new();
            for (id, kind) in &request {
                let of_partition = parts.entry(id.0).or_default();
                of_partition.insert(self.part_of(*id, *kind));
            }
            let mut split: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
            let mut unstored = BTreeMap::new();
            let now = Instant::now();
            for (id, kind) in request {
                let Some(answer) = answers.get(&id.0) else {
                    continue;
                };
                match answer.0 {
                    ErrorCode::NONE if kind == AcknowledgeType::Renew => {
                        self.held.insert(id, now + lock_duration);
                    }
                    ErrorCode::INVALID_RECORD_STATE if parts[&id.0].len() > 1 => {
                        let part = split.entry(self.part_of(id, kind)).or_default();
                        part.insert(id, kind);
                        continue;
                    }
                    // An earlier attempt may have taken effect, so its error remains the result.
                    ErrorCode::INVALID_RECORD_STATE if done.results.contains_key(&id) => continue,
                    ErrorCode::NONE => drop(self.held.remove(&id)),
                    ErrorCode::COORDINATOR_NOT_AVAILABLE => drop(unstored.insert(id, kind)),
                    _ => {}
                }
                done.results.insert(id, answer.clone());
            }
            requests.extend(split.into_values());
            if !unstored.is_empty() && backoff.wait() {
                requests.push(unstored);
            }
        }
        done
    }

    /// Records of one fetch expire together, and a group may forbid renewing.
    fn part_of(&self, id: RecordId, kind: AcknowledgeType) -> (Option<Instant>, bool) {
        (self.locked_until(id), kind == AcknowledgeType::Renew)
    }

    /// Ends the session, which releases its records.
    pub(super) fn close(mut self) -> Outcome {
        // The broker itself releases only the records of partitions that are still in the session.
        let now = Instant::now();
        let held = self.held.iter();
        let forgotten =
            held.filter(|(id, until)| now < **until && !self.partitions.contains(&id.0));
        let ranges = ranges_of(forgotten.map(|(id, _)| (*id, AcknowledgeType::Release)));
        self.next_epoch = FINAL_EPOCH;
        self.send(ranges).map(drop)
    }

    /// Sends one ShareAcknowledge request. Returns the result of each partition, and the duration
    /// of renewed locks.
    fn send(&mut self, ranges: Ranges) -> Outcome<(BTreeMap<PartitionId, Answer>, Duration)> {
        let mut kinds = ranges.values().flatten().map(|(_, kind)| *kind);
        let renews = kinds.any(|kind| kind == AcknowledgeType::Renew as i8);
        let partitions = ranges.into_iter().map(|(id, ranges)| {
            let batches = ranges
                .into_iter()
                .map(|(range, kind)| AcknowledgementBatch {
                    first_offset: *range.start(),
                    last_offset: *range.end(),
                    acknowledge_types: vec![kind],
                });
            let partition = AcknowledgePartition {
                partition_index: id.1,
                acknowledgement_batches: batches.collect(),
            };
            (id.0, partition)
        });
        let topics = by_topic_id(partitions).map(|(id, partitions)| AcknowledgeTopic {
            topic_id: id.0,
            partitions,
        });
        let request = api::ShareAcknowledgeRequest::default()
            .with_group_id(Some(self.group.clone()))
            .with_member_id(Some(self.member_id.clone()))
            .with_share_session_epoch(self.take_epoch())
            .with_is_renew_ack(renews)
            .with_topics(topics.collect());
        let response = self.connection.call(VERSION, &request)?;
        accepted("acknowledging", response.error_code, response.error_message)?;
        let mut answers = BTreeMap::new();
        for topic in &response.responses {
            for partition in &topic.partitions {
                let id = (TopicId(topic.topic_id), partition.partition_index);
                let message = error_text(partition.error_message.as_ref()).map(str::to_owned);
                answers.insert(id, (ErrorCode(partition.error_code), message));
            }
        }
        Ok((answers, millis(response.acquisition_lock_timeout_ms)))
    }
}

fn millis(value: i32) -> Duration {
    Duration::from_millis(u64::try_from(value).unwrap_or(0))
}

/// Merges ascending records into ranges of consecutive offsets with the same type.
fn ranges_of(records: impl Iterator<Item = (RecordId, AcknowledgeType)>) -> Ranges {
    let mut all = Ranges::new();
    for ((partition, offset), kind) in records {
        let ranges = all.entry(partition).or_default();
        match ranges.last_mut() {
            Some((range, last)) if *last == kind as i8 && *range.end() == offset - 1 => {
                *range = *range.start()..=offset;
            }
            _ => ranges.push((offset..=offset, kind as i8)),
        }
    }
    all
}

fn by_topic_id<T>(
    entries: impl Iterator<Item = (TopicId, T)>,
) -> impl Iterator<Item = (TopicId, Vec<T>)> {
    let mut topics: BTreeMap<TopicId, Vec<T>> = BTreeMap::new();
    for (topic_id, entry) in entries {
        topics.entry(topic_id).or_default().push(entry);
    }
    topics.into_iter()
}
