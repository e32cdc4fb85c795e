//! The calls that differ between operating systems.
//!
//! `linux.rs` has every call that only Linux offers, and documents each function. `portable.rs` has
//! the same functions for macOS, and for Linux with the feature `portable`. A fallback may be
//! slower, but it makes data just as durable.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
mod portable;

mod posix;

#[cfg(test)]
mod tests;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
pub use portable::*;
pub use posix::{
    host_name_of, hostname, physical_memory_bytes, raise_open_files_limit, try_lock_description,
};

/// What is known about the file system of a folder.
#[derive(Clone, Copy, Debug, Default)]
pub struct FileSystem {
    /// Whether [`sync_file_system`] makes all of its data durable.
    pub honours_syncfs: bool,
    /// Whether it has no disk, so that no sync has anything to write.
    pub is_in_memory: bool,
}

/// The result of a read that must not wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CachedRead {
    Read(usize),
    NotCached,
    /// The file system or the kernel cannot read only what is cached.
    Unsupported,
}
