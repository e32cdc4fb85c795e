//! The socket of a blocking client, with or without TLS.

use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use ottla_platform::SimulatedSocket;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

/// The size of the read buffer. Without it, rustls would read only 4 KiB per system call.
const READ_AHEAD_BYTES: usize = 128 << 10;

pub enum Stream {
    Plain(TcpStream),
    Tls(Box<ClientConnection>, BufReader<TcpStream>),
    Simulated(Box<dyn SimulatedSocket>),
}

impl Stream {
    /// Wraps `socket`, and performs the TLS handshake with `host` if `tls` is given.
    pub fn new(
        mut socket: TcpStream,
        host: &str,
        tls: Option<&Arc<ClientConfig>>,
    ) -> io::Result<Stream> {
        let Some(config) = tls else {
            return Ok(Stream::Plain(socket));
        };
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let mut tls = ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?;
        while tls.is_handshaking() {
            tls.complete_io(&mut socket)?;
        }
        let socket = BufReader::with_capacity(READ_AHEAD_BYTES, socket);
        Ok(Stream::Tls(Box::new(tls), socket))
    }

    pub(crate) fn socket(&self) -> io::Result<&TcpStream> {
        match self {
            Stream::Plain(socket) => Ok(socket),
            Stream::Tls(_, socket) => Ok(socket.get_ref()),
            Stream::Simulated(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Whether bytes were read from the socket that `read` has not returned yet.
    pub(crate) fn has_input(&self) -> bool {
        matches!(self, Stream::Tls(tls, socket) if !tls.wants_read() || !socket.buffer().is_empty())
    }

    pub(crate) fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        if let Stream::Simulated(socket) = self {
            socket.set_read_timeout(timeout);
            return Ok(());
        }
        self.socket()?.set_read_timeout(Some(timeout))
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (tls, socket) = match self {
            Stream::Plain(socket) => return socket.read(buffer),
            Stream::Simulated(socket) => return socket.read(buffer),
            Stream::Tls(tls, socket) => (tls, socket),
        };
        while tls.wants_read() {
            // Accept EOF without close_notify: frames are length-prefixed, so a truncated frame is
            // still detected.
            if tls.read_tls(socket)? == 0 {
                return Ok(0);
            }
            let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
            tls.process_new_packets().map_err(invalid)?;
        }
        tls.reader().read(buffer)
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = match self {
            Stream::Plain(socket) => socket.write(bytes)?,
            Stream::Simulated(socket) => socket.write(bytes)?,
            Stream::Tls(tls, _) => tls.writer().write(bytes)?,
        };
        self.flush().map(|()| written)
    }

    fn flush(&mut self) -> io::Result<()> {
        while let Stream::Tls(tls, socket) = self
            && tls.wants_write()
        {
            match tls.write_tls(socket.get_mut()) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}
