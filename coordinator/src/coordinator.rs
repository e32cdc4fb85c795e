//! [`GroupCoordinator`]: the groups and offsets of one partition of `__consumer_offsets`.
//!
//! This file looks up the group for each command; `group/` and `offsets.rs` execute it. Timers fire
//! in [`GroupCoordinator::tick`]. Invariant: every token passed in is answered exactly once, during
//! this command or a later one, unless the coordinator is dropped.

mod consumer_groups;
mod conversion;
mod share_groups;
mod share_offsets;
mod streams_groups;
mod transactions;
mod types;

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;

use crate::command::{
    CommitOffsets, DescribedGroup, FetchOffsets, FetchedOffset, GroupType, Heartbeat, JoinGroup,
    LeaveGroup, LeavingMember, LeftMember, ListFilter, ListedGroup, Refusal, SyncGroup,
};
use crate::consumer::{ConsumerGroup, TopicHashes};
use crate::context::{Answer, CommandContext, GroupEvent, Token};
use crate::group::{ClassicContext, Group};
use crate::offsets::{ExpiryBasis, Offsets, tombstone};
use crate::pending::PendingOffsets;
use crate::records::GroupRecord;
use crate::share_group::ShareGroup;
use crate::streams::StreamsGroup;
use crate::timers::{Kind, Timers};
use crate::topics::Topics;
use types::wrong_type;

type WriteResult = Result<(), ErrorCode>;

/// The interval between checks for expired offsets.
const EXPIRY_CHECK_MS: i64 = 10 * 60 * 1_000;
/// The maximum length of a string in a record. Compact strings in requests can be longer.
const NAME_MAX_BYTES: usize = 32_767;
/// The maximum length of a member id's prefix. A member id is a client id or instance id followed
/// by a unique suffix.
pub(crate) const PREFIX_MAX_BYTES: usize = 16_384;

/// The maximum number of records in one batch that moves offsets to another topic name.
const RENAMED_RECORDS_MAX: usize = 100;

/// The coordinator of the groups and offsets in one partition of `__consumer_offsets`. See the
/// crate's documentation.
#[derive(Debug, Default)]
pub struct GroupCoordinator {
    /// The classic groups.
    groups: BTreeMap<Arc<str>, Group>,
    /// The consumer groups (KIP-848). A group id is in at most one of the maps (`types.rs`).
    consumers: BTreeMap<Arc<str>, ConsumerGroup>,
    /// The share groups (KIP-932).
    shares: BTreeMap<Arc<str>, ShareGroup>,
    /// The streams groups (KIP-1071).
    streams: BTreeMap<Arc<str>, StreamsGroup>,
    hashes: TopicHashes,
    offsets: Offsets,
    pending: PendingOffsets,
    timers: Timers,
    next_expiry_check_ms: Option<i64>,
}

impl GroupCoordinator {
    pub fn new() -> GroupCoordinator {
        GroupCoordinator::default()
    }

    /// Applies one record of the log.
    pub fn replay(&mut self, record: &GroupRecord) {
        match record {
            GroupRecord::Offset {
                group,
                topic,
                partition,
                value,
            } => {
                self.pending.replaced(group, topic, *partition);
                self.offsets.apply(group, topic, *partition, value.as_ref());
            }
            GroupRecord::Group { group, value: None } => {
                self.groups.remove(group.as_str());
            }
            GroupRecord::Group {
                group,
                value: Some(value),
            } => {
                self.remove_group(group);
                let id: Arc<str> = Arc::from(group.as_str());
                self.groups.insert(Arc::clone(&id), Group::load(id, value));
            }
            GroupRecord::Consumer { group, record } => self.replay_consumer(group, record),
            GroupRecord::Share { group, record } => self.replay_share(group, record),
            GroupRecord::Streams { group, record } => self.replay_streams(group, record),
        }
    }

    /// Called after the log has been replayed. Starts the members' session timers.
    pub fn finish_loading(&mut self, now_ms: i64) {
        for group in self.groups.values_mut() {
            group.finish_loading(now_ms, &mut self.timers);
        }
        self.finish_loading_consumers(now_ms);
        self.finish_loading_shares(now_ms);
        self.finish_loading_streams(now_ms);
        self.next_expiry_check_ms = Some(now_ms.saturating_add(EXPIRY_CHECK_MS));
    }

