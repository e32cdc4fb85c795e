//! Subscription changes of a member, and the records and group epoch bump that result from them.

use std::collections::BTreeSet;

use super::member::Member;
use super::regex::compile;
use super::{ConsumerGroup, GroupContext};
use crate::command::Refusal;
use crate::records::ConsumerRecord;

/// A member that a command is modifying, with the records generated so far. The group itself does
/// not change until the records are written.
pub(super) struct Draft<'g> {
    pub(super) group: &'g ConsumerGroup,
    /// The member before the command, or a default member if it is new.
    pub(super) base: Member,
    pub(super) member: Member,
    /// The id of the static member that this member replaces.
    pub(super) replaced: Option<String>,
    pub(super) records: Vec<ConsumerRecord>,
    /// The group epoch after the command.
    pub(super) epoch: i32,
    /// The metadata hash was checked against the current topic metadata.
    pub(super) compared: bool,
}

/// Whether the member's regular expression changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RegexChange {
    No,
    /// The expression changed, and the new one has not been resolved yet.
    Unresolved,
    Resolved,
}

impl<'g> Draft<'g> {
    pub(super) fn new(group: &'g ConsumerGroup, base: Member) -> Draft<'g> {
        Draft {
            group,
            member: base.clone(),
            base,
            replaced: None,
            records: Vec::new(),
            epoch: group.epoch,
            compared: false,
        }
    }

    /// Adds a member record if the member changed. Returns true if its subscribed topic names
    /// changed.
    pub(super) fn put_member(&mut self) -> bool {
        if self.member == self.base {
            return false;
        }
        self.records.push(self.member.record());
        self.member.names != self.base.names
    }

    /// Validates an expression that is new to the group, and deletes an expression that no member
    /// uses any more.
    pub(super) fn put_regex(&mut self) -> Result<RegexChange, Refusal> {
        if self.member.regex == self.base.regex {
            return Ok(RegexChange::No);
        }
        let counts = &self.group.index.regexes;
        let members = |regex: &str| counts.get(regex).copied().unwrap_or(0);
        let mut change = RegexChange::Unresolved;
        if let Some(old) = self.base.regex() {
            if members(old) == 1 {
                self.records.push(ConsumerRecord::Regex {
                    regex: old.to_owned(),
                    value: None,
                });
            }
            if self.member.regex().is_none() {
                change = RegexChange::Resolved;
            }
        }
        if let Some(new) = self.member.regex() {
            if members(new) == 0 {
                compile(new)?;
            } else if self.group.resolved.contains_key(new) {
                change = RegexChange::Resolved;
            }
        }
        Ok(change)
    }

    /// Bumps the group epoch if `bump` is set or another input of the assignment has changed.
    /// Otherwise the metadata hash is recomputed only if the metadata version has changed.
    pub(super) fn put_epoch(&mut self, group_context: &mut GroupContext<'_>, bump: bool) {
        let bump = bump || self.changes_assignor_input(group_context);
        let version = group_context.topics.version();
        if !bump && self.group.seen_topics == Some(version) {
            return;
        }
        self.compared = true;
        let names = self.subscribed();
        let hash = group_context.assignment_hash(names.into_iter());
        if bump || hash != self.group.metadata_hash {
            self.epoch = self.group.epoch.saturating_add(1);
            self.records
                .push(ConsumerRecord::group_epoch(self.epoch, hash));
        }
        if self.group.partition_metadata.is_some() {
            self.records.push(ConsumerRecord::PartitionMetadata(None));
        }
    }

    /// Returns the topics that the group subscribes to after the command.
    fn subscribed(&self) -> BTreeSet<&str> {
        let group = self.group;
        let dropped = self.base.regex().filter(|old| {
            let last = group.index.regexes.get(*old) == Some(&1);
            last && self.member.regex() != Some(*old)
        });
        let dropped = dropped.and_then(|regex| group.resolved.get(regex));
        let dropped = dropped
            .map(|value| value.topics.as_slice())
            .unwrap_or_default();
        let counted = group.index.topics.iter().filter(|(name, subscribers)| {
            let names = self.is_counted() && self.base.names.contains(*name);
            subscribers.members > usize::from(names)
                || subscribers.regexes > usize::from(dropped.binary_search(name).is_ok())
        });
        let mut names: BTreeSet<&str> = counted.map(|(name, _)| name.as_str()).collect();
        names.extend(self.member.names.iter().map(String::as_str));
        names
    }
}
