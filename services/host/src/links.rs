//! Connects a running broker to its link runners. Neither crate depends on the other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_broker::services::links::{self, LinkSample, Runner};
use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::error::Error;
use ottla_client::mirror::MIRROR_OF;
use ottla_config::alter::check_new_topic;
use ottla_config::memory::Budget;
use ottla_controller::MetadataImage;
use ottla_controller::image::TopicImage;
use ottla_controller::record::ConfigResource;
use ottla_controller::version::Level;
use ottla_link::definition::{BEGAN_PREFIX, CHECKED_PREFIX, Keys, Link, link_of};
use ottla_link::gaps;
use ottla_link::layout::LocalTopic;
use ottla_link::report::Progress;
use ottla_link::run::{Links, Node};
use ottla_protocol::loss::Loss;
use ottla_protocol::types::{BrokerId, Offset, TopicId};
use ottla_service::Board;

use crate::local_broker::{LocalBroker, TIMEOUT};

/// Turns the client properties of a link into the options for connecting to its source.
pub type SourceOptions = fn(&Link, Duration) -> Result<ClientOptions, Error>;

/// The links of this node. They are idle until the broker is ready.
pub(crate) struct LinkService {
    local: Arc<LocalBroker>,
    links: Links,
    has_started: AtomicBool,
}

impl LinkService {
    pub(crate) fn new(local: Arc<LocalBroker>, source_options: SourceOptions) -> Arc<LinkService> {
        let links = Links::new(Arc::new(Host {
            local: Arc::clone(&local),
            source_options,
        }));
        Arc::new(LinkService {
            local,
            links,
            has_started: AtomicBool::new(false),
        })
    }

    /// Call it after the node's other copies have been started.
    pub(crate) fn start(&self) {
        self.links.look_again();
        self.has_started.store(true, Ordering::Release);
    }

    pub(crate) fn stop(&self) {
        self.links.stop();
    }
}

struct Host {
    local: Arc<LocalBroker>,
    source_options: SourceOptions,
}

impl Host {
    /// Reads the metadata. Returns the default before the broker is ready and after it has stopped.
    fn read<T: Default>(&self, read: impl FnOnce(&MetadataImage) -> T) -> T {
        let result = self
            .local
            .get()
            .map(|broker| read(&broker.metadata.image()));
        result.unwrap_or_default()
    }
}

fn owned(keys: &BTreeMap<Arc<str>, Arc<str>>) -> Keys {
    keys.iter()
        .map(|(key, value)| (key.to_string(), value.to_string()))
        .collect()
}

fn settings<'a>(image: &'a MetadataImage, topic: &TopicImage) -> &'a BTreeMap<Arc<str>, Arc<str>> {
    image
        .configs
        .of(&ConfigResource::Topic(Arc::clone(&topic.name)))
}

fn local_topic(image: &MetadataImage, topic: &TopicImage) -> LocalTopic {
    LocalTopic {
        name: topic.name.to_string(),
        id: topic.id,
        settings: owned(settings(image, topic)),
        leaders: topic.partitions.iter().map(|one| one.leader.0).collect(),
    }
}

impl Node for Host {
    fn id(&self) -> i32 {
        self.local.config.node_id
    }

    fn fetch_bytes_max(&self) -> usize {
        self.local.config.memory.bytes_for(Budget::LINK_FETCH)
    }

    fn board(&self) -> Board {
        let broker = self.local.get();
        broker.map(|it| it.copies.clone()).unwrap_or_default()
    }

    fn live_brokers(&self) -> Vec<BrokerId> {
        self.read(|image| image.brokers.alive().map(|broker| broker.id).collect())
    }

    fn link_names(&self) -> Vec<String> {
        self.read(|image| links::names(image).map(str::to_owned).collect())
    }

    fn link(&self, name: &str) -> Option<Link> {
        self.read(|image| Some(Link::from_keys(name, &owned(links::keys(image, name)?))))
    }

    fn copies(&self, link: &str) -> Vec<LocalTopic> {
        self.read(|image| {
            let mirrors = image.topics.iter().filter(|topic| {
                let mark = settings(image, topic).get(MIRROR_OF);
                mark.and_then(|mark| link_of(mark)) == Some(link)
            });
            mirrors.map(|topic| local_topic(image, topic)).collect()
        })
    }

