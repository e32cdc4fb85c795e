//! The file that records the local start of a tiered log before the segments below it are deleted.
//! A power cut may bring back some of those segments, with gaps between them. The file tells
//! recovery to delete them again, and that the log's beginning is not lost.

use std::io;

use ottla_protocol::append_times::WindowBound;
use ottla_protocol::types::Offset;

use super::format::{decode_bounds, encode_bounds};
use super::timeline::Timeline;
use crate::disk::{Disk, read_file, remove_if_exists, write_file_atomically};
use crate::log::error::LogError;

pub(super) const NAME: &str = "local-start";
const FILE_BYTES_MAX: u64 = 1 << 10;

/// Returns the offset that is recorded in the folder `dir`, or 0 if the file is missing or damaged.
pub(in crate::log) fn read_local_start(disk: &dyn Disk, dir: &str) -> io::Result<Offset> {
    let path = format!("{dir}/{NAME}");
    if !disk.exists(&path)? {
        return Ok(Offset::ZERO);
    }
    let bytes = read_file(disk, &path, FILE_BYTES_MAX)?;
    Ok(decode_bounds(&bytes).map_or(Offset::ZERO, |(bound, _)| bound.below))
}

impl Timeline {
    /// Records durably that the tier has, or that retention has deleted, all records below
    /// `offset`. Blocks on the disk, but does not need the log's lock.
    pub fn write_local_start(&self, offset: Offset) -> Result<(), LogError> {
        let bound = WindowBound {
            below: offset,
            ..WindowBound::default()
        };
        let bytes = encode_bounds(&bound, &[]);
        self.with_files(|files| write_file_atomically(&*self.disk, &files.path(NAME), &bytes))
    }

    /// Removes a local start above `offset`, durably. Recovery would otherwise delete the records
    /// that a truncated log gets below it.
    pub(in crate::log) fn forget_local_start_above(&self, offset: Offset) -> Result<(), LogError> {
        self.with_files(|files| {
            if read_local_start(&*self.disk, &files.dir)? > offset {
                remove_if_exists(&*self.disk, &files.path(NAME))?;
                self.disk.sync_dir(&files.dir)?;
            }
            Ok(())
        })
    }
}
