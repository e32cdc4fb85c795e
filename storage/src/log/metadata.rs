//! `partition.metadata` of a new log: written with its first append, synced with its first flush.

use std::io::{self, IoSlice};

use ottla_protocol::types::TopicId;

use crate::disk::{Disk, open_empty};
use crate::layout::{PARTITION_METADATA, format_partition_metadata, read_partition_metadata};

/// Writes the file; the caller syncs it later.
pub(crate) fn write(disk: &dyn Disk, dir: &str, id: TopicId) -> io::Result<()> {
    let file = open_empty(disk, &format!("{dir}/{PARTITION_METADATA}"))?;
    let text = format_partition_metadata(id);
    file.write_at(0, &[IoSlice::new(text.as_bytes())])
}

/// Syncs the file. A file that was deleted along with its topic is not an error.
pub(crate) fn sync(disk: &dyn Disk, dir: &str) -> io::Result<()> {
    match disk.open(&format!("{dir}/{PARTITION_METADATA}")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        file => file?.sync_data(),
    }
}

/// Reads the topic id. Returns zero if the file is missing or damaged; the caller has another
/// source for it.
pub(crate) fn read(disk: &dyn Disk, dir: &str) -> TopicId {
    read_partition_metadata(disk, dir)
        .ok()
        .flatten()
        .unwrap_or_default()
}
