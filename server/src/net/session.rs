//! The task of one connection. It reads into the state machine's buffer, runs the state machine,
//! sends its output and handles its deadlines. A panic in a handler closes only this connection.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use ottla_config::ListenerName;
use ottla_protocol::frame::Piece;
use ottla_replica::purgatory::ConnectionSignal;
use ottla_security::tls::Server;
use ottla_security::{Identity, Principal};
use ottla_storage::disk::RecordData;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::net::tcp::ReadHalf;
use tokio::sync::watch;
use tokio::task::coop::unconstrained;
use tokio::time::Sleep;

use super::handover::Begun;
use super::outbox::{Outbox, Sent, bytes_per_turn};
use super::resumable::{Resumable, Signal, is_on_other_thread};
use super::tls::{Tls, certified, handshake};
use ottla_broker::broker::Broker;
use ottla_broker::connection::{Connection, OUTPUT_BYTES_MAX};
use ottla_broker::request::reply::CloseReason;

/// How long requests that started before a shutdown may take to finish.
const DRAIN_MAX: Duration = Duration::from_secs(1);
/// A connection releases its read buffer after receiving nothing for this long. Releasing it at
/// every pause would cost each request an allocation and cache misses.
const BUFFERS_KEPT: Duration = Duration::from_secs(1);
/// The time a client gets to read the reason for its failed login.
const REFUSAL_READ_MAX: Duration = Duration::from_millis(300);
/// A timer value that stands for "no deadline".
const FAR: Duration = Duration::from_secs(24 * 60 * 60);

/// Serves one client until either side closes the connection, and returns the reason.
pub(super) async fn serve(
    broker: Arc<Broker>,
    socket: TcpStream,
    peer: SocketAddr,
    listener: ListenerName,
    begun: Option<Box<Begun>>,
    mut shutdown: watch::Receiver<bool>,
) -> CloseReason {
    let certificates = &broker.certificates;
    let first_bytes = begun.as_ref().map(|begun| begun.first_bytes);
    let secured = match (begun, certificates.server(&listener)) {
        (Some(begun), _) => Ok((socket, begun.tls.map(Tls::new), begun.principal)),
        (None, None) => Ok((socket, None, None)),
        // Boxed, because otherwise every connection's future would be as large as the handshake
        // state.
        (None, Some(server)) => tokio::select! {
            secured = Box::pin(secure(&broker, &listener, &server, socket)) => secured,
            _ = shutdown.wait_for(|stop| *stop) => return CloseReason::Shutdown,
        },
    };
    let (mut socket, mut tls, principal) = match secured {
        Ok(secured) => secured,
        Err(error) => {
            if certificates.note_refusal(&peer.to_string(), &error, broker.clock.now()) {
                let nobody = Identity::new(Principal::anonymous(), peer.ip());
                broker.audit.login(&nobody, "SSL", false);
            }
            return CloseReason::TlsHandshake;
        }
    };
    let resumable = Resumable::new().await;
    let [signal, to_wake, to_resume] = [(); 3].map(|()| resumable.signal());
    let of_requests =
        ConnectionSignal::resumable(move || to_wake.wake(), move || to_resume.resume());
    let mut connection = Connection::new(Arc::clone(&broker), peer, listener, of_requests);
    if let Some(principal) = principal {
        let identity = Identity::new(principal, peer.ip());
        broker.audit.login(&identity, "SSL", true);
        connection.certified(identity.principal);
    }
    if let Some(bytes) = first_bytes {
        connection.read_buffer().extend_from_slice(&bytes);
    }
    let session = Session {
        connection,
        outbox: Outbox::new(Arc::clone(&broker.response_memory)),
        taken: Vec::new(),
        drain_until: None,
        broker,
    };
    let future = async move {
        let reason = session.run(&mut socket, &mut tls, &signal, shutdown).await;
        if reason == CloseReason::LoginFailed {
            // kafka-python discards a response if it reads it together with the end of the stream.
            let _ = tokio::time::timeout(REFUSAL_READ_MAX, client_ended(&socket)).await;
        }
        if let Some(tls) = &mut tls {
            tls.send_close(&socket);
        }
        reason
    };
    resumable.run(future).await
}

