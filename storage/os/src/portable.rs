//! The fallbacks for the functions of `linux.rs`. A hint to the kernel does nothing here. A call
//! for which the caller has a slower way reports that it is unsupported.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;
use std::time::Duration;

use memmap2::{Mmap, MmapMut};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::SendFlags;

use crate::{CachedRead, FileSystem};

pub const IS_PORTABLE: bool = true;

pub const DEVICE_ERRORS: &[Errno] = &[];

pub const SEND_MORE: SendFlags = SendFlags::empty();

pub fn file_system(_folder: BorrowedFd<'_>) -> FileSystem {
    FileSystem::default()
}

/// On macOS, `fsync` leaves the data in the disk's cache, and `F_FULLFSYNC` flushes that too.
pub fn sync_data(file: BorrowedFd<'_>) -> io::Result<()> {
    #[cfg(target_vendor = "apple")]
    match retry_on_intr(|| rustix::fs::fcntl_fullfsync(file)) {
        // Network file systems offer only `fsync`. After any other error the data may be lost, and
        // a second call could hide that.
        Err(Errno::NOTSUP | Errno::NOTTY | Errno::INVAL) => {}
        result => return Ok(result?),
    }
    Ok(retry_on_intr(|| rustix::fs::fsync(file))?)
}

pub fn sync_folder(folder: BorrowedFd<'_>) -> io::Result<()> {
    sync_data(folder)
}

pub fn sync_file_system(_folder: BorrowedFd<'_>) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Reserves nothing, so a full disk is reported at the write.
pub fn reserve(_file: BorrowedFd<'_>, _len_bytes: u64) -> Result<(), Errno> {
    Ok(())
}

pub fn read_cached(
    _file: BorrowedFd<'_>,
    _position: u64,
    _into: &mut [u8],
) -> io::Result<CachedRead> {
    Ok(CachedRead::Unsupported)
}

pub fn drop_cached(_file: BorrowedFd<'_>, _start: u64, _len: Option<NonZeroU64>) -> io::Result<()> {
    Ok(())
}

pub fn is_cached(_file: BorrowedFd<'_>, _range: Range<u64>) -> bool {
    true
}

pub fn stop_read_ahead(_file: BorrowedFd<'_>) {}

pub fn start_read(_file: BorrowedFd<'_>, _range: Range<u64>) {}

pub fn is_only_descriptor(_file: BorrowedFd<'_>) -> bool {
    false
}

pub fn set_direct(_file: BorrowedFd<'_>, _is_direct: bool) {}

pub fn populate(_map: &Mmap, _range: Range<usize>) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub fn prefer_huge_pages(_memory: &MmapMut) {}

pub fn start_write_back(_file: BorrowedFd<'_>, _range: Range<u64>) -> io::Result<()> {
    Ok(())
}

/// Writes the whole file back, which also reports its write errors.
pub fn wait_for_write_back(file: BorrowedFd<'_>, _range: Range<u64>) -> io::Result<()> {
    Ok(retry_on_intr(|| rustix::fs::fsync(file))?)
}

pub fn map_large_allocations() {}

pub fn release_free_memory() {}

pub fn send_file(
    _socket: BorrowedFd<'_>,
    _file: BorrowedFd<'_>,
    _position: u64,
    _len_bytes: usize,
) -> io::Result<usize> {
    Err(ErrorKind::Unsupported.into())
}

/// Keeps the system's own limit on retransmissions.
pub fn set_unacknowledged_timeout(_socket: BorrowedFd<'_>, _timeout: Duration) -> io::Result<()> {
    Ok(())
}

/// Unread data keeps the socket ready, so this checks at intervals while there is any.
pub async fn peer_closed(socket: &tokio::net::TcpStream) -> io::Result<()> {
    const INTERVAL: Duration = Duration::from_millis(100);
    while !socket
        .ready(tokio::io::Interest::READABLE)
        .await?
        .is_read_closed()
    {
        tokio::time::sleep(INTERVAL).await;
    }
    Ok(())
}

pub fn abstract_socket_address(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(ErrorKind::Unsupported.into())
}

/// POSIX can only change the priority of the whole process.
pub fn set_thread_niceness(_niceness: i32) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub fn memory_file() -> io::Result<OwnedFd> {
    Err(ErrorKind::Unsupported.into())
}

pub fn kernel_file(_path: &Path) -> String {
    String::new()
}

pub fn adopt_orphans() -> bool {
    false
}

pub struct Wakeup {
    reader: UnixStream,
    writer: UnixStream,
}

impl Wakeup {
    pub fn new() -> io::Result<Wakeup> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        Ok(Wakeup { reader, writer })
    }

    pub fn wake(&self) {
        // The write fails only if the buffer is full, and then the descriptor is readable anyway.
        let _ = (&self.writer).write(&[1]);
    }

    pub fn clear(&self) {
        while (&self.reader)
            .read(&mut [0; 256])
            .is_ok_and(|read| read > 0)
        {}
    }
}

impl AsFd for Wakeup {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.reader.as_fd()
    }
}
