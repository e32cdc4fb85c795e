//! The files of one snapshot.
//!
//! | file | holds |
//! |---|---|
//! | `OFFSET.log` | the records of the state, as segments that Kafka's tools read |
//! | `keys` | 16 bytes of hash and the last offset of each key, tombstones too, sorted by hash |
//! | `contents`, `summary` | a byte for the format, MessagePack, and a CRC-32C of both |

use std::io::{self, ErrorKind, IoSlice};
use std::sync::Arc;

use ottla_protocol::types::{Offset, TopicId};
use ottla_state::query::{SnapshotInfo, Survey, decode, encode};
use ottla_state::{Digest, Refusal};
use ottla_storage::disk::{Disk, DiskFile, parent, read_file};
use ottla_storage::layout::SegmentFile;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::partition::Replica;
use crate::partition::covered_range::CoveredRange;
use crate::partition::table::HashKey;

pub(super) const SUMMARY: &str = "summary";
pub(super) const CONTENTS: &str = "contents";
pub(super) const KEYS: &str = "keys";
pub(super) const KEY_BYTES: usize = 24;
/// The format version. A snapshot with another version is removed like a damaged one.
const FORMAT: u8 = 1;
const FILE_BYTES_MAX: u64 = 1 << 30;

/// The metadata that is needed to list snapshots and to select one.
#[derive(Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) of: (TopicId, i32),
    #[serde(rename = "footing")]
    pub(super) covered_range: CoveredRange,
    pub(super) hash_key: HashKey,
    pub(super) taken_ms: i64,
    pub(super) size_bytes: u64,
    pub(super) digest: Digest,
}

impl Summary {
    pub(super) fn info(&self) -> SnapshotInfo {
        SnapshotInfo {
            offset: self.covered_range.end,
            taken_ms: self.taken_ms,
            size_bytes: self.size_bytes,
            digest: self.digest,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Contents {
    pub(super) survey: Survey,
    pub(super) segments: Vec<Segment>,
    pub(super) blocks: Vec<Block>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Segment {
    pub(super) base_offset: i64,
    /// For each batch, its last offset and its end position in the file.
    pub(super) batches: Vec<(i64, u64)>,
}

impl Segment {
    pub(super) fn name(&self) -> String {
        SegmentFile::Log.name(Offset(self.base_offset))
    }
}

/// A range of the `keys` file that is read and checksummed as a unit.
#[derive(Serialize, Deserialize)]
pub(super) struct Block {
    pub(super) last_hash: (u64, u64),
    pub(super) end: u64,
    pub(super) crc: u32,
}

pub(super) struct Folder {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: String,
}

impl Folder {
    /// Returns the directory that holds all snapshots of a replica.
    pub(super) fn of(replica: &dyn Replica) -> Folder {
        let (disk, path) = replica.directory();
        Folder { disk, path }.below("state-snapshots")
    }

    pub(super) fn below(&self, name: &str) -> Folder {
        Folder {
            disk: Arc::clone(&self.disk),
            path: format!("{}/{name}", self.path),
        }
    }

    pub(super) fn numbered(&self, offset: i64) -> Folder {
        self.below(&format!("{offset:020}"))
    }

    pub(super) fn failed(&self, error: &io::Error) -> Refusal {
        Refusal::Failed(format!("{}: {error}", self.path))
    }

    pub(super) fn create(&self) -> Result<(), Refusal> {
        let made = self.disk.create_dir(&self.path);
        made.and_then(|()| self.disk.sync_dir(parent(&self.path)))
            .map_err(|error| self.failed(&error))
    }

    pub(super) fn rename(&self, to: &Folder) -> Result<(), Refusal> {
        let rename = || {
            self.disk.sync_dir(&self.path)?;
            self.disk.rename(&self.path, &to.path)?;
            self.disk.sync_dir(parent(&to.path))
        };
        rename().map_err(|error| self.failed(&error))
    }

    /// Removes the directory, starting with the summary: without it, the remaining files are not a
    /// valid snapshot.
    pub(super) fn remove(&self) -> Result<(), Refusal> {
        let _ = self.disk.remove(&self.below(SUMMARY).path);
        match self.disk.remove_dir_all(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(self.failed(&error)),
            _ => Ok(()),
        }
    }

    pub(super) fn open(&self, name: &str) -> Result<Arc<dyn DiskFile>, Refusal> {
        self.disk
            .open(&self.below(name).path)
            .map_err(|error| bad(name, error))
    }

    /// Writes and syncs a file, and returns its size.
    pub(super) fn store(&self, name: &str, value: &impl Serialize) -> Result<u64, Refusal> {
        let mut bytes = [&[FORMAT], &encode(value, 0)[..]].concat();
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        let write = || {
            let file = self.disk.create(&self.below(name).path)?;
            file.write_at(0, &[IoSlice::new(&bytes)])?;
            file.sync_data()
        };
        write().map_err(|error| self.failed(&error))?;
        Ok(bytes.len() as u64)
    }

    /// Reads and verifies a file. Returns the value and the file's size.
    pub(super) fn load<T: DeserializeOwned>(&self, name: &str) -> Result<(T, usize), Refusal> {
        let bytes = read_file(&*self.disk, &self.below(name).path, FILE_BYTES_MAX);
        let bytes = bytes.map_err(|error| bad(name, error))?;
        match bytes.split_last_chunk() {
            Some((all @ [FORMAT, body @ ..], crc)) if crc32c::crc32c(all).to_be_bytes() == *crc => {
                Ok((decode(body).map_err(|why| bad(name, why))?, bytes.len()))
            }
            _ => Err(bad(
                name,
                "the file has a wrong checksum or an unknown format",
            )),
        }
    }
}

pub(super) fn bad(name: &str, why: impl std::fmt::Display) -> Refusal {
    Refusal::BadSnapshot(format!("{name}: {why}"))
}