/// Performs the TLS handshake. On a listener without SASL, also returns the principal from the
/// client's certificate.
async fn secure(
    broker: &Broker,
    listener: &ListenerName,
    server: &Server,
    socket: TcpStream,
) -> io::Result<(TcpStream, Option<Box<Tls>>, Option<Principal>)> {
    let (socket, records) = handshake(server, socket).await?.into_inner();
    let principal = match broker.config.sasl.offer(listener) {
        Some(_) => None,
        None => certified(server, &records)?,
    };
    Ok((socket, Some(Tls::new(records)), principal))
}

struct Session {
    broker: Arc<Broker>,
    connection: Connection,
    outbox: Outbox,
    /// A buffer that is reused across loop iterations.
    taken: Vec<Piece<RecordData>>,
    drain_until: Option<Instant>,
}

enum Event {
    Received(usize),
    Ended,
    Writable,
    Signal,
    Deadline,
    Shutdown,
    ColdPart,
    Failed,
}

impl Event {
    fn if_ok(self, result: io::Result<()>) -> Event {
        result.map_or(Event::Failed, |()| self)
    }
}

impl Session {
    async fn run(
        mut self,
        socket: &mut TcpStream,
        tls: &mut Option<Box<Tls>>,
        signal: &Signal,
        shutdown: watch::Receiver<bool>,
    ) -> CloseReason {
        let (mut reader, writer) = socket.split();
        let writer: &TcpStream = writer.as_ref();
        let mut sleep = pin!(tokio::time::sleep(FAR));
        let mut stop = pin!(stopped(shutdown));
        let turn_bytes = bytes_per_turn(tls.is_some()) as u64;
        let mut turn_end = turn_bytes;
        let mut received_bytes = 0;
        let mut has_received = false;
        loop {
            // A new request may take long, and so runs only on a network thread.
            while is_on_other_thread() && self.connection.has_input() {
                tokio::task::yield_now().await;
            }
            let now = self.broker.clock.now();
            if std::mem::take(&mut has_received) {
                self.connection.note_received(now);
            }
            let was_held = self.outbox.backlog_bytes() >= OUTPUT_BYTES_MAX;
            let again = self.process(now);
            let Ok(sent) = self.send(writer, tls.as_deref_mut(), now) else {
                return CloseReason::Network;
            };
            if let Some(reason) = self.finished(now, sent) {
                return reason;
            }
            // A fast client always has its next request ready, and tokio alone would let it make
            // 128 reads, of any size, before other connections get the thread.
            let moved_bytes = received_bytes + self.outbox.sent_bytes();
            if was_held && self.outbox.backlog_bytes() < OUTPUT_BYTES_MAX {
                // A signal may have arrived while nothing was processed. The socket is read first,
                // because a follower's reports must not wait for the rest of its window.
                signal.wake();
            } else if again || sent == Sent::Turn || moved_bytes >= turn_end {
                turn_end = moved_bytes + turn_bytes;
                tokio::task::yield_now().await;
                continue;
            }
            if now >= self.connection.last_received() + BUFFERS_KEPT {
                self.connection.release_buffers();
            }
            set_deadline(sleep.as_mut(), self.deadline(now));
            let draining = self.drain_until.is_some();
            let reads = self.connection.wants_read() && !draining;
            let event = tokio::select! {
                biased;
                read = receive(&mut reader, tls, &mut self.connection), if reads => match read {
                    Ok(0) => Event::Ended,
                    Ok(bytes) => Event::Received(bytes),
                    Err(_) => Event::Failed,
                },
                () = signal.raised() => Event::Signal,
                end = client_ended(writer), if self.connection.is_full() => Event::Ended.if_ok(end),
                ready = writer.writable(), if sent == Sent::Blocked => Event::Writable.if_ok(ready),
                read = self.outbox.cold_part(), if sent == Sent::Cold => {
                    Event::ColdPart.if_ok(read)
                }
                () = sleep.as_mut() => Event::Deadline,
                () = stop.as_mut(), if !draining => Event::Shutdown,
            };
            match event {
                Event::Received(bytes) => {
                    received_bytes += bytes as u64;
                    has_received = true;
                }
                Event::Ended => return CloseReason::ClientClosed,
                Event::Failed => return CloseReason::Network,
                Event::Shutdown => self.drain_until = Some(self.broker.clock.now() + DRAIN_MAX),
                Event::Writable | Event::Signal | Event::Deadline | Event::ColdPart => {}
            }
        }
    }

