//! The thread of one replica fetcher. It waits in one `poll` for the leader's next response, a
//! finished sync and a change of its partitions, so it can send while its fetches are parked.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::blocking::{CallError, Client, ShutdownHandle};
use ottla_os::Wakeup;
use ottla_replica::fetcher::{
    FETCH_VERSION, Fetcher, FetcherParts, LIST_OFFSETS_VERSION, Outgoing, Reconnect,
};
use ottla_replica::following::{FetcherId, Key};
use ottla_replica::purgatory::ConnectionSignal;
use ottla_replica::task::{Executor, Task};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::inter_broker::Connector;

/// The response timeout, in addition to the fetch's own maximum wait.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// The pause before a new connection.
const PAUSE: Duration = Duration::from_millis(5);
/// The pause after a failed TLS handshake or login, which is expensive and likely to fail again.
const REFUSED_PAUSE: Duration = Duration::from_millis(500);

/// A fetcher's connections to its leader.
#[derive(Clone, Copy)]
enum Line {
    Fetches,
    /// The requests for log start offsets, which would wait behind parked fetches.
    LogStarts,
}

/// The means by which other threads end the waits of a fetcher's thread.
pub(super) struct Interrupts {
    event: Wakeup,
    connections: Mutex<[Option<ShutdownHandle>; 2]>,
}

impl Interrupts {
    pub(super) fn new() -> io::Result<Interrupts> {
        Ok(Interrupts {
            event: Wakeup::new()?,
            connections: Mutex::default(),
        })
    }

    pub(super) fn wake(&self) {
        self.event.wake();
    }

    pub(super) fn hang_up(&self) {
        let connections = std::mem::take(&mut *self.connections.lock());
        for connection in connections.into_iter().flatten() {
            connection.hang_up();
        }
    }
}

/// The reason why a connection ends.
enum Ended {
    OnPurpose,
    Failed(CallError),
}

impl From<Reconnect> for Ended {
    fn from(_: Reconnect) -> Ended {
        Ended::OnPurpose
    }
}

impl From<CallError> for Ended {
    fn from(error: CallError) -> Ended {
        Ended::Failed(error)
    }
}

pub(super) struct Follower {
    parts: FetcherParts,
    connector: Connector,
    id: FetcherId,
    /// The value of `num.replica.fetchers` that this thread was started for.
    per_leader: u32,
    fetcher: Fetcher,
    client: Option<Client>,
    interrupts: Arc<Interrupts>,
}

impl Task for Follower {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let ended = loop {
            if executor.is_stopping() {
                return None;
            }
            if let Err(ended) = self.step() {
                break ended;
            }
        };
        self.interrupts.hang_up();
        self.client = None;
        self.fetcher.reconnected();
        let now = self.parts.clock.now();
        let Ended::Failed(error) = ended else {
            return Some(now + PAUSE);
        };
        let leader = self.id.leader;
        tracing::debug!(%leader, %error, "a fetch from the leader failed");
        let moves = &self.parts.following.moves;
        moves.request_failed(leader, &error, now);
        let is_refused = self.note_refusal(error);
        Some(now + if is_refused { REFUSED_PAUSE } else { PAUSE })
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.fetcher.close(&self.parts);
    }
}

impl Follower {
    pub(super) fn new(
        parts: &FetcherParts,
        connector: &Connector,
        id: FetcherId,
        per_leader: u32,
        interrupts: &Arc<Interrupts>,
    ) -> Follower {
        let on_sync = Arc::clone(interrupts);
        Follower {
            parts: parts.clone(),
            connector: connector.clone(),
            id,
            per_leader,
            fetcher: Fetcher::new(id, ConnectionSignal::new(move || on_sync.wake())),
            client: None,
            interrupts: Arc::clone(interrupts),
        }
    }

    /// Sends the requests that are due, waits for the next event, and takes one response.
    fn step(&mut self) -> Result<(), Ended> {
        if self.parts.live_config.get().replication.fetchers != self.per_leader {
            self.parts.following.notifier().notify();
        }
        if self.client.as_ref().is_some_and(Client::is_login_due) {
            return Err(Ended::OnPurpose);
        }
        let requests = self.fetcher.requests(&self.parts, self.parts.clock.now())?;
        self.send(&requests)?;
        let has_response = self.wait().map_err(CallError::Io)?;
        let Some(client) = self.client.as_mut().filter(|_| has_response) else {
            return Ok(());
        };
        let response = client.receive(FETCH_VERSION)?;
        let times = self.parts.clock.times();
        let lost = self.fetcher.received(&self.parts, response, times)?;
        Ok(self.restart_at_leader_start(lost)?)
    }

    fn send(&mut self, requests: &[Outgoing]) -> Result<(), CallError> {
        if requests.is_empty() {
            return Ok(());
        }
        let client = match self.client.take() {
            Some(client) => client,
            None => self.connect(Line::Fetches)?,
        };
        let requests = requests.iter().map(|one| (&one.request, one.has_response));
        let client = self.client.insert(client);
        client.send(FETCH_VERSION, requests, is_writable)
    }

