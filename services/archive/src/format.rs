//! The names and bytes of an archive, without I/O: `docs/contributing/formats.md`.
//!
//! Data that is read is untrusted. It is validated, takes memory in proportion to its length, and
//! no string in it becomes part of a path. Each error is a sentence fragment that the caller
//! appends to the object's name.

mod base;
mod manifest;
mod missed;

use ottla_client::mirror::BatchRange;
use ottla_storage::log::AppendTimeMetadata;

pub use base::{Base, Volume};
pub(crate) use manifest::left_out;
pub use manifest::{Manifest, PartitionOffsets, Topic};
pub use missed::describe_loss;
pub use ottla_storage::archive::{
    Draft, Kind, Name, Piece, Seal, VERSION, batches, decode, decode_head,
};
pub(crate) use ottla_storage::archive::{SIZE_BYTES_MAX, checksum, last_batch};

/// The format of an archive that has bases. Its objects and manifests still have [`VERSION`], but
/// an earlier release would prune the older generations without verifying the base. An archive with
/// inherited objects has it too.
pub const FORMAT_WITH_BASES: u32 = 2;

/// Converts a piece for appending it to a mirror.
pub fn batch_range(piece: Piece) -> BatchRange {
    let append_metadata = piece.append_metadata.as_ref();
    BatchRange {
        from: piece.offsets.start,
        end: piece.offsets.end,
        append_metadata: append_metadata.map(AppendTimeMetadata::encode),
        batches: piece.batches,
        ..BatchRange::default()
    }
}
