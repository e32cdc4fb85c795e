//! Executes streams group commands. Each one looks up the group, plans the change, writes the
//! records, and then updates the timers.

use std::sync::Arc;

use ottla_protocol::error::ErrorCode;

use super::types::must_rejoin;
use super::{GroupCoordinator, not_written, wrong_type};
use crate::command::{
    DescribedStreamsGroup, GroupType, Refusal, StreamsHeartbeat, StreamsHeartbeatReply,
};
use crate::consumer::STATIC_LEAVE_EPOCH;
use crate::context::{
    CommandContext, GroupEvent, RebalanceCause, RemovalCause, StreamsSettings, Timing,
};
use crate::group::Group;
use crate::records::StreamsRecord;
use crate::streams::{Heartbeat, StreamsGroup, check_heartbeat};
use crate::timers::{Kind, RETRY_MS};

/// The reason for removing a member at the rebalance timeout.
const UNREVOKED: &str = "it did not give up its tasks within the rebalance timeout";

fn settings_of(context: &CommandContext<'_>, group: &str) -> StreamsSettings {
    let own = (context.configs)(group).streams;
    own.or(&context.limits.streams.defaults)
}

impl GroupCoordinator {
    pub(super) fn replay_streams(&mut self, group: &str, record: &StreamsRecord) {
        if *record == StreamsRecord::GroupEpoch(None) {
            self.streams.remove(group);
        } else if let Some(known) = self.streams.get_mut(group) {
            known.apply(record);
        } else if !record.is_tombstone() {
            self.remove_group(group);
            let mut known = StreamsGroup::new(Arc::from(group));
            known.apply(record);
            self.streams.insert(Arc::clone(&known.id), known);
        }
    }

    pub(super) fn finish_loading_streams(&mut self, now_ms: i64) {
        // The default timeout is a placeholder. The `Loaded` timer replaces it at the next tick,
        // which has the configured limits.
        let timeout_ms = Timing::default().session_timeout_ms;
        for group in self.streams.values_mut().filter(|group| !group.is_empty()) {
            group.finish_loading(&mut self.timers, now_ms, timeout_ms);
            self.timers.add(now_ms, &group.id, Kind::Loaded);
        }
    }

    /// Handles StreamsGroupHeartbeat (KIP-1071): a member joins, renews its session, reports its
    /// tasks, or leaves.
    pub fn streams_heartbeat(
        &mut self,
        context: &mut CommandContext<'_>,
        request: &StreamsHeartbeat,
    ) -> Result<StreamsHeartbeatReply, Refusal> {
        check_heartbeat(request)?;
        let id: Arc<str> = Arc::from(request.group.as_str());
        let mut records = Vec::new();
        let created;
        let group = match self.streams.get(&id) {
            Some(group) => group,
            // A link or a restore has brought only the group's offsets.
            None if request.member_epoch > 0 && self.knows(&id) && !self.has_group(&id) => {
                return Err(must_rejoin(context.limits, &id, &request.member_id));
            }
            None if request.member_epoch != 0 => {
                return Err(self.not_of_type(&id, GroupType::Streams));
            }
            None => {
                // An empty classic group gives up its id. Its offsets stay.
                let classic = self.groups.get(&id).filter(|group| group.is_empty());
                if classic.is_none() && self.has_group(&id) {
                    return Err(wrong_type(&id, GroupType::Streams));
                }
                records.extend(classic.map(Group::tombstone_record));
                created = StreamsGroup::new(Arc::clone(&id));
                &created
            }
        };
        if request.member_epoch < 0 {
            let leave = group.plan_leave(request)?;
            return self.streams_leave(context, &id, request, leave);
        }
        let heartbeat = Heartbeat {
            request,
            now_ms: context.now_ms,
            settings: &settings_of(context, &id),
            max_size: context.limits.streams.max_size,
            topics: context.topics,
        };
        let mut plan = group.plan_heartbeat(&heartbeat, &mut self.hashes)?;
        records.extend(group.named(std::mem::take(&mut plan.records)));
        self.write_converting(context, &id, &records)
            .map_err(not_written)?;
        if let Some((epoch, cause)) = plan.bumped {
            let member_id = &request.member_id;
            let reason = match cause {
                RebalanceCause::MemberJoined => format!("{member_id} joins"),
                RebalanceCause::SubscriptionChanged => format!("{member_id} changed its metadata"),
                _ => "its topics or its settings have changed".to_owned(),
            };
            context.note_rebalance(&id, cause, &format!("{reason} (epoch {epoch})"));
        }
        match self.streams.get_mut(&id) {
            Some(group) => group.finish_heartbeat(&mut self.timers, &heartbeat, &plan),
            None => Err(self.not_of_type(&id, GroupType::Streams)),
        }
    }

