//! Embeds the registry in its node. The registry reads and writes its topic with the broker's own
//! permissions and without quotas, and answers the broker's schema lookups.

use std::sync::{Arc, Weak};

use ottla_admin::deleted_topics::undelete_schemas;
use ottla_broker::broker::Broker;
use ottla_broker::services::schemas::Catalog;
use ottla_client::cluster::Access;
use ottla_client::error::{Error, ErrorKind, Reason};
use ottla_config::Config;
use ottla_protocol::schema_id::SchemaId;
use ottla_registry::bodies::Level;
use ottla_registry::{Options, Registry, TOPIC};

use super::{Node, TIMEOUT};

const CLIENT_ID: &str = "ottla-schema-registry";

pub(super) fn registry_of(node: &Weak<Node>, config: &Config) -> Registry {
    let [for_client, for_id, for_deletion, for_factor] = [node; 4].map(Weak::clone);
    let broker = |node: &Weak<Node>| node.upgrade()?.broker().ok();
    let away = |why: &str| Error::new(Reason::BrokerNotReady, ErrorKind::Unavailable, why);
    Registry::new(Options {
        connect: Box::new(move || {
            let node = for_client
                .upgrade()
                .ok_or_else(|| away("the broker has stopped"))?;
            let client = node.own_access().and_then(|access| {
                let access = Access {
                    is_service: true,
                    ..access
                };
                node.connect_with(access, CLIENT_ID, TIMEOUT)
            });
            client.map_err(|problem| away(&problem.detail))
        }),
        topic_id: Box::new(move || {
            Some(
                broker(&for_id)?
                    .metadata
                    .image()
                    .topics
                    .by_name(TOPIC)?
                    .id
                    .0,
            )
        }),
        is_deleted: Box::new(move || {
            let image = broker(&for_deletion).map(|broker| broker.metadata.image());
            image.is_some_and(|image| image.topics.hidden_with_name(TOPIC).next().is_some())
        }),
        undelete: config.undeletes_schemas.then_some(undelete_schemas),
        replication_factor: Box::new(move || broker(&for_factor).as_deref().map_or(1, replicas)),
        compatibility: Level::Backward,
        timeout: TIMEOUT,
    })
}

/// Returns the replication factor of the schemas topic, chosen as for the offsets topic. In a new
/// cluster, voters that have not registered yet count as brokers.
fn replicas(broker: &Broker) -> i16 {
    let replication = &broker.config.replication;
    let voters = if replication.is_controller {
        replication.voters.len().max(1)
    } else {
        1
    };
    let brokers = broker.metadata.image().brokers.iter().count().max(voters);
    let wanted = broker.config.offsets_topic.replication_factor;
    wanted.min(i16::try_from(brokers).unwrap_or(i16::MAX))
}

pub(super) struct ForBroker(pub(super) Arc<Registry>);

impl Catalog for ForBroker {
    fn belongs(&self, id: SchemaId, subject: &str) -> Option<bool> {
        self.0.belongs(id, subject)
    }

    fn belongs_by_record(&self, id: SchemaId, prefix: &str, may_parse: bool) -> Option<bool> {
        self.0.belongs_by_record(id, prefix, may_parse)
    }

    fn damage(&self) -> Option<String> {
        self.0.damage()
    }

    fn catch_up(&self) -> Result<(), String> {
        self.0.catch_up().map_err(|error| error.message)
    }
}
