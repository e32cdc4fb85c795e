//! The sockets between nodes. Each connection has one reader task and one writer task, and for each
//! voter one task keeps reconnecting to it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use ottla_protocol::types::BrokerId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::Network;
use super::authentication::{Stream, send};
use ottla_broker::controller_driver::ControllerEvent;
use ottla_broker::peers::{Frame, FrameError, Greeting, PeerMessage, heartbeats, next_frame};

/// The pause before reconnecting after a rejection. A connection that lasts less than this may have
/// been rejected.
const REFUSED_PAUSE: Duration = Duration::from_millis(500);
/// A connection is closed if the peer sends nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// The pause between attempts to connect to a voter.
const PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of unauthenticated connections. At the limit the oldest is dropped, because
/// real nodes authenticate quickly.
const ENTERING_MAX: usize = 128;
const BRIEF_MAX: u64 = 10;
const LOOKS_MAX: u32 = 20;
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
    #[error("{0}")]
    Unwanted(String),
    #[error("the peer rejected this node")]
    Refused,
    #[error("the address is this node's own")]
    Itself,
}

pub(super) async fn run(network: Arc<Network>, listener: Option<std::net::TcpListener>) {
    for place in 0..network.places.len() {
        tokio::spawn(keep(Arc::clone(&network), place));
    }
    let Some(listener) = listener else {
        return std::future::pending().await;
    };
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::error!(%error, "other nodes cannot connect to this one");
            return std::future::pending().await;
        }
    };
    let mut entering = Vec::<JoinHandle<()>>::new();
    loop {
        match listener.accept().await {
            Ok((socket, peer)) => {
                entering.retain(|task| !task.is_finished());
                if entering.len() == ENTERING_MAX {
                    entering.remove(0).abort();
                }
                entering.push(tokio::spawn(admit(Arc::clone(&network), socket, peer)));
                // Yield, so that handshakes do not starve the heartbeats on this thread.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                tracing::warn!(%error, "a connection of another node could not be accepted");
                sleep(PAUSE).await;
            }
        }
    }
}

async fn admit(network: Arc<Network>, socket: TcpStream, peer: SocketAddr) {
    let entry = &network.entry;
    match timeout(SILENCE_MAX, entry.admit(socket, peer)).await {
        Ok(Ok(stream)) => {
            tokio::spawn(async move {
                let end = run_connection(&network, stream, None).await;
                tracing::debug!(%peer, why = %end, "a connection of another node ended");
            });
        }
        Ok(Err(error)) => {
            entry
                .certificates
                .note_refusal(&peer.to_string(), &error, Instant::now());
        }
        Err(_) => {}
    }
}

/// Maintains a connection to one controller, and reports when connections to its address are
/// refused.
async fn keep(network: Arc<Network>, number: usize) {
    let place = &network.places[number];
    let address = (place.address.host.as_str(), place.address.port);
    let (entry, peer) = (&network.entry, format!("{}:{}", address.0, address.1));
    let mut brief = 0;
    while place.node.get() != Some(&network.node) {
        match timeout(CONNECT_MAX, TcpStream::connect(address)).await {
            Ok(Ok(socket)) => {
                let began = Instant::now();
                let why = match timeout(SILENCE_MAX, entry.enter(socket, address.0)).await {
                    Ok(Ok(stream)) => run_connection(&network, stream, Some(number)).await,
                    Ok(Err(error)) => End::Io(error),
                    Err(_) => End::Silent,
                };
                tracing::debug!(?address, %why, "the connection to another node ended");
                let is_refused = match &why {
                    End::Io(error) => entry
                        .certificates
                        .note_refusal(&peer, error, Instant::now()),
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
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                if let Some(node) = place.node.get() {
                    network.report_exited(*node);
                }
            }
            Ok(Err(error)) => tracing::trace!(?address, %error, "cannot connect"),
            Err(_) => {}
        }
        sleep(PAUSE).await;
    }
}

/// Probes a node after its connection was lost. A controller needs no probe, because the reconnect
/// loop either reaches it or is refused. For a broker, only its client port can show whether the
/// process has exited.
async fn look_for(network: Arc<Network>, lost: Greeting) {
    let Some((host, port)) = lost.answers_at.filter(|_| !lost.votes) else {
        return;
    };
    for _ in 0..LOOKS_MAX {
        if network.is_connected(lost.node) {
            return;
        }
        let connected = timeout(CONNECT_MAX, TcpStream::connect((host.as_str(), port))).await;
        match connected {
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                network.report_exited(lost.node);
                return;
            }
            // Try again, because an exiting process closes its sockets one after another.
            _ => sleep(PAUSE).await,
        }
    }
}

/// Runs a connection until it ends. For an outgoing connection, `place` is the index of the
/// controller's address.
async fn run_connection(network: &Arc<Network>, stream: Stream, place: Option<usize>) -> End {
    let link = network.next_number();
    let (mut reader, writer) = tokio::io::split(stream);
    let (frames, queue) = mpsc::channel(FRAMES_MAX);
    let mut writing = tokio::spawn(write(Arc::clone(network), link, writer, queue));
    let mut input = BytesMut::new();
    let mut from = None;
    let end = loop {
        match handle_frames(network, (link, place), &mut input, &mut from, &frames) {
            Ok(()) => {}
            Err(end) => break end,
        }
        match timeout(SILENCE_MAX, reader.read_buf(&mut input)).await {
            Ok(Ok(0)) => break io::Error::from(io::ErrorKind::UnexpectedEof).into(),
            Ok(Ok(_)) => {}
            Ok(Err(error)) => break error.into(),
            Err(_) => break End::Silent,
        }
    };
    for lost in network.closed(link) {
        tokio::spawn(look_for(Arc::clone(network), lost));
    }
    if let End::Unwanted(why) = &end {
        let _ = frames.try_send(PeerMessage::Refused { why: why.clone() }.frame());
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
    (link, place): (u64, Option<usize>),
    input: &mut BytesMut,
    from: &mut Option<BrokerId>,
    frames: &mpsc::Sender<Bytes>,
) -> Result<(), End> {
    while let Some(frame) = next_frame(input, from.is_some())? {
        match (frame, *from) {
            (Frame::PeerMessage(PeerMessage::Greeting(greeting)), _) => {
                *from = Some(greeting.node);
                if let Some(place) = place {
                    network.answers_at(place, &greeting);
                }
                if greeting.incarnation == network.incarnation {
                    return Err(End::Itself);
                }
                network
                    .greeted(link, *greeting, frames, Instant::now())
                    .map_err(End::Unwanted)?;
            }
            (Frame::PeerMessage(PeerMessage::Refused { why }), _) => {
                network.refused(why);
                return Err(End::Refused);
            }
            (Frame::Raft(message), Some(from)) => {
                if let Some(event_queue) = network.event_queue.get() {
                    event_queue.notify(ControllerEvent::Raft { from, message });
                }
            }
            (Frame::PeerMessage(word), Some(from)) => network.heard(from, link, word, frames),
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
    let mut greet = interval(heartbeats::interval(network.session));
    let mut hurry = network.hurry.subscribe();
    greet.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = greet.tick() => send(&mut writer, &network.greeting(link, Instant::now())).await?,
            _ = hurry.changed() => {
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
