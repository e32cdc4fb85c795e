//! The names and bytes of an archive, without I/O: `docs/internals/formats.md`.
//!
//! Data that is read is untrusted. It is validated, takes memory in proportion to its length, and
//! no string in it becomes part of a path. Each error is a sentence fragment that the caller
//! appends to the object's name.

mod manifest;
mod name;
mod object;

pub use manifest::{Manifest, PartitionOffsets, Topic};
pub use name::{Kind, Name, Seal};
pub(crate) use object::last_batch;
pub use object::{Draft, Piece, batches, decode, decode_head};

/// The format version. Increment it when an older program would misread an archive. New JSON fields
/// do not require that.
pub const VERSION: u32 = 1;
/// The maximum size of an object or a manifest.
pub(crate) const SIZE_BYTES_MAX: u64 = 1 << 30;

fn checksum(bytes: &[u8]) -> u64 {
    twox_hash::XxHash3_64::oneshot(bytes)
}
