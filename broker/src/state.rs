//! This broker's part in rebuilding topic states: it answers [`ottla_state`] queries about its
//! replicas, and maintains their snapshots and key indexes.
//!
//! Everything here may block on the disk. Queries from the network are queued in [`jobs`].

pub(crate) mod client;
mod indexes;
pub(crate) mod jobs;
pub(crate) mod keeper;
mod key_search;
mod replica;
#[cfg(test)]
mod tests;
mod tiered;
pub mod tombstones;
pub mod views;
pub(crate) mod workers;

use ottla_config::memory::{Budget, Memory};
use ottla_protocol::types::BrokerId;
use ottla_replica::cleaner::Cleaner;
use ottla_replica::clock::Clock;
use ottla_replica::cold_reads::ColdReads;
use ottla_replica::live_config::LiveConfig;
use ottla_replica::log_dirs::LogDirs;
use ottla_replica::manager::ReplicaManager;
use ottla_replica::metadata::MetadataCache;
use ottla_replica::partition::map::PartitionMap;
use ottla_replica::task::Executor;
use ottla_replica::tombstones::TombstoneGuards;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_controller::image::{PartitionImage, TopicImage};
use ottla_replica::partition::Partition;
use ottla_state::query::{Answer, PartitionQuery, Query, Via, Want};
use ottla_state::topic::{decided, torn};
use ottla_state::{Refusal, Replicas, StateError, TopicLayout};
use ottla_state_engine::archive::Archive;
use ottla_state_engine::partition::{Expiry, Index, Limits, QueryContext, Snapshots};
use ottla_storage::image::StateStoreHome;
use ottla_tier::Tier;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::cluster::inter_broker::InterBroker;
use crate::coordinators::transactions::TransactionRuntime;
use crate::services::Services;
use crate::services::links::Runner;
use crate::services::stores::StoreSearch;
use client::ClusterClient;
use indexes::Indexes;
use jobs::Jobs;
use replica::{Hosted, Watch};
pub(crate) use tiered::{TierWait, needs_waiting};
use tombstones::TombstoneChecks;

/// The state queries of this broker, and the parts of the broker that they read.
pub struct States {
    pub(crate) node_id: BrokerId,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metadata: Arc<MetadataCache>,
    live_config: Arc<LiveConfig>,
    partitions: Arc<PartitionMap>,
    log_dirs: Arc<LogDirs>,
    opening: Arc<AtomicBool>,
    tombstone_guards: Arc<TombstoneGuards>,
    pub tombstones: TombstoneChecks,
    transactions: Arc<TransactionRuntime>,
    pub(crate) inter_broker: Arc<InterBroker>,
    links: Option<Arc<dyn Runner>>,
    pub(crate) archive: Option<Arc<dyn Archive>>,
    /// Held by the single I/O thread that may block on the archive's store. The other I/O threads
    /// stay available for the logs.
    pub(crate) archive_turn: Mutex<()>,
    stores: Option<Arc<dyn StoreSearch>>,
    cleaner: Arc<Cleaner>,
    tier: Arc<Tier>,
    cold_reads: Arc<ColdReads>,
    is_stopping: AtomicBool,
    rng: Mutex<StdRng>,
    pub(crate) jobs: Jobs,
    snapshots: Snapshots,
    indexes: Indexes,
}

impl States {
    pub(crate) fn new(
        replicas: &ReplicaManager,
        tier: Arc<Tier>,
        transactions: Arc<TransactionRuntime>,
        inter_broker: Arc<InterBroker>,
        services: &Services,
        images: Option<&dyn StateStoreHome>,
        rng: StdRng,
    ) -> States {
        States {
            node_id: replicas.node_id,
            clock: Arc::clone(&replicas.clock),
            metadata: Arc::clone(&replicas.metadata),
            live_config: Arc::clone(&replicas.live_config),
            partitions: Arc::clone(&replicas.partitions),
            log_dirs: Arc::clone(&replicas.log_dirs),
            opening: Arc::clone(&replicas.opening),
            tombstone_guards: Arc::clone(&replicas.tombstones),
            tombstones: TombstoneChecks::default(),
            transactions,
            inter_broker,
            links: services.links.clone(),
            archive: services.archive.clone(),
            archive_turn: Mutex::default(),
            stores: services.stores.clone(),
            cleaner: Arc::clone(&replicas.cleaner),
            tier,
            cold_reads: Arc::clone(&replicas.cold_reads),
            is_stopping: AtomicBool::new(false),
            rng: Mutex::new(rng),
            jobs: Jobs::default(),
            snapshots: Snapshots::within(replicas.config.memory.bytes_for(Budget::CACHE)),
            indexes: Indexes::new(images.and_then(StateStoreHome::for_keys)),
        }
    }

