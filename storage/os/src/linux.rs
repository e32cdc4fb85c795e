//! The calls that only Linux offers.

#![allow(unsafe_code)]

use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use memmap2::{Mmap, MmapMut, MmapOptions};
use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::{Advice, FallocateFlags, OFlags};
use rustix::io::{Errno, ReadWriteFlags};
use rustix::net::SendFlags;

use crate::{CachedRead, FileSystem};

/// Whether this build uses the fallbacks. [`populate`] and [`send_file`] then always fail.
pub const IS_PORTABLE: bool = false;

/// The errors of a failed device or file system that POSIX does not define.
pub const DEVICE_ERRORS: &[Errno] = &[Errno::UCLEAN, Errno::REMOTEIO, Errno::NOMEDIUM];

/// Delays a small write to a socket until the next one, so that they share a packet.
pub const SEND_MORE: SendFlags = SendFlags::MORE;

/// The magic numbers of ext4, XFS and btrfs, whose `syncfs` is known to make all data durable. On
/// FUSE, for example, Linux answers `syncfs` with success without asking the file system.
const HONOUR_SYNCFS: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];
/// The magic number of tmpfs.
const TMPFS: u32 = 0x0102_1994;

pub fn file_system(folder: BorrowedFd<'_>) -> FileSystem {
    let kind = rustix::fs::fstatfs(folder).map(|stat| stat.f_type as u32);
    FileSystem {
        honours_syncfs: kind.is_ok_and(|kind| HONOUR_SYNCFS.contains(&kind)),
        is_in_memory: kind == Ok(TMPFS),
    }
}

/// Makes a file's content and length durable.
pub fn sync_data(file: BorrowedFd<'_>) -> io::Result<()> {
    Ok(rustix::fs::fdatasync(file)?)
}

/// Makes the names in a folder durable.
pub fn sync_folder(folder: BorrowedFd<'_>) -> io::Result<()> {
    Ok(rustix::fs::fsync(folder)?)
}

/// Syncs the file system, and flushes the disk's cache once more, because ext4 without a journal
/// writes some metadata after its own cache flush.
pub fn sync_file_system(folder: BorrowedFd<'_>) -> io::Result<()> {
    rustix::fs::syncfs(folder)?;
    sync_folder(folder)
}

/// Reserves space for the first `len_bytes` of a file without changing its length. A file system
/// without reservations reports a full disk at the write instead.
pub fn reserve(file: BorrowedFd<'_>, len_bytes: u64) -> Result<(), Errno> {
    match rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, 0, len_bytes) {
        Err(Errno::OPNOTSUPP) => Ok(()),
        result => result,
    }
}

/// Reads cached bytes with a single call.
pub fn read_cached(file: BorrowedFd<'_>, position: u64, into: &mut [u8]) -> io::Result<CachedRead> {
    let into = &mut [IoSliceMut::new(into)];
    loop {
        return match rustix::io::preadv2(file, into, position, ReadWriteFlags::NOWAIT) {
            Ok(read) => Ok(CachedRead::Read(read)),
            Err(Errno::INTR) => continue,
            Err(Errno::AGAIN) => Ok(CachedRead::NotCached),
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(CachedRead::Unsupported),
            Err(error) => Err(error.into()),
        };
    }
}

/// Whether a whole range is in the page cache, or true if that is unknown. It starts no read.
pub fn is_cached(file: BorrowedFd<'_>, range: Range<u64>) -> bool {
    // `rustix::param` reads the kernel's vDSO, which valgrind has unmapped.
    // SAFETY: takes a number only.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) }.unsigned_abs();
    let pages = range.start / page_bytes..range.end.div_ceil(page_bytes);
    let whole = pages.start * page_bytes..pages.end * page_bytes;
    let count = pages.end.saturating_sub(pages.start);
    // `cachestat` is cheaper, but needs Linux 6.5, and sees no page of a file on overlayfs.
    range.is_empty()
        || count_cached(file, &whole) == Some(count)
        || are_pages_cached(file, whole, count).unwrap_or(true)
}

