//! TLS on an accepted socket: the handshake, and then encryption and decryption of records.
//!
//! On its own, rustls would read only 4 KiB per system call, and a larger buffer per connection
//! would make idle connections expensive. Sockets and files are therefore read into one buffer per
//! thread. File data is read into it once, and rustls copies it into the record that it encrypts.

use std::cell::RefCell;
use std::io::{self, BufRead as _, IoSlice, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use ottla_security::Principal;
use ottla_security::tls::{Server, subject};
use ottla_storage::disk::FileRange;
use rustls::ServerConnection;
use tokio::io::{AsyncRead as _, AsyncReadExt as _, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::ReadHalf;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// The timeout for the whole handshake, however slowly its bytes arrive. rustls limits a handshake
/// message to 64 KiB.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// The time a rejected client gets to read the TLS alert.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// The number of bytes encrypted or decrypted at once: large enough to need few system calls, and
/// small enough to stay in the CPU cache.
const PIECE_BYTES: usize = 128 << 10;
/// Large enough for a whole TLS record.
const READ_BYTES_MIN: usize = 17 << 10;
/// The most plaintext in a TLS record, and the most that encryption adds to it.
const RECORD_BYTES: usize = 16 << 10;
const RECORD_OVERHEAD_BYTES_MAX: usize = 32;

thread_local! {
    static PIECE: RefCell<Vec<u8>> = RefCell::new(vec![0; PIECE_BYTES]);
}

pub(crate) async fn handshake(
    server: &Server,
    socket: TcpStream,
) -> io::Result<TlsStream<TcpStream>> {
    let accept = TlsAcceptor::from(Arc::clone(&server.config)).accept(socket);
    match timeout(HANDSHAKE_MAX, accept.into_fallible()).await? {
        Ok(stream) => Ok(stream),
        Err((error, mut socket)) => {
            // Closing a socket with unread data sends a TCP reset, which the client may see instead
            // of the alert.
            let _ = socket.shutdown().await;
            let mut rest = socket.take(READ_BYTES_MIN as u64);
            let _ = timeout(
                LINGER_MAX,
                tokio::io::copy(&mut rest, &mut tokio::io::sink()),
            )
            .await;
            Err(error)
        }
    }
}

/// Returns the principal from the peer's certificate, if it presented one.
pub(crate) fn certified(server: &Server, tls: &ServerConnection) -> io::Result<Option<Principal>> {
    let Some([certificate, ..]) = tls.peer_certificates() else {
        return Ok(None);
    };
    let refused = |why: &str| io::Error::new(io::ErrorKind::PermissionDenied, why);
    let name = subject(certificate)
        .ok_or_else(|| refused("the subject of the client certificate cannot be parsed"))?;
    let unmapped = || {
        refused(&format!(
            "no rule in ssl.principal.mapping.rules matches {name:?}"
        ))
    };
    server.rules.user(&name).map(Some).ok_or_else(unmapped)
}

/// The TLS state of a connection after its handshake.
pub(super) struct Tls {
    records: ServerConnection,
    /// Ciphertext that was read from the socket but not decrypted, because the plaintext buffer was
    /// full.
    unread: Bytes,
    /// An upper bound of the ciphertext since the output was last flushed completely. While it is
    /// below one piece, rustls accepts another whole piece, so no file data is read twice.
    queued_bytes: usize,
}

impl Tls {
    pub(super) fn new(mut records: ServerConnection) -> Box<Tls> {
        records.set_buffer_limit(Some(2 * PIECE_BYTES));
        Box::new(Tls {
            records,
            unread: Bytes::new(),
            queued_bytes: 0,
        })
    }

    /// Whether a read may return buffered data even though the socket has none.
    pub(super) fn has_input(&self) -> bool {
        !self.unread.is_empty() || !self.records.wants_read()
    }

    /// Reads and decrypts into `buffer`, without exceeding its capacity, which is the memory
    /// granted to this client.
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut ReadHalf<'_>,
        buffer: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        buffer.reserve(1);
        let before = buffer.len();
        let mut unread = std::mem::take(&mut self.unread);
        let mut input = &unread[..];
        let mut is_open = self.decrypt(&mut input, buffer)?;
        if !input.is_empty() {
            unread.advance(unread.len() - input.len());
            self.unread = unread;
        }
        PIECE.with_borrow_mut(|piece| {
            while is_open && buffer.len() == before {
                let wanted = (buffer.capacity() - before).clamp(READ_BYTES_MIN, PIECE_BYTES);
                let mut read = ReadBuf::new(&mut piece[..wanted]);
                ready!(Pin::new(&mut *socket).poll_read(cx, &mut read))?;
                let mut input = read.filled();
                is_open = !input.is_empty() && self.decrypt(&mut input, buffer)?;
                self.unread = Bytes::copy_from_slice(input);
                // rustls may have output of its own, such as an alert that refuses renegotiation. A
                // full or broken socket is detected when the next response is sent.
                let _ = self.flush(socket.as_ref());
            }
            Poll::Ready(Ok(buffer.len() - before))
        })
    }

    /// Decrypts until `input` is exhausted or `buffer` is full. Returns false if the client has
    /// sent `close_notify`.
    fn decrypt(&mut self, input: &mut &[u8], buffer: &mut BytesMut) -> io::Result<bool> {
        while buffer.len() < buffer.capacity() {
            let mut reader = self.records.reader();
            match reader.fill_buf() {
                Ok([]) => return Ok(false),
                Ok(plain) => {
                    let taken = plain.len().min(buffer.capacity() - buffer.len());
                    buffer.extend_from_slice(&plain[..taken]);
                    reader.consume(taken);
                }
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if input.is_empty() => break,
                Err(_) => {
                    self.records.read_tls(input)?;
                    self.records
                        .process_new_packets()
                        .map_err(io::Error::other)?;
                }
            }
        }
        Ok(true)
    }

    /// Encrypts a prefix of `slices` and returns its length. The last encrypted bytes are sent by
    /// [`Tls::flush`].
    pub(super) fn send(&mut self, socket: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.make_room(socket)?;
        let mut taken = self.records.writer().write_vectored(slices)?;
        if taken == 0 {
            // Messages of rustls itself, such as key updates, have filled the buffer.
            self.flush(socket)?;
            taken = self.records.writer().write_vectored(slices)?;
        }
        self.queued_bytes += taken + (taken / RECORD_BYTES + 1) * RECORD_OVERHEAD_BYTES_MAX;
        Ok(taken)
    }

    /// Like `send`, for a file range. Returns `None` if its start is not in the page cache.
    pub(super) fn send_file(
        &mut self,
        socket: &TcpStream,
        range: &FileRange,
    ) -> io::Result<Option<usize>> {
        self.make_room(socket)?;
        let FileRange {
            file,
            position,
            len_bytes,
        } = range;
        PIECE.with_borrow_mut(|piece| {
            let piece = &mut piece[..PIECE_BYTES.min(*len_bytes as usize)];
            let read = match file.read_at_if_resident(*position, piece)? {
                Some(read) if read > 0 => read,
                // Some file systems and kernels cannot read only what is cached.
                _ if file.is_resident(*position..position + piece.len() as u64) => {
                    file.read_at(*position, piece)?
                }
                _ => return Ok(None),
            };
            self.send(socket, &[IoSlice::new(&piece[..read])]).map(Some)
        })
    }

    fn make_room(&mut self, socket: &TcpStream) -> io::Result<()> {
        if self.queued_bytes < PIECE_BYTES {
            Ok(())
        } else {
            self.flush(socket)
        }
    }

    pub(super) fn flush(&mut self, socket: &TcpStream) -> io::Result<()> {
        while self.records.wants_write() {
            if self.records.write_tls(&mut NonBlocking(socket))? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        self.queued_bytes = 0;
        Ok(())
    }

    /// Sends `close_notify` without blocking. OpenSSL clients report an error if the connection
    /// ends without it.
    pub(super) fn send_close(&mut self, socket: &TcpStream) {
        self.records.send_close_notify();
        let _ = self.flush(socket);
    }
}

struct NonBlocking<'a>(&'a TcpStream);

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