    /// Interrupts the reads that wait for the archive or the remote tier. The server calls it
    /// before it stops the tasks.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.archive.as_ref().inspect(|archive| archive.stop());
        self.stores.as_ref().inspect(|stores| stores.stop());
    }

    /// Closes the key indexes, after the tasks have stopped.
    pub fn close(&self) {
        self.indexes.close();
    }

    fn memory(&self) -> Memory {
        self.live_config.get().memory
    }

    fn is_starting(&self) -> bool {
        self.opening.load(Ordering::Acquire)
    }

    /// Whether this broker queries other brokers on behalf of clients. It does so if there is an
    /// authorizer, because a client may then not be allowed to see all topics of a transaction.
    fn queries_other_brokers(&self) -> bool {
        self.live_config.get().rights.has_authorizer
    }
}

/// Returns the partitions and replicas of one topic or of all topics, according to this broker's
/// metadata.
pub fn layout(states: &States, topic: Option<&str>) -> Vec<TopicLayout> {
    let image = states.metadata.image();
    let replicas = |one: &PartitionImage| Replicas {
        leader: one.leader,
        all: one.replicas.clone(),
        in_sync: one.isr.clone(),
    };
    let layout = |one: &Arc<TopicImage>| TopicLayout {
        name: one.name.to_string(),
        id: one.id,
        partitions: one.partitions.iter().map(replicas).collect(),
    };
    match topic {
        Some(name) => Vec::from_iter(image.topics.by_name(name).map(layout)),
        None => image.topics.iter().map(layout).collect(),
    }
}

/// Answers a query on the calling thread, bypassing the queue.
pub fn answer(states: &States, query: &PartitionQuery) -> Result<Answer, Refusal> {
    answer_with(states, query, TierWait::Allowed)
}

pub(crate) fn answer_with(
    states: &States,
    query: &PartitionQuery,
    tier_wait: TierWait,
) -> Result<Answer, Refusal> {
    by_index(states, query, &|_| true, tier_wait)
        .unwrap_or_else(|| by_log(states, query, &|_| true, tier_wait, None))
}

/// Answers a query from a key index. Returns `None` if no index can answer it.
fn by_index(
    states: &States,
    query: &PartitionQuery,
    watch: Watch<'_>,
    tier_wait: TierWait,
) -> Option<Result<Answer, Refusal>> {
    // Without an authorizer or an archive, no thread serves the queues for these queries.
    if (matches!(query.ask, Query::Torn(..) | Query::Decided(_)) && !states.queries_other_brokers())
        || (query.ask.is_for_archive() && states.archive.as_ref().is_none())
    {
        return Some(Err(Refusal::NoShortcut));
    }
    let Query::State(basis, via @ (Via::Best | Via::Index), want @ (Want::Key(_) | Want::Digest)) =
        &query.ask
    else {
        return None;
    };
    let partition = hosted(states, query).ok()?;
    let answer = states.indexes.with(&partition, |index| {
        let ask = Query::State(basis.clone(), Via::Index, want.clone());
        Hosted::new(states, &partition, watch, tier_wait).answer(&ask, Some(index))
    })?;
    match (answer, via) {
        (Err(Refusal::NoShortcut | Refusal::BadIndex(_)), Via::Best) => None,
        (answer, _) => Some(answer),
    }
}