    /// Waits until the fetcher has something to do. Returns whether the socket must be read.
    fn wait(&self) -> io::Result<bool> {
        if self.client.as_ref().is_some_and(Client::has_input) {
            return Ok(true);
        }
        let now = self.parts.clock.now();
        let waiting_since = self.fetcher.waiting_since();
        let late_at = waiting_since.map(|since| since + self.response_timeout());
        let deadline = self.fetcher.deadline().into_iter().chain(late_at).min();
        let left = deadline.map(|at| at.saturating_duration_since(now));
        let timeout = left.and_then(|left| Timespec::try_from(left).ok());
        let event = self.interrupts.event.as_fd();
        let socket = self.client.as_ref().map(Client::socket).transpose()?;
        let fds = [event, socket.map_or(event, |socket| socket.as_fd())];
        let mut polled = fds.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        match poll(&mut polled, timeout.as_ref()) {
            Ok(_) => {}
            Err(Errno::INTR) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        let [is_woken, is_readable] = polled.map(|one| !one.revents().is_empty());
        if is_woken {
            self.interrupts.event.clear();
        }
        let has_response = is_readable && socket.is_some();
        if !has_response && late_at.is_some_and(|at| at <= now) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(has_response)
    }

    /// Restarts replicas at the leader's log start offset, because the leader has none of their
    /// records any more.
    fn restart_at_leader_start(&mut self, lost: Vec<Key>) -> Result<(), CallError> {
        if lost.is_empty() {
            return Ok(());
        }
        let mut client = self.connect(Line::LogStarts)?;
        for key in lost {
            if let Some(request) = self.fetcher.log_start_request(&key, self.parts.node_id) {
                let response = client.call(LIST_OFFSETS_VERSION, &request)?;
                self.fetcher
                    .on_log_start_response(&self.parts, key, response);
            }
        }
        self.interrupts.connections.lock()[Line::LogStarts as usize] = None;
        Ok(())
    }

    /// Logs a TLS or login failure for the operator, and returns whether the error was one.
    fn note_refusal(&self, error: CallError) -> bool {
        let error = match error {
            CallError::Io(error) => error,
            CallError::Login(error) | CallError::NoCredentials(error) => {
                io::Error::new(io::ErrorKind::PermissionDenied, error)
            }
            _ => return false,
        };
        let peer = format!("broker {}", self.id.leader);
        let now = self.parts.clock.now();
        self.connector.certificates.note_refusal(&peer, &error, now)
    }

    fn response_timeout(&self) -> Duration {
        let wait_max = self.parts.live_config.get().replication.fetch_wait_max_ms;
        Duration::from_millis(wait_max) + ANSWER_MAX
    }

    fn connect(&self, line: Line) -> Result<Client, CallError> {
        let client_id = format!("broker-{}-follower", self.parts.node_id);
        let client = self.connector.connect(self.id.leader, &client_id)?;
        client.set_response_timeout(self.response_timeout())?;
        self.interrupts.connections.lock()[line as usize] = Some(client.hang_up()?);
        Ok(client)
    }
}

/// Waits until the socket is writable or readable, and returns whether it is writable.
fn is_writable(socket: &TcpStream) -> io::Result<bool> {
    let mut polled = [PollFd::new(socket, PollFlags::IN | PollFlags::OUT)];
    let timeout = Timespec::try_from(ANSWER_MAX).ok();
    match rustix::io::retry_on_intr(|| poll(&mut polled, timeout.as_ref()))? {
        0 => Err(io::ErrorKind::TimedOut.into()),
        _ => Ok(polled[0].revents().contains(PollFlags::OUT)),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpListener;

    use bytes::Bytes;
    use ottla_protocol::messages::{FetchRequest, FetchResponse, encode_response};

    use super::*;

    #[test]
    fn a_large_request_reaches_a_leader_that_first_sends_a_large_response() {
        // This is more than the buffers of both sockets hold.
        let large = Bytes::from(vec![7; 16 << 20]);
        let request = FetchRequest::default().with_unknown_tagged_field(9_999, large.clone());
        let response = FetchResponse::default().with_unknown_tagged_field(9_999, large);
        let frame = encode_response(2, FETCH_VERSION, &response).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let leader = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            socket.write_all(&frame).unwrap();
            io::copy(&mut socket, &mut io::sink()).unwrap()
        });
        let mut client = Client::connect(&address, "test", ANSWER_MAX).unwrap();
        let sent = client.send(FETCH_VERSION, [(&request, true)], is_writable);
        sent.unwrap();
        let received: FetchResponse = client.receive(FETCH_VERSION).unwrap();
        assert!(received == response);
        drop(client);
        assert!(leader.join().unwrap() > 16 << 20);
    }
}
