//! Decides every removal of records: which guards a removal waits for, and what a disk that is low
//! on space changes. The module is pure, and `docs/reference/deletion.md` is generated from it.
//!
//! Only [`decide`] constructs a [`Permit`], and a partition needs one to advance a log start
//! offset, to compact and to be purged. A removal that takes effect later than it was decided is
//! decided again at that time. Which records have expired is for the caller to say.

use std::ops::Range;

use ottla_protocol::types::Offset;

use crate::log_dirs::DiskSpace;

/// The offsets of a removal that wants as much as it can get.
pub const ALL_OFFSETS: Range<Offset> = Offset::ZERO..Offset(i64::MAX);

/// Why records are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The leader's segments have exceeded `retention.ms` or `retention.bytes`.
    Retention,
    FollowerRetention,
    Compaction,
    /// A checkpoint of the share coordinator has replaced the records before it.
    ShareState,
    /// The source of a link has removed the records, by retention or by DeleteRecords. A link
    /// cannot tell which.
    Link,
    /// The source of a link has also removed records that the link had not copied. The log start
    /// offset passes the gap at once, so that the archive and the table name what they lack.
    LinkGap,
    /// A restore skips the offsets before its first record.
    Restore,
    /// The tier's objects have exceeded `retention.ms` or `retention.bytes`.
    TierRetention,
    /// A replica gives up local segments, whose records are then read from the tier.
    TierRelease,
    /// Tiering was turned off with `remote.log.delete.on.disable`, so a replica's log starts at its
    /// first local record.
    TierDeletion,
    /// A replica applies a removal that a leader has already made, with a permit of its own.
    Replication,
    DeleteRecords,
    /// A broker asks the controller to purge a topic that was kept for an undelete.
    Purge,
    /// The metadata no longer has the topic.
    DeleteTopic,
}

impl Reason {
    pub const ALL: [Reason; 14] = [
        Reason::Retention,
        Reason::FollowerRetention,
        Reason::Compaction,
        Reason::ShareState,
        Reason::Link,
        Reason::LinkGap,
        Reason::Restore,
        Reason::TierRetention,
        Reason::TierRelease,
        Reason::TierDeletion,
        Reason::Replication,
        Reason::DeleteRecords,
        Reason::Purge,
        Reason::DeleteTopic,
    ];
}

/// Something that still needs records. The first two are the holds. Each is described at its field
/// of [`Guards`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    Archive,
    Table,
    StateWindow,
    Tombstones,
    Tier,
    LocalRetention,
    Restore,
    Follower,
    Undelete,
}

impl Guard {
    pub const ALL: [Guard; 9] = [
        Guard::Archive,
        Guard::Table,
        Guard::StateWindow,
        Guard::Tombstones,
        Guard::Tier,
        Guard::LocalRetention,
        Guard::Restore,
        Guard::Follower,
        Guard::Undelete,
    ];
}

/// The first offset that each guard protects, or `None` if the log does not have that guard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Guards {
    /// No backup is known to have the records.
    pub archive: Option<Offset>,
    /// The topic's table is not known to have the records.
    pub table: Option<Offset>,
    /// A state within `ottla.state.window.ms` may need the records.
    pub state_window: Option<Offset>,
    /// A tombstone may hide a value in another partition.
    pub tombstones: Option<Offset>,
    /// The log is tiered, and the tier lacks the records.
    pub tier: Option<Offset>,
    /// The records are within `local.retention.ms` and `local.retention.bytes`.
    pub local_retention: Option<Offset>,
    /// A restore is still writing the log.
    pub restore: Option<Offset>,
    /// A follower that is catching up lacks the records. It must see every tombstone and
    /// transaction marker for the records that it has.
    pub follower: Option<Offset>,
    /// The topic was deleted, and its time for an undelete is not over.
    pub undelete: Option<Offset>,
    /// Whether the log's disk is low on space.
    pub is_low: bool,
    /// Whether the log is that of the schema registry.
    pub is_registry: bool,
}

impl Guards {
    fn first_offset(&self, guard: Guard) -> Option<Offset> {
        match guard {
            Guard::Archive => self.archive,
            Guard::Table => self.table,
            Guard::StateWindow => self.state_window,
            Guard::Tombstones => self.tombstones,
            Guard::Tier => self.tier,
            Guard::LocalRetention => self.local_retention,
            Guard::Restore => self.restore,
            Guard::Follower => self.follower,
            Guard::Undelete => self.undelete,
        }
    }

