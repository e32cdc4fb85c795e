//! The calls that Linux and macOS both have.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd as _, BorrowedFd};

use rustix::process::{Resource, getrlimit, setrlimit};

/// macOS reports no hard limit on open files, but guarantees only this many (`OPEN_MAX`).
const OPEN_FILES_WITHOUT_HARD_LIMIT: u64 = 10_240;

pub fn hostname() -> String {
    let names = rustix::system::uname();
    names.nodename().to_string_lossy().into_owned()
}

/// Returns the name that the resolver has for an address. This may wait for a DNS server.
pub fn host_name_of(address: IpAddr) -> Option<String> {
    let address = rustix::net::SocketAddrAny::from(SocketAddr::new(address, 0));
    let mut name = [0u8; 1025];
    // SAFETY: the address and the buffer have the given lengths, and no service name is requested.
    let failure = unsafe {
        libc::getnameinfo(
            address.as_ptr().cast(),
            address.addr_len(),
            name.as_mut_ptr().cast(),
            name.len() as libc::socklen_t,
            std::ptr::null_mut(),
            0,
            libc::NI_NAMEREQD,
        )
    };
    let name = CStr::from_bytes_until_nul(&name)
        .ok()
        .filter(|_| failure == 0)?;
    Some(name.to_str().ok()?.to_owned())
}

pub fn physical_memory_bytes() -> Option<u64> {
    // SAFETY: takes a number only.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    let pages = u64::try_from(pages).ok()?;
    pages.checked_mul(rustix::param::page_size() as u64)
}

/// Raises the process's soft limit on open files to its hard limit.
pub fn raise_open_files_limit() -> io::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    let guaranteed = limit.current.max(Some(OPEN_FILES_WITHOUT_HARD_LIMIT));
    limit.current = limit.maximum.or(guaranteed);
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Takes a write lock on the whole file that belongs to this open file description. Returns false
/// if another description or process holds a record lock on it.
pub fn try_lock_description(fd: BorrowedFd<'_>) -> io::Result<bool> {
    // SAFETY: `flock` has only integer fields. Zeros mean the whole file, and the pid 0 that this
    // kind of lock requires.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_WRLCK as libc::c_short;
    // SAFETY: the kernel only reads `lock`, which outlives the call; `fd` is open by its lifetime.
    if unsafe { libc::fcntl(fd.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) } == 0 {
        return Ok(true);
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        Some(libc::EAGAIN | libc::EACCES) => Ok(false),
        _ => Err(error),
    }
}