    fn has_topic(&self, name: &str) -> bool {
        self.read(|image| image.topics.by_name(name).is_some())
    }

    fn topic(&self, id: TopicId) -> Option<LocalTopic> {
        self.read(|image| Some(local_topic(image, image.topics.visible_by_id(id)?)))
    }

    fn is_purged(&self, id: TopicId) -> bool {
        self.read(|image| image.topics.by_id(id).is_none())
    }

    fn losses(&self) -> Keys {
        self.read(|image| owned(links::losses(image)))
    }

    fn log_start_offset(&self, topic: TopicId, partition: i32) -> Option<i64> {
        let topic = self.local.get()?.replicas.partitions.topic_by_id(topic)?;
        let marks = topic.partition(partition)?.marks();
        Some(marks.map_or(0, |marks| marks.log_start_offset.0))
    }

    fn last_append_ms(&self, topic: TopicId, partition: i32) -> Option<i64> {
        let topic = self.local.get()?.replicas.partitions.topic_by_id(topic)?;
        let replica = topic.partition(partition)?;
        let end = replica.marks().ok()?.high_watermark.0;
        let last = (end > 0).then_some(Offset(end - 1))?;
        replica.append_times(&[last]).ok()?.pop()?
    }

    fn accepts_config(&self, key: &str, value: &str) -> bool {
        check_new_topic([(key, Some(value))], &self.local.config)
            .is_ok_and(|set| set.contains_key(key))
    }

    fn lists_own_keys(&self) -> bool {
        self.read(|image| Level::of(image) >= Level::FAILBACKS)
    }

    fn has_tier(&self) -> bool {
        self.local.config.has_tier()
    }

    fn connect(&self) -> Result<Cluster, Error> {
        self.local.connect("ottla-link")
    }

    fn source_options(&self, link: &Link) -> Result<ClientOptions, Error> {
        (self.source_options)(link, TIMEOUT)
    }
}

impl Runner for LinkService {
    fn look_again(&self) {
        self.links.look_again();
    }

    fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Acquire)
    }

    fn report(&self, link: &str) -> Vec<String> {
        self.links.report(link)
    }

    fn copied_ms(&self, topic: &str, partition: i32) -> Option<i64> {
        self.links.copied_ms(&(topic.to_owned(), partition))
    }

    fn counted_ms(&self, topic: &str, partition: i32) -> Option<i64> {
        self.links.counted_ms(&(topic.to_owned(), partition))
    }

    fn first_due(&self, topic: &str, partition: i32) -> Option<i64> {
        let image = self.local.get()?.metadata.image();
        let local = image.topics.by_name(topic)?;
        let began = format!("{BEGAN_PREFIX}{topic}");
        if let Some(mark) = settings(&image, local).get(MIRROR_OF) {
            let keys = links::keys(&image, link_of(mark)?)?;
            return gaps::first_due(keys.get(began.as_str())?, partition);
        }
        // A promotion removes the mark. This key tells the link's copy from a later topic that has
        // the same name.
        let checked = format!("{CHECKED_PREFIX}{}.{partition}", local.id);
        links::names(&image)
            .filter_map(|name| links::keys(&image, name))
            .filter(|keys| keys.contains_key(checked.as_str()))
            .filter_map(|keys| gaps::first_due(keys.get(began.as_str())?, partition))
            .min()
    }

    fn gaps(&self, topic: TopicId, partition: i32) -> Vec<Loss> {
        let Some(broker) = self.local.get() else {
            return Vec::new();
        };
        let image = broker.metadata.image();
        gaps::of_partition(links::losses(&image), topic, partition)
    }

    fn samples(&self) -> Vec<LinkSample> {
        let mut samples = Vec::new();
        for (link, partitions) in self.links.progress() {
            let topics = partitions.chunk_by(|one, next| one.at.0 == next.at.0);
            samples.extend(topics.map(|topic| LinkSample {
                link: link.clone(),
                topic: topic[0].at.0.clone(),
                lag_records: topic.iter().map(Progress::current_lag_records).sum(),
                lag_ms: topic.iter().map(|one| one.lag_ms).max().unwrap_or(0),
            }));
        }
        samples
    }
}
