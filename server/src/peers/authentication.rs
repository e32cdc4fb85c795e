//! Peer authentication, which precedes the first `Greeting` on a connection between nodes.
//! Depending on the controller listener's configuration, it consists of TLS, a SASL login and a
//! check that the connecting node has the CLUSTER_ACTION right.
//!
//! A login consists of the mechanism name followed by the SASL messages, each with a length prefix.
//! A Kafka client on the same listener is handed over before the login (`net/handover.rs`).

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use ottla_config::{Config, ListenerName, SecurityProtocol};
use ottla_security::acl::{CLUSTER, Operation, ResourceType};
use ottla_security::sasl::{Attempt, Known, Login};
use ottla_security::{Identity, Principal};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;

use crate::net::handover::{Begun, FirstBytes, Handover, is_kafka_request};
use crate::net::{Certificates, tls};
use ottla_broker::broker::Broker;
use ottla_broker::security::authorize;

/// A Kerberos ticket of Active Directory can have 48,000 bytes.
const MESSAGE_BYTES_MAX: u32 = 64 << 10;
/// Sent instead of a length prefix to reject a login.
const REFUSED: u32 = u32::MAX;
/// This many Kafka clients can wait for the node to start. Further ones are disconnected.
const HANDOVERS_MAX: usize = 128;

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}
pub(super) type Stream = Box<dyn Socket>;

/// Authenticates connections between nodes; see the module documentation.
pub(crate) struct PeerAuthenticator {
    pub(crate) config: Arc<Config>,
    pub(super) certificates: Arc<Certificates>,
    /// Empty until this node's broker has registered.
    broker: OnceLock<Weak<Broker>>,
    handovers: mpsc::Sender<Handover>,
}

impl PeerAuthenticator {
    /// Also returns the queue of the Kafka clients that connect to the controller listener.
    pub(crate) fn new(
        config: &Arc<Config>,
        certificates: &Arc<Certificates>,
    ) -> (Arc<PeerAuthenticator>, mpsc::Receiver<Handover>) {
        let (handovers, clients) = mpsc::channel(HANDOVERS_MAX);
        let authenticator = PeerAuthenticator {
            config: Arc::clone(config),
            certificates: Arc::clone(certificates),
            broker: OnceLock::new(),
            handovers,
        };
        (Arc::new(authenticator), clients)
    }

    /// Ends the bootstrap phase. A broker can register only over peer connections, so until then
    /// they are authorized by `super.users` alone. Later connections are checked against the ACLs.
    pub(crate) fn on_broker_registered(&self, broker: &Arc<Broker>) {
        let _ = self.broker.set(Arc::downgrade(broker));
    }

    fn broker(&self) -> Option<Arc<Broker>> {
        self.broker.get()?.upgrade()
    }

    /// Authenticates an outgoing connection to `host`.
    pub(super) async fn enter(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        let _ = socket.set_nodelay(true);
        let listener = self.config.replication.controller_listener.as_ref();
        let mut stream: Stream = match listener.and_then(|one| self.certificates.client(&one.0)) {
            Some(config) => {
                let name = ServerName::try_from(host.to_owned()).map_err(refusal)?;
                Box::new(TlsConnector::from(config).connect(name, socket).await?)
            }
            None => Box::new(socket),
        };
        if let Some(login) = &self.config.sasl.to_controllers {
            log_in(&mut stream, login, host).await?;
        }
        Ok(stream)
    }

    /// Authenticates and authorizes an incoming connection. Returns `None` for a Kafka client.
    pub(super) async fn admit(
        &self,
        mut socket: TcpStream,
        peer: SocketAddr,
    ) -> io::Result<Option<Stream>> {
        let _ = socket.set_nodelay(true);
        let listener = self.config.controller_listeners.first();
        let listener = listener.ok_or(io::ErrorKind::NotFound)?;
        let mut principal = None;
        let mut first_bytes = FirstBytes::default();
        let stores = self.certificates.server(&listener.name);
        let hand_over = |socket: TcpStream, tls, principal, first_bytes| {
            let socket = socket.into_std()?;
            let begun = Box::new(Begun {
                tls,
                stores: stores.clone(),
                principal,
                first_bytes,
            });
            let _closed_if_full = self.handovers.try_send(Handover {
                socket,
                peer,
                begun,
            });
            Ok(None)
        };
        let stream: Stream = match stores.clone() {
            Some(server) => {
                let mut stream = tls::handshake(&server, socket).await?;
                if listener.protocol == SecurityProtocol::Ssl {
                    principal = tls::certified(&server, stream.get_ref().1)?;
                }
                stream.read_exact(&mut first_bytes).await?;
                if is_kafka_request(first_bytes) {
                    let (socket, tls) = stream.into_inner();
                    return hand_over(socket, Some(tls), principal, first_bytes);
                }
                Box::new(stream)
            }
            None => {
                socket.read_exact(&mut first_bytes).await?;
                if is_kafka_request(first_bytes) {
                    return hand_over(socket, None, None, first_bytes);
                }
                Box::new(socket)
            }
        };
        let (reader, writer) = tokio::io::split(stream);
        let reader = io::Cursor::new(first_bytes).chain(reader);
        let mut stream: Stream = Box::new(tokio::io::join(reader, writer));
        if listener.protocol.has_sasl() {
            let user = self.accept_login(&mut stream, &listener.name, peer).await;
            if user.is_err() {
                tokio::time::sleep(Duration::from_millis(self.config.sasl.failure_delay_ms)).await;
                let _ = send(&mut stream, &REFUSED.to_be_bytes()).await;
            }
            principal = Some(user?);
        }
        let principal = principal.unwrap_or_else(Principal::anonymous);
        self.authorize(&Identity::new(principal, peer.ip()))?;
        Ok(Some(stream))
    }

