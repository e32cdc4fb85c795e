//! Online migration between the two group protocols (KIP-848). A classic group of consumers is
//! upgraded to a consumer group when a member of the consumer protocol joins, and is downgraded
//! again when the last such member leaves. The conversion itself revokes no partitions.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;

use super::assignment::{Target, of_target, partitions, target_record};
use super::classic::named;
use super::embedded::{self, Named};
use super::join::Downgrade;
use super::member::{Member, member_tombstones};
use super::{ConsumerGroup, GroupContext};
use crate::command::Refusal;
use crate::context::{CommandContext, GroupLimits};
use crate::group::{CONSUMER, ConvertedMember, Group};
use crate::records::{ClassicValue, ConsumerRecord, GroupRecord};
use crate::topics::Topics;

/// Builds the error for a group that cannot be upgraded. As in Kafka, the code is
/// GROUP_ID_NOT_FOUND.
fn refused(group: &str, why: &str) -> Refusal {
    let message = format!("Cannot upgrade classic group {group} to consumer group because {why}");
    Refusal::new(ErrorCode::GROUP_ID_NOT_FOUND, message)
}

impl ConsumerGroup {
    /// Converts a classic group to a consumer group. Also returns the records of the conversion.
    pub(crate) fn of_classic(
        classic: &Group,
        group_context: &mut GroupContext<'_>,
    ) -> Result<(ConsumerGroup, Vec<GroupRecord>), Refusal> {
        let id = &*classic.id;
        let limits = &group_context.limits.consumer;
        if !limits.migration_policy.upgrades() {
            return Err(refused(id, "online upgrade is disabled."));
        }
        if classic.protocol_type() != Some(CONSUMER) {
            let why = "the group does not use the consumer embedded protocol.";
            return Err(refused(id, why));
        }
        let converted_members = classic.converted_members();
        if converted_members.len() > limits.max_size {
            let why = "the group size exceeds the consumer group maximum size.";
            return Err(refused(id, why));
        }
        let mut records = Vec::new();
        for converted in &converted_members {
            records.extend(member_records(
                id,
                converted,
                classic.generation(),
                group_context.topics,
            )?);
        }
        records.push(ConsumerRecord::target_epoch(classic.generation(), 0));
        let mut group = ConsumerGroup::new(Arc::clone(&classic.id));
        for record in &records {
            group.apply(record);
        }
        // This happens with, for example, an assignor that gives every partition to every member.
        if group.has_two_owners() {
            return Err(refused(
                id,
                "the assignor in use gives a partition to several members.",
            ));
        }
        let names = group.index.topics.keys().map(String::as_str);
        let hash = group_context.assignment_hash(names);
        let epoch = ConsumerRecord::group_epoch(classic.generation(), hash);
        group.apply(&epoch);
        records.push(epoch);
        let records = [vec![classic.tombstone_record()], group.named(records)].concat();
        Ok((group, records))
    }

    fn has_two_owners(&self) -> bool {
        let owned = |member: &Member| partitions(&member.assigned).count();
        self.members.values().map(owned).sum::<usize>() > self.index.owners.len()
    }

    /// Returns true if only classic members remain without `leaving`, and the configuration allows
    /// the downgrade.
    pub(crate) fn downgrades_without(
        &self,
        limits: &GroupLimits,
        leaving: &BTreeSet<String>,
    ) -> bool {
        let leaving: Vec<&Member> = leaving
            .iter()
            .filter_map(|id| self.members.get(id.as_str()))
            .collect();
        let classic = leaving
            .iter()
            .filter(|member| member.classic.is_some())
            .count();
        let left = self.members.len() - leaving.len();
        left > 0
            && self.index.classic_members - classic == left
            && limits.consumer.migration_policy.downgrades()
            && left <= limits.max_size
    }

    /// Returns true if `replaced`, which a classic member replaces, is the last member of the
    /// consumer protocol, and the configuration allows the downgrade.
    pub(super) fn downgrades_with(&self, group_context: &GroupContext<'_>, replaced: &str) -> bool {
        let replaced = self.members.get(replaced);
        replaced.is_some_and(|member| member.classic.is_none())
            && self.index.classic_members == self.members.len() - 1
            && group_context.limits.consumer.migration_policy.downgrades()
            && self.members.len() <= group_context.limits.max_size
    }

