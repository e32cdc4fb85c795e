//! Connections to other brokers, and the transport of `ottla_broker::cluster::inter_broker`.
//!
//! Requests are sent from a pool of threads that grows on demand, over connections that are kept
//! for the next request.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_broker::broker::Broker;
use ottla_broker::cluster::inter_broker::{Call, Channel, InterBroker, SendError};
use ottla_broker::security::certificates::Certificates;
use ottla_client::blocking::{Access, CallError, Client};
use ottla_config::Config;
use ottla_protocol::types::BrokerId;
use ottla_replica::metadata::MetadataCache;
use ottla_replica::task::{Executor, Notifier, Task};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of idle connections that are kept for one broker and channel.
const IDLE_CONNECTIONS_MAX: usize = 4;

/// Opens connections to the inter-broker listener of any broker, this one included.
#[derive(Clone)]
pub struct Connector {
    config: Arc<Config>,
    metadata: Arc<MetadataCache>,
    pub(crate) certificates: Arc<Certificates>,
}

impl Connector {
    pub fn of(broker: &Broker) -> Connector {
        Connector {
            config: Arc::clone(&broker.config),
            metadata: Arc::clone(&broker.metadata),
            certificates: Arc::clone(&broker.certificates),
        }
    }

    /// The TLS configuration and the login for a new connection.
    pub fn access(&self) -> Access {
        self.certificates
            .inter_broker_access(&self.config, &self.metadata.image())
    }

    pub(crate) fn connect(&self, to: BrokerId, client_id: &str) -> Result<Client, CallError> {
        let image = self.metadata.image();
        let listener = self.config.replication.listener.as_ref();
        let endpoint = image
            .brokers
            .get(to)
            .zip(listener)
            .and_then(|(other, listener)| {
                let mut endpoints = other.endpoints.iter();
                endpoints.find(|endpoint| endpoint.listener == listener.0)
            });
        let endpoint = endpoint.ok_or_else(|| {
            io::Error::other(
                "the target broker has no listener named by inter.broker.listener.name",
            )
        })?;
        let address = ottla_net::join(&endpoint.host, endpoint.port);
        Client::open(&address, client_id, CONNECT_TIMEOUT, &self.access())
    }
}

/// The connections to one broker for one channel.
#[derive(Default)]
struct Connections {
    in_flight: usize,
    idle: Vec<Client>,
}

struct Transport {
    connector: Connector,
    queue: Arc<InterBroker>,
    connections: Mutex<BTreeMap<(BrokerId, Channel), Connections>>,
}

/// Takes requests from the queue and hands each to a thread of the pool.
pub(crate) struct SenderTask {
    transport: Arc<Transport>,
    /// Only the runtime's pool for blocking work is used.
    pool: Option<Runtime>,
}

impl SenderTask {
    pub(crate) fn new(connector: Connector, queue: Arc<InterBroker>) -> SenderTask {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let pool = builder.thread_name("inter-broker").build();
        SenderTask {
            transport: Arc::new(Transport {
                connector,
                queue,
                connections: Mutex::default(),
            }),
            pool: Some(pool.expect("a runtime without I/O driver needs no resources")),
        }
    }
}

impl Task for SenderTask {
    fn run(&mut self, _: &dyn Executor) -> Option<Instant> {
        let pool = self.pool.as_ref()?;
        loop {
            let mut all = self.transport.connections.lock();
            let in_flight = |to, channel| all.get(&(to, channel)).map_or(0, |it| it.in_flight);
            let is_ready = |to, channel| in_flight(to, channel) < Channel::in_flight_max(channel);
            let call = self.transport.queue.take(is_ready)?;
            let connections = all.entry((call.to, call.channel)).or_default();
            connections.in_flight += 1;
            let client = connections.idle.pop_if(|_| !call.is_probe);
            drop(all);
            let transport = Arc::clone(&self.transport);
            pool.spawn_blocking(move || transport.send(call, client));
        }
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.transport.queue.notifier))
    }
}

impl Drop for SenderTask {
    /// A shutdown does not wait for a broker that does not respond.
    fn drop(&mut self) {
        if let Some(pool) = self.pool.take() {
            pool.shutdown_background();
        }
    }
}

impl Transport {
    fn send(&self, call: Call, mut client: Option<Client>) {
        let is_reused = client.is_some();
        let mut response = self.exchange(&call, &mut client);
        if is_reused && response.is_err() {
            // The other broker may have closed the idle connection.
            response = self.exchange(&call, &mut client);
        }
        let mut all = self.connections.lock();
        let connections = all.entry((call.to, call.channel)).or_default();
        connections.in_flight -= 1;
        connections.idle.extend(client.filter(|_| !call.is_probe));
        connections.idle.truncate(IDLE_CONNECTIONS_MAX);
        drop(all);
        self.queue.notifier.notify();
        if let Err(error) = &response {
            tracing::debug!(
                broker = %call.to,
                channel = ?call.channel,
                %error,
                "a request to another broker failed"
            );
        }
        call.complete(response.map_err(|error| SendError(error.to_string())));
    }

    /// Sends a request and reads its response, over the connection in `slot` or a new one. The
    /// connection is put back into `slot` only on success.
    fn exchange(&self, call: &Call, slot: &mut Option<Client>) -> Result<Bytes, CallError> {
        let timeout = call.deadline.saturating_duration_since(Instant::now());
        let reused = slot.take();
        if timeout.is_zero() {
            return Err(io::Error::from(io::ErrorKind::TimedOut).into());
        }
        let client_id = call
            .channel
            .client_id(BrokerId(self.connector.config.node_id));
        let mut client = reused.map_or_else(|| self.connector.connect(call.to, &client_id), Ok)?;
        client.set_response_timeout(timeout)?;
        let response = client.exchange(&call.frame)?;
        *slot = Some(client);
        Ok(response)
    }
}
