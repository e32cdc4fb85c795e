//! One file of the journal while it is written.
//!
//! Its first block has no records and names the current use of the file. A sync of bytes that
//! overwrite others need not write the file's metadata, so the file grows in steps of zeros, and
//! keeps its length when it is recycled. Behind its end it reserves the room that a replay needs:
//! a power cut takes the unwritten segments' room, and others may fill the disk before the start.
//! An empty marker beside it tells a start that the file must be there.

use std::io::{self, IoSlice};
use std::sync::Arc;

use super::format::{Block, Identity, PAGE_BYTES};
use crate::disk::{Disk, DiskFile};
use crate::log::{open_or_create, remove_if_there};

/// The longest step of zeros. The commit that brings them waits for them.
const STEP_BYTES_MAX: u64 = 256 << 10;

pub(super) enum WriteError {
    /// The next block may take this one's place.
    Write(io::Error),
    Sync(io::Error),
}

#[derive(Clone)]
pub(super) struct JournalFile {
    file: Arc<dyn DiskFile>,
    identity: Identity,
    /// Where the next block goes.
    position: u64,
    len_bytes: u64,
    reserved_bytes: u64,
}

/// It is there only while the file of the journal is.
pub(super) fn marker(path: &str) -> String {
    format!(".{path}.exists")
}

/// Removes a file of the journal, or gives it another name.
pub(super) fn remove(disk: &dyn Disk, path: &str, kept_as: Option<&str>) -> io::Result<()> {
    remove_if_there(disk, &marker(path))?;
    disk.sync_dir("")?;
    match kept_as {
        Some(name) if disk.exists(path)? => disk.rename(path, name)?,
        _ => remove_if_there(disk, path)?,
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
            // The file system takes the flag, but not such a write.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                created.file.set_direct(false);
                created.restart(identity)?;
            }
            other => other?,
        }
        disk.sync_dir("")?;
        open_or_create(disk, &marker(path))?;
        disk.sync_dir("")?;
        Ok(created)
    }

    pub(super) fn sequence(&self) -> u64 {
        self.identity.sequence
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.position
    }

    /// From now on, also after a crash, the blocks that are in the file do not count.
    pub(super) fn restart(&mut self, identity: Identity) -> io::Result<()> {
        (self.identity, self.position) = (identity, 0);
        let mut first = Block::default();
        first.clear();
        match self.append(&mut first, 0) {
            Ok(_) => Ok(()),
            Err(WriteError::Write(error) | WriteError::Sync(error)) => Err(error),
        }
    }

    /// Reserves room for a replay of all blocks, this one included. The next sync saves that.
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

    /// Writes and syncs a block, and answers how many bytes it wrote. Where the file must grow,
    /// up to `step_bytes` of zeros follow.
    pub(super) fn append(&mut self, block: &mut Block, step_bytes: u64) -> Result<u64, WriteError> {
        let end = self.position + block.size_bytes();
        let step_bytes = step_bytes.min(STEP_BYTES_MAX).min(end);
        // Beside a large block the metadata costs little.
        let zeros_bytes = match end > self.len_bytes && block.size_bytes() < step_bytes / 4 {
            true => step_bytes - step_bytes % PAGE_BYTES as u64,
            false => 0,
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
