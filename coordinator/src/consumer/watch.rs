//! The timers of a consumer group's members. They are not persisted: a coordinator that loads the
//! group restarts all of them.

use std::sync::Arc;

use super::ConsumerGroup;
use super::member::MemberState;
use crate::context::RemovalCause;
use crate::timers::{Kind, RETRY_MS, SessionTimer, Timers};

/// The deadlines of one member. Postponing a deadline does not move its timer: the deadline is
/// checked when the original timer fires.
#[derive(Clone, Debug, Default)]
pub(super) struct Watch {
    session: SessionTimer,
    /// The deadline for revoking partitions, and the member epoch that it applies to.
    rebalance: Option<(i64, i32)>,
    /// The deadline for a classic member to rejoin.
    join_ms: Option<i64>,
    /// The deadline for a classic member to send SyncGroup.
    sync_ms: Option<i64>,
}

impl Watch {
    pub(super) fn is_watching(&self) -> bool {
        self.session.is_armed()
    }
}

/// The reason for removing a member of the consumer protocol at the rebalance timeout.
const UNREVOKED: &str = "it did not revoke its partitions within the rebalance timeout";

impl ConsumerGroup {
    /// Extends the member's session until `until_ms`.
    pub(crate) fn renew_session(&mut self, timers: &mut Timers, member_id: &str, until_ms: i64) {
        let Some((id, _)) = self.members.get_key_value(member_id) else {
            return;
        };
        let session = &mut self.watches.entry(Arc::clone(id)).or_default().session;
        session.renew(timers, &self.id, member_id, until_ms);
    }

    /// Called after a member's assignment has changed. Starts the rebalance timeout if the member
    /// must revoke partitions. Classic members use the join and sync timers instead.
    pub(super) fn watch_revocation(&mut self, timers: &mut Timers, member_id: &str, now_ms: i64) {
        let Some(member) = self.members.get(member_id) else {
            return;
        };
        if member.classic.is_some() {
            return;
        }
        let watch = self.watches.entry(Arc::clone(&member.id)).or_default();
        watch.rebalance = None;
        if member.state == MemberState::Unrevoked {
            let at_ms = now_ms.saturating_add(i64::from(member.rebalance_timeout_ms.max(0)));
            watch.rebalance = Some((at_ms, member.epoch));
            timers.add(at_ms, &self.id, Kind::MemberRebalance(member_id.to_owned()));
        }
    }

    /// Starts the join timer of a classic member that was asked to rejoin.
    pub(super) fn expect_join(&mut self, timers: &mut Timers, member_id: &str, now_ms: i64) {
        let Some(member) = self.members.get(member_id) else {
            return;
        };
        let watch = self.watches.entry(Arc::clone(&member.id)).or_default();
        if watch.join_ms.is_none() {
            let at_ms = now_ms.saturating_add(i64::from(member.rebalance_timeout_ms.max(0)));
            watch.join_ms = Some(at_ms);
            timers.add(at_ms, &self.id, Kind::MemberJoin(member_id.to_owned()));
        }
    }

    /// Starts the sync timer of a classic member that has joined.
    pub(super) fn expect_sync(
        &mut self,
        timers: &mut Timers,
        member_id: &str,
        now_ms: i64,
        timeout_ms: i32,
    ) {
        let Some((id, _)) = self.members.get_key_value(member_id) else {
            return;
        };
        let watch = self.watches.entry(Arc::clone(id)).or_default();
        watch.join_ms = None;
        let at_ms = now_ms.saturating_add(i64::from(timeout_ms.max(0)));
        watch.sync_ms = Some(at_ms);
        timers.add(at_ms, &self.id, Kind::MemberSync(member_id.to_owned()));
    }

    /// Cancels the join and sync timers of a member that uses the consumer protocol.
    pub(super) fn forget_classic(&mut self, member_id: &str) {
        if let Some(watch) = self.watches.get_mut(member_id) {
            watch.join_ms = None;
            watch.sync_ms = None;
        }
    }

    pub(super) fn synced(&mut self, member_id: &str) {
        if let Some(watch) = self.watches.get_mut(member_id) {
            watch.sync_ms = None;
        }
    }

    /// Handles a fired timer. Returns the member to remove and the reason, or `None` if its
    /// deadline has not passed.
    pub(crate) fn overdue(
        &mut self,
        timers: &mut Timers,
        at_ms: i64,
        now_ms: i64,
        kind: &Kind,
    ) -> Option<(String, &'static str)> {
        let due = |deadline: Option<i64>| deadline.is_some_and(|deadline| deadline <= now_ms);
        let (member_id, reason) = match kind {
            Kind::MemberSession(member_id) => {
                let session = &mut self.watches.get_mut(member_id.as_str())?.session;
                if !session.has_expired(timers, &self.id, member_id, at_ms, now_ms) {
                    return None;
                }
                (member_id, RemovalCause::Session.reason())
            }
            Kind::MemberRebalance(member_id) => {
                let (deadline, epoch) = self.watches.get(member_id.as_str())?.rebalance?;
                if !due(Some(deadline)) || self.members.get(member_id.as_str())?.epoch != epoch {
                    return None;
                }
                (member_id, UNREVOKED)
            }
            Kind::MemberJoin(member_id) => {
                let deadline = self.watches.get(member_id.as_str())?.join_ms;
                due(deadline).then_some((member_id, RemovalCause::Rebalance.reason()))?
            }
            Kind::MemberSync(member_id) => {
                let deadline = self.watches.get(member_id.as_str())?.sync_ms;
                due(deadline).then_some((member_id, RemovalCause::Sync.reason()))?
            }
            _ => return None,
        };
        Some((member_id.clone(), reason))
    }

    /// Schedules a retry after the removal of a member has failed.
    pub(crate) fn try_again(&mut self, timers: &mut Timers, now_ms: i64, kind: Kind) {
        let at_ms = now_ms.saturating_add(RETRY_MS);
        if let Kind::MemberSession(member_id) = &kind {
            self.renew_session(timers, member_id, at_ms);
        } else {
            timers.add(at_ms, &self.id, kind);
        }
    }

    /// Starts the sessions of classic members that have none yet because their group was just
    /// upgraded.
    pub(crate) fn watch_classic(&mut self, timers: &mut Timers, now_ms: i64) {
        let unwatched = self.members.values().filter_map(|member| {
            let classic = member.classic.as_ref()?;
            let is_watched = self.watches.get(&member.id).is_some_and(Watch::is_watching);
            let until_ms = now_ms.saturating_add(i64::from(classic.session_timeout_ms));
            (!is_watched).then(|| (Arc::clone(&member.id), until_ms))
        });
        let unwatched: Vec<(Arc<str>, i64)> = unwatched.collect();
        for (id, until_ms) in unwatched {
            self.renew_session(timers, &id, until_ms);
        }
    }

    /// Called after the log has been replayed. Starts a new session for every member, and rebuilds
    /// the index so that it does not depend on the order of the records.
    pub(crate) fn finish_loading(
        &mut self,
        timers: &mut Timers,
        now_ms: i64,
        session_timeout_ms: i32,
    ) {
        self.rebuild_index();
        let ids: Vec<Arc<str>> = self.members.keys().cloned().collect();
        for id in ids {
            let until_ms = now_ms.saturating_add(i64::from(session_timeout_ms));
            self.renew_session(timers, &id, until_ms);
            self.watch_revocation(timers, &id, now_ms);
        }
    }
}
