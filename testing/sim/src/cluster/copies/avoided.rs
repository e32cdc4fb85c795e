//! What no run does, and why. When a reason no longer holds, remove its rule from [`restrict`], or
//! add the action to the operator.
//!
//! The product has known defects in these cases:
//!
//! - The last records of a purged topic may be missed without a report. Here only the final cleanup
//!   purges.
//! - So may the first records of a mirror whose link is deleted before its first backup. Here only
//!   the final cleanup deletes a link that has copied records.
//!
//! The oracle could not tell which records are due in these cases:
//!
//! - Clocks jump by an hour, which moves retention and the times of backups.
//! - An unclean election loses a transaction marker. Here a topic that allows such elections has no
//!   transactions, and none is open during a recovery of the quorum.
//! - The operator's commands are lost in a recovery of the quorum. Here they end before it.
//! - The archive and the table of a topic that a failback has truncated or replaced need not have
//!   its earlier records here.
//! - A mishap meets other faults or a link. Here it follows the audit of a single cluster.
//! - The cases of [`restrict`].
//!
//! The simulator cannot run these:
//!
//! - A state query reads the archive, which would block the simulator's own thread. Here the
//!   brokers answer state queries as if they had no archive.
//! - The brokers look for a tombstone's key in other partitions. Here a key stays in its partition.
//! - Tables have schemas or a catalog, or brokers run below feature level 2.
//!
//! The operator has no action that moves an archive, or starts a clone while its original is down.

use super::mishaps::Mishap;
use super::scenario::Scenario;

/// Removes the features that a run must not combine with its others.
pub(super) fn restrict(scenario: &mut Scenario) {
    // A request that arrives late would change a topic that has another role by then.
    if scenario.failover.is_some() {
        scenario.has_deletions = false;
        scenario.pauses_tables = false;
        // A planned failover holds the producers too.
        if let Some(overthrow) = &mut scenario.overthrow {
            overthrow.follows_trim = false;
        }
    }
    // The table of a restored topic begins with the records that its log still has.
    if matches!(scenario.mishap, Some(Mishap::LostDisks { .. })) {
        for topic in &mut scenario.topics {
            topic.table = None;
        }
    }
    // A low disk purges a deleted topic.
    if scenario.has_deletions {
        scenario.has_low_disks = false;
    }
    // The only disk that has a record could be lost without an election.
    if scenario.overthrow.is_some() {
        scenario.loses_disks = false;
    }
}
