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
    /// Starts the members' sessions after a consumer group has been loaded.
    Loaded,
    /// The session timeout of a consumer group's member.
    MemberSession(String),
    /// The deadline for a consumer group's member to revoke partitions.
    MemberRebalance(String),
    /// The deadline for a classic member of a consumer group to rejoin.
    MemberJoin(String),
    /// The deadline for a classic member of a consumer group to send SyncGroup.
    MemberSync(String),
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
