//! Samples groups for `/metrics`: states, members, offsets and lag.
//!
//! Nothing is cached. A sample visits this broker's coordinators in turn and locks each briefly per
//! group. Lag is computed in one place (`unread.rs`) by each partition's leader (`leaders.rs`), so
//! sampling may block on disks and on other brokers.

use std::collections::{BTreeMap, BTreeSet};

use ottla_controller::MetadataImage;
use ottla_coordinator::command::{
    DescribedConsumerMember, DescribedGroup, DescribedMember, FetchOffsets, ListFilter,
};
use ottla_metrics::{GroupBounds, GroupSample, GroupsSample, OffsetSample};
use ottla_protocol::consumer_protocol::{self, Assignment};
use ottla_protocol::error::ErrorCode;

use super::leaders;
use super::shares::{self, GroupProgress};
use crate::broker::Broker;

/// The only protocol type whose subscriptions and assignments can be parsed.
const CONSUMER: &str = "consumer";
const SHARE: &str = "share";
const STABLE: &str = "Stable";
const EMPTY: &str = "Empty";

/// A snapshot of one group from its coordinator.
struct GroupSnapshot {
    state: &'static str,
    protocol_type: String,
    members: Vec<Member>,
    /// The committed offsets, ordered by topic and partition.
    offsets: BTreeMap<(String, i32), i64>,
}

#[derive(Clone, Default)]
struct Member {
    /// The topics subscribed to by name, excluding those matched by a regex.
    subscribed: Vec<String>,
    assigned: Assignment,
}

impl GroupSnapshot {
    /// Returns the partitions that have a committed offset or are assigned to a member.
    fn partitions(&self) -> BTreeSet<(String, i32)> {
        let mut partitions: BTreeSet<(String, i32)> = self.offsets.keys().cloned().collect();
        for member in &self.members {
            for (topic, of_topic) in &member.assigned {
                partitions.extend(of_topic.iter().map(|index| (topic.clone(), *index)));
            }
        }
        partitions
    }

    /// Counts the partitions of a stable group's subscribed topics that are not assigned to any
    /// member.
    fn unowned(&self, image: &MetadataImage) -> usize {
        if self.state != STABLE || self.protocol_type != CONSUMER {
            return 0;
        }
        let topics: BTreeSet<&String> = self.members.iter().flat_map(|m| &m.subscribed).collect();
        let of_topic = |name: &String| {
            let partitions = image.topics.by_name(name).map_or(0, |t| t.partitions.len());
            let owners = self.members.iter().filter_map(|m| m.assigned.get(name));
            let owned: BTreeSet<i32> = owners.flatten().copied().collect();
            partitions.saturating_sub(owned.len())
        };
        topics.into_iter().map(of_topic).sum()
    }
}

/// Takes a snapshot of a group. Returns `None` if the group does not exist, and an error if its
/// coordinator is not on this broker.
fn snapshot(broker: &Broker, group: &str) -> Result<Option<GroupSnapshot>, ErrorCode> {
    let shard = broker.coordinators.groups.shard_for(group)?;
    let asked = FetchOffsets {
        group: group.to_owned(),
        member_epoch: -1,
        ..FetchOffsets::default()
    };
    let coordinators = &broker.coordinators.groups;
    let fetched = coordinators.fetch_offsets(&shard, &asked).result;
    let offsets = fetched.unwrap_or_default().into_iter();
    let offsets = offsets.filter_map(|fetched| {
        let committed = fetched.committed?;
        Some(((fetched.topic, fetched.partition), committed.offset.0))
    });
    let offsets = offsets.collect();
    let classic = coordinators.read(&shard, |machine| machine.describe(group));
    if let Ok(classic) = classic.result {
        return Ok(Some(of_classic(classic, offsets)));
    }
    if let Ok(consumer) = coordinators.describe_consumer(&shard, group).result {
        return Ok(Some(GroupSnapshot {
            state: consumer.state,
            protocol_type: CONSUMER.to_owned(),
            members: consumer.members.into_iter().map(consumer_member).collect(),
            offsets,
        }));
    }
    // The members of share groups and streams groups are only counted.
    let share = coordinators.describe_share(&shard, group).result;
    let counted = share.map(|it| (it.state, it.members.len())).or_else(|_| {
        let streams = coordinators.read(&shard, |machine| machine.describe_streams(group));
        streams.result.map(|it| (it.state, it.members.len()))
    });
    Ok(counted.ok().map(|(state, members)| GroupSnapshot {
        state,
        protocol_type: String::new(),
        members: vec![Member::default(); members],
        offsets,
    }))
}

fn of_classic(group: DescribedGroup, offsets: BTreeMap<(String, i32), i64>) -> GroupSnapshot {
    let is_consumer = group.protocol_type == CONSUMER;
    let member = |member: DescribedMember| {
        let subscribed = consumer_protocol::subscription(&member.metadata);
        let assigned = consumer_protocol::assignment(&member.assignment);
        Member {
            subscribed: subscribed.filter(|_| is_consumer).unwrap_or_default(),
            assigned: assigned.filter(|_| is_consumer).unwrap_or_default(),
        }
    };
    GroupSnapshot {
        state: group.state,
        protocol_type: group.protocol_type,
        members: group.members.into_iter().map(member).collect(),
        offsets,
    }
}