fn count_cached(file: BorrowedFd<'_>, range: &Range<u64>) -> Option<u64> {
    /// The number is the same on all processors that Ottla runs on.
    const CACHESTAT: libc::c_long = 451;
    static IS_MISSING: AtomicBool = AtomicBool::new(false);
    if IS_MISSING.load(Ordering::Relaxed) {
        return None;
    }
    let asked = [range.start, range.end - range.start];
    let mut counts = [0u64; 5];
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`, and outlive the
    // call. `file` is open for its duration by its lifetime.
    let result = unsafe {
        let (asked, counts) = (asked.as_ptr(), counts.as_mut_ptr());
        libc::syscall(CACHESTAT, file.as_raw_fd(), asked, counts, 0)
    };
    if result != 0 && io::Error::last_os_error().raw_os_error() == Some(libc::ENOSYS) {
        IS_MISSING.store(true, Ordering::Relaxed);
    }
    (result == 0).then_some(counts[0])
}

/// Asks `mincore` about a range of `count` whole pages.
pub(crate) fn are_pages_cached(
    file: BorrowedFd<'_>,
    range: Range<u64>,
    count: u64,
) -> io::Result<bool> {
    let mut options = MmapOptions::new();
    let options = options
        .offset(range.start)
        .len((range.end - range.start) as usize);
    let map = options.map_raw_read_only(file.as_raw_fd())?;
    let mut pages = vec![0u8; count as usize];
    // SAFETY: the map starts at a page and is never read, and `pages` has a byte for each page.
    match unsafe { libc::mincore(map.as_mut_ptr().cast(), map.len(), pages.as_mut_ptr()) } {
        0 => Ok(pages.iter().all(|page| page & 1 == 1)),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Makes reads of this descriptor fetch only the pages that they need.
pub fn stop_read_ahead(file: BorrowedFd<'_>) {
    let _ = rustix::fs::fadvise(file, 0, None, Advice::Random);
}

/// Starts to read a range into the page cache, and does not wait for it.
pub fn start_read(file: BorrowedFd<'_>, range: Range<u64>) {
    if let Some(len) = NonZeroU64::new(range.end.saturating_sub(range.start)) {
        let _ = rustix::fs::fadvise(file, range.start, Some(len), Advice::WillNeed);
    }
}

/// Whether no process has the file open or mapped through another descriptor, or false if that is
/// unknown. The kernel grants a write lease only then.
pub fn is_only_descriptor(file: BorrowedFd<'_>) -> bool {
    const F_SETSIG: libc::c_int = 10;
    let file = file.as_raw_fd();
    // SAFETY: takes numbers only; the descriptor is open for the duration by its lifetime.
    unsafe {
        // An open during the lease raises a signal. The default one would end the process.
        libc::fcntl(file, F_SETSIG, libc::SIGURG) == 0
            && libc::fcntl(file, libc::F_SETLEASE, libc::F_WRLCK) == 0
            && libc::fcntl(file, libc::F_SETLEASE, libc::F_UNLCK) == 0
    }
}

/// Drops clean pages from the cache. Without a length, it applies up to the end of the file.
pub fn drop_cached(file: BorrowedFd<'_>, start: u64, len: Option<NonZeroU64>) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, start, len, Advice::DontNeed)?)
}

/// Switches direct I/O on or off. A file system without it keeps using the page cache.
pub fn set_direct(file: BorrowedFd<'_>, is_direct: bool) {
    let mut flags = OFlags::empty();
    flags.set(OFlags::DIRECT, is_direct);
    let _ = rustix::fs::fcntl_setfl(file, flags);
}

/// Reads the pages of a range into a map, and returns an error where touching them would raise
/// SIGBUS.
pub fn populate(map: &Mmap, range: Range<usize>) -> io::Result<()> {
    map.advise_range(memmap2::Advice::PopulateRead, range.start, range.len())
}

pub fn prefer_huge_pages(memory: &MmapMut) {
    let _ = memory.advise(memmap2::Advice::HugePage);
}

/// Starts write-back of the dirty pages of a range, and waits for none of them.
pub fn start_write_back(fd: BorrowedFd<'_>, range: Range<u64>) -> io::Result<()> {
    sync_file_range(fd, range, libc::SYNC_FILE_RANGE_WRITE)
}

/// Waits for the pages of a range that are under write-back. This consumes any write error of the
/// descriptor, so a later sync does not report it again.
pub fn wait_for_write_back(fd: BorrowedFd<'_>, range: Range<u64>) -> io::Result<()> {
    sync_file_range(fd, range, libc::SYNC_FILE_RANGE_WAIT_BEFORE)
}

/// Makes the allocator map every large block separately, so that freeing it returns the memory. By
/// default, glibc keeps freed blocks of up to 32 MiB in the arena of each thread.
pub fn map_large_allocations() {
    // SAFETY: takes numbers only, and glibc holds the allocator's lock while it sets the value.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
    }
}

/// Returns the allocator's free pages to the operating system. glibc otherwise keeps those that lie
/// between live blocks. It locks each arena in turn, so call it only after rare, large work.
pub fn release_free_memory() {
    // SAFETY: takes a number only, and glibc holds the lock of each arena while it trims that one.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}

fn sync_file_range(fd: BorrowedFd<'_>, range: Range<u64>, flags: libc::c_uint) -> io::Result<()> {
    let invalid = |_| io::Error::from(io::ErrorKind::InvalidInput);
    let offset = i64::try_from(range.start).map_err(invalid)?;
    let len = i64::try_from(range.end.saturating_sub(range.start)).map_err(invalid)?;
    if len == 0 {
        return Ok(()); // a length of zero would mean "to the end of the file"
    }
    // SAFETY: takes numbers only; `fd` is open for the duration of the call by its lifetime.
    match unsafe { libc::sync_file_range(fd.as_raw_fd(), offset, len, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Sends a part of a file without copying it, and returns the number of bytes sent.
pub fn send_file(
    socket: BorrowedFd<'_>,
    file: BorrowedFd<'_>,
    mut position: u64,
    len_bytes: usize,
) -> io::Result<usize> {
    Ok(rustix::fs::sendfile(
        socket,
        file,
        Some(&mut position),
        len_bytes,
    )?)
}

/// Closes a TCP connection whose data stays unacknowledged for this long.
pub fn set_unacknowledged_timeout(socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
    let milliseconds = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    Ok(rustix::net::sockopt::set_tcp_user_timeout(
        socket,
        milliseconds,
    )?)
}

/// Completes when the peer has disconnected, even if the socket still has unread data.
pub async fn peer_closed(socket: &tokio::net::TcpStream) -> io::Result<()> {
    // Priority data is never requested, but this interest also fires when the peer closes the
    // connection.
    socket.ready(tokio::io::Interest::PRIORITY).await.map(drop)
}

pub fn abstract_socket_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Sets the niceness of the calling thread alone.
pub fn set_thread_niceness(niceness: i32) -> io::Result<()> {
    // On Linux, "this process" means the calling thread.
    Ok(rustix::process::setpriority_process(None, niceness)?)
}

/// Creates a file in memory, which a library can open as `/proc/self/fd/NUMBER`.
pub fn memory_file() -> io::Result<OwnedFd> {
    let flags = rustix::fs::MemfdFlags::CLOEXEC;
    Ok(rustix::fs::memfd_create("ottla", flags)?)
}

/// Returns a file of `/proc` or of a cgroup, or an empty string if it cannot be read.
pub fn kernel_file(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Makes this process the parent of its descendants whose own parent exits. Returns whether the
/// system offers that.
pub fn adopt_orphans() -> bool {
    rustix::process::set_child_subreaper(Some(rustix::process::getpid())).is_ok()
}

/// A descriptor that another thread can make readable, to end a `poll`.
pub struct Wakeup(OwnedFd);

impl Wakeup {
    pub fn new() -> io::Result<Wakeup> {
        let flags = EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK;
        Ok(Wakeup(eventfd(0, flags)?))
    }

    pub fn wake(&self) {
        // The write fails only if the counter is full, and then the descriptor is readable anyway.
        let _ = rustix::io::write(&self.0, &1u64.to_ne_bytes());
    }

    /// Makes the descriptor unreadable again.
    pub fn clear(&self) {
        // The read fails only if it is unreadable already.
        let _ = rustix::io::read(&self.0, &mut [0u8; 8]);
    }
}

impl AsFd for Wakeup {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
