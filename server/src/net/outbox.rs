//! The queue of response data for one client, sent in order and without copying. Memory is sent
//! with `sendmsg`, and file ranges in the page cache with `sendfile`. A range that is not in the
//! page cache is first read on an I/O thread in bounded chunks, so that no network worker blocks on
//! a disk. With TLS, both kinds go through `tls.rs` instead.
//!
//! Other connections wait while this one sends, so one call sends only a bounded number of bytes.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::os::fd::AsFd as _;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use ottla_broker::connection::FILE_WEIGHT_BYTES;
use ottla_broker::request::memory_budget::MemoryBudget;
use ottla_protocol::frame::Piece;
use ottla_storage::disk::{FileRange, RecordData};
use ottla_storage::scheduler::{Class, load_ahead};
use rustix::net::{SendAncillaryBuffer, SendFlags};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use super::tls::Tls;

/// The number of bytes after which a connection yields to others. No system call sends more.
const BYTES_PER_TURN: usize = 1024 * 1024;
/// Encryption makes a byte several times as expensive.
const TLS_BYTES_PER_TURN: usize = BYTES_PER_TURN / 4;
/// The chunk size for reading a range that is not in the page cache.
const COLD_PART_BYTES: u32 = 512 * 1024;
/// The maximum number of memory slices in one `sendmsg` call.
const SLICES_MAX: usize = 64;

enum Part {
    Memory(Bytes),
    File {
        range: FileRange,
        /// The length of the range's start that a probe has found in the page cache.
        resident_bytes: usize,
    },
}

/// Why sending stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    /// Everything was sent.
    All,
    /// The socket would block.
    Blocked,
    /// Part of a file is being read from disk; see [`Outbox::cold_part`].
    Cold,
    /// The byte limit was reached, so the task should yield to other connections.
    Turn,
}

pub(super) struct Outbox {
    memory: Arc<MemoryBudget>,
    parts: VecDeque<Part>,
    pending_bytes: usize,
    /// The number of file ranges in `parts`.
    file_count: usize,
    sent_bytes: u64,
    cold: Option<JoinHandle<io::Result<Bytes>>>,
}

impl Outbox {
    pub(super) fn new(memory: Arc<MemoryBudget>) -> Outbox {
        Outbox {
            memory,
            parts: VecDeque::new(),
            pending_bytes: 0,
            file_count: 0,
            sent_bytes: 0,
            cold: None,
        }
    }

    pub(super) fn push_all(&mut self, pieces: &mut Vec<Piece<RecordData>>) {
        for piece in pieces.drain(..) {
            self.pending_bytes += piece.len();
            self.file_count += usize::from(matches!(piece, Piece::Body(RecordData::File(_))));
            self.parts.push_back(match piece {
                Piece::Bytes(bytes) | Piece::Body(RecordData::Bytes(bytes)) => Part::Memory(bytes),
                Piece::Body(RecordData::File(range)) => Part::File {
                    range,
                    resident_bytes: 0,
                },
            });
        }
    }

    /// Returns the unsent bytes, plus the weight of the descriptors that they keep open.
    pub(super) fn backlog_bytes(&self) -> usize {
        self.pending_bytes + self.file_count * FILE_WEIGHT_BYTES
    }

