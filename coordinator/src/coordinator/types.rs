//! Says which type of group an id belongs to, and refuses commands that are meant for another type.

use std::collections::BTreeSet;

use ottla_protocol::error::ErrorCode;

use super::GroupCoordinator;
use crate::command::{GroupType, Refusal};
use crate::context::GroupLimits;
use crate::records::GroupRecord;

/// Returns the error for a command that expects a group of the type `expected`.
pub(super) fn wrong_type(group: &str, expected: GroupType) -> Refusal {
    let message = format!("Group {group} is not a {} group.", expected.name());
    Refusal::new(ErrorCode::GROUP_ID_NOT_FOUND, message)
}

/// Returns the error for a member that has joined its group in another cluster, such as the source
/// of a link. Kafka answers GROUP_ID_NOT_FOUND, which ends the client. This error makes it rejoin.
pub(super) fn must_rejoin(limits: &GroupLimits, group: &str, member: &str) -> Refusal {
    if limits.is_strict {
        let message = format!("Group {group} not found.");
        return Refusal::new(ErrorCode::GROUP_ID_NOT_FOUND, message);
    }
    let message = format!("Member {member} is not a member of group {group}.");
    Refusal::new(ErrorCode::UNKNOWN_MEMBER_ID, message)
}

impl GroupCoordinator {
    /// Returns the group's type, or `None` if the id is unknown or has only committed offsets.
    pub fn type_of(&self, group: &str) -> Option<GroupType> {
        if self.groups.contains_key(group) {
            Some(GroupType::Classic)
        } else if self.consumers.contains_key(group) {
            Some(GroupType::Consumer)
        } else if self.shares.contains_key(group) {
            Some(GroupType::Share)
        } else if self.streams.contains_key(group) {
            Some(GroupType::Streams)
        } else {
            None
        }
    }

    /// Returns the number of groups that have a type.
    pub(super) fn typed_count(&self) -> usize {
        self.groups.len() + self.consumers.len() + self.shares.len() + self.streams.len()
    }

    /// Drops the group of any type from memory. The latest record determines a group's type.
    pub(super) fn remove_group(&mut self, group: &str) {
        self.groups.remove(group);
        self.consumers.remove(group);
        self.shares.remove(group);
        self.streams.remove(group);
    }

    /// Asserts that no group has two types.
    pub(super) fn check_types(&self) {
        let ids = self.groups.keys().chain(self.consumers.keys());
        let ids = BTreeSet::from_iter(ids.chain(self.shares.keys()).chain(self.streams.keys()));
        assert_eq!(ids.len(), self.typed_count(), "a group has two types");
    }

    pub(super) fn has_group(&self, group: &str) -> bool {
        self.type_of(group).is_some()
    }

    pub(super) fn knows(&self, group: &str) -> bool {
        self.has_group(group) || self.offsets.has_any(group)
    }

    /// Returns true if the group has members, of whatever type it is.
    pub(super) fn has_members(&self, group: &str) -> bool {
        self.groups.get(group).is_some_and(|it| !it.is_empty())
            || self.consumers.get(group).is_some_and(|it| !it.is_empty())
            || self.shares.get(group).is_some_and(|it| !it.is_empty())
            || self.streams.get(group).is_some_and(|it| !it.is_empty())
    }

    /// Returns the tombstones for an empty consumer group or streams group.
    pub(super) fn tombstones_of(&self, group: &str) -> Vec<GroupRecord> {
        match (self.consumers.get(group), self.streams.get(group)) {
            (Some(group), _) => group.named(group.tombstone_records()),
            (_, Some(group)) => group.tombstone_records(),
            _ => Vec::new(),
        }
    }

    /// Returns the error for an id that has no group of the type `expected`.
    pub(super) fn not_of_type(&self, group: &str, expected: GroupType) -> Refusal {
        if self.knows(group) {
            return wrong_type(group, expected);
        }
        let message = format!("Group {group} not found.");
        Refusal::new(ErrorCode::GROUP_ID_NOT_FOUND, message)
    }

    /// Refuses to commit or delete offsets for a share group, which has none.
    pub(super) fn check_may_have_offsets(&self, group: &str) -> Result<(), ErrorCode> {
        if self.shares.contains_key(group) {
            return Err(ErrorCode::GROUP_ID_NOT_FOUND);
        }
        Ok(())
    }
}
