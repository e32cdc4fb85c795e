//! Faults on request, for `ottla dev --faults`: a proxy in front of unchanged brokers.
//!
//! The brokers advertise the proxy's ports to clients, and reach each other directly. So a rule
//! never selects replication, its count is exact for the whole cluster, and the broker has no code
//! for faults. The proxy also owns the HTTP ports, so that it can start a broker that is stopped.

mod apis;
mod http_proxy;
mod kafka_proxy;
mod plan;
mod rebalance;
mod routes;
mod rule;
mod rules;
mod sockets;

use std::io;
use std::sync::Arc;

use tokio::runtime::Runtime;

pub use routes::{BrokerAction, Controls, Order};
pub use rule::Rule;
pub use sockets::Listener;

use plan::Shared;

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
    report_unused: fn(&Rule),
}

impl Proxy {
    /// Serves the routes of `/dev/` on a free port.
    pub fn start(controls: Controls) -> io::Result<Proxy> {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build()?;
        let _entered = runtime.enter();
        let shared = Arc::<Shared>::default();
        let socket = sockets::bind(0)?;
        let routes_port = socket.local_addr()?.port();
        let report_unused = controls.report_unused;
        let router = routes::router(Arc::clone(&shared), controls);
        runtime.spawn(axum::serve(socket, router).into_future());
        Ok(Proxy {
            runtime,
            shared,
            routes_port,
            report_unused,
        })
    }

    /// Adds a rule that has passed [`Rule::check`].
    pub fn add(&self, rule: Rule) -> Result<(), String> {
        self.shared.rules.add(rule).map(drop)
    }

    pub fn clear(&self) {
        self.shared.rules.clear(self.report_unused);
    }

    pub fn reset_url(&self) -> String {
        format!("http://127.0.0.1:{}{}", self.routes_port, routes::RESET)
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
            http_proxy::serve(client, move |path| match path.starts_with(b"/dev/") {
                true => vec![routes_port],
                false => vec![ports.broker],
            })
        })
    }

    /// Passes requests to the first broker that is running. `registries` has their ports, in the
    /// order of their ids.
    pub fn serve_registry(&self, public: u16, registries: Vec<u16>) -> io::Result<Listener> {
        let _entered = self.runtime.enter();
        let shared = Arc::clone(&self.shared);
        Listener::start(public, move |client| {
            let (shared, registries) = (Arc::clone(&shared), registries.clone());
            http_proxy::serve(client, move |_| {
                let absent = shared.absent.lock();
                let present = (1..).zip(registries).filter(|(id, _)| !absent.contains(id));
                present.map(|(_, port)| port).collect()
            })
        })
    }
}
