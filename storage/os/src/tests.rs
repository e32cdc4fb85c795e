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
