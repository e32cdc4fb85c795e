//! The members of a streams group: their records, how a request is matched to a member, their
//! timers, and their removal.

use ottla_protocol::error::ErrorCode;

use super::StreamsGroup;
use crate::command::{ByTask, Refusal, StreamsHeartbeat, StreamsMemberMetadata, Tasks};
use crate::consumer::STATIC_LEAVE_EPOCH;
use crate::context::RemovalCause;
use crate::records::{CurrentTasks, StreamsEpochValue, StreamsRecord, TargetEpochValue, TaskState};
use crate::timers::{Kind, SessionTimer, Timers};

#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) metadata: StreamsMemberMetadata,
    pub(super) current: CurrentTasks,
    pub(super) task_offsets: ByTask<i64>,
    pub(super) task_end_offsets: ByTask<i64>,
    pub(super) session: SessionTimer,
    /// The deadline for giving up tasks, while the member has any to give up.
    revocation_deadline_ms: Option<i64>,
}

impl Member {
    /// Returns a member with this durable state and no timers.
    pub(super) fn draft(metadata: StreamsMemberMetadata, current: CurrentTasks) -> Member {
        Member {
            metadata,
            current,
            ..Member::default()
        }
    }

    pub(super) fn is_reconciled_to(&self, target_epoch: i32) -> bool {
        self.current.state == TaskState::Stable && self.current.epoch == target_epoch
    }

    pub(super) fn record(&self, id: &str) -> StreamsRecord {
        StreamsRecord::Member {
            member_id: id.to_owned(),
            value: Some(Box::new(self.metadata.clone())),
        }
    }

    pub(super) fn current_record(&self, id: &str) -> StreamsRecord {
        StreamsRecord::Current {
            member_id: id.to_owned(),
            value: Some(Box::new(self.current.clone())),
        }
    }

    /// Accepts the previous epoch too if the member has only tasks that are assigned to it: it has
    /// merely missed the last response.
    fn check_epoch(&self, request: &StreamsHeartbeat) -> Result<(), Refusal> {
        let sent = request.member_epoch;
        let current = &self.current;
        let missed_response = || {
            let owned = request.owned.as_ref();
            sent < current.epoch
                && sent == current.previous_epoch
                && owned.is_some_and(|owned| owned.is_subset(&current.assigned))
        };
        if sent <= 0 || sent == current.epoch || missed_response() {
            return Ok(());
        }
        let side = if sent > current.epoch {
            "greater"
        } else {
            "smaller"
        };
        let message = format!(
            "The streams group member has a {side} member epoch ({sent}) than the one known by the \
             group coordinator ({}). The member must abandon all its partitions and rejoin.",
            current.epoch
        );
        Err(Refusal::new(ErrorCode::FENCED_MEMBER_EPOCH, message))
    }
}

pub(super) fn target_record(member_id: &str, target: &Tasks) -> StreamsRecord {
    StreamsRecord::Target {
        member_id: member_id.to_owned(),
        value: Some(target.clone()),
    }
}

/// Returns tombstones for all records of a member.
pub(super) fn tombstones(id: &str) -> [StreamsRecord; 3] {
    [
        StreamsRecord::Current {
            member_id: id.to_owned(),
            value: None,
        },
        StreamsRecord::Target {
            member_id: id.to_owned(),
            value: None,
        },
        StreamsRecord::Member {
            member_id: id.to_owned(),
            value: None,
        },
    ]
}

impl StreamsGroup {
    /// Returns the member that sent the request and its id, or `None` for a new member. A static
    /// member that returns is found under its former id.
    pub(super) fn sender(
        &self,
        request: &StreamsHeartbeat,
    ) -> Result<Option<(&String, &Member)>, Refusal> {
        let id = &request.member_id;
        let is_joining = request.member_epoch == 0;
        let by_id = self.members.get_key_value(id);
        let is_instance =
            |(_, member): &(&String, &Member)| member.metadata.instance_id == request.instance_id;
        let found = match (&request.instance_id, by_id.filter(is_instance)) {
            (None, _) => by_id,
            (Some(_), Some(same)) => Some(same),
            (Some(instance), None) => match self.members.iter().find(is_instance) {
                None => by_id.filter(|_| is_joining),
                Some((holder, member)) => {
                    let error = if !is_joining || by_id.is_some() {
                        ErrorCode::FENCED_INSTANCE_ID
                    } else if member.current.epoch != STATIC_LEAVE_EPOCH {
                        ErrorCode::UNRELEASED_INSTANCE_ID
                    } else {
                        return Ok(Some((holder, member)));
                    };
                    let message = format!("Instance id {instance} belongs to member {holder}.");
                    return Err(Refusal::new(error, message));
                }
            },
        };
        match found {
            Some((_, member)) => member.check_epoch(request)?,
            None if is_joining => {}
            None => return Err(self.not_a_member(id)),
        }
        Ok(found)
    }

