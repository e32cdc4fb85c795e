//! The tables of a node: gives their service access to its broker.

mod schemas;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_broker::broker::Broker;
use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, Outcome};
use ottla_config::Config;
use ottla_config::memory::Budget;
use ottla_config::table::{TABLE_KEY, TopicTable};
use ottla_controller::image::TopicImage;
use ottla_controller::record::ConfigResource;
use ottla_controller::version::Level;
use ottla_controller::{MetadataImage, Service as ServiceKind};
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, TopicId};
use ottla_registry::Registry;
use ottla_replica::assignments::topic_config;
use ottla_rows::{Hints, Schemas};
use ottla_service::{Board, pick_owner};
use ottla_store::MarkerKind;
use ottla_store::owner::{Ownership, Standing};
use ottla_table::catalog::Catalog;
use ottla_table::service::{Host, Service, Topic};
use ottla_table::{Definition, Partitioning, Settings, Tables};
use parking_lot::Mutex;

use crate::local_broker::LocalBroker;

/// Returns the schemas of the topic with the given name. The second name is that of the topic from
/// which it was restored.
pub type SchemaSource = Arc<dyn Fn(&str, Option<Arc<str>>) -> Box<dyn Schemas> + Send + Sync>;

/// Returns the schemas in this node's copy of the registry.
pub fn registry_schemas(registry: Arc<Registry>) -> SchemaSource {
    Arc::new(move |topic: &str, original| -> Box<dyn Schemas> {
        Box::new(schemas::LocalSchemas {
            registry: Arc::clone(&registry),
            topic: topic.to_owned(),
            original,
        })
    })
}

pub(crate) fn open(config: &Config) -> Outcome<Option<Tables>> {
    let url = config.table.url.as_deref();
    let Some(url) = url.filter(|_| config.replication.is_broker) else {
        return Ok(None);
    };
    let options = config.table.store.pairs().ok_or_else(|| {
        Error::invalid_input("ottla.table.options must be NAME=VALUE, separated by commas")
    })?;
    let file_bytes = config.memory.bytes_for(Budget::TABLE_FILE);
    Ok(Some(
        Tables::open(url, &options)?.with_file_bytes(file_bytes),
    ))
}

pub(crate) fn start(
    tables: &Tables,
    catalog: Option<Catalog>,
    schemas: &SchemaSource,
    local: &Arc<LocalBroker>,
    board: &Board,
) -> Service {
    let host = BrokerHost {
        local: Arc::clone(local),
        schemas: Arc::clone(schemas),
        known: Mutex::default(),
    };
    Service::start(tables, catalog, host, board)
}

/// Below level 2 no broker knows which others have the store, and earlier releases leave the work
/// to the leader of partition 0.
fn committer_of(topic: &TopicImage, level: Level, able: &[BrokerId]) -> Option<BrokerId> {
    let leader = topic.partitions.first().map(|it| it.leader);
    let leader = leader.filter(|id| *id != BrokerId::NONE);
    if level < Level::SERVICES {
        return leader;
    }
    let replicas = topic.partitions.iter().flat_map(|it| &it.replicas);
    pick_owner(leader.into_iter().chain(replicas.copied()), able)
}

/// Leaves out the keys that do not apply to the table's kind.
fn settings_of(table: TopicTable) -> Settings {
    let is_log = table.kind.as_deref() == Some("log");
    Settings {
        hints: Hints {
            renames: if is_log { Vec::new() } else { table.renames },
            subject: table.value_subject,
            message: table.value_message,
            infers: table.infers_values,
        },
        partitioning: if is_log {
            Partitioning::named(&table.partition_by)
        } else {
            Partitioning::None
        },
        retention_ms: table.retention_ms.filter(|_| is_log),
        delete_lag_ms: table.delete_lag_ms,
        rebuild: table.rebuild,
        confirmed_ms: table.confirmed_ms,
        continues: table.continues,
    }
}

