//! The broker in which the copies run, and their connection to it.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use ottla_broker::broker::Broker;
use ottla_client::cluster::{Access, ClientOptions, Cluster};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_config::Config;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct LocalBroker {
    pub(crate) config: Arc<Config>,
    address: Option<SocketAddr>,
    /// A weak reference, so that a thread blocked on a store does not keep a stopped broker's files
    /// open.
    broker: OnceLock<Weak<Broker>>,
    /// A random number by which the metadata tells this process from earlier ones and from clones.
    pub(crate) run: OnceLock<u64>,
}

impl LocalBroker {
    pub(crate) fn new(config: Arc<Config>, address: Option<SocketAddr>) -> LocalBroker {
        LocalBroker {
            config,
            address,
            broker: OnceLock::new(),
            run: OnceLock::new(),
        }
    }

    /// Makes the broker available. Returns false if the node is only a controller.
    pub(crate) fn attach(&self, broker: &Arc<Broker>) -> bool {
        self.address.is_some() && self.broker.set(Arc::downgrade(broker)).is_ok()
    }

    /// Returns `None` while the logs are being recovered, and after the broker has stopped.
    pub(crate) fn get(&self) -> Option<Arc<Broker>> {
        self.broker.get()?.upgrade()
    }

    /// Connects a service of this node to the cluster, with the broker's permissions and without
    /// quotas.
    pub(crate) fn connect(&self, client_id: &str) -> Outcome<Cluster> {
        let access = self.get().map(|broker| {
            broker
                .certificates
                .inter_broker_access(&self.config, &broker.metadata.image())
        });
        let Some((access, address)) = access.zip(self.address) else {
            let what = "the broker has stopped";
            return Err(Error::new(
                Reason::ConnectFailed,
                ErrorKind::Unavailable,
                what,
            ));
        };
        let options = ClientOptions {
            bootstrap: vec![address.to_string()],
            client_id: client_id.to_owned(),
            timeout: TIMEOUT,
            access: Access {
                is_service: true,
                ..access.with_own_address(address)
            },
            log_notice: |remark| tracing::debug!("{remark}"),
        };
        Cluster::connect_inside(self.config.node_id, options)
    }
}
