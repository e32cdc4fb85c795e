//! Tests of what both the Linux calls and their fallbacks promise.

use std::io::Write as _;
use std::os::fd::AsFd as _;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::*;

#[test]
fn a_wakeup_never_blocks_and_is_readable_until_it_is_cleared() {
    let wakeup = Wakeup::new().unwrap();
    let is_readable = || {
        let polled = &mut [PollFd::new(&wakeup, PollFlags::IN)];
        poll(polled, Some(&Timespec::default())).unwrap() == 1
    };
    assert!(!is_readable());
    (0..10_000).for_each(|_| wakeup.wake());
    assert!(is_readable());
    wakeup.clear();
    assert!(!is_readable());
    wakeup.clear();
    wakeup.wake();
    assert!(is_readable());
}

#[test]
fn a_reservation_keeps_the_length_of_the_file() {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(b"abc").unwrap();
    reserve(file.as_fd(), 1 << 20).unwrap();
    assert_eq!(file.metadata().unwrap().len(), 3);
}

#[test]
fn a_sync_that_the_kernel_refuses_is_an_error() {
    let (_reader, pipe) = std::io::pipe().unwrap();
    assert!(sync_data(pipe.as_fd()).is_err());
    assert!(sync_folder(pipe.as_fd()).is_err());
    assert!(wait_for_write_back(pipe.as_fd(), 0..1).is_err());
}

/// Earlier releases read this file, and object stores keep a hash of it.
#[cfg(target_os = "linux")]
#[test]
fn the_hostname_is_that_of_the_kernel() {
    let file = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    assert_eq!(hostname() + "\n", file);
}

/// Kernels before 6.5 have only this way to ask.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[test]
fn mincore_finds_written_pages_and_misses_a_hole() {
    use std::os::unix::fs::FileExt as _;
    const STEP: u64 = 4 << 20;
    let file = tempfile::tempfile().unwrap();
    let pages = STEP / rustix::param::page_size() as u64;
    file.write_all_at(&vec![1; STEP as usize], 0).unwrap();
    file.set_len(2 * STEP).unwrap();
    assert!(are_pages_cached(file.as_fd(), 0..STEP, pages).unwrap());
    assert!(!are_pages_cached(file.as_fd(), 0..2 * STEP, 2 * pages).unwrap());
    assert!(is_cached(file.as_fd(), 5..STEP) && !is_cached(file.as_fd(), 5..2 * STEP));
}