/// Returns the topics with tables that a broker commits or has a replica of, ordered by id.
fn topics_of(broker: &Broker, image: &MetadataImage) -> Vec<Topic> {
    let me = broker.node_id;
    let level = Level::of(image);
    let able = image.able_brokers(ServiceKind::Tables);
    let mut topics = Vec::new();
    for topic in image.topics.iter() {
        let overrides = image
            .configs
            .of(&ConfigResource::Topic(Arc::clone(&topic.name)));
        if !overrides.contains_key(TABLE_KEY) {
            continue;
        }
        let is_committer = committer_of(topic, level, &able) == Some(me);
        if !is_committer && !topic.partitions.iter().any(|it| it.replicas.contains(&me)) {
            continue;
        }
        let config = topic_config(&broker.config, image, &topic.name);
        let table = config.table;
        let settings = (level >= Level::TABLE_HISTORIES).then(|| settings_of(table.clone()));
        let Some(kind) = table.kind.filter(|_| !config.is_being_restored) else {
            continue;
        };
        topics.push(Topic {
            name: Arc::clone(&topic.name),
            id: topic.id,
            definition: Definition {
                kind,
                format: table.format,
            },
            interval: table.commit_interval,
            retention: table.snapshot_retention,
            settings,
            has_retention: config.cleanup_policy.delete
                && config.retention_ms.or(config.retention_bytes).is_some(),
            is_committer,
        });
    }
    topics.sort_unstable_by_key(|topic| topic.id);
    topics
}

/// Returns the shortest commit interval of the cluster's tables, if it has any.
pub(crate) fn shortest_interval(broker: &Broker, image: &MetadataImage) -> Option<Duration> {
    let intervals = image.topics.iter().filter_map(|topic| {
        let resource = ConfigResource::Topic(Arc::clone(&topic.name));
        if !image.configs.of(&resource).contains_key(TABLE_KEY) {
            return None;
        }
        let table = topic_config(&broker.config, image, &topic.name).table;
        table.kind.is_some().then_some(table.commit_interval)
    });
    intervals.min()
}

struct BrokerHost {
    local: Arc<LocalBroker>,
    schemas: SchemaSource,
    /// The topics with tables, and the offset of the metadata that they follow from.
    known: Mutex<(Option<Offset>, Vec<Topic>)>,
}

impl Host for BrokerHost {
    fn connect(&self) -> Outcome<Cluster> {
        self.local.connect("ottla-tables")
    }

    fn schemas(&self, topic: &str) -> Box<dyn Schemas> {
        let original = self.local.get().and_then(|broker| {
            let image = broker.metadata.image();
            let ids = topic_config(&broker.config, &image, &topic.into())
                .table
                .continues;
            let topic = ids.iter().find_map(|id| image.topics.by_id(*id))?;
            Some(Arc::clone(&topic.name))
        });
        (self.schemas)(topic, original)
    }

    fn topics(&self) -> Vec<Topic> {
        let is_open = |broker: &Arc<Broker>| !broker.replicas.opening.load(Ordering::Acquire);
        let Some(broker) = self.local.get().filter(is_open) else {
            return Vec::new();
        };
        let image = broker.metadata.image();
        let mut known = self.known.lock();
        if known.0 != Some(image.applied) {
            *known = (Some(image.applied), topics_of(&broker, &image));
        }
        let topics = known.1.clone();
        let has_table = |id| topics.binary_search_by_key(&id, |topic| topic.id).is_ok();
        broker.replicas.hold.retain_tables(has_table);
        topics
    }

    fn log_starts(&self, topic: TopicId) -> Vec<Option<i64>> {
        let Some(broker) = self.local.get() else {
            return Vec::new();
        };
        let image = broker.metadata.image();
        let count = image
            .topics
            .by_id(topic)
            .map_or(0, |it| it.partitions.len());
        let hosted = broker.replicas.partitions.topic_by_id(topic);
        let now = broker.clock.now();
        let log_start = |partition: i32| {
            let log = hosted.as_ref()?.partition(partition);
            let marks = log.filter(|it| !it.log_dir().is_hung(now))?.marks().ok()?;
            Some(marks.log_start_offset.0)
        };
        (0..count as i32).map(log_start).collect()
    }

    fn marker(&self) -> Option<String> {
        match self.local.get() {
            Some(broker) => broker.live_config().table.id.clone(),
            // No marker has this name, so a thread that outlives its broker trusts no store.
            None => Some("stopped".to_owned()),
        }
    }

    fn standing(&self) -> Standing {
        crate::standing::standing(&self.local, MarkerKind::Tables)
    }

    fn ownership(&self) -> Ownership {
        crate::standing::ownership(&self.local, MarkerKind::Tables)
    }

    fn scratch(&self) -> PathBuf {
        let broker = self.local.get();
        let mut dirs = broker.iter().flat_map(|broker| &broker.config.log_dirs);
        let existing = dirs.find(|dir| dir.is_dir());
        existing.cloned().unwrap_or_else(std::env::temp_dir)
    }

    fn release(&self, topic: TopicId, offsets: Vec<(Offset, LeaderEpoch)>) {
        if let Some(broker) = self.local.get() {
            broker.replicas.hold.release_table(topic, offsets);
        }
    }
}
