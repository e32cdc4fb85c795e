//! Kafka clients on the controller listener (KIP-919).
//!
//! The peer network accepts every connection of that listener, and reads its first bytes after the
//! TLS handshake. It hands a Kafka client over to the network threads, so that no request delays an
//! election. The client then logs in, and is authorized and limited, as on any other listener.

use std::net::SocketAddr;

use ottla_security::Principal;
use rustls::ServerConnection;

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
    /// The principal of the client's certificate, on a listener without SASL.
    pub(crate) principal: Option<Principal>,
    pub(crate) first_bytes: FirstBytes,
}
