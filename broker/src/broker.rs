//! The broker core: the state shared by all request handlers, and the small capability bundles
//! through which handlers access it.
//!
//! The core does not use tokio, files or clocks directly; its creator injects these dependencies.
//! The server (`server/src/start.rs`) and the simulator build the same core.

use ottla_config::memory::Budget;
use ottla_metrics::last_hour::LastHour;
use std::sync::Arc;
use std::time::Instant;

use ottla_config::{Config, ListenerName};
use ottla_controller::MetadataImage;
use ottla_controller::decide::DiskProblems;
use ottla_metrics::Metrics;
use ottla_protocol::types::BrokerId;
use ottla_replica::clock::Clock;
use ottla_replica::cold_reads::ColdReads;
use ottla_replica::flusher::FlushQueue;
use ottla_replica::listener::PartitionListener;
use ottla_replica::log_dirs::{LogDirs, NoSpace};
use ottla_replica::manager::{self, ReplicaManager};
use ottla_replica::metadata::MetadataCache;
use ottla_replica::mover::Mover;
use ottla_replica::partition::map::PartitionMap;
use ottla_replica::trust::LastRun;
use ottla_security::quota::Buckets;
use ottla_service::Board;
use ottla_storage::image::StateStoreHome;
use ottla_tier::Tier;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::controller_handle::ControllerHandle;
use crate::cluster::inter_broker::InterBroker;
use crate::cluster::producer_ids::ProducerIds;
use crate::coordinators::Coordinators;
use crate::coordinators::groups::{GroupRuntime, GroupService};
use crate::coordinators::runtime::{CoordinatorRuntime, Resources};
use crate::coordinators::share_state::ShareStateService;
use crate::coordinators::transactions::TransactionService;
use crate::observe::clients::Clients;
use crate::observe::log_rate_limiter::LogRateLimiter;
use crate::observe::telemetry::Subscriptions;
use crate::observe::traces::Traces;
use crate::observe::unread::BatchTimes;
use crate::request::fetch_session::FetchSessions;
use crate::request::memory_budget::MemoryBudget;
use crate::request::protocol_mismatch::MismatchLog;
use crate::request::validation_pool::ValidationPool;
use crate::security::audit::Audit;
use crate::security::certificates::Certificates;
use crate::security::login::logins::Logins;
use crate::services::Services;
use crate::services::links::Runner;
use crate::services::schemas::Schemas;
use crate::share::{ShareContext, Shares};
use crate::state::States;
use crate::state::views::Views;

/// The shared state of one broker.
pub struct Broker {
    pub node_id: BrokerId,
    /// The configuration at startup. For dynamic changes see [`Broker::live_config`].
    pub config: Arc<Config>,
    pub clock: Arc<dyn Clock>,
    pub metadata: Arc<MetadataCache>,
    pub replicas: Arc<ReplicaManager>,
    pub controller: Arc<dyn ControllerHandle>,
    pub sessions: FetchSessions,
    pub views: Arc<Views>,
    pub shares: Arc<Shares>,
    pub validation_pool: Arc<ValidationPool>,
    pub schemas: Arc<Schemas>,
    pub metrics: Arc<Metrics>,
    pub producer_ids: Arc<ProducerIds>,
    pub coordinators: Coordinators,
    pub inter_broker: Arc<InterBroker>,
    pub states: Arc<States>,
    pub tier: Arc<Tier>,
    /// The status of the backups, links, tables and tiers that this broker works on.
    pub copies: Board,
    /// Why the balancer cannot continue, if it runs on this broker.
    pub balancer_obstacles: Arc<Mutex<Vec<String>>>,
    /// The further controller listeners that were not opened, each with the reason.
    pub closed_listeners: Mutex<Vec<String>>,
    pub clients: Clients,
    pub(crate) quota_buckets: Mutex<Buckets>,
    pub logins: Logins,
    pub subscriptions: Subscriptions,
    pub traces: Arc<Traces>,
    pub audit: Arc<Audit>,
    /// The samples for charts, which the HTTP service takes.
    pub last_hour: LastHour,
    pub(crate) batch_times: BatchTimes,
    pub links: Option<Arc<dyn Runner>>,
    pub certificates: Arc<Certificates>,
    /// The memory budget for requests that are still being received.
    pub request_memory: Arc<MemoryBudget>,
    pub response_memory: Arc<MemoryBudget>,
    /// Detects clients that use the wrong protocol for a listener, and logs them with rate
    /// limiting.
    pub protocol_mismatch: MismatchLog,
    /// Rate limiter for log messages about records that were rejected as invalid.
    pub refused: LogRateLimiter,
    /// The core's only source of randomness, seeded by its creator.
    pub rng: Arc<Mutex<StdRng>>,
}

