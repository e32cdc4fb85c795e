//! The writer for one journal file.
//!
//! The first block has no records and identifies the file's current generation. Syncing overwritten
//! bytes requires no file metadata update, so the file grows in steps of zeros and keeps its length
//! when it is recycled. Beyond its end, the file reserves the space that a replay needs: a power
//! failure frees the space of unwritten segments, and other programs may fill the disk before the
//! next startup. A marker file next to it shows a startup that the file must exist, and names the
//! run in which it did.

use std::io::{self, IoSlice};
use std::sync::Arc;

use super::format::{Block, Identity, PAGE_BYTES};
use crate::disk::{Disk, DiskFile, open_or_create, read_file, remove_if_exists};

/// The maximum number of zeros by which the file is extended at once. The commit that writes them
/// has to wait for them.
const STEP_BYTES_MAX: u64 = 256 << 10;
const MARKER_BYTES_MAX: u64 = 32;

pub(super) enum WriteError {
    /// The write failed. The next block may be written at the same position.
    Write(io::Error),
    Sync(io::Error),
}

#[derive(Clone)]
pub(super) struct JournalFile {
    file: Arc<dyn DiskFile>,
    identity: Identity,
    /// The position of the next block.
    position: u64,
    len_bytes: u64,
    reserved_bytes: u64,
}

/// Returns the name of the marker file, which exists only while the journal file does.
pub(super) fn marker(path: &str) -> String {
    format!(".{path}.exists")
}

/// Returns the run that a marker names, or 0 if it names none.
pub(super) fn run_of_marker(disk: &dyn Disk, path: &str) -> u32 {
    let content = read_file(disk, &marker(path), MARKER_BYTES_MAX).unwrap_or_default();
    let text = std::str::from_utf8(&content).unwrap_or_default();
    let digits = text
        .strip_prefix("run=")
        .and_then(|rest| rest.strip_suffix('\n'));
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// Removes a journal file, or renames it to `kept_as`.
pub(super) fn remove(disk: &dyn Disk, path: &str, kept_as: Option<&str>) -> io::Result<()> {
    remove_if_exists(disk, &marker(path))?;
    disk.sync_dir("")?;
    match kept_as {
        Some(name) if disk.exists(path)? => disk.rename(path, name)?,
        _ => remove_if_exists(disk, path)?,
    }
    disk.sync_dir("")
}

impl JournalFile {
    pub(super) fn create(
        disk: &dyn Disk,
        path: &str,
        identity: Identity,
    ) -> io::Result<JournalFile> {
        let mut created = JournalFile {
            file: open_or_create(disk, path)?.pin()?,
            identity,
            position: 0,
            len_bytes: 0,
            reserved_bytes: 0,
        };
        created.file.set_direct(true);
        match created.restart(identity) {
            // The file system accepts the direct I/O flag but rejects such writes.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                created.file.set_direct(false);
                created.restart(identity)?;
            }
            other => other?,
        }
        disk.sync_dir("")?;
        let marker = open_or_create(disk, &marker(path))?;
        if identity.run() > 0 {
            // The content needs no sync: a marker without it counts as current.
            let text = format!("run={}\n", identity.run());
            marker.write_at(0, &[IoSlice::new(text.as_bytes())])?;
        }
        disk.sync_dir("")?;
        Ok(created)
    }

    pub(super) fn sequence(&self) -> u64 {
        self.identity.sequence
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.position
    }

    /// Starts a new generation, which durably invalidates the blocks in the file.
    pub(super) fn restart(&mut self, identity: Identity) -> io::Result<()> {
        self.identity = identity;
        self.position = 0;
        let mut first = Block::default();
        first.clear();
        match self.append(&mut first, 0) {
            Ok(_) => Ok(()),
            Err(WriteError::Write(error) | WriteError::Sync(error)) => Err(error),
        }
    }

    /// Removes the blocks of earlier generations from a file that has just been restarted.
    pub(super) fn cut(&mut self) -> io::Result<()> {
        (self.len_bytes, self.reserved_bytes) = (self.position, 0);
        self.file.trim(self.position)?;
        self.file.sync_data()
    }

    /// Reserves space for a replay of all blocks, including this one. The next sync makes the
    /// reservation durable.
    pub(super) fn reserve(&mut self, block: &Block, overhead_bytes: u64) -> io::Result<()> {
        let end = self.position + block.size_bytes();
        let needed = self.len_bytes.max(end + end.min(STEP_BYTES_MAX)) + end + overhead_bytes;
        if needed <= self.reserved_bytes {
            return Ok(());
        }
        let wanted = needed + needed / 8;
        self.file.preallocate_more(wanted)?;
        self.reserved_bytes = wanted;
        Ok(())
    }

    /// Writes and syncs a block, and returns the number of bytes written. If the file must grow, up
    /// to `step_bytes` of zeros follow the block.
    pub(super) fn append(&mut self, block: &mut Block, step_bytes: u64) -> Result<u64, WriteError> {
        let end = self.position + block.size_bytes();
        let step_bytes = step_bytes.min(STEP_BYTES_MAX).min(end);
        // For a large block the metadata update is comparatively cheap, so write no zeros.
        let zeros_bytes = if end > self.len_bytes && block.size_bytes() < step_bytes / 4 {
            step_bytes - step_bytes % PAGE_BYTES as u64
        } else {
            0
        };
        let len_bytes = block.size_bytes() + zeros_bytes;
        let bytes = block.finish(self.identity, len_bytes as usize);
        let written = self.file.write_at(self.position, &[IoSlice::new(bytes)]);
        written.map_err(WriteError::Write)?;
        self.file.sync_data().map_err(WriteError::Sync)?;
        self.len_bytes = self.len_bytes.max(end + zeros_bytes);
        self.position = end;
        Ok(len_bytes)
    }
}
