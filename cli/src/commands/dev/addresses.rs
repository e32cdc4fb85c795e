//! The addresses of running brokers, as `-o json` prints them. A supervised broker reports that it
//! is ready with the same line.

use std::io::Write as _;
use std::time::Duration;

use ottla_client::cluster::{Access, ClientOptions, Cluster};
use ottla_client::error::Outcome;
use ottla_server::node::Node;
use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Addresses {
    /// The addresses of all brokers, separated by commas.
    pub(super) bootstrap: String,
    /// The URLs of the first broker. With faults, the registry of a cluster has a URL of its own.
    pub(super) http: Option<String>,
    pub(super) registry: Option<String>,
    /// A POST request to this URL resets the brokers.
    pub(super) reset: Option<String>,
    pub(super) brokers: Vec<BrokerAddresses>,
}

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct BrokerAddresses {
    pub(super) id: i32,
    pub(super) address: String,
    pub(super) http: Option<String>,
    pub(super) registry: Option<String>,
    pub(super) pid: u32,
}

impl Addresses {
    pub(super) fn new(brokers: Vec<BrokerAddresses>) -> Addresses {
        Addresses {
            bootstrap: Vec::from_iter(brokers.iter().map(|it| &*it.address)).join(","),
            http: brokers.iter().find_map(|it| it.http.clone()),
            registry: brokers.iter().find_map(|it| it.registry.clone()),
            reset: None,
            brokers,
        }
    }

    pub(super) fn of(node: &Node) -> Addresses {
        let config = &node.running.broker().config;
        let mut kafka = node.running.kafka_addresses().iter();
        let kafka = kafka.find(|(name, _)| !config.is_controller_listener(name));
        let http = node
            .http
            .addresses()
            .first()
            .zip(config.http_listeners.first());
        let scheme = |has_tls| if has_tls { "https" } else { "http" };
        Addresses::new(vec![BrokerAddresses {
            id: config.node_id,
            address: kafka.map(|(_, it)| it.to_string()).unwrap_or_default(),
            http: http.map(|(address, it)| format!("{}://{address}", scheme(it.tls))),
            registry: node.http.registry_urls().first().cloned(),
            pid: std::process::id(),
        }])
    }

    pub(super) fn print(&self) {
        let _ = writeln!(std::io::stdout(), "{}", json!(self));
    }

    /// Gives a process these addresses. Inherited ones are removed, because they may name a real
    /// cluster.
    pub(super) fn pass_to(&self, command: &mut std::process::Command) {
        let variables = [
            ("OTTLA_BOOTSTRAP", Some(&self.bootstrap)),
            ("OTTLA_HTTP", self.http.as_ref()),
            ("OTTLA_REGISTRY", self.registry.as_ref()),
            ("OTTLA_RESET", self.reset.as_ref()),
            ("OTTLA_PROFILE", None),
        ];
        for (name, value) in variables {
            command.env_remove(name).envs(value.map(|it| (name, it)));
        }
    }
}

/// Connects to a broker without a login.
pub(super) fn connect(address: &str, timeout: Duration) -> Outcome<Cluster> {
    Cluster::connect(ClientOptions {
        bootstrap: vec![address.to_owned()],
        client_id: "ottla-dev".to_owned(),
        timeout,
        access: Access::default(),
        log_notice: |_| {},
    })
}
