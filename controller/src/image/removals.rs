//! Recent topic deletions and replica removals. A broker that was down at the time needs them as
//! proof that it may delete its logs; the mere absence of a topic is not proof.
//!
//! They are recorded from `Level::HISTORY` on. Both lists are bounded and drop their oldest
//! entries. A log whose entry was dropped stays on disk until an operator removes it.

use std::collections::VecDeque;

use ottla_protocol::types::{BrokerId, LeaderEpoch, TopicId};

use crate::record::{MetadataRecord, RemovedReplica};

const TOPICS_MAX: usize = 10_000;
const REPLICAS_MAX: usize = 20_000;

/// The recently deleted topics and removed replicas, each oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RemovalsImage {
    topics: VecDeque<TopicId>,
    replicas: VecDeque<RemovedReplica>,
}

impl RemovalsImage {
    pub fn is_deleted(&self, topic_id: TopicId) -> bool {
        self.topics.contains(&topic_id)
    }

    pub fn has_deleted_topics(&self) -> bool {
        !self.topics.is_empty()
    }

    /// Returns the leader epoch that began when the broker's replica of this partition was last
    /// removed.
    pub fn removed_at(
        &self,
        topic_id: TopicId,
        partition: i32,
        broker_id: BrokerId,
    ) -> Option<LeaderEpoch> {
        let wanted = (topic_id, partition, broker_id);
        let mut newest_first = self.replicas.iter().rev();
        let found = newest_first.find(|r| (r.topic_id, r.partition, r.broker_id) == wanted);
        found.map(|removed| removed.leader_epoch)
    }

    pub(super) fn add(&mut self, topics: &[TopicId], replicas: &[RemovedReplica]) {
        self.topics.extend(topics);
        self.topics
            .drain(..self.topics.len().saturating_sub(TOPICS_MAX));
        self.replicas.extend(replicas);
        self.replicas
            .drain(..self.replicas.len().saturating_sub(REPLICAS_MAX));
    }

    pub(super) fn snapshot(&self, records: &mut Vec<MetadataRecord>) {
        if !(self.topics.is_empty() && self.replicas.is_empty()) {
            records.push(MetadataRecord::Removals {
                topics: self.topics.iter().copied().collect(),
                replicas: self.replicas.iter().copied().collect(),
            });
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ottla_protocol::types::Offset;
    use uuid::Uuid;

    use super::*;
    use crate::image::MetadataImage;
    use crate::record::{PartitionEpoch, PartitionRecord, decode_batch, encode_batch};
    use crate::version::{Level, OTTLA_VERSION};

    fn id(n: usize) -> TopicId {
        TopicId(Uuid::from_u128(n as u128 + 1))
    }

    fn finalize(image: &mut MetadataImage, Level(level): Level) {
        let name = OTTLA_VERSION.into();
        let epoch = 0;
        image.apply(&MetadataRecord::Feature { name, level, epoch });
    }

    /// Topic 0 moves from broker 1 to broker 2 in leader epoch 7, and topic 1 is deleted.
    fn after_a_move_and_a_deletion(level: Level) -> MetadataImage {
        let mut image = MetadataImage::empty();
        finalize(&mut image, level);
        for n in 0..2 {
            let topic_id = id(n);
            let name = n.to_string().into();
            image.apply(&MetadataRecord::Topic { topic_id, name });
        }
        for (broker, epoch) in [(BrokerId(1), 0), (BrokerId(2), 7)] {
            image.apply(&MetadataRecord::Partition(PartitionRecord {
                topic_id: id(0),
                partition: 0,
                replicas: vec![broker],
                isr: vec![broker],
                elr: Vec::new(),
                adding: Vec::new(),
                removing: Vec::new(),
                leader: broker,
                leader_epoch: LeaderEpoch(epoch),
                partition_epoch: PartitionEpoch(epoch),
            }));
        }
        image.apply(&MetadataRecord::RemoveTopic { topic_id: id(1) });
        image
    }

    #[test]
    fn deletions_and_moves_survive_a_snapshot() {
        let image = after_a_move_and_a_deletion(Level::HISTORY);
        let records = decode_batch(&encode_batch(&image.snapshot())).unwrap();
        let loaded = MetadataImage::from_snapshot(&records, Offset(0), 0);
        assert_eq!(loaded, image);
        assert!(loaded.removals.is_deleted(id(1)) && !loaded.removals.is_deleted(id(0)));
        let removed_at = |broker| loaded.removals.removed_at(id(0), 0, BrokerId(broker));
        assert_eq!((removed_at(1), removed_at(2)), (Some(LeaderEpoch(7)), None));
    }

    #[test]
    fn no_snapshot_below_the_level_has_the_record() {
        let mut downgraded = after_a_move_and_a_deletion(Level::HISTORY);
        finalize(&mut downgraded, Level::BASE);
        for image in [after_a_move_and_a_deletion(Level::BASE), downgraded] {
            let is_new = |record: &_| matches!(record, MetadataRecord::Removals { .. });
            assert!(!image.snapshot().iter().any(is_new));
        }
    }

    #[test]
    fn the_oldest_deletions_are_dropped() {
        let mut removals = RemovalsImage::default();
        (0..=TOPICS_MAX).for_each(|n| removals.add(&[id(n)], &[]));
        assert!(!removals.is_deleted(id(0)));
        assert!(removals.is_deleted(id(1)) && removals.is_deleted(id(TOPICS_MAX)));
    }
}