    /// Whether producers take priority over the guard, in the removals that allow it.
    fn yields(&self, guard: Guard) -> bool {
        let is_exempt = match guard {
            // A tiered log gets space by releasing segments, which loses nothing.
            Guard::Archive | Guard::Table => self.tier.is_some(),
            // Without its topic, the registry would issue schema ids again.
            Guard::Undelete => self.is_registry || self.tier.is_some(),
            _ => false,
        };
        self.is_low && !is_exempt
    }
}

/// What a removal does about a guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The removal stops at the first offset that the guard protects.
    Waits,
    /// The removal goes on, but what the guard needs stays available: the files of expired
    /// segments, the tombstones, or the records in the tier.
    Keeps,
    Overrides,
}

fn rule(reason: Reason, guard: Guard, yields: bool) -> Rule {
    use Guard::{Archive, Follower, LocalRetention, StateWindow, Table, Tier, Tombstones};
    use Reason::{Compaction, FollowerRetention, Link, Retention, TierRelease, TierRetention};
    use Rule::{Keeps, Overrides, Waits};

    let unless_low = |rule| if yields { Overrides } else { rule };
    match (guard, reason) {
        (Archive | Table, Retention | FollowerRetention | Compaction) => unless_low(Waits),
        (Archive | Table, Reason::ShareState | Link) => unless_low(Waits),
        (Archive | Table, TierRetention) => Waits,
        (StateWindow, Retention | Link) => unless_low(Keeps),
        // Only the leader determines when records leave the topic's state.
        (StateWindow, FollowerRetention) => unless_low(Waits),
        (StateWindow, Reason::Replication) => Keeps,
        (StateWindow | Follower, Compaction) => Waits,
        (Tombstones, Retention | FollowerRetention) => unless_low(Waits),
        (Tombstones, Compaction) => Keeps,
        (Tier, Retention | FollowerRetention | TierRetention | TierRelease) => Waits,
        (LocalRetention, TierRelease) => unless_low(Waits),
        (Archive | Table | StateWindow | Guard::Restore, TierRelease) => Keeps,
        (Guard::Restore, Retention | FollowerRetention | Compaction | TierRetention) => Waits,
        (Guard::Undelete, Reason::Purge) => unless_low(Waits),
        _ => Overrides,
    }
}

/// Whether removed files are deleted without waiting for `file.delete.delay.ms`. Readers keep
/// access to the files that they have open.
pub fn skips_file_delay(space: DiskSpace) -> bool {
    space != DiskSpace::Ok
}

/// Returns the permit for the longest prefix of `wanted` that may be removed. The offsets below
/// `wanted.start` are gone already, so no guard protects them.
pub fn decide(reason: Reason, wanted: Range<Offset>, guards: Guards) -> Permit {
    let mut permit = Permit {
        reason,
        offsets: wanted,
        guards,
    };
    for guard in Guard::ALL {
        if let (Rule::Waits, Some(first)) = (permit.rule(guard), guards.first_offset(guard)) {
            permit.offsets.end = permit.offsets.end.min(first.max(permit.offsets.start));
        }
    }
    permit
}

/// The permission to remove the records below an offset.
#[derive(Debug)]
pub struct Permit {
    reason: Reason,
    offsets: Range<Offset>,
    guards: Guards,
}

impl Permit {
    pub fn reason(&self) -> Reason {
        self.reason
    }

    /// Returns the first offset that must stay.
    pub fn end(&self) -> Offset {
        self.offsets.end
    }

    /// Whether the permit covers only offsets that are gone already.
    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    /// Returns the guards as they were at the decision.
    pub(crate) fn guards(&self) -> &Guards {
        &self.guards
    }

    pub fn rule(&self, guard: Guard) -> Rule {
        rule(self.reason, guard, self.guards.yields(guard))
    }

    /// Whether the removal takes records that the guard needs.
    pub fn overrides(&self, guard: Guard) -> bool {
        let first = self.guards.first_offset(guard);
        self.rule(guard) == Rule::Overrides
            && first.is_some_and(|first| first.max(self.offsets.start) < self.offsets.end)
    }

    /// Whether the removal overrides the guard only because the disk is low on space.
    pub fn overrides_for_space(&self, guard: Guard) -> bool {
        self.overrides(guard) && rule(self.reason, guard, false) != Rule::Overrides
    }

    pub fn overridden(&self) -> Vec<Guard> {
        Vec::from_iter(Guard::ALL.into_iter().filter(|it| self.overrides(*it)))
    }
}

#[cfg(test)]
mod tests;
