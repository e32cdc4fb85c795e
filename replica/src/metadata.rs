//! This broker's view of the cluster metadata: an immutable image that is swapped atomically.
//! Reading it takes no lock and costs one reference count. Two reads may return different images,
//! so a handler should read it once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use ottla_controller::MetadataImage;
use ottla_controller::record::BrokerEpoch;
use ottla_protocol::leader_hint::CurrentLeader;
use ottla_protocol::types::{BrokerId, TopicId};
use parking_lot::Mutex;

use crate::archived_topics::ArchivedTopics;
use crate::task::Notifier;

/// The newest image the controller announced.
pub struct MetadataCache {
    image: ArcSwap<MetadataImage>,
    archived: ArcSwap<ArchivedTopics>,
    topics_version: AtomicU64,
    has_quotas: AtomicBool,
    applied: AtomicU64,
    subscribers: Mutex<Vec<Arc<Notifier>>>,
}

impl MetadataCache {
    pub fn new(image: Arc<MetadataImage>) -> MetadataCache {
        let archived = ArchivedTopics::default().changed_by(&image);
        MetadataCache {
            archived: ArcSwap::from_pointee(archived.unwrap_or_default()),
            has_quotas: AtomicBool::new(!image.quotas.is_empty()),
            image: ArcSwap::new(image),
            topics_version: AtomicU64::new(1),
            applied: AtomicU64::new(0),
            subscribers: Mutex::default(),
        }
    }

    /// From now on `notifier` is notified whenever [`MetadataCache::applied`] has grown.
    pub fn subscribe(&self, notifier: Arc<Notifier>) {
        self.subscribers.lock().push(notifier);
    }

    /// Returns the number of images that have been fully applied to the partitions. This includes
    /// topic configuration, which is applied after an image is published.
    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    pub(crate) fn note_applied(&self) {
        self.applied.fetch_add(1, Ordering::AcqRel);
        self.subscribers
            .lock()
            .iter()
            .for_each(|notifier| notifier.notify());
    }

    /// Returns a counter that increases after each published change to topics, partitions or broker
    /// racks. An image read after this counter is at least as new as the counter.
    pub fn topics_version(&self) -> u64 {
        self.topics_version.load(Ordering::Acquire)
    }

    /// Signals that the last published image changed topics, partitions or racks.
    pub fn topics_changed(&self) {
        self.topics_version.fetch_add(1, Ordering::AcqRel);
    }

    /// Whether any quota is set. Every request checks this, and it is cheaper than loading the
    /// image.
    pub fn has_quotas(&self) -> bool {
        self.has_quotas.load(Ordering::Relaxed)
    }

    /// Whether any registered broker, fenced or not, has reported that it archives the topic. This
    /// broker's own file counts only once it has reported, and never below level 2, so a caller
    /// that removes records must also ask the broker's own configuration.
    pub fn is_archived(&self, topic: &str) -> bool {
        self.archived.load().includes(topic)
    }

    pub fn image(&self) -> Arc<MetadataImage> {
        self.image.load_full()
    }

    /// Returns the epoch of a broker's registration, or -1 if it has never registered.
    pub(crate) fn broker_epoch(&self, id: BrokerId) -> BrokerEpoch {
        let image = self.image();
        image
            .brokers
            .get(id)
            .map_or(BrokerEpoch(-1), |broker| broker.epoch)
    }

    /// Publishes `image` to all readers. The controller driver calls this after the partitions have
    /// been updated.
    pub fn publish(&self, image: Arc<MetadataImage>) {
        let has_quotas = !image.quotas.is_empty();
        self.has_quotas.store(has_quotas, Ordering::Relaxed);
        if let Some(archived) = self.archived.load().changed_by(&image) {
            self.archived.store(Arc::new(archived));
        }
        self.image.store(image);
    }
}

/// A topic as a request identifies it: by name in older API versions, by id in newer ones.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicKey {
    Name(Arc<str>),
    Id(TopicId),
}

impl TopicKey {
    pub fn name(&self) -> &str {
        match self {
            TopicKey::Name(name) => name,
            TopicKey::Id(_) => "",
        }
    }

    pub fn id(&self) -> TopicId {
        match self {
            TopicKey::Name(_) => TopicId::ZERO,
            TopicKey::Id(id) => *id,
        }
    }
}

/// Returns a partition's current leader, for the hint in a response from a non-leader. Returns
/// `None` if the partition does not exist or has no leader.
pub fn leader_hint(
    image: &MetadataImage,
    topic: &TopicKey,
    partition: i32,
) -> Option<CurrentLeader> {
    let topic = match topic {
        TopicKey::Name(name) => image.topics.by_name(name)?,
        TopicKey::Id(id) => image.topics.by_id(*id)?,
    };
    let partition = topic.partition(partition)?;
    (partition.leader.0 >= 0).then_some(CurrentLeader {
        leader_id: partition.leader,
        leader_epoch: partition.leader_epoch,
    })
}
