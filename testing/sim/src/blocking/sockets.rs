//! The connections of blocking threads to simulated brokers.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use ottla_broker::broker::Broker;
use ottla_config::ListenerName;
use ottla_platform::{Signal, SimulatedSocket};
use parking_lot::Mutex;

use super::Process;
use crate::link::Link;

/// What a host finds at an address.
pub(crate) enum Endpoint<'a> {
    /// A broker, and the process in which it handles requests.
    Broker(&'a Arc<Broker>, &'a Process),
    /// No process listens, so connections are refused or reset.
    Down,
    /// The network is cut or the process is frozen, so nothing is answered.
    Silent,
}

/// The network as the simulation has arranged it. All frames begin with their length.
pub(crate) trait Routes {
    /// Returns what the host `from` finds at the address `to`.
    fn endpoint(&self, from: &str, to: &str) -> Endpoint<'_>;
    /// Returns the frame that arrives when `request` is sent.
    fn carry_request(&self, request: Bytes) -> Bytes;
    /// Returns the frame that arrives when `response` is sent for `request`.
    fn carry_response(&self, request: &Bytes, response: Bytes) -> Bytes;
}

#[derive(Default)]
pub(crate) struct Sockets(Mutex<Vec<Connection>>);

struct Connection {
    from: String,
    to: String,
    pipe: Arc<Pipe>,
    /// The broker that accepted the connection, and its end of it.
    accepted: Option<(Arc<Broker>, Link)>,
    /// The requests that have no response yet. A connection without any is not polled.
    awaited: VecDeque<Bytes>,
}

#[derive(Default)]
struct Pipe {
    buffers: Mutex<Buffers>,
    changed: Signal,
}

#[derive(Default)]
struct Buffers {
    to_server: BytesMut,
    to_client: BytesMut,
    is_accepted: bool,
    is_closed: bool,
}

struct Socket {
    pipe: Arc<Pipe>,
    timeout: Mutex<Duration>,
}

impl Sockets {
    pub(super) fn connect(
        &self,
        from: &str,
        to: &str,
        timeout: Duration,
    ) -> io::Result<Box<dyn SimulatedSocket>> {
        let socket = Socket {
            pipe: Arc::default(),
            timeout: Mutex::new(timeout),
        };
        self.0.lock().push(Connection {
            from: from.to_owned(),
            to: to.to_owned(),
            pipe: Arc::clone(&socket.pipe),
            accepted: None,
            awaited: VecDeque::new(),
        });
        socket.wait(|buffers| match buffers {
            Buffers {
                is_accepted: true, ..
            } => Some(Ok(())),
            Buffers {
                is_closed: true, ..
            } => Some(Err(ErrorKind::ConnectionRefused.into())),
            _ => None,
        })?;
        Ok(Box::new(socket))
    }

    /// Moves the bytes of all connections.
    pub(crate) fn deliver(&self, routes: &dyn Routes) {
        self.0.lock().retain_mut(|connection| {
            let is_open = connection.deliver(routes);
            if !is_open {
                connection.pipe.buffers.lock().is_closed = true;
                connection.pipe.changed.notify();
            }
            is_open
        });
    }
}

impl Connection {
    /// Returns whether the connection is still open. A request that the client sent before it gave
    /// up still reaches the broker, however late.
    fn deliver(&mut self, routes: &dyn Routes) -> bool {
        let mut buffers = self.pipe.buffers.lock();
        let (broker, process) = match routes.endpoint(&self.from, &self.to) {
            Endpoint::Broker(broker, process) => (broker, process),
            Endpoint::Down => return false,
            Endpoint::Silent => return !buffers.is_closed || self.accepted.is_some(),
        };
        let open = || Link::open(broker, 0, ListenerName::new("PLAINTEXT"));
        let (acceptor, link) = self
            .accepted
            .get_or_insert_with(|| (Arc::clone(broker), open()));
        if !Arc::ptr_eq(acceptor, broker) {
            return false;
        }
        let mut has_changed = !std::mem::replace(&mut buffers.is_accepted, true);
        while let Some(request) = take_frame(&mut buffers.to_server) {
            let request = routes.carry_request(request);
            link.send(&request);
            self.awaited.push_back(request);
        }
        let mut is_open = true;
        if !self.awaited.is_empty() {
            let _entered = process.enter();
            is_open = link.deliver(usize::MAX, broker.clock.now());
        }
        while let Some(body) = link.receive() {
            let request = self.awaited.pop_front().unwrap_or_default();
            let mut response = BytesMut::with_capacity(4 + body.len());
            response.put_u32(body.len() as u32);
            response.put_slice(&body);
            let response = routes.carry_response(&request, response.freeze());
            buffers.to_client.put_slice(&response);
            has_changed = true;
        }
        if has_changed {
            self.pipe.changed.notify();
        }
        is_open && !buffers.is_closed
    }
}

/// Removes the first frame, if it is complete.
fn take_frame(bytes: &mut BytesMut) -> Option<Bytes> {
    let size_bytes = 4 + u32::from_be_bytes(*bytes.first_chunk::<4>()?) as usize;
    (bytes.len() >= size_bytes).then(|| bytes.split_to(size_bytes).freeze())
}

impl Socket {
    fn wait<T>(
        &self,
        mut result: impl FnMut(&mut Buffers) -> Option<io::Result<T>>,
    ) -> io::Result<T> {
        let deadline = ottla_platform::now().checked_add(*self.timeout.lock());
        loop {
            let seen = self.pipe.changed.count();
            if let Some(result) = result(&mut self.pipe.buffers.lock()) {
                return result;
            }
            if !self.pipe.changed.wait(seen, deadline) {
                return Err(ErrorKind::TimedOut.into());
            }
        }
    }
}

impl io::Read for Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.wait(|buffers| {
            let count = into.len().min(buffers.to_client.len());
            buffers.to_client.copy_to_slice(&mut into[..count]);
            (count > 0 || buffers.is_closed).then_some(Ok(count))
        })
    }
}

impl io::Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut buffers = self.pipe.buffers.lock();
        if buffers.is_closed {
            return Err(ErrorKind::BrokenPipe.into());
        }
        buffers.to_server.put_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SimulatedSocket for Socket {
    fn set_read_timeout(&self, timeout: Duration) {
        *self.timeout.lock() = timeout;
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.pipe.buffers.lock().is_closed = true;
    }
}
