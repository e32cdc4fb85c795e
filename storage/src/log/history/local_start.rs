//! The file that records the local start of a tiered log before the segments below it are deleted.
//! A power cut may bring back some of those segments, with gaps between them. The file tells
//! recovery to delete them again.

use ottla_protocol::append_times::Edge;
use ottla_protocol::types::Offset;

use super::format::{decode_edges, encode_edges};
use super::timeline::Timeline;
use crate::disk::{read_file, write_file_atomically};
use crate::log::error::LogError;

const NAME: &str = "local-start";
const FILE_BYTES_MAX: u64 = 1 << 10;

impl Timeline {
    /// Records durably that the tier has, or that retention has deleted, all records below
    /// `offset`. Blocks on the disk, but does not need the log's lock.
    pub fn write_local_start(&self, offset: Offset) -> Result<(), LogError> {
        let edge = Edge {
            below: offset,
            ..Edge::default()
        };
        let bytes = encode_edges(&edge, &[]);
        self.with_files(|files| write_file_atomically(&*self.disk, &files.path(NAME), &bytes))
    }

    /// Returns the recorded offset, or 0 if the file is damaged or not among `names`.
    pub(in crate::log) fn read_local_start(&self, names: &[String]) -> Result<Offset, LogError> {
        if !names.iter().any(|name| name == NAME) {
            return Ok(Offset::ZERO);
        }
        self.with_files(|files| {
            let bytes = read_file(&*self.disk, &files.path(NAME), FILE_BYTES_MAX)?;
            Ok(decode_edges(&bytes).map_or(Offset::ZERO, |(edge, _)| edge.below))
        })
    }
}
