//! A socket with or without TLS. The handshake takes place in the connection's first read, so a
//! slow handshake does not delay other connections.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::{Accept, TlsAcceptor};

/// Returns the TLS configuration with the current certificates.
pub(crate) type Tls = Arc<dyn Fn() -> Arc<ServerConfig> + Send + Sync>;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(crate) enum Transport {
    Handshake(Box<Accept<TcpStream>>),
    Open(Box<dyn Stream>),
    Failed,
}

impl Transport {
    pub(crate) fn new(socket: TcpStream, tls: Option<&Tls>) -> Transport {
        match tls {
            Some(tls) => Transport::Handshake(Box::new(TlsAcceptor::from(tls()).accept(socket))),
            None => Transport::Open(Box::new(socket)),
        }
    }

    /// Completes the handshake if necessary, then polls `work`.
    pub(crate) fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        work: impl FnOnce(Pin<&mut dyn Stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Transport::Handshake(accept) = self {
            let accepted = ready!(Pin::new(accept).poll(context));
            *self = accepted.map_or(Transport::Failed, |stream| {
                Transport::Open(Box::new(stream))
            });
        }
        match self {
            Transport::Open(stream) => work(Pin::new(&mut **stream), context),
            _ => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
        }
    }
}