/// Capability bundle for topic and partition metadata: Metadata, CreateTopics, DeleteTopics,
/// CreatePartitions, DescribeTopicPartitions.
#[derive(Clone, Copy)]
pub struct Topics<'a> {
    pub node_id: BrokerId,
    pub config: &'a Arc<Config>,
    pub metadata: &'a MetadataCache,
    pub controller: &'a dyn ControllerHandle,
    pub log_dirs: &'a LogDirs,
}

impl Topics<'_> {
    /// Fails if this is the only broker and all its log directories are cordoned. With other
    /// brokers, the controller places new partitions on those.
    pub fn takes_more(&self) -> Result<(), NoSpace> {
        let has_others = || {
            self.metadata
                .image()
                .brokers
                .iter()
                .any(|one| one.id != self.node_id)
        };
        self.log_dirs
            .takes_more()
            .or_else(|error| if has_others() { Ok(()) } else { Err(error) })
    }

    /// Fails if this broker has no space for new partitions, and no other is known to have any.
    pub fn check_space(&self, now: Instant) -> Result<(), NoSpace> {
        self.log_dirs.check_space_for_partitions().or_else(|error| {
            let image = self.metadata.image();
            let others = self.able_brokers(&image, now, DiskProblems::affect_all);
            if others.is_empty() {
                Err(error)
            } else {
                Ok(())
            }
        })
    }

    /// If this broker cannot write its metadata log, returns another one that clients of `listener`
    /// should ask instead.
    pub fn substitute(&self, listener: &ListenerName, now: Instant) -> Option<BrokerId> {
        if !self.controller.lease().is_suspended() {
            return None;
        }
        let image = self.metadata.image();
        let others = self.able_brokers(&image, now, DiskProblems::affect_metadata);
        let mut others = others.into_iter().filter_map(|id| image.brokers.get(id));
        Some(others.find(|one| one.endpoint(&listener.0).is_some())?.id)
    }

    /// Returns the other live brokers that respond, and whose disks are not affected.
    fn able_brokers(
        &self,
        image: &MetadataImage,
        now: Instant,
        is_affected: fn(&DiskProblems, BrokerId) -> bool,
    ) -> Vec<BrokerId> {
        let disk_problems = self.controller.peer_disk_problems(now);
        let unresponsive = self.controller.unresponsive(now);
        let is_able = |id: &BrokerId| {
            *id != self.node_id && !unresponsive.contains(id) && !is_affected(&disk_problems, *id)
        };
        let alive = image.brokers.alive().map(|broker| broker.id);
        alive.filter(is_able).collect()
    }

    /// If a disk of this broker ignores case, returns the topic whose folders a new topic `name`
    /// would need. `pending` are the other topics that the same request creates.
    pub fn same_but_for_case<'n>(
        &self,
        name: &str,
        pending: impl IntoIterator<Item = &'n Arc<str>>,
    ) -> Option<Arc<str>> {
        if !self.log_dirs.iter().any(|dir| dir.ignores_case()) {
            return None;
        }
        let image = self.metadata.image();
        if image.topics.by_name(name).is_some() {
            return None;
        }
        let existing = image.topics.iter().map(|topic| Arc::clone(&topic.name));
        let mut names = existing.chain(pending.into_iter().cloned());
        names.find(|other| other.eq_ignore_ascii_case(name))
    }
}

/// Capability bundle for topic and broker configuration: DescribeConfigs, AlterConfigs,
/// IncrementalAlterConfigs.
#[derive(Clone, Copy)]
pub struct Configs<'a> {
    pub links: Option<&'a dyn Runner>,
    pub node_id: BrokerId,
    pub config: &'a Arc<Config>,
    pub metadata: &'a MetadataCache,
    pub controller: &'a dyn ControllerHandle,
}

/// Capability bundle for cluster-level APIs: ApiVersions, DescribeCluster, DescribeQuorum,
/// FindCoordinator.
#[derive(Clone, Copy)]
pub struct Cluster<'a> {
    pub node_id: BrokerId,
    pub config: &'a Arc<Config>,
    pub metadata: &'a MetadataCache,
    pub controller: &'a dyn ControllerHandle,
}

