//! A group member that uses the classic protocol. Every Kafka cluster supports that protocol and
//! the Java, C and Go consumers use it by default, so all of them can share a group with this
//! member.
//!
//! Offsets are committed only after the records before them have been processed. Records left
//! uncommitted by a crash or a lost membership are delivered again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_protocol::consumer_protocol::{self, Assignment};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::leave_group_request::MemberIdentity;

use super::assignor::{self, COOPERATIVE, NAMES};
use super::place::ReadPosition;
use super::reader::{Reader, spans};
use crate::cluster::committed::Committer;
use crate::cluster::offsets::At;
use crate::cluster::{Cluster, group_id, name_of, str_bytes};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::retry::Backoff;

const CONSUMER: &str = "consumer";
/// Kafka's default, which results in a heartbeat every three seconds.
const SESSION_TIMEOUT: Duration = Duration::from_secs(45);
const HEARTBEATS_PER_SESSION: u32 = 15;
/// How long the group waits for this member to rejoin during a rebalance.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long this member waits for a JoinGroup response. By default, other consumers may take five
/// minutes between two polls.
const JOIN_TIMEOUT: Duration = Duration::from_secs(310);
const VERSION_MAX: i16 = 5;

pub struct Member {
    group: String,
    topics: BTreeSet<String>,
    /// The start position of partitions without a committed offset.
    start: ReadPosition,
    until: Option<ReadPosition>,
    session: Duration,
    member_id: String,
    /// `None` if the member is not in the group, or must rejoin.
    generation: Option<i32>,
    last_heartbeat: Instant,
    committed: BTreeMap<At, i64>,
    /// The offsets that are processed but not committed yet.
    due: BTreeMap<At, i64>,
    /// The full assignment, while some of its partitions cannot be read.
    incomplete: Option<Assignment>,
    /// Set on the group leader: the partition count of each topic at the last assignment.
    assigned_partition_counts: BTreeMap<String, usize>,
}

impl Member {
    pub fn new(
        group: &str,
        topics: &[String],
        start: ReadPosition,
        until: Option<ReadPosition>,
    ) -> Self {
        Member {
            group: group.to_owned(),
            topics: topics.iter().cloned().collect(),
            start,
            until,
            session: SESSION_TIMEOUT,
            member_id: String::new(),
            generation: None,
            last_heartbeat: Instant::now(),
            committed: BTreeMap::new(),
            due: BTreeMap::new(),
            incomplete: None,
            assigned_partition_counts: BTreeMap::new(),
        }
    }

    /// Sets the session timeout, after which the group removes a member that has stopped sending
    /// heartbeats.
    #[must_use]
    pub fn with_session(mut self, session: Duration) -> Self {
        self.session = session;
        self
    }

    /// Commits `offsets` or fails. Unlike `commit`, it never defers the commit.
    pub fn commit_now(&mut self, cluster: &mut Cluster, offsets: &BTreeMap<At, i64>) -> Outcome {
        let code = match self.generation {
            None => ErrorCode::REBALANCE_IN_PROGRESS.0,
            Some(generation) => cluster.commit(&self.group, self.committer(generation), offsets)?,
        };
        self.handle_error_code("committing", code)?;
        if code == 0 {
            return Ok(());
        }
        let why = "the group is rebalancing; nothing was committed";
        Err(Error::broker("committing", code, Some(why)))
    }

    /// Sends a heartbeat when one is due. If necessary, joins the group and assigns the partitions
    /// to `reader`. Returns false if the member is not in the group, and the caller must try again.
    pub fn maintain_membership(&mut self, reader: &mut Reader) -> Outcome<bool> {
        let attended = match self.generation {
            Some(_) if self.last_heartbeat.elapsed() < self.session / HEARTBEATS_PER_SESSION => {
                return Ok(true);
            }
            Some(generation) => self
                .heartbeat(&mut reader.cluster, generation)
                .and_then(|()| self.complete(reader)),
            None => self.join(reader),
        };
        match attended {
            Ok(()) => Ok(self.generation.is_some()),
            Err(fault) if fault.is_unavailable() => {
                reader.back_off(fault)?;
                Ok(false)
            }
            Err(fault) => Err(fault),
        }
    }