    pub(super) fn not_a_member(&self, id: &str) -> Refusal {
        let message = format!("Member {id} is not a member of group {}.", self.id);
        Refusal::new(ErrorCode::UNKNOWN_MEMBER_ID, message)
    }

    /// Returns the records for a heartbeat with epoch -1 or -2. A static member that leaves
    /// temporarily keeps its tasks until it returns or its session expires.
    pub(crate) fn plan_leave(
        &self,
        request: &StreamsHeartbeat,
    ) -> Result<Vec<StreamsRecord>, Refusal> {
        let sender = self.sender(request)?;
        let (id, member) = sender.ok_or_else(|| self.not_a_member(&request.member_id))?;
        if request.member_epoch != STATIC_LEAVE_EPOCH {
            return Ok(self.plan_removal(id));
        }
        let mut current = CurrentTasks {
            epoch: STATIC_LEAVE_EPOCH,
            revoking: Tasks::default(),
            assigned_at: ByTask::new(),
            ..member.current.clone()
        };
        // The member that returns counts as having had these tasks since epoch 0.
        for (id, partitions) in current.assigned.active.by_subtopology() {
            let epochs = partitions.iter().map(|partition| (*partition, 0));
            current.assigned_at.insert(id.to_owned(), epochs.collect());
        }
        Ok(vec![StreamsRecord::Current {
            member_id: id.clone(),
            value: Some(Box::new(current)),
        }])
    }

    /// Returns the records that remove a member and start a new group epoch.
    pub(crate) fn plan_removal(&self, id: &str) -> Vec<StreamsRecord> {
        let mut records = Vec::from(tombstones(id));
        let epoch = self.epoch.epoch.saturating_add(1);
        records.push(StreamsRecord::GroupEpoch(Some(StreamsEpochValue {
            epoch,
            ..self.epoch.clone()
        })));
        if self.members.len() == 1 {
            // The target assignment of an empty group is up to date. The timestamp is 0 so that the
            // next member does not wait for the assignment interval.
            let timestamp_ms = 0;
            let target = TargetEpochValue {
                epoch,
                timestamp_ms,
            };
            records.push(StreamsRecord::TargetEpoch(Some(target)));
        }
        records
    }

    /// Makes every member fetch the endpoint information with its next heartbeat.
    pub(super) fn endpoints_changed(&mut self) {
        self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1);
    }

    /// Notes the first request to shut the application down, for as long as it has members.
    pub(crate) fn request_shutdown(&mut self, id: &str) {
        if !self.is_empty() {
            self.shutdown_by.get_or_insert_with(|| id.to_owned());
        }
    }

    /// Extends the member's session until `until_ms`.
    pub(crate) fn renew_session(&mut self, timers: &mut Timers, id: &str, until_ms: i64) {
        if let Some(member) = self.members.get_mut(id) {
            member.session.renew(timers, &self.id, id, until_ms);
        }
    }

    /// Called after a member's tasks have changed. Starts the rebalance timeout if the member must
    /// give up tasks.
    pub(super) fn watch_revocation(&mut self, timers: &mut Timers, id: &str, now_ms: i64) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        member.revocation_deadline_ms = None;
        if !member.current.revoking.is_empty() {
            let timeout_ms = member.metadata.rebalance_timeout_ms.max(0);
            let at_ms = now_ms.saturating_add(i64::from(timeout_ms));
            member.revocation_deadline_ms = Some(at_ms);
            timers.add(at_ms, &self.id, Kind::MemberRebalance(id.to_owned()));
        }
    }

    /// Called after the log has been replayed. Starts the timers of every member.
    pub(crate) fn finish_loading(&mut self, timers: &mut Timers, now_ms: i64, timeout_ms: i32) {
        for id in Vec::from_iter(self.members.keys().cloned()) {
            self.renew_session(timers, &id, now_ms.saturating_add(i64::from(timeout_ms)));
            self.watch_revocation(timers, &id, now_ms);
        }
    }

    /// Handles a fired timer. Returns the member to remove, or `None` if its deadline has moved.
    pub(crate) fn overdue<'k>(
        &mut self,
        timers: &mut Timers,
        at_ms: i64,
        now_ms: i64,
        kind: &'k Kind,
    ) -> Option<(&'k str, RemovalCause)> {
        match kind {
            Kind::MemberSession(id) => {
                let session = &mut self.members.get_mut(id)?.session;
                let has_expired = session.has_expired(timers, &self.id, id, at_ms, now_ms);
                has_expired.then_some((id, RemovalCause::Session))
            }
            Kind::MemberRebalance(id) => {
                let member = self.members.get(id)?;
                let is_due = member.revocation_deadline_ms? <= now_ms;
                let is_late = is_due && !member.current.revoking.is_empty();
                is_late.then_some((id, RemovalCause::Rebalance))
            }
            _ => None,
        }
    }
}
