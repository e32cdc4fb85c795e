//! Decides whether a producer that a log does not know may begin with a sequence other than 0.
//!
//! Such a batch has either overtaken an earlier one that was rejected without the log knowing, or
//! continues a sequence from a deleted topic, a lost log or another cluster. Accepting it in the
//! first case loses the earlier batch, and OUT_OF_ORDER_SEQUENCE_NUMBER in the second case is fatal
//! for librdkafka. In doubt the batch gets a retriable error once: a client retries its oldest
//! batch first, so a retry has overtaken nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::batch::BatchHeader;
use ottla_protocol::topic_name;
use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId};
use ottla_storage::log::is_later_sequence;
use parking_lot::Mutex;

use super::refused::{PRODUCERS_MAX, check_first_sequence};
use super::{Inner, Partition, PartitionContext, PartitionError};
use crate::metadata::{MetadataCache, TopicKey};

/// How long a rejected batch holds back later ones. Its client may have given it up.
const AWAIT_RETRY: Duration = Duration::from_secs(30);
/// A cluster's producer ids begin at a random number, and are assumed to stay within this range.
const OWN_PRODUCER_IDS: i64 = 1 << 32;

/// The batches that this broker has rejected and whose retries it awaits. Unlike the log's own
/// list, it has those for partitions that did not exist here yet.
pub(super) struct FirstBatches {
    metadata: Arc<MetadataCache>,
    awaited: Mutex<BTreeMap<Key, Awaited>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    producer_id: i64,
    producer_epoch: i16,
    topic: TopicKey,
    index: i32,
}

/// The lowest rejected sequence of one producer in one partition.
struct Awaited {
    sequence: i32,
    until: Instant,
}

impl Key {
    fn new(topic: TopicKey, index: i32, header: &BatchHeader) -> Key {
        Key {
            producer_id: header.producer_id.0,
            producer_epoch: header.producer_epoch,
            topic,
            index,
        }
    }
}

impl FirstBatches {
    pub(super) fn new(metadata: &Arc<MetadataCache>) -> FirstBatches {
        FirstBatches {
            metadata: Arc::clone(metadata),
            awaited: Mutex::default(),
        }
    }

    fn note(&self, key: Key, sequence: i32, now: Instant) {
        let mut awaited = self.awaited.lock();
        let earlier = awaited.get(&key).filter(|it| now < it.until);
        if earlier.is_some_and(|it| is_later_sequence(sequence, it.sequence)) {
            return;
        }
        if awaited.len() >= PRODUCERS_MAX {
            awaited.retain(|_, it| now < it.until);
            // Leave room, so that the next rejections need no pass over the map.
            while awaited.len() > PRODUCERS_MAX / 2 {
                awaited.pop_first();
            }
        }
        let until = now + AWAIT_RETRY;
        awaited.insert(key, Awaited { sequence, until });
    }

    fn awaited_sequence(&self, key: &Key, now: Instant) -> Option<i32> {
        let awaited = self.awaited.lock();
        let found = awaited.get(key).filter(|it| now < it.until);
        found.map(|it| it.sequence)
    }
}

/// Whether another cluster has issued the id, given the next one that this cluster will issue.
pub fn is_foreign_producer(id: ProducerId, next: ProducerId) -> bool {
    !(next.0 - OWN_PRODUCER_IDS..next.0).contains(&id.0)
}

impl PartitionContext {
    /// Notes a batch that was rejected because this broker does not have its partition, so that the
    /// producer's next batch cannot overtake it if the partition appears.
    pub fn note_not_hosted(
        &self,
        topic: &TopicKey,
        index: i32,
        header: &BatchHeader,
        now: Instant,
    ) {
        if !header.producer_id.is_some() || header.base_sequence < 0 {
            return;
        }
        let first_batches = &self.first_batches;
        let topic = match topic {
            TopicKey::Name(name) if topic_name::validate(name).is_err() => return,
            TopicKey::Name(_) => topic.clone(),
            // The retry of a batch for a deleted topic goes to the next topic of that name.
            TopicKey::Id(id) => match first_batches.metadata.image().topics.deletion(*id) {
                Some(deletion) => TopicKey::Name(Arc::clone(&deletion.name)),
                None => topic.clone(),
            },
        };
        first_batches.note(Key::new(topic, index, header), header.base_sequence, now);
    }
}

impl Partition {
    /// Checks that the batch of a producer that the log does not know overtakes no earlier one.
    pub(super) fn check_first_batch(
        &self,
        inner: &Inner,
        header: &BatchHeader,
        now: Instant,
    ) -> Result<(), PartitionError> {
        let log = inner.log()?;
        let (id, sequence) = (header.producer_id, header.base_sequence);
        if !id.is_some() || sequence <= 0 || log.producers().get(id).is_some() {
            return Ok(());
        }
        let first_batches = &self.context.first_batches;
        let by_name = Key::new(TopicKey::Name(Arc::clone(&self.topic)), self.index, header);
        let by_id = Key::new(TopicKey::Id(self.topic_id), self.index, header);
        let awaited = [&by_name, &by_id].map(|key| first_batches.awaited_sequence(key, now));
        if awaited
            .iter()
            .flatten()
            .any(|it| is_later_sequence(sequence, *it))
        {
            return Err(PartitionError::EarlierBatchAwaited);
        }
        // In a log that has had records, the producer's state may have expired.
        if log.log_end_offset() > Offset::ZERO {
            return Ok(());
        }
        let image = first_batches.metadata.image();
        let is_recreated =
            self.has_predecessor || image.topics.hidden_with_name(&self.topic).next().is_some();
        if is_recreated || is_foreign_producer(id, image.next_producer_id) {
            return Ok(());
        }
        // The metadata does not keep the names of deleted topics, and an earlier leader may have
        // had records that are lost.
        if !image.removals.has_deleted_topics() && inner.state.leader_epoch() == LeaderEpoch(0) {
            return check_first_sequence(header);
        }
        if awaited.contains(&Some(sequence)) {
            return Ok(());
        }
        first_batches.note(by_name, sequence, now);
        Err(PartitionError::EarlierBatchAwaited)
    }
}

#[cfg(test)]
mod tests {
    use ottla_controller::MetadataImage;

    use super::*;
    use crate::clock::{Clock as _, RealClock};

    #[test]
    fn later_batches_do_not_prolong_the_wait_for_one_that_was_given_up() {
        let metadata = Arc::new(MetadataCache::new(Arc::new(MetadataImage::empty())));
        let first_batches = FirstBatches::new(&metadata);
        let key = || Key {
            producer_id: 7,
            producer_epoch: 0,
            topic: TopicKey::Name("t".into()),
            index: 0,
        };
        let start = RealClock.now();
        let (soon, late) = (start + AWAIT_RETRY / 2, start + AWAIT_RETRY);
        first_batches.note(key(), 3, start);
        first_batches.note(key(), 4, soon);
        assert_eq!(first_batches.awaited_sequence(&key(), soon), Some(3));
        assert_eq!(first_batches.awaited_sequence(&key(), late), None);
    }
}