fn consumer_member(member: DescribedConsumerMember) -> Member {
    let mut assigned = Assignment::new();
    for topic in member.assignment {
        let partitions = assigned.entry(topic.topic).or_default();
        partitions.extend(topic.partitions);
    }
    Member {
        subscribed: member.subscribed_topic_names,
        assigned,
    }
}

/// Samples this broker's groups, and the share groups of which it stores share partitions. `bounds`
/// limits how many groups are reported individually. Groups that are known to have members come
/// first.
pub fn sample(broker: &Broker, bounds: GroupBounds) -> GroupsSample {
    let mut sample = GroupsSample::default();
    let mut names = BTreeMap::new();
    let mut share_groups = BTreeSet::new();
    let shards = broker.coordinators.groups.shards();
    for shard in shards.into_iter().filter(|shard| shard.is_responsive()) {
        let listed = broker
            .coordinators
            .groups
            .read(&shard, |machine| machine.list(&ListFilter::default()));
        for group in listed.result {
            let counted = (group.group_type, group.state);
            *sample.by_state.entry(counted).or_default() += 1;
            let rank = match group.state {
                EMPTY => Rank::Empty,
                _ => Rank::HasMembers,
            };
            if group.group_type == SHARE {
                share_groups.insert(group.group.clone());
            }
            names.insert(group.group, rank);
        }
    }
    let image = broker.metadata.image();
    let stored = shares::stored(broker, &image);
    for group in stored.keys() {
        names.entry(group.clone()).or_insert(Rank::Elsewhere);
    }
    let mut names = Vec::from_iter(names.into_iter().map(|(name, rank)| (rank, name)));
    names.sort_unstable();
    sample.left_out = names.len().saturating_sub(bounds.groups);
    names.truncate(bounds.groups);
    for (rank, name) in names {
        let coordinated = match rank {
            Rank::Elsewhere => None,
            // Skip a group that has disappeared in the meantime.
            _ => match snapshot(broker, &name) {
                Ok(Some(snapshot)) => Some(snapshot),
                _ => continue,
            },
        };
        let committed = coordinated.as_ref().map(offsets).unwrap_or_default();
        sample.shown.push(GroupSample {
            members: coordinated.as_ref().map(|it| it.members.len()),
            is_share: share_groups.contains(&name),
            unowned: coordinated.map(|it| note_unowned(broker, &name, it.unowned(&image))),
            offsets: match stored.get(&name) {
                Some(progress) if committed.is_empty() => start_offsets(progress),
                _ => committed,
            },
            group: name,
        });
    }
    let series: usize = sample.shown.iter().map(|group| group.offsets.len()).sum();
    sample.in_detail = series <= bounds.offsets;
    fill_lag(broker, &stored, &mut sample);
    broker.metrics.shares.forget_idle(broker.clock.wall_ms());
    sample
}

/// The order in which groups are reported if there are too many.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    HasMembers,
    /// A share group that another broker coordinates.
    Elsewhere,
    Empty,
}

fn note_unowned(broker: &Broker, name: &str, unowned: usize) -> usize {
    if broker.metrics.groups.note_unowned(name, unowned) {
        tracing::warn!(
            group = name,
            unowned,
            "group {name} has {unowned} partitions of its subscribed topics that are assigned to \
             no member"
        );
    }
    unowned
}

fn offset_sample((topic, partition): (String, i32), committed: i64) -> OffsetSample {
    OffsetSample {
        topic,
        partition,
        committed,
        lag: None,
        lag_seconds: None,
    }
}

fn offsets(snapshot: &GroupSnapshot) -> Vec<OffsetSample> {
    let sampled = snapshot.partitions().into_iter().map(|key| {
        let committed = snapshot.offsets.get(&key).copied().unwrap_or(-1);
        offset_sample(key, committed)
    });
    sampled.collect()
}

fn start_offsets(progress: &GroupProgress) -> Vec<OffsetSample> {
    let all = progress.iter();
    Vec::from_iter(all.map(|(key, one)| offset_sample(key.clone(), one.start_offset)))
}

/// Fills in the lag of each offset. Each distinct position is looked up once, however many groups
/// have committed it.
fn fill_lag(broker: &Broker, stored: &BTreeMap<String, GroupProgress>, sample: &mut GroupsSample) {
    let position = |one: &OffsetSample| (one.topic.clone(), one.partition, one.committed);
    let offsets = sample.shown.iter().flat_map(|group| &group.offsets);
    let committed = offsets.filter(|offset| offset.committed >= 0);
    let answers = leaders::unread(broker, committed.map(position).collect());
    let now_ms = broker.clock.wall_ms();
    for group in &mut sample.shown {
        let progress = stored.get(&group.group);
        for offset in &mut group.offsets {
            if let Some(unread) = answers.get(&position(offset)) {
                let progress =
                    progress.and_then(|all| all.get(&(offset.topic.clone(), offset.partition)));
                let finished = progress.map_or(0, |one| one.finished);
                offset.lag = Some((unread.lag - finished).max(0));
                offset.lag_seconds = unread.seconds(now_ms);
            }
        }
    }
}
