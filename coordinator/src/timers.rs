//! The timers of a coordinator, sorted by time. A timer is not removed when its deadline moves:
//! when it fires, its owner checks whether it is still relevant. A heartbeat therefore needs no
//! lookup here.

use std::collections::BTreeSet;
use std::sync::Arc;

/// The type of a timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The initial delay or the rebalance timeout of the group.
    Join,
    /// The deadline for the members of a generation to send SyncGroup.
    Sync,
    /// The session timeout of a classic group's member.
    Session(String),
    /// The expiry of a pending member id that has not been used.
    Pending(String),
    /// Starts the members' sessions after a group has been loaded.
    Loaded,
    /// The session timeout of a member of any other group type.
    MemberSession(String),
    /// The deadline for a member to revoke partitions or tasks.
    MemberRebalance(String),
    /// The deadline for a classic member of a consumer group to rejoin.
    MemberJoin(String),
    /// The deadline for a classic member of a consumer group to send SyncGroup.
    MemberSync(String),
}

/// The delay before a failed removal of a member is retried.
pub(crate) const RETRY_MS: i64 = 500;

/// The session deadline of one member, and its [`Kind::MemberSession`] timer.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionTimer {
    until_ms: i64,
    armed_ms: Option<i64>,
}

impl SessionTimer {
    pub(crate) fn is_armed(&self) -> bool {
        self.armed_ms.is_some()
    }

    /// Moves the end of the session to `until_ms`.
    pub(crate) fn renew(
        &mut self,
        timers: &mut Timers,
        group: &Arc<str>,
        member_id: &str,
        until_ms: i64,
    ) {
        self.until_ms = until_ms;
        if self.armed_ms.is_none_or(|armed_ms| until_ms < armed_ms) {
            self.armed_ms = Some(until_ms);
            timers.add(until_ms, group, Kind::MemberSession(member_id.to_owned()));
        }
    }

    /// Handles the timer that was set for `at_ms`. Sets a new one if the session was renewed.
    pub(crate) fn has_expired(
        &mut self,
        timers: &mut Timers,
        group: &Arc<str>,
        member_id: &str,
        at_ms: i64,
        now_ms: i64,
    ) -> bool {
        if self.armed_ms != Some(at_ms) {
            return false;
        }
        self.armed_ms = None;
        if self.until_ms > now_ms {
            self.renew(timers, group, member_id, self.until_ms);
        }
        !self.is_armed()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Timers {
    set: BTreeSet<(i64, Arc<str>, Kind)>,
}

impl Timers {
    pub(crate) fn add(&mut self, at_ms: i64, group: &Arc<str>, kind: Kind) {
        self.set.insert((at_ms, Arc::clone(group), kind));
    }

    pub(crate) fn next_ms(&self) -> Option<i64> {
        self.set.first().map(|(at_ms, _, _)| *at_ms)
    }

    /// Removes and returns the earliest timer, if it is due.
    pub(crate) fn pop_due(&mut self, now_ms: i64) -> Option<(i64, Arc<str>, Kind)> {
        if self.next_ms()? > now_ms {
            return None;
        }
        self.set.pop_first()
    }
}