/// Capability bundle for partition logs: Produce, Fetch, ListOffsets, OffsetForLeaderEpoch,
/// DeleteRecords, DescribeLogDirs.
#[derive(Clone, Copy)]
pub struct Logs<'a> {
    pub broker: &'a Broker,
    pub node_id: BrokerId,
    pub config: &'a Arc<Config>,
    pub clock: &'a dyn Clock,
    pub metadata: &'a MetadataCache,
    pub partitions: &'a PartitionMap,
    pub sessions: &'a FetchSessions,
    pub flush: &'a FlushQueue,
    pub cold_reads: &'a ColdReads,
    pub metrics: &'a Arc<Metrics>,
    pub log_dirs: &'a LogDirs,
    pub mover: &'a Mover,
    pub rng: &'a Mutex<StdRng>,
}

/// Capability bundle for producer ids: InitProducerId.
#[derive(Clone, Copy)]
pub struct Producers<'a> {
    pub node_id: BrokerId,
    pub metadata: &'a MetadataCache,
    pub producer_ids: &'a ProducerIds,
}

/// Capability bundle for groups and their offsets: the APIs from OffsetCommit to ListGroups,
/// DeleteGroups, OffsetDelete, ConsumerGroupHeartbeat and ConsumerGroupDescribe.
#[derive(Clone, Copy)]
pub struct Groups<'a> {
    pub config: &'a Arc<Config>,
    pub coordinator: &'a Arc<GroupRuntime>,
    pub(crate) views: &'a Views,
    pub metadata: &'a MetadataCache,
}

/// The dependencies that are injected into a broker.
pub struct Seams {
    pub last_run: LastRun,
    pub config: Arc<Config>,
    pub clock: Arc<dyn Clock>,
    pub metrics: Arc<Metrics>,
    /// The current cluster metadata.
    pub image: Arc<MetadataImage>,
    pub controller: Arc<dyn ControllerHandle>,
    pub log_dirs: LogDirs,
    /// An empty map for this broker's partitions, which the heartbeats share.
    pub partitions: Arc<PartitionMap>,
    /// The location of the state stores for the coordinators' logs, or `None` if there are no state
    /// stores.
    pub images: Option<Arc<dyn StateStoreHome>>,
    /// The memory that the broker and its page cache may use, or 0 if that is unknown.
    pub memory_bytes: u64,
    pub certificates: Arc<Certificates>,
    pub services: Services,
    /// The seed for all randomness in the core.
    pub seed: u64,
}