    /// Processes received requests, unless too much output is pending. Returns true if there is
    /// more work to do.
    fn process(&mut self, now: Instant) -> bool {
        if self.outbox.backlog_bytes() >= OUTPUT_BYTES_MAX {
            return false;
        }
        let again = self.connection.process(now);
        self.connection.take_output(&mut self.taken);
        self.outbox.push_all(&mut self.taken);
        again
    }

    fn send(
        &mut self,
        socket: &TcpStream,
        tls: Option<&mut Tls>,
        now: Instant,
    ) -> io::Result<Sent> {
        let before = self.outbox.sent_bytes();
        let sent = self.outbox.send(socket, tls)?;
        let progressed = self.outbox.sent_bytes() > before;
        let unsent = self.outbox.backlog_bytes();
        let blocked = sent == Sent::Blocked;
        self.connection.note_sent(now, progressed, unsent, blocked);
        self.connection.check_timeouts(now);
        Ok(sent)
    }

    /// Returns the reason to close the connection now, if there is one.
    fn finished(&self, now: Instant, sent: Sent) -> Option<CloseReason> {
        if let Some(reason) = self.connection.close_reason()
            && (sent == Sent::All || sent == Sent::Blocked)
        {
            return Some(reason);
        }
        let until = self.drain_until?;
        let drained = self.connection.in_flight() == 0 && sent == Sent::All;
        (now >= until || drained).then_some(CloseReason::Shutdown)
    }

    fn deadline(&self, now: Instant) -> Instant {
        let connection = self.connection.next_deadline();
        let received = self.connection.last_received();
        let buffers = (self.connection.holds_buffers()).then(|| received + BUFFERS_KEPT);
        let all = [connection, buffers, self.drain_until];
        all.into_iter().flatten().min().unwrap_or(now + FAR)
    }
}

/// Completes when the broker shuts down. Polling the channel takes a lock that connections share,
/// so it is polled once to register the task, and then only when it has changed.
async fn stopped(mut shutdown: watch::Receiver<bool>) {
    let seen = shutdown.clone();
    let mut stop = pin!(unconstrained(shutdown.wait_for(|stop| *stop)));
    let mut is_registered = false;
    poll_fn(|cx| {
        if is_registered && matches!(seen.has_changed(), Ok(false)) {
            return Poll::Pending;
        }
        is_registered = true;
        stop.as_mut().poll(cx).map(drop)
    })
    .await;
}

/// Resets the timer only if it would fire too late. Resetting it for every request would cost more
/// than an occasional spurious wake-up.
fn set_deadline(sleep: std::pin::Pin<&mut Sleep>, deadline: Instant) {
    let deadline = tokio::time::Instant::from_std(deadline);
    if sleep.deadline() > deadline || sleep.is_elapsed() {
        sleep.reset(deadline);
    }
}

/// Completes when the client has disconnected, even if the socket still has unread data. Requests
/// can wait as long as a disk is stalled, and a client that times out and reconnects would
/// otherwise leak a connection each time.
async fn client_ended(socket: &TcpStream) -> io::Result<()> {
    ottla_os::peer_closed(socket).await
}

/// Waits for data before taking the read buffer, so that an idle connection holds no buffer. Cancel
/// safe.
async fn receive(
    reader: &mut ReadHalf<'_>,
    tls: &mut Option<Box<Tls>>,
    connection: &mut Connection,
) -> io::Result<usize> {
    poll_fn(|cx| {
        let stream: &TcpStream = reader.as_ref();
        if !tls.as_deref().is_some_and(Tls::has_input) {
            ready!(stream.poll_read_ready(cx))?;
        }
        if let Some(tls) = tls {
            return tls.poll_read(cx, reader, connection.read_buffer());
        }
        let read = pin!(reader.read_buf(connection.read_buffer()));
        let read = ready!(read.poll(cx));
        Poll::Ready(read)
    })
    .await
}