    /// Returns the records that recreate this coordinator when replayed.
    pub fn snapshot(&self) -> Vec<GroupRecord> {
        let groups = self.groups.values().filter_map(Group::snapshot);
        let consumers = self.consumers.values().flat_map(ConsumerGroup::snapshot);
        groups
            .chain(consumers)
            .chain(self.shares.values().flat_map(ShareGroup::snapshot))
            .chain(self.streams.values().flat_map(StreamsGroup::snapshot))
            .chain(self.offsets.snapshot())
            .collect()
    }

    pub fn next_deadline_ms(&self) -> Option<i64> {
        let expiry = self.next_expiry_check_ms.filter(|_| self.has_anything());
        [self.timers.next_ms(), expiry].into_iter().flatten().min()
    }

    fn has_anything(&self) -> bool {
        self.typed_count() > 0 || self.offsets.count() > 0
    }

    pub fn group_count(&self) -> usize {
        let only_offsets = |group: &&Arc<str>| !self.has_group(group);
        let simple = self.offsets.groups().filter(only_offsets).count();
        self.typed_count() + simple
    }

    pub fn offset_count(&self) -> usize {
        self.offsets.count()
    }

    /// Fires the timers that are due, and expires offsets when that check is due.
    pub fn tick(&mut self, context: &mut CommandContext<'_>) {
        while let Some((at_ms, id, kind)) = self.timers.pop_due(context.now_ms) {
            let Some(group) = self.groups.get_mut(&id) else {
                match self.type_of(&id) {
                    Some(GroupType::Consumer) => {
                        self.consumer_timer_fired(context, &id, at_ms, kind)
                    }
                    Some(GroupType::Share) => self.share_timer_fired(context, &id, at_ms, kind),
                    Some(GroupType::Streams) => self.streams_timer_fired(context, &id, at_ms, kind),
                    Some(GroupType::Classic) | None => {}
                }
                continue;
            };
            let mut at = ClassicContext::new(context, &mut self.timers);
            match kind {
                Kind::Join => group.join_timer_fired(&mut at),
                Kind::Sync => group.sync_timer_fired(&mut at),
                Kind::Session(member_id) => group.session_timer_fired(&mut at, at_ms, &member_id),
                Kind::Pending(member_id) => group.pending_timer_fired(&mut at, &member_id),
                Kind::Loaded
                | Kind::MemberSession(_)
                | Kind::MemberRebalance(_)
                | Kind::MemberJoin(_)
                | Kind::MemberSync(_) => {}
            }
            self.remove_if_unused(&id);
        }
        if self
            .next_expiry_check_ms
            .is_some_and(|at_ms| at_ms <= context.now_ms)
        {
            self.next_expiry_check_ms = Some(context.now_ms.saturating_add(EXPIRY_CHECK_MS));
            self.expire(context);
        }
    }

    /// Drops an empty group that was never written to the log, such as one whose pending members
    /// never joined.
    fn remove_if_unused(&mut self, id: &str) {
        let nothing = |group: &Group| group.is_unused() && !group.is_persistent();
        if self.groups.get(id).is_some_and(nothing) {
            self.groups.remove(id);
        }
    }

    pub fn join(&mut self, context: &mut CommandContext<'_>, token: Token, request: JoinGroup) {
        let limits = context.limits;
        let timeouts = limits.min_session_timeout_ms..=limits.max_session_timeout_ms;
        let error = if !is_group_id(&request.group) {
            Some(ErrorCode::INVALID_GROUP_ID)
        } else if !fits_records(&request) {
            Some(ErrorCode::INVALID_REQUEST)
        } else if !timeouts.contains(&request.session_timeout_ms) {
            Some(ErrorCode::INVALID_SESSION_TIMEOUT)
        } else if !request.member_id.is_empty() && !self.has_group(&request.group) {
            Some(ErrorCode::UNKNOWN_MEMBER_ID)
        } else {
            None
        };
        if let Some(error) = error {
            return context.fail_join(token, error, &request.member_id);
        }
        match (
            self.type_of(&request.group),
            self.has_members(&request.group),
        ) {
            (None | Some(GroupType::Classic), _) => {}
            (Some(GroupType::Consumer), true) => {
                let reply = self.join_consumer(context, &request);
                return context.answer(token, Answer::Join(reply));
            }
            (Some(GroupType::Share), _) | (Some(GroupType::Streams), true) => {
                return context.fail_join(token, ErrorCode::INCONSISTENT_GROUP_PROTOCOL, "");
            }
            (Some(GroupType::Consumer | GroupType::Streams), false) => {
                let refused = if request.member_id.is_empty() {
                    // Delete the empty group so that a classic group can take its id.
                    let tombstones = self.tombstones_of(&request.group);
                    self.write(context, &tombstones).err()
                } else {
                    Some(ErrorCode::UNKNOWN_MEMBER_ID)
                };
                if let Some(error) = refused {
                    return context.fail_join(token, error, &request.member_id);
                }
            }
        }
        let id: Arc<str> = Arc::from(request.group.as_str());
        let now_ms = context.now_ms;
        let mut at = ClassicContext::new(context, &mut self.timers);
        self.groups
            .entry(Arc::clone(&id))
            .or_insert_with(|| Group::new(Arc::clone(&id), now_ms))
            .join(&mut at, token, request);
        self.remove_if_unused(&id);
    }

