//! A listener that limits the number of concurrent connections and closes idle ones. A slow or
//! silent client uses up one connection permit and nothing else.

use std::future::Future as _;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use ottla_broker::request::protocol_mismatch::ProtocolMismatch;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Sleep};

use crate::state::{LOGGER, Node};
use crate::transport::{Tls, Transport};

const IDLE_MAX: Duration = Duration::from_secs(60);
/// The pause after an accept error that is not specific to one connection, such as running out of
/// file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Bounded {
    listener: TcpListener,
    tls: Option<Tls>,
    state: Arc<Node>,
}

impl Bounded {
    pub(super) fn new(listener: TcpListener, tls: Option<Tls>, state: Arc<Node>) -> Bounded {
        Bounded {
            listener,
            tls,
            state,
        }
    }
}

impl Listener for Bounded {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let permit = Arc::clone(&self.state.connections).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        loop {
            match self.listener.accept().await {
                Ok((stream, address)) => {
                    let address = ottla_net::canonical(address);
                    // Disable Nagle's algorithm: a stream event must not wait for the
                    // acknowledgement of the previous one.
                    let _it_works_without = stream.set_nodelay(true);
                    let idle = Box::pin(tokio::time::sleep(IDLE_MAX));
                    return (
                        Connection {
                            stream: Transport::new(stream, self.tls.as_ref()),
                            idle,
                            unanswered: Arc::default(),
                            protocol_check: Some((Arc::clone(&self.state), address)),
                            _permit: permit,
                        },
                        address,
                    );
                }
                Err(error) => {
                    tracing::warn!(target: LOGGER, %error, "cannot accept an HTTP connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// The client connection on which a request arrived.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    /// While a handler holds this, the client is waiting for the server and the connection does not
    /// count as idle. The first scan of a large log may take minutes.
    pub(crate) unanswered: Weak<()>,
}

impl Connected<IncomingStream<'_, Bounded>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Bounded>) -> Peer {
        Peer {
            address: *stream.remote_addr(),
            unanswered: Arc::downgrade(&stream.io().unanswered),
        }
    }
}

/// A connection whose reads and writes fail once no bytes have been transferred for `IDLE_MAX`.
pub(super) struct Connection {
    stream: Transport,
    idle: Pin<Box<Sleep>>,
    unanswered: Arc<()>,
    /// Set until the first bytes arrive, which show whether the client speaks HTTP at all.
    protocol_check: Option<(Arc<Node>, SocketAddr)>,
    _permit: OwnedSemaphorePermit,
}

impl Connection {
    /// Returns the I/O result and resets the idle timer if it is ready. Returns an error if the
    /// connection has been idle for too long.
    fn watch<T>(
        &mut self,
        context: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.idle.as_mut().reset(Instant::now() + IDLE_MAX);
        }
        self.watch_wait(context, result)
    }

    /// Like `watch`, for operations whose completion does not count as activity.
    fn watch_wait<T>(
        &mut self,
        context: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            return result;
        }
        if Arc::strong_count(&self.unanswered) > 1 {
            self.idle.as_mut().reset(Instant::now() + IDLE_MAX);
        }
        std::task::ready!(self.idle.as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = self
            .stream
            .poll(context, |stream, context| stream.poll_read(context, buffer));
        let came = &buffer.filled()[before..];
        if let Some((state, peer)) = self.protocol_check.take_if(|_| !came.is_empty())
            && let Some(mismatch) = ProtocolMismatch::at_http(came)
        {
            let now = Instant::now().into_std();
            state.protocol_mismatch.note(mismatch, &peer, now);
        }
        self.watch(context, result)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = self
            .stream
            .poll(context, |stream, context| stream.poll_write(context, bytes));
        self.watch(context, result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = self
            .stream
            .poll(context, |stream, context| stream.poll_flush(context));
        self.watch_wait(context, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = self
            .stream
            .poll(context, |stream, context| stream.poll_shutdown(context));
        self.watch_wait(context, result)
    }
}
