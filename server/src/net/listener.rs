//! Listening sockets. They are bound early, so that a port conflict is detected before anything is
//! opened, and start accepting only when the broker is ready.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_config::{Config, Listener, ListenerName};
use ottla_net::{BindOptions, Listening};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::admission::Admission;
use super::handover::{Begun, Handover};
use super::session;
use ottla_broker::broker::Broker;
use ottla_broker::observe::panics;
use ottla_broker::request::reply::CloseReason;

/// A dead peer is detected after about two minutes, either by keepalive or by unacknowledged data.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_RETRIES: u32 = 6;
const USER_TIMEOUT: Duration = Duration::from_secs(120);
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The pause after an accept has failed for lack of file descriptors or memory.
const EXHAUSTED_PAUSE: Duration = Duration::from_millis(100);

/// The reason why a listener could not be bound.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error("listener {listener}: {address} is already in use by another process")]
    InUse { listener: String, address: String },
    #[error("listener {listener}: the host of {address} is not an address of this machine")]
    NotAvailable { listener: String, address: String },
    #[error("listener {listener}: no permission to bind {address}")]
    Denied { listener: String, address: String },
    #[error("listener {listener}: cannot listen on {address}: {source}")]
    Io {
        listener: String,
        address: String,
        source: io::Error,
    },
}

/// A listening socket that is not accepting connections yet.
#[derive(Debug)]
pub struct Bound {
    pub name: ListenerName,
    pub address: SocketAddr,
    pub(crate) socket: std::net::TcpListener,
}

/// Binds one configured listener.
pub fn bind(listener: &Listener, config: &Config) -> Result<Bound, BindError> {
    let options = BindOptions {
        backlog: config.socket_listen_backlog_size,
        receive_buffer_bytes: config.socket_receive_buffer_bytes,
        send_buffer_bytes: config.socket_send_buffer_bytes,
        is_single_family: false,
    };
    match ottla_net::bind(&listener.host, listener.port, &options) {
        Ok(Listening { socket, address }) => Ok(Bound {
            name: listener.name.clone(),
            address,
            socket,
        }),
        Err(error) => {
            let address = ottla_net::join(listener.bind_host(), listener.port);
            Err(bind_error(listener.to_string(), address, error))
        }
    }
}

fn bind_error(listener: String, address: String, source: io::Error) -> BindError {
    match source.kind() {
        io::ErrorKind::AddrInUse => BindError::InUse { listener, address },
        io::ErrorKind::AddrNotAvailable => BindError::NotAvailable { listener, address },
        io::ErrorKind::PermissionDenied => BindError::Denied { listener, address },
        _ => BindError::Io {
            listener,
            address,
            source,
        },
    }
}

/// Accepts connections until `shutdown`, then waits until every connection has drained.
pub async fn accept(
    broker: Arc<Broker>,
    bound: Bound,
    admission: Arc<Admission>,
    shutdown: watch::Receiver<bool>,
) -> io::Result<()> {
    let source = Source::Socket(TcpListener::from_std(bound.socket)?);
    serve_all(broker, bound.name, source, admission, shutdown).await
}

/// Like [`accept`], for the Kafka clients of the controller listener.
pub(crate) async fn accept_handovers(
    broker: Arc<Broker>,
    name: ListenerName,
    handovers: mpsc::Receiver<Handover>,
    admission: Arc<Admission>,
    shutdown: watch::Receiver<bool>,
) -> io::Result<()> {
    serve_all(
        broker,
        name,
        Source::Handovers(handovers),
        admission,
        shutdown,
    )
    .await
}

enum Source {
    Socket(TcpListener),
    Handovers(mpsc::Receiver<Handover>),
}

impl Source {
    /// Waits for the next connection. Cancel safe.
    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr, Option<Box<Begun>>)> {
        match self {
            Source::Socket(listener) => {
                let (socket, peer) = listener.accept().await?;
                Ok((socket, peer, None))
            }
            Source::Handovers(handovers) => match handovers.recv().await {
                Some(one) => Ok((TcpStream::from_std(one.socket)?, one.peer, Some(one.begun))),
                None => std::future::pending().await,
            },
        }
    }
}

async fn serve_all(
    broker: Arc<Broker>,
    name: ListenerName,
    mut listener: Source,
    admission: Arc<Admission>,
    mut shutdown: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut sessions = JoinSet::new();
    let mut stop = shutdown.clone();
    let ready = async {
        super::handover::catch_up(&broker).await;
        let is_for_clients = broker.config.replication.listener.as_ref() != Some(&name);
        while is_for_clients && broker.config.holds_clients.load(Ordering::Relaxed) {
            tokio::time::sleep(HOLD_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = ready => {}
        _ = stop.wait_for(|stop| *stop) => return Ok(()),
    }
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(ended) = sessions.join_next() => {
                note_end(&broker, ended);
                continue;
            }
            _ = stop.wait_for(|stop| *stop) => break,
        };
        match accepted {
            Ok((_, _, Some(begun))) if begun.is_outdated(&broker, &name) => {}
            Ok((socket, peer, begun)) => {
                let peer = ottla_net::canonical(peer);
                if let Some(wait) = admission.pause(broker.clock.now()) {
                    tokio::time::sleep(wait).await;
                }
                let permit = match admission.admit(peer.ip()) {
                    Ok(permit) => permit,
                    Err(refused) => {
                        tracing::debug!(%peer, %refused, "refused a connection");
                        broker
                            .metrics
                            .connection_closed(CloseReason::TooManyConnections.label());
                        continue;
                    }
                };
                tune(&socket);
                let broker = Arc::clone(&broker);
                let name = name.clone();
                let shutdown = shutdown.clone();
                broker.metrics.connection_opened();
                sessions.spawn(panics::catch_async(async move {
                    let _permit = permit;
                    match ottla_broker::security::quotas::connection_wait(&broker, peer.ip()) {
                        Some(Duration::ZERO) => {}
                        Some(wait) => tokio::time::sleep(wait).await,
                        None => return CloseReason::TooManyConnections,
                    }
                    session::serve(broker, socket, peer, name, begun, shutdown).await
                }));
            }
            Err(error) => pause_after(&error).await,
        }
    }
    drop(listener);
    let _ = shutdown.wait_for(|stop| *stop).await;
    while let Some(ended) = sessions.join_next().await {
        note_end(&broker, ended);
    }
    Ok(())
}

fn note_end(broker: &Broker, ended: Result<Option<CloseReason>, tokio::task::JoinError>) {
    let reason = ended.ok().flatten().unwrap_or_else(|| {
        tracing::error!("a connection was closed because its request panicked");
        CloseReason::Panic
    });
    broker.metrics.connection_closed(reason.label());
}

/// Pauses after an accept error, unless it affected only one connection. Without the pause, the
/// loop would spin on the same pending connection when descriptors run out.
async fn pause_after(error: &io::Error) {
    let of_one_connection = matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
    );
    if !of_one_connection {
        tracing::warn!(%error, "could not accept a connection; retrying shortly");
        tokio::time::sleep(EXHAUSTED_PAUSE).await;
    }
}

/// Sets optional socket options. A failure is harmless and is only logged.
fn tune(socket: &TcpStream) {
    let socket = SockRef::from(socket);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_RETRIES);
    let results = [
        socket.set_tcp_nodelay(true),
        socket.set_tcp_keepalive(&keepalive),
        ottla_os::set_unacknowledged_timeout(socket.as_fd(), USER_TIMEOUT),
    ];
    for error in results.into_iter().filter_map(Result::err) {
        tracing::debug!(%error, "could not set a socket option");
    }
}
