//! The result of a handler: an immediate response, a delayed response, no response, or closing the
//! connection.
//!
//! A connection polls a parked reply when its waiter has fired or its deadline has passed.
//! Responses are sent in request order, regardless of the order in which they complete. Nothing in
//! this module blocks or spawns.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use ottla_protocol::frame::Piece;
use ottla_storage::disk::RecordData;

use ottla_replica::purgatory::Waiter;

/// The result of a handler.
pub enum Reply<T> {
    /// The response is ready.
    Now(T),
    /// The response is delayed; see [`Parked`].
    Parked(Box<dyn Parked<T>>),
    /// The client expects no response (acks=0, or a report of a replication stream).
    NoReply,
    /// Close the connection instead of responding.
    Close(CloseReason),
}

/// A delayed request. Dropping it, which happens when the connection closes, must unregister it
/// from everything it waits on.
pub trait Parked<T>: Send {
    /// The request's own waiter, which no other request in flight may share. The waiter and the
    /// deadline may change only in [`Parked::resume`].
    fn waiter(&self) -> &Arc<Waiter>;
    /// The latest time at which to resume the request, or `None` to wait only for the waiter.
    fn deadline(&self) -> Option<Instant>;
    /// Called when the waiter has fired or the deadline has passed. Returns `None` to keep waiting.
    /// Once the deadline has passed, it must either respond or replace the deadline.
    fn resume(&mut self, now: Instant) -> Option<T>;
    /// True while later requests on the connection must not start, because this request has not
    /// finished with its partitions and the client relies on the order.
    fn holds_back(&self) -> bool {
        false
    }
    /// The time from which the request's latency counts, if its client has sent it in advance.
    fn started_at(&self) -> Option<Instant> {
        None
    }
}

/// An encoded response as sent on the connection, including the length prefix, header and body.
#[derive(Debug)]
pub enum Answer {
    Bytes(Bytes),
    Pieces(Vec<Piece<RecordData>>),
    /// Close the connection, for example because the response could not be encoded. The client then
    /// reconnects.
    Close(CloseReason),
}

/// The reason why a connection was closed. Each reason has its own counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CloseReason {
    /// The client closed the connection.
    ClientClosed,
    /// The request size is zero, negative or larger than socket.request.max.bytes.
    BadFrameLength,
    /// The request header could not be parsed.
    BadHeader,
    /// The request has an API key that this broker does not support.
    UnknownApi,
    /// The request has a version that this broker does not support.
    UnsupportedVersion,
    /// The request body could not be decoded.
    BadRequest,
    /// A produce request with acks=0 failed.
    ProduceFailedWithoutAcks,
    /// The response could not be encoded.
    Unencodable,
    /// The connection was idle for connections.max.idle.ms.
    Idle,
    /// Timed out waiting for the rest of a request.
    SlowSender,
    /// Timed out waiting for the client to read its responses.
    SlowReader,
    /// Too many connections.
    TooManyConnections,
    /// The TLS handshake failed.
    TlsHandshake,
    /// The broker is shutting down.
    Shutdown,
    /// A network error occurred.
    Network,
    /// Internal error: a request handler panicked.
    Panic,
    /// The client did not log in.
    NoLogin,
    /// The client's login was refused.
    LoginFailed,
    /// The client did not re-authenticate before its session expired.
    SessionExpired,
    /// The credential with which the client logged in has been deleted, or has expired.
    Revoked,
}

impl CloseReason {
    /// The metric label.
    pub const fn label(self) -> &'static str {
        match self {
            CloseReason::ClientClosed => "client_closed",
            CloseReason::BadFrameLength => "bad_frame_length",
            CloseReason::BadHeader => "bad_header",
            CloseReason::UnknownApi => "unknown_api",
            CloseReason::UnsupportedVersion => "unsupported_version",
            CloseReason::BadRequest => "bad_request",
            CloseReason::ProduceFailedWithoutAcks => "produce_failed_without_acks",
            CloseReason::Unencodable => "unencodable",
            CloseReason::Idle => "idle",
            CloseReason::SlowSender => "slow_sender",
            CloseReason::SlowReader => "slow_reader",
            CloseReason::TooManyConnections => "too_many_connections",
            CloseReason::TlsHandshake => "tls_handshake",
            CloseReason::Shutdown => "shutdown",
            CloseReason::Network => "network",
            CloseReason::Panic => "panic",
            CloseReason::NoLogin => "no_login",
            CloseReason::LoginFailed => "login_failed",
            CloseReason::SessionExpired => "session_expired",
            CloseReason::Revoked => "credential_revoked",
        }
    }
}