    pub fn sync(&mut self, context: &mut CommandContext<'_>, token: Token, request: SyncGroup) {
        if let Some(group) = self.consumers.get_mut(request.group.as_str()) {
            let reply = group.sync(&mut self.timers, context.now_ms, context.topics, &request);
            return context.answer(token, Answer::Sync(reply));
        }
        let mut at = ClassicContext::new(context, &mut self.timers);
        match self.groups.get_mut(request.group.as_str()) {
            Some(group) => group.sync(&mut at, token, request),
            None => context.fail_sync(token, missing_group(&request.group)),
        }
    }

    pub fn heartbeat(&mut self, context: &mut CommandContext<'_>, request: Heartbeat) -> ErrorCode {
        if let Some(group) = self.consumers.get_mut(request.group.as_str()) {
            return group.classic_heartbeat(&mut self.timers, context.now_ms, &request.member);
        }
        let mut at = ClassicContext::new(context, &mut self.timers);
        match self.groups.get_mut(request.group.as_str()) {
            Some(group) => group.heartbeat(&mut at, &request.member),
            None => missing_group(&request.group),
        }
    }

    pub fn leave(
        &mut self,
        context: &mut CommandContext<'_>,
        request: LeaveGroup,
    ) -> Result<Vec<LeftMember>, ErrorCode> {
        if self.consumers.contains_key(request.group.as_str()) {
            return self.leave_consumer(context, request);
        }
        if let Some(GroupType::Share | GroupType::Streams) = self.type_of(&request.group) {
            return Err(ErrorCode::UNKNOWN_MEMBER_ID);
        }
        let mut at = ClassicContext::new(context, &mut self.timers);
        let left = match self.groups.get_mut(request.group.as_str()) {
            Some(group) => group.leave(&mut at, request.members),
            None => match missing_group(&request.group) {
                ErrorCode::UNKNOWN_MEMBER_ID => unknown_members(request.members),
                error => return Err(error),
            },
        };
        self.remove_if_unused(&request.group);
        Ok(left)
    }

    /// Commits offsets. Returns one error code per offset, in request order, or one error for the
    /// whole request.
    pub fn commit(
        &mut self,
        context: &mut CommandContext<'_>,
        request: CommitOffsets,
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        let allowed = self.check_commit(context, &request)?;
        self.write_allowed(context, request, &allowed, GroupCoordinator::write)
    }

