//! Faults on request, for `ottla dev --faults`: a proxy in front of unchanged brokers.
//!
//! The brokers advertise the proxy's ports to clients, and reach each other directly. So a rule
//! never selects replication, its count is exact for the whole cluster, and the broker has no code
//! for faults. The proxy also owns the HTTP ports, so that it can start a broker that is stopped.

mod apis;
mod http_proxy;
mod kafka_proxy;
mod rebalance;
mod routes;
mod rule;
mod rules;
mod sockets;

use std::io;
use std::sync::Arc;

use tokio::runtime::Runtime;

pub use routes::{BrokerAction, Supervisor};
pub use rule::Rule;
pub use sockets::Listener;

use kafka_proxy::Shared;

/// The loopback ports of one protocol of one broker.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    /// The port that clients connect to.
    pub public: u16,
    /// The port that the broker listens on.
    pub broker: u16,
}

pub struct Proxy {
    runtime: Runtime,
    shared: Arc<Shared>,
    routes_port: u16,
}

impl Proxy {
    /// `direct` has an address for each broker, in the order of their ids, that bypasses the proxy.
    pub fn start(direct: Vec<String>, supervisor: Supervisor) -> io::Result<Proxy> {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build()?;
        let _entered = runtime.enter();
        let shared = Arc::<Shared>::default();
        let socket = sockets::bind(0)?;
        let routes_port = socket.local_addr()?.port();
        let router = routes::router(Arc::clone(&shared), direct, supervisor);
        runtime.spawn(axum::serve(socket, router).into_future());
        Ok(Proxy {
            runtime,
            shared,
            routes_port,
        })
    }

    /// Adds a rule that has passed [`Rule::check`].
    pub fn add(&self, rule: Rule) -> Result<(), String> {
        self.shared.rules.add(rule).map(drop)
    }

    pub fn serve_kafka(&self, broker: u16, ports: Ports) -> io::Result<Listener> {
        let _entered = self.runtime.enter();
        let shared = Arc::clone(&self.shared);
        Listener::start(ports.public, move |client| {
            kafka_proxy::serve(client, Arc::clone(&shared), broker, ports.broker)
        })
    }

    pub fn serve_http(&self, ports: Ports) -> io::Result<Listener> {
        let _entered = self.runtime.enter();
        let routes_port = self.routes_port;
        Listener::start(ports.public, move |client| {
            http_proxy::serve(client, routes_port, ports.broker)
        })
    }
}
