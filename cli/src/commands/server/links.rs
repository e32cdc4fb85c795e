//! Joins a running broker and its links, which know nothing of each other.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_broker::broker::Broker;
use ottla_broker::links::{self, LinkSample, Runner};
use ottla_broker::start::{self, Running};
use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::error::Error;
use ottla_client::mirror::MIRROR_OF;
use ottla_config::Config;
use ottla_config::alter::check_new_topic;
use ottla_controller::record::ConfigResource;
use ottla_link::definition::{Keys, Link, link_of};
use ottla_link::layout::LocalTopic;
use ottla_link::report::Progress;
use ottla_link::run::{Links, Node};

use crate::commands::link::way_to_source;

const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn start(running: &Running) -> Option<Arc<Links>> {
    let broker = running.broker();
    let mut address = running.inter_broker_address()?;
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    let links = Arc::new(Links::new(Arc::new(Host {
        broker: Arc::downgrade(broker),
        config: Arc::clone(&broker.config),
        id: broker.node_id.0,
        address,
    })));
    broker
        .links
        .get_or_init(|| Box::new(Guest(Arc::clone(&links))))
        .look_again();
    Some(links)
}

struct Host {
    broker: Weak<Broker>,
    config: Arc<Config>,
    id: i32,
    address: SocketAddr,
}

impl Host {
    /// A broker that has stopped has nothing.
    fn read<T: Default>(&self, read: impl FnOnce(&ottla_controller::MetadataImage) -> T) -> T {
        self.broker
            .upgrade()
            .map(|broker| read(&broker.metadata.image()))
            .unwrap_or_default()
    }
}

fn owned(keys: &BTreeMap<Arc<str>, Arc<str>>) -> Keys {
    keys.iter()
        .map(|(key, value)| (key.to_string(), value.to_string()))
        .collect()
}

impl Node for Host {
    fn id(&self) -> i32 {
        self.id
    }

    fn is_steward(&self) -> bool {
        self.read(|image| {
            image
                .brokers
                .alive()
                .next()
                .is_some_and(|first| first.id.0 == self.id)
        })
    }

    fn link_names(&self) -> Vec<String> {
        self.read(|image| links::names(image).map(str::to_owned).collect())
    }

    fn link(&self, name: &str) -> Option<Link> {
        self.read(|image| Some(Link::from_keys(name, &owned(links::keys(image, name)?))))
    }

    fn copies(&self, link: &str) -> Vec<LocalTopic> {
        self.read(|image| {
            let mirrors = image.topics.iter().filter_map(|topic| {
                let set = image
                    .configs
                    .of(&ConfigResource::Topic(Arc::clone(&topic.name)));
                (link_of(set.get(MIRROR_OF)?)? == link).then(|| LocalTopic {
                    name: topic.name.to_string(),
                    id: topic.id,
                    settings: owned(set),
                    leaders: topic.partitions.iter().map(|one| one.leader.0).collect(),
                })
            });
            mirrors.collect()
        })
    }

    fn has_topic(&self, name: &str) -> bool {
        self.read(|image| image.topics.by_name(name).is_some())
    }

    fn takes(&self, key: &str, value: &str) -> bool {
        check_new_topic([(key, Some(value))], &self.config).is_ok_and(|set| set.contains_key(key))
    }

    fn connect(&self) -> Result<Cluster, Error> {
        let broker = self.broker.upgrade();
        let options = ClientOptions {
            bootstrap: vec![self.address.to_string()],
            client_id: "ottla-link".to_owned(),
            timeout: TIMEOUT,
            access: broker
                .map(|broker| start::access(&broker))
                .unwrap_or_default(),
            say: |remark| tracing::info!("{remark}"),
        };
        Cluster::connect_inside(self.id, options)
    }

    fn way_to_source(&self, link: &Link) -> Result<ClientOptions, Error> {
        way_to_source(link, TIMEOUT)
    }
}

struct Guest(Arc<Links>);

impl Runner for Guest {
    fn look_again(&self) {
        self.0.look_again();
    }

    fn report(&self, link: &str) -> Vec<String> {
        self.0.report(link)
    }

    fn copied_ms(&self, topic: &str, partition: i32) -> Option<i64> {
        self.0.copied_ms(&(topic.to_owned(), partition))
    }

    fn counted_ms(&self, topic: &str, partition: i32) -> Option<i64> {
        self.0.counted_ms(&(topic.to_owned(), partition))
    }

    fn samples(&self) -> Vec<LinkSample> {
        let mut samples = Vec::new();
        for (link, partitions) in self.0.progress() {
            let topics = partitions.chunk_by(|one, next| one.at.0 == next.at.0);
            samples.extend(topics.map(|topic| LinkSample {
                link: link.clone(),
                topic: topic[0].at.0.clone(),
                lag_records: topic.iter().filter_map(Progress::lag_records).sum(),
                lag_ms: topic.iter().map(|one| one.lag_ms).max().unwrap_or(0),
            }));
        }
        samples
    }
}