    /// Commits the next offset of each partition. If the coordinator is unreachable, the commit is
    /// deferred to the next call.
    pub fn commit(&mut self, cluster: &mut Cluster, next: BTreeMap<At, i64>) -> Outcome {
        self.due = next;
        let committed = &self.committed;
        self.due
            .retain(|at, offset| committed.get(at) != Some(offset));
        match self.commit_due(cluster) {
            Err(fault) if fault.is_unavailable() => Ok(()),
            outcome => outcome,
        }
    }

    /// Makes the final commit, and retries until the timeout if the coordinator is unreachable.
    pub fn settle(&mut self, cluster: &mut Cluster) -> Outcome {
        let backoff = Backoff::within(cluster.timeout());
        match backoff.retry(Error::is_unavailable, || self.commit_due(cluster)) {
            Err(error) if error.is_unavailable() => {
                Err(error.hint("the last records are not committed: they will be delivered again"))
            }
            outcome => outcome,
        }
    }

    fn committer(&self, generation: i32) -> Committer<'_> {
        Committer {
            member_id: &self.member_id,
            generation,
        }
    }

    fn commit_due(&mut self, cluster: &mut Cluster) -> Outcome {
        let Some(generation) = self.generation else {
            self.drop_uncommitted(cluster);
            return Ok(());
        };
        if self.due.is_empty() {
            return Ok(());
        }
        let code = cluster.commit(&self.group, self.committer(generation), &self.due)?;
        if code == 0 {
            self.committed.append(&mut self.due);
            return Ok(());
        }
        self.drop_uncommitted(cluster);
        self.handle_error_code("committing", code)
    }

    /// Drops the pending offsets, which only a member of the previous generation could commit.
    fn drop_uncommitted(&mut self, cluster: &Cluster) {
        if !std::mem::take(&mut self.due).is_empty() {
            cluster.log_notice(
                "the group rebalanced before the last records were committed; they may be \
                 delivered again",
            );
        }
    }

    /// Leaves the group, so that other members take over the partitions without waiting for the
    /// session timeout.
    pub fn leave(&self, cluster: &mut Cluster) {
        if self.member_id.is_empty() {
            return;
        }
        let request = |version| {
            let request = api::LeaveGroupRequest::default().with_group_id(group_id(&self.group));
            let id = str_bytes(&self.member_id);
            match version {
                3.. => request.with_members(vec![MemberIdentity::default().with_member_id(id)]),
                _ => request.with_member_id(id),
            }
        };
        let left = cluster.on_coordinator(&self.group, VERSION_MAX, request, |_response| 0);
        if left.is_err() {
            cluster.log_notice(
                "could not leave the group; the coordinator removes this member when its session \
                 times out",
            );
        }
    }

    fn heartbeat(&mut self, cluster: &mut Cluster, generation: i32) -> Outcome {
        let request = |_version| {
            api::HeartbeatRequest::default()
                .with_group_id(group_id(&self.group))
                .with_generation_id(generation)
                .with_member_id(str_bytes(&self.member_id))
        };
        let error = |response: &api::HeartbeatResponse| response.error_code;
        let response = cluster.on_coordinator(&self.group, VERSION_MAX, request, error)?;
        self.last_heartbeat = Instant::now();
        self.handle_error_code("sending a heartbeat", response.error_code)?;
        // Only the leader can assign new partitions, so rejoin to trigger a rebalance.
        if !self.assigned_partition_counts.is_empty()
            && partition_counts(cluster, &self.assigned_partition_counts)?
                != self.assigned_partition_counts
        {
            self.generation = None;
        }
        Ok(())
    }

    /// Updates the membership for the error code of a response. Fails if the error is fatal.
    fn handle_error_code(&mut self, doing: &str, code: i16) -> Outcome {
        match ErrorCode(code) {
            ErrorCode::NONE => {}
            ErrorCode::UNKNOWN_MEMBER_ID => {
                self.member_id.clear();
                self.generation = None;
            }
            ErrorCode::REBALANCE_IN_PROGRESS | ErrorCode::ILLEGAL_GENERATION => {
                self.generation = None;
            }
            ErrorCode::INCONSISTENT_GROUP_PROTOCOL => {
                let what = format!("group \"{}\" uses an unsupported assignor", self.group);
                return Err(
                    Error::new(Reason::GroupProtocolMismatch, ErrorKind::Conflict, what)
                        .why(format!("this member supports {}", NAMES.join(", ")))
                        .hint("use another group, or add that assignor to the other consumers"),
                );
            }
            _ => {
                let doing = format!("{doing} in group \"{}\"", self.group);
                return Err(Error::broker(&doing, code, None));
            }
        }
        Ok(())
    }

    /// Makes one attempt to join the group. If there is no generation afterwards, the caller must
    /// try again.
    fn join(&mut self, reader: &mut Reader) -> Outcome {
        let cluster = &mut reader.cluster;
        cluster.wait_for_coordinator(&self.group, Some(JOIN_TIMEOUT))?;
        let joined = self.ask_to_join(cluster)?;
        cluster.wait_for_coordinator(&self.group, None)?;
        if joined.error_code == ErrorCode::MEMBER_ID_REQUIRED.0 {
            self.member_id = joined.member_id.to_string();
            return Ok(());
        }
        self.handle_error_code("joining", joined.error_code)?;
        if joined.error_code != 0 {
            return Ok(());
        }
        self.member_id = joined.member_id.to_string();
        let assignments = if joined.leader == joined.member_id && !joined.skip_assignment {
            self.assign(cluster, &joined)?
        } else {
            self.assigned_partition_counts.clear();
            BTreeMap::new()
        };
        self.incomplete = None;
        let synced = self.sync(cluster, &joined, &assignments)?;
        self.handle_error_code("syncing the assignment", synced.error_code)?;
        if synced.error_code != 0 {
            return Ok(());
        }
        let assigned = consumer_protocol::assignment(&synced.assignment).unwrap_or_default();
        // A broker that has just started may not lead all of its partitions yet.
        let timeout = reader.cluster.timeout();
        let mut backoff = Backoff::within(timeout.min(self.session / 2));
        while !self.read(reader, &assigned, false)? {
            if !backoff.wait() {
                self.read(reader, &assigned, true)?;
                reader
                    .cluster
                    .log_notice("some partitions cannot be read now; reading the others");
                self.incomplete = Some(assigned);
                break;
            }
        }
        self.drop_uncommitted(&reader.cluster);
        self.generation = Some(joined.generation_id);
        self.last_heartbeat = Instant::now();
        Ok(())
    }

    /// As the group leader, assigns the partitions of all topics that the members subscribe to.
    fn assign(
        &mut self,
        cluster: &mut Cluster,
        joined: &api::JoinGroupResponse,
    ) -> Outcome<BTreeMap<String, Assignment>> {
        let members = &joined.members;
        let readers = members.iter().map(|member| {
            let topics = consumer_protocol::subscription(&member.metadata).unwrap_or_default();
            (member.member_id.to_string(), topics.into_iter().collect())
        });
        let readers: BTreeMap<String, BTreeSet<String>> = readers.collect();
        let topics = readers.values().flatten();
        let unknown = topics.map(|topic| (topic.clone(), 0)).collect();
        self.assigned_partition_counts = partition_counts(cluster, &unknown)?;
        let mut assigned = assignor::range(&readers, &self.assigned_partition_counts);
        let settled_on = joined.protocol_name.as_ref();
        if settled_on.is_some_and(|name| name.as_str() == COOPERATIVE) {
            let owned = members.iter().map(|member| {
                let owned = consumer_protocol::owned(&member.metadata);
                (member.member_id.to_string(), owned.unwrap_or_default())
            });
            assignor::withhold(&mut assigned, &owned.collect());
        }
        Ok(assigned)
    }

    fn ask_to_join(&self, cluster: &mut Cluster) -> Outcome<api::JoinGroupResponse> {
        let subscription = Bytes::from(consumer_protocol::put_subscription(&self.topics));
        let protocols = NAMES.iter().map(|name| {
            api::join_group_request::JoinGroupRequestProtocol::default()
                .with_name(str_bytes(name))
                .with_metadata(subscription.clone())
        });
        let request = api::JoinGroupRequest::default()
            .with_group_id(group_id(&self.group))
            .with_session_timeout_ms(self.session.as_millis() as i32)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT.as_millis() as i32)
            .with_member_id(str_bytes(&self.member_id))
            .with_protocol_type(str_bytes(CONSUMER))
            .with_protocols(protocols.collect());
        let error = |response: &api::JoinGroupResponse| response.error_code;
        cluster.on_coordinator(&self.group, i16::MAX, |_version| request.clone(), error)
    }

    fn sync(
        &self,
        cluster: &mut Cluster,
        joined: &api::JoinGroupResponse,
        assignments: &BTreeMap<String, Assignment>,
    ) -> Outcome<api::SyncGroupResponse> {
        let assignments = assignments.iter().map(|(member_id, assigned)| {
            api::sync_group_request::SyncGroupRequestAssignment::default()
                .with_member_id(str_bytes(member_id))
                .with_assignment(consumer_protocol::put_assignment(assigned).into())
        });
        let request = |version: i16| {
            let has_protocol = version >= 5;
            api::SyncGroupRequest::default()
                .with_group_id(group_id(&self.group))
                .with_generation_id(joined.generation_id)
                .with_member_id(str_bytes(&self.member_id))
                .with_assignments(assignments.clone().collect())
                .with_protocol_type(has_protocol.then(|| str_bytes(CONSUMER)))
                .with_protocol_name(joined.protocol_name.clone().filter(|_| has_protocol))
        };
        let error = |response: &api::SyncGroupResponse| response.error_code;
        cluster.on_coordinator(&self.group, VERSION_MAX, request, error)
    }

    /// Retries the assigned partitions that could not be read. Skipped while a commit is pending,
    /// because reassigning would reset the positions to the committed offsets.
    fn complete(&mut self, reader: &mut Reader) -> Outcome {
        if self.generation.is_some()
            && self.due.is_empty()
            && let Some(assigned) = self.incomplete.clone()
            && self.read(reader, &assigned, false)?
        {
            self.incomplete = None;
        }
        Ok(())
    }

    /// Assigns the partitions to `reader`, each starting at its committed offset. Returns false if
    /// a partition cannot be read, unless `some` allows a partial assignment.
    fn read(&mut self, reader: &mut Reader, assigned: &Assignment, some: bool) -> Outcome<bool> {
        let of_topic = |(topic, partitions): (&String, &BTreeSet<i32>)| {
            let at = |index: &i32| (topic.clone(), *index);
            partitions.iter().map(at).collect::<Vec<_>>()
        };
        let partitions: BTreeSet<At> = assigned.iter().flat_map(of_topic).collect();
        let cluster = &mut reader.cluster;
        let leaders = cluster.leaders(&assigned.keys().cloned().collect())?;
        let mut committed = cluster.committed(&self.group)?;
        committed.retain(|at, _| partitions.contains(at));
        let uncommitted: BTreeSet<At> = partitions
            .iter()
            .filter(|at| !committed.contains_key(*at))
            .cloned()
            .collect();
        let mut next = self.start.offsets(cluster, &leaders, &uncommitted)?;
        next.extend(committed.clone());
        let until = self.until.unwrap_or(ReadPosition::NEVER);
        let stop = until.offsets(cluster, &leaders, &partitions)?;
        let spans = spans(&partitions, &leaders, &next, &stop);
        if spans.len() < partitions.len() && !some {
            return Ok(false);
        }
        self.committed = committed;
        reader.assign(spans, leaders);
        Ok(true)
    }
}

/// Returns the current partition count of each topic in `known`, or 0 if the topic does not exist.
fn partition_counts(
    cluster: &mut Cluster,
    known: &BTreeMap<String, usize>,
) -> Outcome<BTreeMap<String, usize>> {
    let names: Vec<String> = known.keys().cloned().collect();
    let metadata = cluster.metadata(Some(&names), false)?;
    let counts = metadata.topics.iter();
    let counts = counts.map(|topic| (name_of(topic).to_owned(), topic.partitions.len()));
    Ok(counts.collect())
}
