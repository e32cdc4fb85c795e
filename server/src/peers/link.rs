//! The sockets between nodes. Each connection has one reader task and one writer task, and for each
//! voter one task keeps reconnecting to it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use ottla_config::Address;
use ottla_protocol::types::BrokerId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::authentication::{Stream, send};
use super::{ControllerAddress, Network};
use ottla_broker::cluster::controller_driver::ControllerEvent;
use ottla_broker::cluster::peers::heartbeats::SILENCE_MAX;
use ottla_broker::cluster::peers::{
    Frame, FrameError, Greeting, PeerMessage, Rejection, next_frame,
};

/// The pause before reconnecting after a rejection. A connection that lasts less than this may have
/// been rejected.
const REFUSED_PAUSE: Duration = Duration::from_millis(500);
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// The pause between attempts to connect to a voter.
const PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of unauthenticated connections. At the limit the oldest is dropped, because
/// real nodes authenticate quickly.
const UNAUTHENTICATED_MAX: usize = 128;
/// How often a node looks for voters to which it does not connect yet.
const LEARN_INTERVAL: Duration = Duration::from_millis(250);
const BRIEF_MAX: u64 = 10;
const PROBES_MAX: u32 = 20;
/// The capacity of a connection's send queue. Raft messages beyond it are dropped, and Raft
/// retransmits them.
const FRAMES_MAX: usize = 4_096;

/// The reason why a peer connection ended.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("timed out waiting for data from the peer")]
    Silent,
    #[error("{}", .0.why)]
    Unwanted(Rejection),
    #[error("the peer rejected this node")]
    Refused,
    #[error("the address is this node's own")]
    Itself,
}

pub(super) async fn run(network: Arc<Network>, listener: Option<std::net::TcpListener>) {
    for place in &network.addresses {
        tokio::spawn(stay_connected(
            Arc::clone(&network),
            Arc::clone(place),
            |_| true,
        ));
    }
    tokio::spawn(connect_to_new_voters(Arc::clone(&network)));
    let Some(listener) = listener else {
        return std::future::pending().await;
    };
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::error!(%error, "could not use the controller listener, so other nodes cannot \
                 connect to this node");
            return std::future::pending().await;
        }
    };
    let mut authenticating = Vec::<JoinHandle<()>>::new();
    loop {
        match listener.accept().await {
            Ok((socket, peer)) => {
                let peer = ottla_net::canonical(peer);
                authenticating.retain(|task| !task.is_finished());
                if authenticating.len() == UNAUTHENTICATED_MAX {
                    authenticating.remove(0).abort();
                }
                authenticating.push(tokio::spawn(admit(Arc::clone(&network), socket, peer)));
                // Yield, so that handshakes do not starve the heartbeats on this thread.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection from another node");
                sleep(PAUSE).await;
            }
        }
    }
}

async fn admit(network: Arc<Network>, socket: TcpStream, peer: SocketAddr) {
    let authenticator = &network.authenticator;
    match timeout(SILENCE_MAX, authenticator.admit(socket, peer)).await {
        Ok(Ok(None)) => {}
        Ok(Ok(Some(stream))) => {
            tokio::spawn(async move {
                let end = run_connection(&network, stream, None).await;
                tracing::debug!(%peer, why = %end, "a connection from another node ended");
            });
        }
        Ok(Err(error)) => {
            authenticator
                .certificates
                .note_refusal(&peer.to_string(), &error, Instant::now());
        }
        Err(_) => {}
    }
}

/// Connects to the voters that the configuration does not list, for as long as they are voters.
async fn connect_to_new_voters(network: Arc<Network>) {
    let mut tasks = BTreeMap::<_, JoinHandle<()>>::new();
    loop {
        tasks.retain(|_, task| !task.is_finished());
        for voter in network.learn_addresses() {
            tasks.entry(voter.clone()).or_insert_with(|| {
                // The node id stays unset until the node answers here. A refused connection to an
                // address that never worked does not prove that the node has exited.
                let place = Arc::new(ControllerAddress {
                    address: Address {
                        host: voter.1.clone(),
                        port: voter.2,
                    },
                    node: OnceLock::new(),
                });
                let is_wanted = move |network: &Network| network.learned.lock().contains(&voter);
                tokio::spawn(stay_connected(Arc::clone(&network), place, is_wanted))
            });
        }
        sleep(LEARN_INTERVAL).await;
    }
}

/// Connects on another thread, so that a slow name server does not delay the heartbeats.
async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let host = host.to_owned();
    let connect = move || ottla_net::connect(&host, port, CONNECT_MAX);
    let socket = tokio::task::spawn_blocking(connect).await??;
    socket.set_nonblocking(true)?;
    TcpStream::from_std(socket)
}

/// Maintains a connection to one controller, and reports when connections to its address are
/// refused.
async fn stay_connected(
    network: Arc<Network>,
    place: Arc<ControllerAddress>,
    is_wanted: impl Fn(&Network) -> bool,
) {
    let address = (place.address.host.as_str(), place.address.port);
    let authenticator = &network.authenticator;
    let peer = ottla_net::join(address.0, address.1);
    let mut brief = 0;
    while place.node.get() != Some(&network.node) && is_wanted(&network) {
        match connect(address.0, address.1).await {
            Ok(socket) => {
                let began = Instant::now();
                let why = match timeout(SILENCE_MAX, authenticator.enter(socket, address.0)).await {
                    Ok(Ok(stream)) => run_connection(&network, stream, Some(&place)).await,
                    Ok(Err(error)) => End::Io(error),
                    Err(_) => End::Silent,
                };
                tracing::debug!(?address, %why, "the connection to another node ended");
                let is_refused = match &why {
                    End::Io(error) => {
                        authenticator
                            .certificates
                            .note_refusal(&peer, error, Instant::now())
                    }
                    why => matches!(why, End::Unwanted(_) | End::Refused),
                };
                // Treat a peer that keeps closing the connection immediately as having rejected
                // this node.
                brief = if began.elapsed() < REFUSED_PAUSE {
                    brief + 1
                } else {
                    0
                };
                if is_refused || brief > BRIEF_MAX {
                    sleep(REFUSED_PAUSE).await;
                }
                // Reconnect without a further pause: the next attempt detects a process that has
                // exited.
                continue;
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                if let Some(node) = place.node.get() {
                    network.report_exited(*node);
                }
            }
            Err(error) => tracing::trace!(?address, %error, "could not connect to a controller"),
        }
        sleep(PAUSE).await;
    }
}

