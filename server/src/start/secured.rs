//! What a running broker needs of TLS and SASL beside its listeners: its way into other brokers,
//! and the thread that looks for new certificates.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ottla_client::blocking::Access;

use super::threads::Crew;
use ottla_broker::broker::Broker;
use ottla_broker::certificates::Certificates;

/// The files are compared by content: Kubernetes swaps links, and `cp -p` keeps times.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// For a new connection to the inter-broker listener of any broker, this one included.
pub fn access(broker: &Broker) -> Access {
    Access {
        tls: broker.certificates.inter_broker_client(&broker.config),
        login: broker.config.sasl.between_brokers.clone(),
        speaks_for: None,
    }
}

/// Hands the broker its certificates, and renews them until the crew is dropped.
pub(super) fn renew(broker: &Arc<Broker>, certificates: &Arc<Certificates>) -> io::Result<Crew> {
    let (broker, certificates, mut crew) =
        (Arc::clone(broker), Arc::clone(certificates), Crew::new());
    if !broker.config.tls.listeners.is_empty() {
        crew.add("certificates", move || {
            certificates.reload(&broker.live_config());
            Some(broker.clock.now() + LOOK_EVERY)
        })?;
    }
    Ok(crew)
}
