//! A TLS transport for ureq that uses the configuration from the `ssl.*` properties. ureq's
//! built-in TLS supports neither key stores nor a self-signed certificate that is its own CA, which
//! brokers often use.

use std::io::{self, Read as _, Write as _};
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

const BUFFER_BYTES: usize = 128 << 10;

#[derive(Debug)]
pub(super) struct Tls(pub(super) Arc<ClientConfig>);

pub(super) struct Secured(StreamOwned<ClientConnection, TransportAdapter>, LazyBuffers);

impl<Tcp: Transport> Connector<Tcp> for Tls {
    type Out = Secured;

    fn connect(
        &self,
        to: &ConnectionDetails<'_>,
        tcp: Option<Tcp>,
    ) -> Result<Option<Secured>, Error> {
        let host = to.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let session = ClientConnection::new(Arc::clone(&self.0), name).map_err(io::Error::other)?;
        Ok(tcp.map(|tcp| {
            let socket = TransportAdapter::new(tcp.boxed(), Arc::clone(&to.current_time));
            Secured(
                StreamOwned::new(session, socket),
                LazyBuffers::new(BUFFER_BYTES, BUFFER_BYTES),
            )
        }))
    }
}

impl Transport for Secured {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.1
    }

    /// The first call performs the TLS handshake.
    fn transmit_output(&mut self, size_bytes: usize, left: NextTimeout) -> Result<(), Error> {
        let Secured(stream, buffers) = self;
        stream.sock.set_timeout(left);
        stream.write_all(&buffers.output()[..size_bytes])?;
        Ok(stream.flush()?)
    }

    fn await_input(&mut self, left: NextTimeout) -> Result<bool, Error> {
        let Secured(stream, buffers) = self;
        stream.sock.set_timeout(left);
        let size_bytes = stream.read(buffers.input_append_buf())?;
        buffers.input_appended(size_bytes);
        Ok(size_bytes != 0)
    }

    fn is_open(&mut self) -> bool {
        self.0.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

impl std::fmt::Debug for Secured {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("TLS")
    }
}
