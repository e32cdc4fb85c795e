//! Presents the topics and group configurations of one metadata image to the group state machine.

use std::borrow::Cow;
use std::sync::Arc;

use ottla_controller::MetadataImage;
use ottla_controller::image::TopicImage;
use ottla_controller::record::ConfigResource;
use ottla_coordinator::{GroupConfig, Topic, Topics};
use ottla_protocol::types::TopicId;

use ottla_config::{Config, group};

/// Finds a topic, or a view of a topic, by its name or id.
pub(crate) trait TopicResolver: Send + Sync {
    fn resolve_name<'a>(&self, image: &'a MetadataImage, name: &str) -> Option<ResolvedTopic<'a>>;
    fn resolve_id<'a>(&self, image: &'a MetadataImage, id: TopicId) -> Option<ResolvedTopic<'a>>;
}

/// A topic or a view. A view has its own id and name, and the partitions of its topic.
pub(crate) struct ResolvedTopic<'a> {
    pub(crate) id: TopicId,
    pub(crate) name: Cow<'a, str>,
    pub(crate) topic: &'a TopicImage,
}

pub(super) struct ImageTopics<'a> {
    pub(super) image: Arc<MetadataImage>,
    pub(super) resolver: &'a dyn TopicResolver,
    /// The version of the topic metadata. It is read before `image`, so the image may be newer than
    /// this version but never older.
    pub(super) version: u64,
}

fn topic(resolved: ResolvedTopic<'_>) -> Topic<'_> {
    Topic {
        id: resolved.id,
        name: resolved.name,
        partitions: i32::try_from(resolved.topic.partitions.len()).unwrap_or(i32::MAX),
    }
}

impl Topics for ImageTopics<'_> {
    fn version(&self) -> u64 {
        self.version
    }

    fn by_name(&self, name: &str) -> Option<Topic<'_>> {
        self.resolver.resolve_name(&self.image, name).map(topic)
    }

    fn by_id(&self, id: TopicId) -> Option<Topic<'_>> {
        self.resolver.resolve_id(&self.image, id).map(topic)
    }

    fn is_hidden(&self, id: TopicId) -> bool {
        self.image.topics.deletion(id).is_some()
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(self.image.topics.iter().map(|topic| &*topic.name))
    }

    fn racks(&self, id: TopicId, partition: i32) -> Vec<String> {
        let topic = self
            .resolver
            .resolve_id(&self.image, id)
            .map(|found| found.topic);
        let Some(partition) = topic.and_then(|topic| topic.partition(partition)) else {
            return Vec::new();
        };
        let racks = partition.replicas.iter().filter_map(|replica| {
            let broker = self.image.brokers.get(*replica)?;
            broker.rack.as_deref().map(str::to_owned)
        });
        racks.collect()
    }
}

/// Returns the configuration of the group `name`, within the bounds set by `config`.
pub(super) fn group_config(image: &MetadataImage, config: &Config, name: &str) -> GroupConfig {
    let set = image.configs.of(&ConfigResource::Group(Arc::from(name)));
    group::effective(set, config)
}
