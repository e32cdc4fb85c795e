//! The state that the routes share: this node's broker, once it exists, and the concurrency limits.

mod registry;

use std::any::Any;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use ottla_broker::broker::Broker;
use ottla_broker::observe::observe;
use ottla_broker::observe::panics;
use ottla_broker::request::protocol_mismatch::MismatchLog;
use ottla_broker::security::certificates::Certificates;
use ottla_broker::services::schemas::Catalog;
use ottla_client::cluster::{Access, ClientOptions, Cluster};
use ottla_config::Config;
use ottla_config::memory::Budget;
use ottla_metrics::{Metrics, Observation};
use ottla_registry::Registry;
use ottla_replica::readiness::Readiness;
use ottla_security::Identity;
use ottla_table::Tables;
use tokio::sync::Semaphore;

use self::registry::{ForBroker, registry_of};
use crate::limits::CONNECTIONS_MAX;
use crate::permits::Permits;
use crate::problem::{Answer, Problem};

/// The logger name of this crate's log lines. It is kept stable because operators set log levels by
/// it.
pub(crate) const LOGGER: &str = "ottla_broker::http";
/// The timeout for a request to a broker.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// The client id under which the routes appear in the list of clients.
pub(crate) const CLIENT_ID: &str = "ottla-http";
/// The limit on concurrent requests to the cluster, each of which occupies a thread. Further
/// requests wait.
const REQUESTS_MAX: usize = 16;
/// The limit on concurrent streams, each of which occupies a thread. Further streams are rejected.
const STREAMS_MAX: usize = 64;
/// The limit on concurrent schema registry reads, and separately on writes. Each occupies a thread,
/// and further ones wait.
const SCHEMA_REQUESTS_MAX: usize = 8;
/// The limit on concurrent reads of table metadata. A store that hangs occupies only these threads.
const TABLE_READS_MAX: usize = 4;

/// The extractor that gives an unauthenticated route access to the node.
pub(crate) type NodeExtractor = State<Arc<Node>>;

/// Upgrades a `Weak<Broker>`. The closure hides that type from the compiler, which would otherwise
/// prove `Send` and `Sync` for all of the broker's fields again in each async function.
type WeakBroker = Box<dyn Fn() -> Option<Arc<Broker>> + Send + Sync>;

/// The parts of a node that exist before its broker does.
pub struct NodeParts {
    pub config: Arc<Config>,
    pub readiness: Arc<Readiness>,
    pub metrics: Arc<Metrics>,
    pub certificates: Arc<Certificates>,
    /// The address of the inter-broker listener. A node that is only a controller has none.
    pub kafka: Option<SocketAddr>,
    pub tables: Option<Tables>,
}

pub(crate) struct Node {
    pub(crate) config: Arc<Config>,
    pub(crate) readiness: Arc<Readiness>,
    /// Whether `/ready?in_sync=true` has passed.
    pub(crate) has_rejoined: AtomicBool,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) protocol_mismatch: MismatchLog,
    pub(crate) connections: Permits<CONNECTIONS_MAX>,
    pub(crate) streams: Permits<STREAMS_MAX>,
    /// One permit for each byte of the large request bodies. Further requests wait.
    pub(crate) large_bodies: Arc<Semaphore>,
    pub(crate) requests: Permits<REQUESTS_MAX>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) schema_reads: Permits<SCHEMA_REQUESTS_MAX>,
    pub(crate) schema_writes: Permits<SCHEMA_REQUESTS_MAX>,
    pub(crate) tables: Option<Tables>,
    pub(crate) table_reads: Permits<TABLE_READS_MAX>,
    broker: OnceLock<WeakBroker>,
    /// The address of the inter-broker listener. A controller-only node has none.
    pub(crate) kafka: Option<SocketAddr>,
}

impl Node {
    pub(crate) fn new(parts: &NodeParts) -> Arc<Node> {
        let memory = parts.config.memory;
        Arc::new_cyclic(|node| Node {
            config: Arc::clone(&parts.config),
            readiness: Arc::clone(&parts.readiness),
            has_rejoined: AtomicBool::new(false),
            metrics: Arc::clone(&parts.metrics),
            protocol_mismatch: MismatchLog::default(),
            connections: Permits::default(),
            streams: Permits::for_readers(memory),
            large_bodies: Arc::new(Semaphore::new(memory.bytes_for(Budget::HTTP_BODIES))),
            requests: Permits::for_readers(memory),
            registry: Arc::new(registry_of(node, &parts.config)),
            schema_reads: Permits::default(),
            schema_writes: Permits::default(),
            tables: parts.tables.clone(),
            table_reads: Permits::default(),
            broker: OnceLock::new(),
            kafka: parts.kafka,
        })
    }

