//! The `simple` assignor of share groups.
//!
//! Topics that have the same subscribers form a pool, so equal subscriptions give one pool. Within
//! a pool, every partition gets `ceil(members / partitions)` members, the members' counts differ by
//! at most one, and a member keeps as many of its partitions as these rules allow.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::types::TopicId;

use crate::command::TopicPartitions;
use crate::consumer::assignment::{collect_target, of_target};

pub(super) const NAME: &str = "simple";

type Partition = (TopicId, i32);

/// A topic's assignable partitions, and the indexes of the members that subscribe to it.
pub(super) struct Subscribed<'a> {
    pub(super) id: TopicId,
    pub(super) partitions: &'a BTreeSet<i32>,
    pub(super) members: Vec<usize>,
}

pub(super) fn partitions(topics: &[TopicPartitions]) -> impl Iterator<Item = Partition> + '_ {
    let topics = topics.iter();
    topics.flat_map(|topic| topic.partitions.iter().map(|it| (topic.topic_id, *it)))
}

/// Returns the new target of each member. `before` has their previous targets.
pub(super) fn assign(
    before: &[&[TopicPartitions]],
    topics: &[Subscribed<'_>],
) -> Vec<Vec<TopicPartitions>> {
    let mut pools: BTreeMap<&[usize], Vec<Partition>> = BTreeMap::new();
    for topic in topics.iter().filter(|it| !it.partitions.is_empty()) {
        let partitions = topic.partitions.iter().map(|it| (topic.id, *it));
        pools.entry(&topic.members).or_default().extend(partitions);
    }
    let mut targets = vec![Vec::new(); before.len()];
    for (members, pool) in pools {
        // The members with the least work from other pools get the remainder of this one.
        let mut members = members.to_vec();
        members.sort_by_key(|member| targets[*member].len());
        let previous = Vec::from_iter(members.iter().map(|member| before[*member]));
        for (member, assigned) in members.into_iter().zip(assign_pool(&previous, &pool)) {
            targets[member].extend(assigned);
        }
    }
    let targets = targets.into_iter();
    targets.map(|it| of_target(&collect_target(it))).collect()
}

fn assign_pool(before: &[&[TopicPartitions]], pool: &[Partition]) -> Vec<BTreeSet<Partition>> {
    let sharing = before.len().div_ceil(pool.len());
    let quota = pool.len() * sharing / before.len();
    let mut remainder = pool.len() * sharing % before.len();
    // The number of members that each partition still needs.
    let mut open = BTreeMap::from_iter(pool.iter().map(|partition| (*partition, sharing)));
    let mut assigned = vec![BTreeSet::new(); before.len()];

    for limit in [quota, quota + 1] {
        for (mine, previous) in assigned.iter_mut().zip(before) {
            for partition in partitions(previous) {
                let is_extra = mine.len() == quota;
                if mine.len() == limit || (is_extra && remainder == 0) {
                    break;
                }
                if let Some(needed @ 1..) = open.get_mut(&partition)
                    && mine.insert(partition)
                {
                    *needed -= 1;
                    remainder -= usize::from(is_extra);
                }
            }
        }
    }

    // A member below its quota has none of the open partitions: either partitions are not shared,
    // or the quota is one. Taking turns spreads each topic over the members.
    let open = open.into_iter();
    let mut open = open.flat_map(|(partition, needed)| std::iter::repeat_n(partition, needed));
    let mut short = Vec::from_iter(assigned.iter_mut().filter(|mine| mine.len() < quota));
    while !short.is_empty() {
        short
            .retain_mut(|mine| open.next().is_some_and(|it| mine.insert(it)) && mine.len() < quota);
    }
    for partition in open {
        let mut members = assigned.iter_mut();
        if let Some(mine) = members.find(|it| it.len() == quota && !it.contains(&partition)) {
            mine.insert(partition);
        }
    }
    assigned
}
