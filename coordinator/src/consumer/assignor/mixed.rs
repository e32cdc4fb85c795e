//! The uniform assignor for members with different subscriptions. Each member keeps its partitions,
//! and unassigned partitions go to the topic's least loaded subscriber. Then partitions move from
//! the most loaded to the least loaded members, topic by topic, until the balance no longer
//! improves.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::types::TopicId;

use super::{Subscriber, Subscription, free, kept};
use crate::consumer::assignment::{Target, collect_target};

/// The maximum number of balancing rounds. With complex overlaps between subscriptions, balancing
/// topic by topic only converges gradually: each round roughly halves the imbalance.
const ROUNDS_MAX: usize = 16;

struct Topic {
    id: TopicId,
    partitions: i32,
    /// The indexes of the members that subscribe to the topic.
    subscribers: Vec<usize>,
}

struct Shares {
    loads: Vec<usize>,
    /// The assigned partitions, by topic and member index.
    owned: BTreeMap<TopicId, BTreeMap<usize, BTreeSet<i32>>>,
}

impl Shares {
    fn load(&self, subscriber: usize) -> usize {
        self.loads.get(subscriber).copied().unwrap_or(0)
    }

    fn give(&mut self, topic_id: TopicId, partition: i32, subscriber: usize) {
        let of_topic = self.owned.entry(topic_id).or_default();
        of_topic.entry(subscriber).or_default().insert(partition);
        if let Some(load) = self.loads.get_mut(subscriber) {
            *load += 1;
        }
    }

    /// Removes and returns the member's highest partition of the topic.
    fn take(&mut self, topic_id: TopicId, subscriber: usize) -> Option<i32> {
        let of_subscriber = self.owned.get_mut(&topic_id)?.get_mut(&subscriber)?;
        let partition = of_subscriber.pop_last()?;
        if let Some(load) = self.loads.get_mut(subscriber) {
            *load -= 1;
        }
        Some(partition)
    }
}

pub(super) fn assign(
    subscribers: &[Subscriber<'_>],
    subscriptions: &[Subscription],
) -> Vec<Target> {
    let topics = topics(subscribers, subscriptions);
    let mut shares = Shares {
        loads: vec![0; subscribers.len()],
        owned: BTreeMap::new(),
    };
    let mut taken = BTreeMap::new();
    for (at, subscriber) in subscribers.iter().enumerate() {
        let reads = subscriptions.get(subscriber.subscription);
        let reads = reads.map(Vec::as_slice).unwrap_or_default();
        for (topic_id, partition) in kept(subscriber.before, reads, &mut taken) {
            shares.give(topic_id, partition, at);
        }
    }
    for topic in &topics {
        hand_out(topic, &taken, &mut shares);
    }
    for _ in 0..ROUNDS_MAX {
        let moves: usize = topics.iter().map(|topic| balance(topic, &mut shares)).sum();
        if moves == 0 {
            break;
        }
    }
    let mut targets: Vec<Vec<(TopicId, i32)>> = vec![Vec::new(); subscribers.len()];
    for (topic_id, of_topic) in &shares.owned {
        for (subscriber, partitions) in of_topic {
            if let Some(target) = targets.get_mut(*subscriber) {
                target.extend(partitions.iter().map(|partition| (*topic_id, *partition)));
            }
        }
    }
    targets.into_iter().map(collect_target).collect()
}

/// Returns the subscribed topics, sorted by partitions per subscriber in descending order.
fn topics(subscribers: &[Subscriber<'_>], subscriptions: &[Subscription]) -> Vec<Topic> {
    let mut topics: BTreeMap<TopicId, Topic> = BTreeMap::new();
    for (at, subscriber) in subscribers.iter().enumerate() {
        for (id, partitions) in subscriptions
            .get(subscriber.subscription)
            .into_iter()
            .flatten()
        {
            let topic = topics.entry(*id).or_insert(Topic {
                id: *id,
                partitions: *partitions,
                subscribers: Vec::new(),
            });
            topic.subscribers.push(at);
        }
    }
    let mut topics: Vec<Topic> = topics.into_values().collect();
    let crossed = |a: &Topic, b: &Topic| i64::from(a.partitions) * b.subscribers.len() as i64;
    topics.sort_by(|a, b| {
        let density = crossed(b, a).cmp(&crossed(a, b));
        density
            .then(a.subscribers.len().cmp(&b.subscribers.len()))
            .then(a.id.cmp(&b.id))
    });
    topics
}

fn hand_out(topic: &Topic, taken: &BTreeMap<TopicId, BTreeSet<i32>>, shares: &mut Shares) {
    let by_load = topic
        .subscribers
        .iter()
        .map(|subscriber| (shares.load(*subscriber), *subscriber));
    let mut by_load: BTreeSet<(usize, usize)> = by_load.collect();
    let reads = [(topic.id, topic.partitions)];
    for (topic_id, partition) in free(&reads, taken) {
        let Some((load, subscriber)) = by_load.pop_first() else {
            return;
        };
        shares.give(topic_id, partition, subscriber);
        by_load.insert((load + 1, subscriber));
    }
}

/// Moves partitions of the topic while one subscriber has at least two partitions more than
/// another. Returns the number of moves.
fn balance(topic: &Topic, shares: &mut Shares) -> usize {
    let by_load = topic
        .subscribers
        .iter()
        .map(|subscriber| (shares.load(*subscriber), *subscriber));
    let mut by_load: BTreeSet<(usize, usize)> = by_load.collect();
    let spread = |by_load: &BTreeSet<(usize, usize)>| {
        let first = by_load.first();
        let last = by_load.last();
        first
            .zip(last)
            .map_or(0, |((least, _), (most, _))| most - least)
    };
    if spread(&by_load) < 2 {
        return 0;
    }
    let has_some = |shares: &Shares, subscriber: usize| {
        let of_topic = shares.owned.get(&topic.id);
        let of_subscriber = of_topic.and_then(|of_topic| of_topic.get(&subscriber));
        of_subscriber.is_some_and(|partitions| !partitions.is_empty())
    };
    let mut givers: BTreeSet<(usize, usize)> = by_load.clone();
    givers.retain(|(_, subscriber)| has_some(shares, *subscriber));
    let mut moves = 0;
    while let (Some((most, giver)), Some((least, taker))) =
        (givers.pop_last(), by_load.first().copied())
    {
        if most < least + 2 {
            break;
        }
        let Some(partition) = shares.take(topic.id, giver) else {
            continue;
        };
        shares.give(topic.id, partition, taker);
        moves += 1;
        by_load.remove(&(most, giver));
        by_load.remove(&(least, taker));
        by_load.extend([(most - 1, giver), (least + 1, taker)]);
        givers.remove(&(least, taker));
        givers.insert((least + 1, taker));
        if has_some(shares, giver) {
            givers.insert((most - 1, giver));
        }
    }
    moves
}