    pub(crate) fn schema_catalog(&self) -> Arc<dyn Catalog> {
        Arc::new(ForBroker(Arc::clone(&self.registry)))
    }

    pub(crate) fn show(&self, broker: &Arc<Broker>) {
        let weak = Arc::downgrade(broker);
        let _shown_already = self.broker.set(Box::new(move || weak.upgrade()));
    }

    /// Returns the address at which this node serves Kafka requests, or an error if it currently
    /// does not.
    pub(crate) fn kafka(&self) -> Answer<SocketAddr> {
        self.must_be_ready()?;
        self.kafka.ok_or_else(|| {
            let what = "this node is only a controller";
            unavailable(what, "send the request to a broker")
        })
    }

    pub(crate) fn broker(&self) -> Answer<Arc<Broker>> {
        self.broker
            .get()
            .and_then(|upgrade| upgrade())
            .ok_or_else(not_ready)
    }

    pub(crate) fn must_be_ready(&self) -> Answer<()> {
        self.readiness
            .is_ready()
            .then_some(())
            .ok_or_else(not_ready)
    }

    pub(crate) fn observation(&self) -> Observation {
        let observed = self.broker().map(|broker| observe(&broker));
        Observation {
            ready: self.readiness.is_ready(),
            ..observed.unwrap_or_default()
        }
    }

    /// Whether no request to the cluster and no write to the registry is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.requests.are_all_free() && self.schema_writes.are_all_free()
    }

    /// Connects a client to this broker that acts as `user`, or with the broker's own rights if
    /// there is none. This blocks, so it must not run on the listener thread.
    pub(crate) fn connect_as(
        &self,
        user: Option<Identity>,
        client_id: &str,
        timeout: Duration,
    ) -> Answer<Cluster> {
        let access = Access {
            speaks_for: user,
            ..self.own_access()?
        };
        self.connect_with(access, client_id, timeout)
    }

    fn own_access(&self) -> Answer<Access> {
        let broker = self.broker()?;
        Ok(broker
            .certificates
            .inter_broker_access(&self.config, &broker.metadata.image()))
    }

    fn connect_with(&self, access: Access, client_id: &str, timeout: Duration) -> Answer<Cluster> {
        let options = ClientOptions {
            bootstrap: vec![self.kafka()?.to_string()],
            client_id: client_id.to_owned(),
            timeout,
            access: access.with_own_address(self.kafka()?),
            log_notice: |remark| tracing::debug!(target: LOGGER, "{remark}"),
        };
        Ok(Cluster::connect_inside(self.config.node_id, options)?)
    }
}

/// Acquires one of the `permits`, then runs `work` on a blocking thread.
pub(crate) async fn run_blocking<T: Send + 'static>(
    permits: &Arc<Semaphore>,
    work: impl FnOnce() -> Answer<T> + Send + 'static,
) -> Answer<T> {
    let done = run_boxed(permits, Box::new(|| Ok(Box::new(work()?)))).await?;
    Ok(*done.downcast().expect("the result has the work's type"))
}

type BoxedWork = Box<dyn FnOnce() -> Answer<Box<dyn Any + Send>> + Send>;

/// This is not generic, so that tokio's task is compiled once and not for each route.
async fn run_boxed(permits: &Arc<Semaphore>, work: BoxedWork) -> Answer<Box<dyn Any + Send>> {
    let permit = Arc::clone(permits).acquire_owned().await;
    let done = tokio::task::spawn_blocking(move || {
        let _held_until_done = permit;
        panics::catch(work)
    });
    done.await.ok().flatten().ok_or_else(Problem::internal)?
}

fn not_ready() -> Problem {
    let hint = "try again, or ask another broker; GET /ready shows the progress";
    unavailable("the broker is starting or stopping", hint)
}

fn unavailable(detail: &str, hint: &str) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "E1604", detail, hint)
}