/// Probes a node after its connection was lost. A voter needs no probe, because the reconnect loop
/// either reaches it or is refused. For a broker, only its client port can show whether the process
/// has exited.
async fn probe(network: Arc<Network>, lost: Greeting) {
    let Some((host, port)) = lost.answers_at.filter(|_| !network.connects_to(lost.node)) else {
        return;
    };
    for _ in 0..PROBES_MAX {
        if network.is_connected(lost.node) {
            return;
        }
        match connect(&host, port).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                network.report_exited(lost.node);
                return;
            }
            // Try again, because an exiting process closes its sockets one after another.
            _ => sleep(PAUSE).await,
        }
    }
}

/// Runs a connection until it ends. For an outgoing connection, `place` is the controller's
/// address.
async fn run_connection(
    network: &Arc<Network>,
    stream: Stream,
    place: Option<&ControllerAddress>,
) -> End {
    let link = network.next_number();
    let (mut reader, writer) = tokio::io::split(stream);
    let (frames, queue) = mpsc::channel(FRAMES_MAX);
    let mut writing = tokio::spawn(write(Arc::clone(network), link, writer, queue));
    let mut input = BytesMut::new();
    let mut from = None;
    let end = loop {
        if let Err(end) = handle_frames(network, link, place, &mut input, &mut from, &frames) {
            break end;
        }
        match timeout(SILENCE_MAX, reader.read_buf(&mut input)).await {
            Ok(Ok(0)) => break io::Error::from(io::ErrorKind::UnexpectedEof).into(),
            Ok(Ok(_)) => {}
            Ok(Err(error)) => break error.into(),
            Err(_) => break End::Silent,
        }
    };
    for lost in network.closed(link) {
        tokio::spawn(probe(Arc::clone(network), lost));
    }
    if let End::Unwanted(rejection) = &end {
        let _ = frames.try_send(PeerMessage::Refused(rejection.clone()).frame());
    }
    // Flush the queued frames, with a timeout in case the peer is not reading.
    drop(frames);
    let _ = timeout(CONNECT_MAX, &mut writing).await;
    writing.abort();
    end
}

/// Handles every complete frame in `input`.
fn handle_frames(
    network: &Arc<Network>,
    link: u64,
    place: Option<&ControllerAddress>,
    input: &mut BytesMut,
    from: &mut Option<BrokerId>,
    frames: &mpsc::Sender<Bytes>,
) -> Result<(), End> {
    while let Some(frame) = next_frame(input, from.is_some())? {
        match (frame, *from) {
            (Frame::PeerMessage(PeerMessage::Greeting(greeting)), _) => {
                *from = Some(greeting.node);
                if let Some(place) = place.filter(|_| greeting.votes) {
                    place.node.get_or_init(|| greeting.node);
                }
                if greeting.incarnation == network.incarnation {
                    return Err(End::Itself);
                }
                network
                    .greeted(link, *greeting, frames, Instant::now())
                    .map_err(End::Unwanted)?;
            }
            (Frame::PeerMessage(PeerMessage::Refused(rejection)), _) => {
                network.refused(rejection);
                return Err(End::Refused);
            }
            (Frame::Raft(message), Some(from)) => {
                if let Some(event_queue) = network.event_queue.get() {
                    event_queue.notify(ControllerEvent::Raft { from, message });
                }
            }
            (Frame::PeerMessage(word), Some(from)) => {
                network.handle_message(from, link, word, frames)
            }
            (Frame::Unknown(unknown), Some(from)) => network.handle_unknown(from, &unknown, frames),
            (_, None) => return Err(FrameError::WrongProtocol.into()),
        }
    }
    Ok(())
}

/// The writer task. Sends a `Greeting` at the start and periodically, as well as the queued frames.
/// Ends when all senders of the queue are dropped.
async fn write(
    network: Arc<Network>,
    link: u64,
    mut writer: WriteHalf<Stream>,
    mut queue: mpsc::Receiver<Bytes>,
) -> io::Result<()> {
    let mut greet = interval(network.session.heartbeat_interval());
    let mut greet_now = network.greet_now.subscribe();
    greet.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Even a peer that is rejected at once gets a `Greeting`, which may show it that it has formed
    // a second cluster.
    send(&mut writer, &network.greeting(link, Instant::now())).await?;
    greet.reset();
    loop {
        tokio::select! {
            biased;
            _ = greet.tick() => send(&mut writer, &network.greeting(link, Instant::now())).await?,
            _ = greet_now.changed() => {
                send(&mut writer, &network.greeting(link, Instant::now())).await?;
            }
            frame = queue.recv() => match frame {
                Some(frame) => send(&mut writer, &frame).await?,
                None => return writer.shutdown().await,
            },
        }
    }
}

#[cfg(test)]
mod tests;