    /// Converts the remaining members to a classic group. Also returns the records of the
    /// conversion. Returns `None` if the members have no protocol in common.
    pub(crate) fn to_classic(
        &self,
        context: &CommandContext<'_>,
        leaving: &BTreeSet<String>,
        joining: Option<&Downgrade>,
    ) -> Option<(Group, Vec<GroupRecord>)> {
        let replaced = joining.map(|downgrade| downgrade.replaced.as_str());
        let stays = |id: &str| !leaving.contains(id) && replaced != Some(id);
        let staying = self.members.values().filter(|member| stays(&member.id));
        let mut converted_members: Vec<ConvertedMember> =
            staying.filter_map(Self::converted).collect();
        if let Some(downgrade) = joining {
            converted_members.extend(Self::converted(&downgrade.joining));
        }
        let mut group =
            Group::from_converted_members(&self.id, context.now_ms, self.epoch, converted_members)?;
        group.assign(|member_id, metadata| {
            let target = self.downgraded_assignment(member_id, joining);
            assignment(&target, metadata, context.topics)
        });
        let mut tombstone_records = self.tombstone_records();
        if let Some(downgrade) = joining {
            tombstone_records.splice(0..0, member_tombstones(&downgrade.joining.id));
        }
        let mut records = self.named(tombstone_records);
        records.extend(group.snapshot());
        Some((group, records))
    }

    /// Returns the assignment that the classic group records for a member.
    ///
    /// Kafka records the target assignment even when all members must rejoin. The members never
    /// receive it in that case, but if a new member upgrades the group before they rejoin, it is
    /// taken as their current assignment. A partition that a member owns outside its target could
    /// then get two owners. So when a rebalance follows, this function returns the partitions that
    /// the member owns.
    fn downgraded_assignment(&self, member_id: &str, joining: Option<&Downgrade>) -> Target {
        let takes_over = joining.filter(|downgrade| *downgrade.joining.id == *member_id);
        if joining.is_some_and(|downgrade| !downgrade.rebalance) {
            let key = takes_over.map_or(member_id, |downgrade| &downgrade.replaced);
            return self.targets.get(key).cloned().unwrap_or_default();
        }
        let member = takes_over.map(|downgrade| &downgrade.joining);
        member
            .or_else(|| self.members.get(member_id))
            .map(Member::all_partitions)
            .unwrap_or_default()
    }

    fn converted(member: &Member) -> Option<ConvertedMember> {
        let classic = member.classic.as_ref()?;
        Some(ConvertedMember {
            member_id: member.id.to_string(),
            instance_id: member.instance_id.clone(),
            client: member.client.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            session_timeout_ms: classic.session_timeout_ms,
            protocols: classic.protocols.clone(),
            metadata: Bytes::new(),
            assignment: Bytes::new(),
        })
    }
}

fn assignment(target: &Target, metadata: &Bytes, topics: &dyn Topics) -> Bytes {
    let version = embedded::version(metadata).unwrap_or(0);
    embedded::put_assigned(version, &named(&of_target(target), topics))
}

/// Returns the consumer group records for a member of the classic group, with its last assignment.
fn member_records(
    group: &str,
    converted: &ConvertedMember,
    generation: i32,
    topics: &dyn Topics,
) -> Result<[ConsumerRecord; 3], Refusal> {
    let malformed = || refused(group, "the embedded consumer protocol is malformed.");
    let subscription = embedded::subscription(&converted.metadata).ok_or_else(malformed)?;
    let mut partitions = Named::new();
    if !converted.assignment.is_empty() {
        let assigned = embedded::assigned(&converted.assignment).ok_or_else(malformed)?;
        if assigned.has_user_data {
            let why = "an unsupported custom assignor is in use. Please refer to the documentation \
                       or switch to a default assignor before re-attempting the upgrade.";
            return Err(refused(group, why));
        }
        partitions = assigned.partitions;
    }
    let mut member = Member::new(&converted.member_id);
    member.epoch = generation;
    member.previous_epoch = generation;
    member.instance_id.clone_from(&converted.instance_id);
    member.rack_id = subscription.rack_id;
    member.rebalance_timeout_ms = converted.rebalance_timeout_ms;
    member.client.clone_from(&converted.client);
    member.names = subscription.topics.into_iter().collect();
    member.classic = Some(ClassicValue {
        session_timeout_ms: converted.session_timeout_ms,
        protocols: converted.protocols.clone(),
    });
    let mut target = Target::new();
    for (name, partitions) in partitions
        .iter()
        .filter(|(_, partitions)| !partitions.is_empty())
    {
        if let Some(topic) = topics.by_name(name) {
            target.entry(topic.id).or_default().extend(partitions);
            let owned = member.assigned.entry(topic.id).or_default();
            owned.extend(partitions.iter().map(|partition| (*partition, generation)));
        }
    }
    let target = target_record(&converted.member_id, &target);
    Ok([member.record(), target, member.current_record()])
}