/// Answers a query by reading the log or the archive. Without an executor, a query that needs other
/// brokers is rejected.
fn by_log(
    states: &States,
    query: &PartitionQuery,
    watch: Watch<'_>,
    tier_wait: TierWait,
    executor: Option<&dyn Executor>,
) -> Result<Answer, Refusal> {
    if let Query::KeySearch(search) = &query.ask {
        return key_search::answer(states, search, watch).map(|it| Answer::KeySearch(Box::new(it)));
    }
    let partition = hosted(states, query)?;
    let client = || {
        let executor = executor.ok_or(Refusal::NoShortcut)?;
        Ok(ClusterClient::new(states, executor).while_wanted(move || watch(0)))
    };
    match &query.ask {
        Query::Committing(topic) => {
            let commits = states.transactions.committing(&partition, topic);
            commits.map(Answer::Committing).ok_or_else(|| {
                not_now("this broker is not the transaction coordinator for the partition")
            })
        }
        Query::Torn(time_ms, bases) => {
            let mut client = client()?;
            let topic = layout(states, Some(&partition.topic)).pop();
            let topic = topic.filter(|topic| topic.partitions.len() >= bases.len());
            let mut topic = topic.ok_or_else(|| {
                not_now("the topic has fewer partitions in this broker's metadata")
            })?;
            topic.partitions.truncate(bases.len());
            let mut bases = bases.clone();
            let found = torn::find(&mut client, &topic, *time_ms, &mut bases);
            found.map_err(|error| hidden(&topic, &error))?;
            Ok(Answer::Torn(bases))
        }
        Query::Decided(time_ms) => {
            let mut client = client()?;
            let topic = layout(states, Some(&partition.topic)).pop();
            let topic =
                topic.ok_or_else(|| not_now("the topic is not in this broker's metadata"))?;
            let waited = decided::wait(&mut client, &topic, *time_ms);
            waited
                .map(Answer::Decided)
                .map_err(|error| hidden(&topic, &error))
        }
        ask if ask.is_for_archive() => {
            let archive = states.archive.as_ref().ok_or(Refusal::NoShortcut)?;
            match archive.answer(&partition.topic, query, limits(states), watch) {
                Err(_) if !watch(0) => Err(not_now("the broker cancelled the query")),
                answer => answer,
            }
        }
        ask => Hosted::new(states, &partition, watch, tier_wait).answer(ask, None),
    }
}

/// Logs the error and returns a generic one, because the original may name a topic that the client
/// is not allowed to see.
fn hidden(topic: &TopicLayout, error: &StateError) -> Refusal {
    tracing::info!(topic = topic.name, %error, "could not resolve the transactions at a cut");
    not_now("the transactions at the cut could not be determined; see the broker's log")
}

fn hosted(states: &States, query: &PartitionQuery) -> Result<Arc<Partition>, Refusal> {
    let topic = states.partitions.topic_by_id(query.topic_id);
    let topic = topic.filter(|topic| !topic.is_hidden());
    let partition = topic.and_then(|topic| topic.partition(query.partition).cloned());
    partition.ok_or_else(|| {
        not_now(format!(
            "broker {} does not host the partition",
            states.node_id
        ))
    })
}

fn with_context<T>(
    states: &States,
    partition: &Partition,
    watch: Watch<'_>,
    work: impl FnOnce(&QueryContext<'_>) -> T,
) -> T {
    work(&Hosted::new(states, partition, watch, TierWait::Allowed).context())
}

impl Hosted<'_> {
    fn context(&self) -> QueryContext<'_> {
        let topic = self.partition.config();
        QueryContext {
            replica: self,
            snapshots: &self.states.snapshots,
            index: None,
            limits: limits(self.states),
            expiry: Expiry {
                count_max: topic.state_snapshot_count as usize,
                age_max_ms: topic.state_snapshot_retention_ms,
            },
        }
    }

    fn answer(&self, ask: &Query, index: Option<&Index>) -> Result<Answer, Refusal> {
        self.wait_for(self.states.tier.complete_window(self.partition))?;
        let context = self.context();
        QueryContext { index, ..context }.answer(ask)
    }
}

fn limits(states: &States) -> Limits {
    Limits {
        memory_bytes: states.live_config.get().state_memory_bytes,
        hash_key: states.rng.lock().random(),
    }
}

fn not_now(why: impl ToString) -> Refusal {
    Refusal::NotNow(why.to_string())
}