    /// Runs the server side of a SASL login. Only users from the static configuration are accepted,
    /// because stored credentials are replicated over these same connections.
    async fn accept_login(
        &self,
        stream: &mut Stream,
        listener: &ListenerName,
        peer: SocketAddr,
    ) -> io::Result<Principal> {
        let unknown = || {
            refusal(
                "the peer did not log in with a SASL mechanism that the controller listener offers",
            )
        };
        let offer = self.config.sasl.offer(listener).ok_or_else(unknown)?;
        let mechanism = String::from_utf8(read(stream).await?).map_err(|_| unknown())?;
        let mut exchange = offer.begin(&mechanism).ok_or_else(unknown)?;
        let audit = |principal: &Principal, succeeded| {
            if let Some(broker) = self.broker() {
                let identity = Identity::new(principal.clone(), peer.ip());
                broker.audit.login(&identity, &mechanism, succeeded);
            }
        };
        loop {
            let message = read(stream).await?;
            let step = exchange.step(&message, &Known::configured(offer));
            let step = step.map_err(|refused| {
                audit(&refused.claimed, false);
                refusal(format!("the peer's login was refused: {refused}"))
            })?;
            write(stream, &step.answer).await?;
            if let Some(user) = step.user {
                audit(&user.principal, true);
                return Ok(user.principal);
            }
        }
    }

    fn authorize(&self, who: &Identity) -> io::Result<()> {
        let operation = Operation::ClusterAction;
        let cluster = ResourceType::Cluster;
        let rights = &self.config.rights;
        let is_allowed = match self.broker() {
            Some(broker) => authorize::allows(
                &broker,
                who,
                operation,
                cluster,
                CLUSTER,
                "connect as a node",
            ),
            None => !rights.has_authorizer || rights.policy.super_users.contains(&who.principal),
        };
        let name = &who.principal.0;
        let why = || {
            format!(
                "{name:?} may not connect as a node because it lacks CLUSTER_ACTION; \
             add it to super.users"
            )
        };
        is_allowed.then_some(()).ok_or_else(|| refusal(why()))
    }
}

async fn log_in(stream: &mut Stream, login: &Login, host: &str) -> io::Result<()> {
    let (own, host) = (login.clone(), host.to_owned());
    // Kerberos may wait for its KDC, which must not delay the other peers.
    let begun = tokio::task::spawn_blocking(move || Attempt::begin(&own, Some(&host)));
    let (mut attempt, first) = begun.await?.map_err(refusal)?;
    write(stream, login.mechanism.name().as_bytes()).await?;
    let mut next = Some(first);
    while let Some(message) = next {
        write(stream, &message).await?;
        let answer = read(stream).await.inspect_err(|error| {
            if error.kind() == io::ErrorKind::PermissionDenied {
                login.note_refusal();
            }
        })?;
        next = attempt.step(&answer).map_err(refusal)?;
    }
    Ok(())
}

fn refusal(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why.to_string())
}

async fn read(stream: &mut Stream) -> io::Result<Vec<u8>> {
    let mut message = match stream.read_u32().await? {
        length @ ..=MESSAGE_BYTES_MAX => vec![0; length as usize],
        REFUSED => {
            return Err(refusal(
                "the peer rejected this node's login; see the peer's log",
            ));
        }
        _ => {
            return Err(refusal(
                "the peer sent an invalid login message; compare listener.security.protocol.map \
                 of both nodes",
            ));
        }
    };
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write(stream: &mut Stream, message: &[u8]) -> io::Result<()> {
    let length = (message.len() as u32).to_be_bytes();
    send(stream, &[&length, message].concat()).await
}

/// Writes and flushes `bytes`. The flush is needed because TLS buffers its output.
pub(super) async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}