impl Broker {
    /// Creates a broker without partitions. Partitions are added by recovery and by metadata
    /// updates.
    pub fn new(seams: Seams) -> Arc<Broker> {
        let config = seams.config;
        let mut chance = StdRng::seed_from_u64(seams.seed);
        let replicas = ReplicaManager::new(manager::Seams {
            config: Arc::clone(&config),
            clock: Arc::clone(&seams.clock),
            metrics: Arc::clone(&seams.metrics),
            image: seams.image,
            lease: Arc::clone(seams.controller.lease()),
            last_run: seams.last_run,
            log_dirs: seams.log_dirs,
            partitions: seams.partitions,
            memory_bytes: seams.memory_bytes,
            seed: chance.random(),
        });
        let controller = Arc::clone(&seams.controller);
        let copies = Board::default();
        let tier = Tier::new(
            &replicas,
            copies.clone(),
            seams.services.tier_store.clone(),
            Box::new(move |command, done| controller.submit(command, done)),
            seams.seed.rotate_left(16),
        );
        let views = Arc::new(Views::new(config.strict_requests));
        let rng = Arc::new(Mutex::new(chance));
        let producer_ids = Arc::new(ProducerIds::default());
        let inter_broker = Arc::new(InterBroker::new(
            replicas.node_id,
            Arc::clone(&seams.clock),
            Arc::clone(&replicas.metadata),
        ));
        let resources = Resources {
            clock: Arc::clone(&seams.clock),
            config: Arc::clone(&replicas.live_config),
            metadata: Arc::clone(&replicas.metadata),
            metrics: Arc::clone(&seams.metrics),
            partitions: Arc::clone(&replicas.partitions),
            log_dirs: Arc::clone(&replicas.log_dirs),
            flush: Arc::clone(&replicas.flush),
        };
        let groups = GroupService::new(Arc::<Views>::clone(&views), Arc::clone(&rng));
        let groups = CoordinatorRuntime::new(groups, resources.clone(), seams.images.clone());
        let transactions = TransactionService {
            node_id: replicas.node_id,
            producer_ids: Arc::clone(&producer_ids),
            inter_broker: Arc::clone(&inter_broker),
            groups: Arc::clone(&groups),
        };
        let share_state = ShareStateService {
            unfinished: Arc::default(),
        };
        let coordinators = Coordinators {
            groups,
            transactions: CoordinatorRuntime::new(transactions, resources.clone(), None),
            share_state: CoordinatorRuntime::new(share_state, resources.clone(), None),
        };
        let shares = Shares::new(ShareContext::new(
            resources,
            Arc::clone(&coordinators.share_state),
            Arc::clone(&inter_broker),
            Arc::clone(&seams.controller),
            Arc::clone(&replicas.cold_reads),
            Arc::clone(&tier),
        ));
        let states = States::new(
            &replicas,
            Arc::clone(&tier),
            Arc::clone(&coordinators.transactions),
            Arc::clone(&inter_broker),
            &seams.services,
            seams.images.as_deref(),
            StdRng::seed_from_u64(seams.seed.rotate_left(32)),
        );
        Arc::new(Broker {
            node_id: replicas.node_id,
            metadata: Arc::clone(&replicas.metadata),
            controller: seams.controller,
            sessions: FetchSessions::new(config.fetch_session_cache_slots),
            views,
            shares: Arc::new(shares),
            schemas: Arc::new(Schemas::new(seams.services.schema_registry)),
            validation_pool: Arc::new(ValidationPool::new(
                config.memory.bytes_for(Budget::VALIDATION) as u64,
                Arc::clone(&seams.clock),
                Arc::clone(&seams.metrics),
            )),
            metrics: seams.metrics,
            producer_ids,
            states: Arc::new(states),
            tier,
            copies,
            balancer_obstacles: Arc::default(),
            closed_listeners: Mutex::default(),
            coordinators,
            inter_broker,
            clients: Clients::new(config.memory.bytes_for(Budget::CACHE)),
            quota_buckets: Mutex::default(),
            logins: Logins::new(&config),
            subscriptions: Subscriptions::default(),
            // Trace ids are public, so they use a separate generator and reveal nothing about the
            // other random numbers.
            traces: Arc::new(Traces::new(
                &config,
                StdRng::seed_from_u64(!seams.seed).random(),
            )),
            audit: Arc::new(Audit::new(&config, Arc::clone(&seams.clock))),
            last_hour: LastHour::default(),
            batch_times: BatchTimes::default(),
            links: seams.services.links,
            certificates: seams.certificates,
            protocol_mismatch: MismatchLog::default(),
            refused: LogRateLimiter::default(),
            request_memory: MemoryBudget::new(
                config
                    .queued_max_request_bytes
                    .unwrap_or_else(|| config.memory.bytes_for(Budget::REQUESTS) as u64),
            ),
            response_memory: MemoryBudget::new(config.memory.bytes_for(Budget::RESPONSES) as u64),
            rng,
            clock: seams.clock,
            config,
            replicas,
        })
    }

    /// Returns the listener through which recovery and metadata changes tell the coordinators which
    /// partitions this broker hosts.
    pub fn partition_listener(&self) -> Arc<dyn PartitionListener> {
        Arc::new(self.coordinators.clone())
    }

    /// Returns the effective configuration: `config` with dynamic changes applied.
    pub fn live_config(&self) -> Arc<Config> {
        self.replicas.live_config()
    }

    pub fn topics(&self) -> Topics<'_> {
        Topics {
            node_id: self.node_id,
            config: &self.config,
            metadata: &self.metadata,
            controller: &*self.controller,
            log_dirs: &self.replicas.log_dirs,
        }
    }

    pub fn configs(&self) -> Configs<'_> {
        Configs {
            links: self.links.as_deref(),
            node_id: self.node_id,
            config: &self.config,
            metadata: &self.metadata,
            controller: &*self.controller,
        }
    }

    pub fn cluster(&self) -> Cluster<'_> {
        Cluster {
            node_id: self.node_id,
            config: &self.config,
            metadata: &self.metadata,
            controller: &*self.controller,
        }
    }

    pub fn logs(&self) -> Logs<'_> {
        Logs {
            broker: self,
            node_id: self.node_id,
            config: &self.config,
            clock: &*self.clock,
            metadata: &self.metadata,
            partitions: &self.replicas.partitions,
            sessions: &self.sessions,
            flush: &self.replicas.flush,
            cold_reads: &self.replicas.cold_reads,
            metrics: &self.metrics,
            log_dirs: &self.replicas.log_dirs,
            mover: &self.replicas.mover,
            rng: &self.rng,
        }
    }

    pub fn groups(&self) -> Groups<'_> {
        Groups {
            config: &self.config,
            coordinator: &self.coordinators.groups,
            views: &self.views,
            metadata: &self.metadata,
        }
    }

    pub fn producers(&self) -> Producers<'_> {
        Producers {
            node_id: self.node_id,
            metadata: &self.metadata,
            producer_ids: &self.producer_ids,
        }
    }
}