    /// Returns the total number of bytes sent, which is used to detect a connection that makes no
    /// progress.
    pub(super) fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    /// Sends as much as the socket accepts.
    pub(super) fn send(
        &mut self,
        socket: &TcpStream,
        mut tls: Option<&mut Tls>,
    ) -> io::Result<Sent> {
        let turn_max = bytes_per_turn(tls.is_some());
        let mut turn = 0;
        loop {
            if self.cold.is_some() {
                return flush(socket, tls, Sent::Cold);
            }
            if turn >= turn_max && !self.parts.is_empty() {
                return Ok(Sent::Turn);
            }
            let sent = match self.parts.front_mut() {
                None => return flush(socket, tls, Sent::All),
                Some(Part::Memory(_)) => self.send_memory(socket, tls.as_deref_mut()).map(Some),
                Some(Part::File {
                    range,
                    resident_bytes,
                }) => match &mut tls {
                    Some(tls) => tls.send_file(socket, range),
                    None => send_file(socket, range, resident_bytes),
                },
            };
            match sent {
                Ok(None) => self.read_cold_part(),
                Ok(Some(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(Some(bytes)) => {
                    turn += bytes;
                    self.advance(bytes);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(Sent::Blocked);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Sends the memory parts at the front of the queue in one call. If a file range follows, sets
    /// `MSG_MORE` so that a small header is not sent in a packet of its own.
    fn send_memory(&self, socket: &TcpStream, tls: Option<&mut Tls>) -> io::Result<usize> {
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let mut count = 0;
        let mut left = BYTES_PER_TURN;
        let mut flags = SendFlags::empty();
        for part in &self.parts {
            match part {
                Part::Memory(bytes) if count < SLICES_MAX && left > 0 => {
                    let len = bytes.len().min(left);
                    slices[count] = IoSlice::new(&bytes[..len]);
                    left -= len;
                    count += 1;
                }
                Part::Memory(_) => break,
                Part::File { .. } => {
                    flags = ottla_os::SEND_MORE;
                    break;
                }
            }
        }
        if let Some(tls) = tls {
            return tls.send(socket, &slices[..count]);
        }
        socket.try_io(Interest::WRITABLE, || {
            let none = &mut SendAncillaryBuffer::default();
            Ok(rustix::net::sendmsg(socket, &slices[..count], none, flags)?)
        })
    }

    fn advance(&mut self, mut bytes: usize) {
        self.pending_bytes -= bytes;
        self.sent_bytes += bytes as u64;
        while let Some(part) = self.parts.front_mut() {
            let len = part.len();
            if bytes < len {
                part.advance(bytes);
                return;
            }
            bytes -= len;
            self.file_count -= usize::from(matches!(part, Part::File { .. }));
            self.parts.pop_front();
        }
        debug_assert!(bytes == 0, "sent more bytes than were queued");
    }

    /// Starts reading the first chunk of the front file range on an I/O thread.
    fn read_cold_part(&mut self) {
        let Some(Part::File { range, .. }) = self.parts.front() else {
            return;
        };
        let mut part = range.clone();
        let memory = Arc::clone(&self.memory);
        let panicked = || Err(io::Error::other("the read panicked"));
        let read = move || {
            let read = || {
                part.len_bytes = part.len_bytes.min(COLD_PART_BYTES);
                load_ahead(Class::ColdRead, &*part.file, part.range());
                let room_bytes = memory.response_bytes_max(COLD_PART_BYTES);
                part.len_bytes = part.len_bytes.min(room_bytes);
                part.read()
            };
            let read = ottla_broker::observe::panics::catch(read).unwrap_or_else(panicked);
            read.map(|bytes| memory.count(bytes))
        };
        self.cold = Some(tokio::task::spawn_blocking(read));
    }

    /// Waits for the file chunk that is being read and puts it at the front of the queue. Cancel
    /// safe.
    pub(super) async fn cold_part(&mut self) -> io::Result<()> {
        let Some(reading) = &mut self.cold else {
            return std::future::pending().await;
        };
        let read = reading
            .await
            .unwrap_or_else(|panic| Err(io::Error::other(panic)));
        self.cold = None;
        let bytes = read?;
        let Some(Part::File { range, .. }) = self.parts.front_mut() else {
            return Ok(());
        };
        if bytes.len() == range.len_bytes as usize {
            self.parts.pop_front();
            self.file_count -= 1;
        } else {
            range.position += bytes.len() as u64;
            range.len_bytes -= bytes.len() as u32;
        }
        self.parts.push_front(Part::Memory(bytes));
        Ok(())
    }
}

impl Part {
    fn len(&self) -> usize {
        match self {
            Part::Memory(bytes) => bytes.len(),
            Part::File { range, .. } => range.len_bytes as usize,
        }
    }

    fn advance(&mut self, bytes: usize) {
        match self {
            Part::Memory(memory) => memory.advance(bytes),
            Part::File {
                range,
                resident_bytes,
            } => {
                *resident_bytes = resident_bytes.saturating_sub(bytes);
                range.position += bytes as u64;
                range.len_bytes -= bytes as u32;
            }
        }
    }
}

/// Returns the number of bytes after which a connection yields to others.
pub(super) fn bytes_per_turn(is_encrypted: bool) -> usize {
    if is_encrypted {
        TLS_BYTES_PER_TURN
    } else {
        BYTES_PER_TURN
    }
}

/// Flushes data that is already encrypted and returns `then`, the reason why nothing more can be
/// sent. Returns `Blocked` instead if the socket is full.
fn flush(socket: &TcpStream, tls: Option<&mut Tls>, then: Sent) -> io::Result<Sent> {
    match tls.map_or(Ok(()), |tls| tls.flush(socket)) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(Sent::Blocked),
        flushed => flushed.map(|()| then),
    }
}

/// Sends the start of `range`, or returns `None` if it must be read on an I/O thread. Only the next
/// bytes are probed, because a slow reader's later ones may be evicted before their turn.
fn send_file(
    socket: &TcpStream,
    range: &FileRange,
    resident_bytes: &mut usize,
) -> io::Result<Option<usize>> {
    let Some(file) = range.fd().filter(|_| !ottla_os::IS_PORTABLE) else {
        return Ok(None);
    };
    let position = range.position;
    if *resident_bytes == 0 {
        let count = (range.len_bytes as usize).min(BYTES_PER_TURN);
        if !range.file.is_resident(position..position + count as u64) {
            return Ok(None);
        }
        *resident_bytes = count;
    }
    let send = || ottla_os::send_file(socket.as_fd(), file, position, *resident_bytes);
    socket.try_io(Interest::WRITABLE, send).map(Some)
}

#[cfg(test)]
mod tests;
