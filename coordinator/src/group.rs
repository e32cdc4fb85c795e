//! A classic group: its members, its generation, and the selected protocol.
//!
//! The durable state (generation, protocol, leader, and members with their assignments) is the last
//! [`GroupValue`] written; the rest is kept in memory only. The states and their order are Kafka's:
//! Empty, PreparingRebalance (waiting for joins), CompletingRebalance (waiting for the leader's
//! assignment), Stable. There is no Dead state: a deleted group is removed.
//!
//! There is one file per command. This file has the fields, the values derived from them, and their
//! invariants. Offsets are handled elsewhere.

mod describe;
mod heartbeat;
mod join;
mod leave;
mod member;
mod migrate;
mod rebalance;
mod static_member;
mod subscription;
mod sync;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;

use crate::command::MemberRef;
use crate::context::CommandContext;
use crate::offsets::ExpiryBasis;
use crate::records::{GroupRecord, GroupValue};
use crate::timers::Timers;
use crate::writer::PartitionWriter;
pub(crate) use member::Member;
pub(crate) use migrate::ConvertedMember;

/// The protocol type of consumers. Subscriptions are parsed only for this type.
pub(crate) const CONSUMER: &str = "consumer";

/// The command context together with the coordinator's timers.
pub(crate) struct ClassicContext<'t, 'a> {
    pub(crate) context: &'t mut CommandContext<'a>,
    pub(crate) timers: &'t mut Timers,
}

impl<'t, 'a> ClassicContext<'t, 'a> {
    pub(crate) fn new(context: &'t mut CommandContext<'a>, timers: &'t mut Timers) -> Self {
        ClassicContext { context, timers }
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.context.now_ms
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Empty,
    Preparing,
    Completing,
    Stable,
}

impl State {
    /// Returns Kafka's name for the state.
    pub(crate) fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::Preparing => "PreparingRebalance",
            State::Completing => "CompletingRebalance",
            State::Stable => "Stable",
        }
    }
}