    fn streams_leave(
        &mut self,
        context: &mut CommandContext<'_>,
        id: &str,
        request: &StreamsHeartbeat,
        records: Vec<StreamsRecord>,
    ) -> Result<StreamsHeartbeatReply, Refusal> {
        let member_id = &request.member_id;
        self.write_streams(context, id, records)
            .map_err(not_written)?;
        if request.member_epoch != STATIC_LEAVE_EPOCH {
            let reason = format!("{member_id} leaves");
            context.note_rebalance(id, RebalanceCause::MemberLeft, &reason);
        }
        if let Some(group) = self.streams.get_mut(id)
            && request.shutdown_application
        {
            group.request_shutdown(member_id);
        }
        Ok(StreamsHeartbeatReply {
            member_epoch: request.member_epoch,
            ..StreamsHeartbeatReply::default()
        })
    }

    fn write_streams(
        &mut self,
        context: &mut CommandContext<'_>,
        id: &str,
        records: Vec<StreamsRecord>,
    ) -> Result<(), ErrorCode> {
        let records = self.streams.get(id).map(|group| group.named(records));
        self.write(context, &records.unwrap_or_default())
    }

    pub(super) fn streams_timer_fired(
        &mut self,
        context: &mut CommandContext<'_>,
        id: &Arc<str>,
        at_ms: i64,
        kind: Kind,
    ) {
        let now_ms = context.now_ms;
        let Some(group) = self.streams.get_mut(id) else {
            return;
        };
        if kind == Kind::Loaded {
            let timeout_ms = settings_of(context, id).timing.session_timeout_ms;
            return group.finish_loading(&mut self.timers, now_ms, timeout_ms);
        }
        let Some((member_id, cause)) = group.overdue(&mut self.timers, at_ms, now_ms, &kind) else {
            return;
        };
        let records = group.plan_removal(member_id);
        if self.write_streams(context, id, records).is_err() {
            let retry_ms = now_ms.saturating_add(RETRY_MS);
            match self.streams.get_mut(id) {
                Some(group) if cause == RemovalCause::Session => {
                    group.renew_session(&mut self.timers, member_id, retry_ms);
                }
                _ => self.timers.add(retry_ms, id, kind),
            }
            return;
        }
        let reason = match cause {
            RemovalCause::Rebalance => UNREVOKED,
            _ => cause.reason(),
        };
        let why = format!("{member_id} is removed: {reason}");
        context.note_rebalance(id, RebalanceCause::MemberRemoved, &why);
        context.events.push(GroupEvent::MemberExpired {
            group: id.to_string(),
            member: member_id.to_owned(),
            cause,
            reason,
        });
    }

    /// Describes a streams group. Fails with GROUP_ID_NOT_FOUND (69) if the group is unknown or has
    /// another type.
    pub fn describe_streams(&self, group: &str) -> Result<DescribedStreamsGroup, Refusal> {
        let known = self.streams.get(group).map(StreamsGroup::described);
        known.ok_or_else(|| self.not_of_type(group, GroupType::Streams))
    }
}