    /// Validates a commit. Returns one error for the whole request, or an error code for each
    /// offset.
    fn check_commit(
        &mut self,
        context: &mut CommandContext<'_>,
        request: &CommitOffsets,
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        if !is_old_group_id(&request.group) {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        self.check_may_have_offsets(&request.group)?;
        if let Some(group) = self.consumers.get(request.group.as_str()) {
            return group.check_commit(request);
        }
        if let Some(group) = self.streams.get(request.group.as_str()) {
            group.check_commit(request)?;
            return Ok(vec![ErrorCode::NONE; request.offsets.len()]);
        }
        match self.groups.get(request.group.as_str()) {
            Some(group) => group.check_commit(&request.member)?,
            // A consumer with manual assignment needs no group, but a member with a generation
            // does.
            None if request.member.generation < 0 => {}
            None if self.offsets.has_any(&request.group) => {
                return Err(ErrorCode::UNKNOWN_MEMBER_ID);
            }
            None if request.knows_member_epochs => return Err(ErrorCode::GROUP_ID_NOT_FOUND),
            None => return Err(ErrorCode::ILLEGAL_GENERATION),
        }
        if let Some(group) = self.groups.get_mut(request.group.as_str()) {
            let mut at = ClassicContext::new(context, &mut self.timers);
            group.renew_session(&mut at, &request.member.member_id);
        }
        Ok(vec![ErrorCode::NONE; request.offsets.len()])
    }

    /// Writes the offsets that passed validation, and returns an error code for every offset of the
    /// request.
    fn write_allowed(
        &mut self,
        context: &mut CommandContext<'_>,
        mut request: CommitOffsets,
        allowed: &[ErrorCode],
        write: impl FnOnce(&mut Self, &mut CommandContext<'_>, &[GroupRecord]) -> WriteResult,
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        let mut each = allowed.iter();
        request
            .offsets
            .retain(|_| each.next().is_none_or(|error| error.is_ok()));
        let (mut records, results) =
            Offsets::commit_records(context.now_ms, context.limits, &request);
        records.extend(
            self.offsets
                .displaced_records(&records, |id| context.topics.is_hidden(id)),
        );
        write(self, context, &records).map_err(|error| match error {
            ErrorCode::UNKNOWN_SERVER_ERROR => ErrorCode::INVALID_COMMIT_OFFSET_SIZE,
            error => error,
        })?;
        let mut results = results.into_iter();
        let all = allowed.iter().map(|error| {
            if error.is_ok() {
                results.next().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR)
            } else {
                *error
            }
        });
        Ok(all.collect())
    }

    /// Executes several commits with a single append. Each commit is validated independently, and
    /// either all accepted commits are written or none. Returns one result per commit, as
    /// [`GroupCoordinator::commit`] does.
    pub fn commit_all(
        &mut self,
        context: &mut CommandContext<'_>,
        requests: Vec<CommitOffsets>,
    ) -> Vec<Result<Vec<ErrorCode>, ErrorCode>> {
        context.held = Some(Vec::with_capacity(requests.len()));
        let each = requests.into_iter();
        let mut results: Vec<_> = each.map(|request| self.commit(context, request)).collect();
        let records = context.held.take().unwrap_or_default();
        if let Err(error) = self.write(context, &records) {
            for result in results.iter_mut().filter(|result| result.is_ok()) {
                *result = Err(error);
            }
        }
        results
    }

    /// Returns the requested offsets in request order, or an error for the group.
    pub fn fetch_offsets(
        &self,
        topics: &dyn Topics,
        request: &FetchOffsets,
    ) -> Result<Vec<FetchedOffset>, ErrorCode> {
        if let Some(group) = self.consumers.get(request.group.as_str()) {
            group.check_fetch(request.member_id.as_deref(), request.member_epoch)?;
        }
        if let Some(group) = self.streams.get(request.group.as_str()) {
            group.check_fetch(request.member_id.as_deref(), request.member_epoch)?;
        }
        let partitions = request.partitions.as_deref();
        let mut fetched = self.offsets.fetch(topics, &request.group, partitions);
        if request.only_stable && self.pending.has_any(&request.group) {
            for one in &mut fetched {
                one.unstable = self.pending.has(&request.group, &one.topic, one.partition);
            }
        }
        Ok(fetched)
    }

    pub fn delete_offsets(
        &mut self,
        context: &mut CommandContext<'_>,
        group: &str,
        partitions: &[(String, i32)],
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        if !is_group_id(group) {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        if !self.knows(group) {
            return Err(ErrorCode::GROUP_ID_NOT_FOUND);
        }
        self.check_may_have_offsets(group)?;
        let running = self.groups.get(group).filter(|group| !group.is_empty());
        if running.is_some_and(|group| group.protocol_type() != Some(crate::group::CONSUMER)) {
            return Err(ErrorCode::NON_EMPTY_GROUP);
        }
        let consumers = self.consumers.get(group);
        let streamed = self.streams.get(group).map(StreamsGroup::subscribed_topics);
        let subscribed = |topic: &str| {
            running.is_some_and(|group| group.is_subscribed_to(topic))
                || consumers.is_some_and(|group| group.is_subscribed_to(topic))
                || streamed.as_ref().is_some_and(|names| names.contains(topic))
        };
        let (refused, allowed): (Vec<_>, Vec<_>) = partitions
            .iter()
            .cloned()
            .partition(|(topic, _)| subscribed(topic));
        let results = partitions.iter().map(|partition| {
            if refused.contains(partition) {
                ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC
            } else {
                ErrorCode::NONE
            }
        });
        let results = results.collect();
        let records = self.offsets.delete_records(context.topics, group, &allowed);
        self.write(context, &records)?;
        Ok(results)
    }

    /// Deletes an empty group and its offsets. A share group is deleted by
    /// [`GroupCoordinator::delete_share_group`] instead.
    pub fn delete_group(&mut self, context: &mut CommandContext<'_>, group: &str) -> ErrorCode {
        if !is_old_group_id(group) {
            return ErrorCode::INVALID_GROUP_ID;
        }
        if !self.knows(group) || self.type_of(group) == Some(GroupType::Share) {
            return ErrorCode::GROUP_ID_NOT_FOUND;
        }
        if self.has_members(group) {
            return ErrorCode::NON_EMPTY_GROUP;
        }
        let mut records = self.offsets.delete_group_records(group);
        // Pending transactional offsets need tombstones too, in case their transaction commits.
        let pending = self.pending.of_group(group);
        records.extend(pending.map(|(topic, partition)| tombstone(group, topic, *partition)));
        records.extend(self.tombstones_of(group));
        let classic = self.groups.get(group).filter(|group| group.is_persistent());
        records.extend(classic.map(Group::tombstone_record));
        if let Err(error) = self.write(context, &records) {
            return error;
        }
        // Removing the group also invalidates its pending member ids.
        self.groups.remove(group);
        ErrorCode::NONE
    }

    /// Lists the groups that have members or offsets, sorted by id.
    pub fn list(&self, filter: &ListFilter) -> Vec<ListedGroup> {
        let simple = self
            .offsets
            .groups()
            .filter(|id| !self.has_group(id))
            .map(|id| Group::new(Arc::clone(id), -1).listed());
        let mut listed: Vec<ListedGroup> = self.groups.values().map(Group::listed).collect();
        listed.extend(self.consumers.values().map(ConsumerGroup::listed));
        listed.extend(self.shares.values().map(ShareGroup::listed));
        listed.extend(self.streams.values().map(StreamsGroup::listed));
        listed.extend(simple);
        let wanted = |wanted: &[String], is: &str| {
            wanted.is_empty() || wanted.iter().any(|name| name.eq_ignore_ascii_case(is))
        };
        listed.retain(|group| {
            wanted(&filter.states, group.state) && wanted(&filter.types, group.group_type)
        });
        listed.sort_by(|a, b| a.group.cmp(&b.group));
        listed
    }

    /// Describes a classic group. Fails with GROUP_ID_NOT_FOUND (69) if the group is unknown or
    /// has another type.
    pub fn describe(&self, group: &str) -> Result<DescribedGroup, Refusal> {
        if self
            .type_of(group)
            .is_some_and(|it| it != GroupType::Classic)
        {
            return Err(wrong_type(group, GroupType::Classic));
        }
        match self.groups.get(group) {
            Some(group) => Ok(group.described()),
            None if self.offsets.has_any(group) => Ok(Group::new(Arc::from(group), -1).described()),
            None => Err(self.not_of_type(group, GroupType::Classic)),
        }
    }

    /// Deletes the committed offsets of deleted topics, and removes the topics from share groups.
    pub fn topics_deleted(
        &mut self,
        context: &mut CommandContext<'_>,
        topics: &[(String, TopicId)],
    ) {
        let records = self.offsets.topics_deleted_records(topics);
        // If the write fails, the offsets are removed when they expire.
        let _ = self.write(context, &records);
        self.forget_share_topics(context, |id| topics.iter().any(|(_, gone)| *gone == id));
    }

    /// Moves the committed offsets of a topic that was hidden or undeleted to its new name.
    pub fn topic_renamed(
        &mut self,
        context: &mut CommandContext<'_>,
        id: TopicId,
        from: &str,
        to: &str,
    ) {
        let records = self.offsets.renamed_records(id, from, to, context.now_ms);
        // If the write fails, the offsets are still found under the former name.
        for batch in records.chunks(RENAMED_RECORDS_MAX) {
            if self.write(context, batch).is_err() {
                return;
            }
        }
    }

    /// Appends the records and then applies them. Nothing is applied if the append fails.
    fn write(
        &mut self,
        context: &mut CommandContext<'_>,
        records: &[GroupRecord],
    ) -> Result<(), ErrorCode> {
        if records.is_empty() {
            return Ok(());
        }
        if let Some(held) = &mut context.held {
            held.extend_from_slice(records);
            return Ok(());
        }
        context.writer.append(records)?;
        for record in records {
            self.replay(record);
        }
        Ok(())
    }

    /// Deletes offsets that are past their retention time, and groups without members or offsets.
    fn expire(&mut self, context: &mut CommandContext<'_>) {
        let topics = context.topics;
        self.forget_share_topics(context, |id| {
            topics.by_id(id).is_none() && !topics.is_hidden(id)
        });
        let with_offsets: Vec<Arc<str>> = self.offsets.groups().cloned().collect();
        for id in with_offsets {
            let group = self.groups.get(&id);
            let read = self
                .consumers
                .get(&id)
                .map(ConsumerGroup::subscribed_topics)
                .or_else(|| self.streams.get(&id).map(StreamsGroup::subscribed_topics));
            let basis = match (group, &read) {
                (Some(group), _) => group.expiry_basis(),
                (None, Some(topics)) => ExpiryBasis::CommitTimeExcept(topics),
                (None, None) => ExpiryBasis::CommitTime,
            };
            let retention_ms = context.limits.offsets_retention_ms;
            let mut records =
                self.offsets
                    .expired_records(&id, context.now_ms, retention_ms, basis);
            records.retain(|record| !self.is_pending(record));
            if !records.is_empty() && self.write(context, &records).is_ok() {
                context.events.push(GroupEvent::OffsetsExpired {
                    group: id.to_string(),
                    count: records.len(),
                });
            }
        }
        for group in self.groups.values_mut() {
            // A failed append is retried at the next expiry check.
            let _ = group.append_if_stale(context.writer);
        }
        let ids = self.consumers.keys().chain(self.streams.keys());
        let unused = ids.filter(|id| !self.has_members(id) && !self.has_offsets(id));
        let gone: Vec<GroupRecord> = unused.flat_map(|id| self.tombstones_of(id)).collect();
        let _ = self.write(context, &gone);
        let gone: Vec<GroupRecord> = self
            .groups
            .values()
            .filter(|group| group.is_unused() && !self.has_offsets(&group.id))
            .map(Group::tombstone_record)
            .collect();
        let _ = self.write(context, &gone);
    }

    /// Asserts the coordinator's invariants. Used by tests.
    pub fn check_invariants(&self) {
        for group in self.groups.values() {
            group.check_invariants();
        }
        for group in self.consumers.values() {
            group.check_invariants();
        }
        self.shares.values().for_each(ShareGroup::check_invariants);
        self.streams
            .values()
            .for_each(StreamsGroup::check_invariants);
        self.check_types();
    }
}

fn not_written(error: ErrorCode) -> Refusal {
    Refusal::new(error, "The group could not be written.")
}

fn is_group_id(group: &str) -> bool {
    (1..=NAME_MAX_BYTES).contains(&group.len())
}

/// Also accepts the empty group id, which old Kafka versions allowed. Its offsets can still be
/// committed, fetched and deleted.
fn is_old_group_id(group: &str) -> bool {
    group.is_empty() || is_group_id(group)
}

/// Returns true if every string in the request is short enough to be stored in a record.
fn fits_records(request: &JoinGroup) -> bool {
    let instance_id = request.instance_id.as_deref().unwrap_or_default();
    let protocols = request.protocols.iter().map(|(name, _)| name.as_str());
    instance_id.len() <= PREFIX_MAX_BYTES
        && request.member_id.len() <= NAME_MAX_BYTES
        && request.client.id.len() <= NAME_MAX_BYTES
        && request.protocol_type.len() <= NAME_MAX_BYTES
        && protocols
            .into_iter()
            .all(|name| name.len() <= NAME_MAX_BYTES)
}

/// Returns UNKNOWN_MEMBER_ID for each member that tries to leave a group that does not exist.
fn unknown_members(leaving: Vec<LeavingMember>) -> Vec<LeftMember> {
    let unknown = |member: LeavingMember| member.into_result(ErrorCode::UNKNOWN_MEMBER_ID);
    leaving.into_iter().map(unknown).collect()
}

/// Returns Kafka's error code for a request from a member of a group that does not exist.
fn missing_group(group: &str) -> ErrorCode {
    if !is_group_id(group) {
        ErrorCode::INVALID_GROUP_ID
    } else {
        ErrorCode::UNKNOWN_MEMBER_ID
    }
}
