//! The names and bytes of the objects that hold records in an archive, without I/O:
//! `docs/contributing/formats.md`. Backups and tiered storage write and read the same objects.
//!
//! Data that is read is untrusted. It is validated, takes memory in proportion to its length, and
//! no string in it becomes part of a path. Each error is a sentence fragment that the caller
//! appends to the object's name.

mod buffers;
pub mod index;
mod name;
mod object;
mod tier_names;

use ottla_protocol::types::TopicId;

pub use buffers::BufferPool;
pub use name::{Kind, Name, Seal};
pub use object::{
    Draft, Piece, PieceLayout, batches, decode, decode_head, decode_layout, last_batch,
    topic_of_object,
};
pub use tier_names::{
    IndexName, LEFT_OUT_PREFIX, REMOVED_BRANCHES_FOLDER, TIER_FOLDER, forks_folder, index_folder,
};

/// The format version. Increment it when an older program would misread an archive. New JSON fields
/// do not require that.
pub const VERSION: u32 = 1;
/// The maximum size of an object or a manifest.
pub const SIZE_BYTES_MAX: u64 = 1 << 30;
/// The folder that has a folder of records objects for each topic id.
pub const RECORDS_FOLDER: &str = "topics";

pub fn checksum(bytes: &[u8]) -> u64 {
    twox_hash::XxHash3_64::oneshot(bytes)
}

/// Returns the folder of a partition's records objects.
pub fn folder((topic_id, partition): (TopicId, i32)) -> String {
    format!("{RECORDS_FOLDER}/{}/{partition}", topic_id.0)
}
