//! The range assignor: each topic is split into one range per subscriber, larger ranges first.
//! Static members come first, sorted by instance id, so that they keep their ranges when they
//! rejoin with a new member id.

use std::collections::BTreeMap;

use ottla_protocol::types::TopicId;

use super::{Subscriber, Subscription};
use crate::consumer::assignment::Target;

struct Topic {
    partitions: i32,
    subscribers: i32,
    /// The number of subscribers that have already received their range.
    served: i32,
    next: i32,
}

impl Topic {
    fn piece(&mut self) -> std::ops::Range<i32> {
        let least = self.partitions / self.subscribers;
        let extra = self.partitions % self.subscribers;
        let size = least + i32::from(self.served < extra);
        self.served += 1;
        let begin = self.next;
        self.next = self.partitions.min(begin + size);
        begin..self.next
    }
}

pub(super) fn assign(
    subscribers: &[Subscriber<'_>],
    subscriptions: &[Subscription],
) -> Vec<Target> {
    let mut topics: BTreeMap<TopicId, Topic> = BTreeMap::new();
    let reads = |subscriber: &Subscriber<'_>| {
        let subscription = subscriptions.get(subscriber.subscription);
        subscription.map(Vec::as_slice).unwrap_or_default()
    };
    for subscriber in subscribers {
        for (topic_id, partitions) in reads(subscriber) {
            let topic = topics.entry(*topic_id).or_insert(Topic {
                partitions: *partitions,
                subscribers: 0,
                served: 0,
                next: 0,
            });
            topic.subscribers += 1;
        }
    }
    let mut order: Vec<(usize, &Subscriber<'_>)> = subscribers.iter().enumerate().collect();
    order.sort_by_key(|(_, subscriber)| match subscriber.instance_id {
        Some(instance_id) => (0, instance_id, subscriber.id),
        None => (1, subscriber.id, ""),
    });
    let mut targets = vec![Target::new(); subscribers.len()];
    for (at, subscriber) in order {
        for (topic_id, _) in reads(subscriber) {
            let piece = topics.get_mut(topic_id).map(Topic::piece).unwrap_or(0..0);
            if let (Some(target), false) = (targets.get_mut(at), piece.is_empty()) {
                target.insert(*topic_id, piece.collect());
            }
        }
    }
    targets
}