impl<T: 'static> Reply<T> {
    /// Transforms the response, immediately or when it becomes ready.
    pub fn map<U: 'static>(self, translate: impl FnOnce(T) -> U + Send + 'static) -> Reply<U> {
        match self {
            Reply::Now(answer) => Reply::Now(translate(answer)),
            Reply::Parked(inner) => Reply::Parked(Box::new(Translated {
                inner,
                translate: Some(translate),
            })),
            Reply::NoReply => Reply::NoReply,
            Reply::Close(reason) => Reply::Close(reason),
        }
    }
}

impl<T: Send + 'static> Reply<T> {
    /// Responds with the result of `poll`, which is polled now and whenever `waiter` fires. Its
    /// argument is true once the deadline has passed, and it must then return a result.
    pub(crate) fn when(
        waiter: Arc<Waiter>,
        deadline: Instant,
        mut poll: impl FnMut(bool) -> Option<T> + Send + 'static,
    ) -> Reply<T> {
        match poll(false) {
            Some(answer) => Reply::Now(answer),
            None => Reply::parked(waiter, deadline, poll),
        }
    }

    /// Like [`Reply::when`], but does not call `poll` until `waiter` fires or the deadline passes.
    pub(crate) fn parked(
        waiter: Arc<Waiter>,
        deadline: Instant,
        poll: impl FnMut(bool) -> Option<T> + Send + 'static,
    ) -> Reply<T> {
        Reply::Parked(Box::new(Polling {
            waiter,
            deadline,
            poll,
        }))
    }

    /// Responds at once if `parked` is already complete, and parks it otherwise.
    pub(crate) fn now_or_parked(mut parked: impl Parked<T> + 'static, now: Instant) -> Reply<T> {
        match parked.resume(now) {
            Some(response) => Reply::Now(response),
            None => Reply::Parked(Box::new(parked)),
        }
    }

    /// Chains another step after this one completes. Only for steps that produce a response.
    pub fn then<U: Send + 'static>(
        self,
        now: Instant,
        next: impl FnOnce(T, Instant) -> Reply<U> + Send + 'static,
    ) -> Reply<U> {
        match self {
            Reply::Now(answer) => next(answer, now),
            Reply::Parked(first) => Reply::Parked(Box::new(Chained::First(first, Some(next)))),
            Reply::NoReply => Reply::NoReply,
            Reply::Close(reason) => Reply::Close(reason),
        }
    }
}

struct Polling<F> {
    waiter: Arc<Waiter>,
    deadline: Instant,
    poll: F,
}

impl<T, F: FnMut(bool) -> Option<T> + Send> Parked<T> for Polling<F> {
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.deadline)
    }

    fn resume(&mut self, now: Instant) -> Option<T> {
        self.waiter.rearm();
        (self.poll)(now >= self.deadline)
    }
}

enum Chained<T, U, F> {
    First(Box<dyn Parked<T>>, Option<F>),
    Second(Box<dyn Parked<U>>),
}

impl<T: Send, U: Send, F> Parked<U> for Chained<T, U, F>
where
    F: FnOnce(T, Instant) -> Reply<U> + Send,
{
    fn waiter(&self) -> &Arc<Waiter> {
        match self {
            Chained::First(first, _) => first.waiter(),
            Chained::Second(second) => second.waiter(),
        }
    }

    fn deadline(&self) -> Option<Instant> {
        match self {
            Chained::First(first, _) => first.deadline(),
            Chained::Second(second) => second.deadline(),
        }
    }

    fn holds_back(&self) -> bool {
        match self {
            Chained::First(first, _) => first.holds_back(),
            Chained::Second(second) => second.holds_back(),
        }
    }

    fn resume(&mut self, now: Instant) -> Option<U> {
        let (first, next) = match self {
            Chained::First(first, next) => (first, next),
            Chained::Second(second) => return second.resume(now),
        };
        let answer = first.resume(now)?;
        match next.take()?(answer, now) {
            Reply::Now(answer) => Some(answer),
            Reply::Parked(second) => {
                *self = Chained::Second(second);
                None
            }
            // Chained steps must produce a response, so there is nothing to continue with.
            Reply::NoReply | Reply::Close(_) => None,
        }
    }
}

struct Translated<T, F> {
    inner: Box<dyn Parked<T>>,
    translate: Option<F>,
}

impl<T, U, F: FnOnce(T) -> U + Send> Parked<U> for Translated<T, F> {
    fn waiter(&self) -> &Arc<Waiter> {
        self.inner.waiter()
    }

    fn deadline(&self) -> Option<Instant> {
        self.inner.deadline()
    }

    fn holds_back(&self) -> bool {
        self.inner.holds_back()
    }

    fn resume(&mut self, now: Instant) -> Option<U> {
        let answer = self.inner.resume(now)?;
        let translate = self.translate.take()?;
        Some(translate(answer))
    }
}
