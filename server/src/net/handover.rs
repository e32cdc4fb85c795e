//! Kafka clients on the controller listener (KIP-919).
//!
//! The peer network accepts every connection of that listener, and reads its first bytes after the
//! TLS handshake. It hands a Kafka client over to the network threads, so that no request delays an
//! election. The client then logs in, and is authorized and limited, as on any other listener.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ottla_broker::broker::Broker;
use ottla_config::ListenerName;
use ottla_controller::{Command, CommandReply};
use ottla_security::Principal;
use ottla_security::tls::Server;
use rustls::ServerConnection;
use tokio::sync::oneshot;

const CATCH_UP_RETRY: Duration = Duration::from_millis(100);

/// The length of a connection's first frame, and the byte after it.
pub(crate) type FirstBytes = [u8; 5];

/// A Kafka request begins with the high byte of its API key, which is 0. A node begins with the
/// kind of a frame or the name of a SASL mechanism, which never are.
pub(crate) fn is_kafka_request([.., first]: FirstBytes) -> bool {
    first == 0
}

pub(crate) struct Handover {
    pub(crate) socket: std::net::TcpStream,
    pub(crate) peer: SocketAddr,
    pub(crate) begun: Box<Begun>,
}

/// What has happened on a connection before its handover.
pub(crate) struct Begun {
    pub(crate) tls: Option<ServerConnection>,
    /// The stores with which the handshake was made.
    pub(crate) stores: Option<Arc<Server>>,
    /// The principal of the client's certificate, on a listener without SASL.
    pub(crate) principal: Option<Principal>,
    pub(crate) first_bytes: FirstBytes,
}

impl Begun {
    /// Whether the stores have changed since the handshake, as they can while the node starts. The
    /// client may no longer be trusted, and must connect again.
    pub(super) fn is_outdated(&self, broker: &Broker, listener: &ListenerName) -> bool {
        let current = broker.certificates.server(listener);
        self.stores.as_ref().map(Arc::as_ptr) != current.as_ref().map(Arc::as_ptr)
    }
}

/// Waits until this node has the metadata that was committed before its start. Its own copy may
/// lack the revocation of an ACL, a password or a certificate. A broker has caught up already,
/// because it has registered.
pub(super) async fn catch_up(broker: &Broker) {
    if broker.config.replication.is_broker {
        return;
    }
    loop {
        // This command changes nothing. Its reply waits for the leader's metadata to be applied.
        let barrier = Command::elect_preferred(Vec::new());
        let (sender, reply) = oneshot::channel();
        broker
            .controller
            .submit(barrier, Box::new(move |it| drop(sender.send(it))));
        if matches!(reply.await, Ok(CommandReply::LeadersElected(_))) {
            return;
        }
        tokio::time::sleep(CATCH_UP_RETRY).await;
    }
}