/// Determines when the join phase of a rebalance ends.
#[derive(Clone, Debug, PartialEq, Eq)]
struct JoinPhase {
    deadline_ms: i64,
    /// Set during the initial rebalance delay: the group was empty, and more members are expected
    /// soon.
    initial: Option<Initial>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Initial {
    /// How much longer the initial rebalance delay may still be extended.
    remaining_ms: i64,
    new_member: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Group {
    pub(crate) id: Arc<str>,
    state: State,
    /// When the durable state last changed, or -1 if unknown.
    state_since_ms: i64,
    generation: i32,
    protocol_type: Option<String>,
    protocol: Option<String>,
    leader: Option<String>,
    members: BTreeMap<String, Member>,
    /// The member id of each static member, by instance id.
    static_members: BTreeMap<String, String>,
    /// The member ids issued with MEMBER_ID_REQUIRED, and when they expire.
    pending: BTreeMap<String, i64>,
    /// The members of this generation that have not sent SyncGroup yet.
    pending_sync: BTreeSet<String>,
    /// The number of members that support each protocol.
    support: BTreeMap<String, usize>,
    waiting_joins: usize,
    join_phase: Option<JoinPhase>,
    sync_deadline_ms: Option<i64>,
    /// The topics that the members subscribe to. `None` if the protocol type is not `consumer` or a
    /// subscription cannot be parsed.
    subscribed: Option<BTreeSet<String>>,
    /// A counter that numbers the members in join order.
    arrivals: u64,
    /// The last value written to the log, if any.
    durable: Option<GroupValue>,
}

impl Group {
    pub(crate) fn new(id: Arc<str>, now_ms: i64) -> Group {
        Group {
            id,
            state_since_ms: now_ms,
            ..Group::default()
        }
    }

    /// Builds a group from its log record: Stable if it has members, otherwise Empty. The log is
    /// untrusted, so members with a duplicate member id or instance id are skipped.
    pub(crate) fn load(id: Arc<str>, value: &GroupValue) -> Group {
        let mut group = Group::new(id, value.current_state_timestamp_ms);
        let protocol_type = value.protocol_type.as_str();
        group.protocol_type = (!protocol_type.is_empty()).then(|| protocol_type.to_owned());
        group.generation = value.generation;
        group.protocol.clone_from(&value.protocol);
        group.durable = Some(value.clone());
        let protocol = value.protocol.clone().unwrap_or_default();
        for member in &value.members {
            let instance_id = member.instance_id.as_ref();
            let known = group.members.contains_key(&member.member_id)
                || instance_id.is_some_and(|id| group.static_members.contains_key(id));
            if !known {
                group.insert(Member::load(member, protocol.clone()));
            }
        }
        if group.members.is_empty() {
            return group;
        }
        let led = value.leader.as_ref().filter(|id| group.has_member(id));
        if let Some(leader) = led {
            group.leader = Some(leader.clone());
        }
        group.state = State::Stable;
        group.protocol = Some(protocol);
        group.compute_subscribed();
        group
    }

    /// Starts the session timers of the loaded members.
    pub(crate) fn finish_loading(&mut self, now_ms: i64, timers: &mut Timers) {
        for member in self.members.values_mut() {
            let deadline_ms = now_ms + i64::from(member.session_timeout_ms);
            member.arm(&self.id, deadline_ms, timers);
        }
    }

    pub(crate) fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    /// Returns true if the group has no members. It may have pending member ids.
    pub(crate) fn is_empty(&self) -> bool {
        self.state == State::Empty
    }

    /// Returns true if the group has neither members nor pending member ids.
    pub(crate) fn is_unused(&self) -> bool {
        self.is_empty() && self.pending.is_empty()
    }

    /// Returns true if the group has a record in the log.
    pub(crate) fn is_persistent(&self) -> bool {
        self.durable.is_some()
    }

    pub(crate) fn has_member(&self, member_id: &str) -> bool {
        self.members.contains_key(member_id)
    }

    /// Appends the group's durable state to the log. On an error the log is unchanged.
    fn append(
        &mut self,
        writer: &mut dyn PartitionWriter<GroupRecord>,
        since_ms: i64,
        assignments: &BTreeMap<String, Bytes>,
    ) -> Result<(), ErrorCode> {
        let value = self.value(since_ms, assignments);
        let record = self.record_of(value.clone());
        writer.append(&[record])?;
        self.durable = Some(value);
        Ok(())
    }

    /// Appends a record for an empty group whose last record in the log still lists members.
    pub(crate) fn append_if_stale(
        &mut self,
        writer: &mut dyn PartitionWriter<GroupRecord>,
    ) -> Result<(), ErrorCode> {
        let names_members = |value: &GroupValue| !value.members.is_empty();
        if self.is_empty() && self.durable.as_ref().is_some_and(names_members) {
            self.append(writer, self.state_since_ms, &BTreeMap::new())?;
        }
        Ok(())
    }

    fn record_of(&self, value: GroupValue) -> GroupRecord {
        GroupRecord::Group {
            group: self.id.to_string(),
            value: Some(value),
        }
    }

    fn value(&self, since_ms: i64, assignments: &BTreeMap<String, Bytes>) -> GroupValue {
        let members = self.in_order().into_iter().map(|member| {
            let assignment = assignments.get(&member.id).unwrap_or(&member.assignment);
            let protocol = self.protocol.as_deref().unwrap_or_default();
            member.value(protocol, assignment.clone())
        });
        GroupValue {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            current_state_timestamp_ms: since_ms,
            members: members.collect(),
        }
    }

    /// Returns the durable state as a record. During a rebalance this is still the previous
    /// generation.
    pub(crate) fn snapshot(&self) -> Option<GroupRecord> {
        self.durable.clone().map(|value| self.record_of(value))
    }

    pub(crate) fn tombstone_record(&self) -> GroupRecord {
        GroupRecord::Group {
            group: self.id.to_string(),
            value: None,
        }
    }

    fn in_order(&self) -> Vec<&Member> {
        let mut members: Vec<&Member> = self.members.values().collect();
        members.sort_by_key(|member| member.arrival);
        members
    }

    /// Adds a member, new or loaded.
    fn insert(&mut self, mut member: Member) {
        self.arrivals += 1;
        member.arrival = self.arrivals;
        if self.leader.is_none() {
            self.leader = Some(member.id.clone());
        }
        if let Some(instance_id) = &member.instance_id {
            let before = self
                .static_members
                .insert(instance_id.clone(), member.id.clone());
            debug_assert!(before.is_none(), "two members have the same instance id");
        }
        self.count_protocols(&member.protocols, true);
        self.waiting_joins += usize::from(member.awaiting_join.is_some());
        self.members.insert(member.id.clone(), member);
    }

    fn count_protocols(&mut self, protocols: &[(String, Bytes)], add: bool) {
        let names: BTreeSet<&str> = protocols.iter().map(|(name, _)| name.as_str()).collect();
        for name in names {
            let count = self.support.entry(name.to_owned()).or_default();
            if add {
                *count += 1;
            } else {
                *count -= 1;
                if *count == 0 {
                    self.support.remove(name);
                }
            }
        }
    }

    /// Returns true if a member with these protocols shares at least one protocol with all current
    /// members.
    fn supports(&self, protocol_type: &str, protocols: &[(String, Bytes)]) -> bool {
        if protocol_type.is_empty() || protocols.is_empty() {
            return false;
        }
        if self.members.is_empty() {
            return true;
        }
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols
                .iter()
                .any(|(name, _)| self.support.get(name) == Some(&self.members.len()))
    }

    /// Selects the protocol that most members prefer among those that all members support.
    fn choose_protocol(&self) -> Option<String> {
        let member_count = self.members.len();
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            let vote = member
                .protocols
                .iter()
                .find(|(name, _)| self.support.get(name) == Some(&member_count));
            if let Some((name, _)) = vote {
                *votes.entry(name).or_default() += 1;
            }
        }
        votes
            .into_iter()
            .rev()
            .max_by_key(|(_, votes)| *votes)
            .map(|(name, _)| name.to_owned())
    }

    /// Checks that the member exists and, for a static member, that the instance id maps to this
    /// member id.
    fn check_member(&self, member_id: &str, instance_id: Option<&str>) -> Result<(), ErrorCode> {
        if let Some(instance_id) = instance_id {
            return match self.static_members.get(instance_id) {
                None => Err(ErrorCode::UNKNOWN_MEMBER_ID),
                Some(known) if known != member_id => Err(ErrorCode::FENCED_INSTANCE_ID),
                Some(_) => Ok(()),
            };
        }
        if self.members.contains_key(member_id) {
            Ok(())
        } else {
            Err(ErrorCode::UNKNOWN_MEMBER_ID)
        }
    }

    fn check_generation(&self, member: &MemberRef) -> Result<(), ErrorCode> {
        self.check_member(&member.member_id, member.instance_id.as_deref())?;
        if member.generation == self.generation {
            Ok(())
        } else {
            Err(ErrorCode::ILLEGAL_GENERATION)
        }
    }

    /// Whether `member` may commit offsets now.
    pub(crate) fn check_commit(&self, member: &MemberRef) -> Result<(), ErrorCode> {
        if member.generation < 0 && self.state == State::Empty {
            return Ok(());
        }
        if !member.is_anonymous() {
            self.check_generation(member)?;
        } else if self.state != State::Empty {
            return Err(ErrorCode::UNKNOWN_MEMBER_ID);
        }
        if self.state == State::Completing {
            return Err(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        Ok(())
    }

    /// Returns true if a member subscribes to `topic`, or if the consumers' subscriptions are
    /// unknown.
    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.subscribed {
            Some(topics) => topics.contains(topic),
            None => !self.members.is_empty() && self.protocol_type.as_deref() == Some(CONSUMER),
        }
    }

    /// Returns the basis from which the retention time of the group's offsets is counted.
    pub(crate) fn expiry_basis(&self) -> ExpiryBasis<'_> {
        match (self.protocol_type.as_deref(), self.state) {
            (None, _) => ExpiryBasis::CommitTime,
            (Some(_), State::Empty) => ExpiryBasis::Since(self.state_since_ms),
            (Some(CONSUMER), State::Stable) => match &self.subscribed {
                Some(topics) => ExpiryBasis::CommitTimeExcept(topics),
                None => ExpiryBasis::Never,
            },
            _ => ExpiryBasis::Never,
        }
    }

    fn compute_subscribed(&mut self) {
        self.subscribed = match (self.protocol_type.as_deref(), &self.protocol) {
            (Some(CONSUMER), Some(protocol)) => {
                subscription::topics_of_all(self.members.values().map(|m| m.metadata(protocol)))
            }
            _ => None,
        };
    }

    /// Asserts the group's invariants. Tests call it after every command.
    pub(crate) fn check_invariants(&self) {
        let mut expected = Group::new(Arc::clone(&self.id), 0);
        for member in self.members.values() {
            expected.count_protocols(&member.protocols, true);
        }
        assert_eq!(self.support, expected.support);
        let waiting = |member: &&Member| member.awaiting_join.is_some();
        assert_eq!(
            self.waiting_joins,
            self.members.values().filter(waiting).count()
        );
        assert_eq!(self.state == State::Preparing, self.join_phase.is_some());
        for (instance_id, member_id) in &self.static_members {
            let member = &self.members[member_id];
            assert_eq!(member.instance_id.as_ref(), Some(instance_id));
        }
        for member in self.members.values() {
            assert!(!self.pending.contains_key(&member.id));
            assert!(member.awaiting_join.is_none() || self.state == State::Preparing);
            assert!(member.awaiting_sync.is_none() || self.state == State::Completing);
            assert!(
                member.is_watched(),
                "member {} has no session timer",
                member.id
            );
        }
        for member_id in &self.pending_sync {
            assert!(self.has_member(member_id));
            assert!(matches!(self.state, State::Completing | State::Stable));
            assert!(self.sync_deadline_ms.is_some());
        }
        match self.state {
            State::Empty => assert!(self.members.is_empty() && self.leader.is_none()),
            State::Completing | State::Stable => {
                assert!(!self.members.is_empty() && self.protocol.is_some());
                assert!(self.leader.as_ref().is_some_and(|id| self.has_member(id)));
            }
            State::Preparing => {}
        }
    }
}
