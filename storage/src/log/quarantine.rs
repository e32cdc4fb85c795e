//! The folder `quarantine` of a log directory: committed records that a leader lacked, and notes on
//! logs that may have lost records.
//!
//! Each incident has a folder `quarantine/<topic>-<partition>/<milliseconds>`. It lies outside the
//! partition's folder, so it stays when the partition is moved or deleted. Only an operator removes
//! it. Records are kept as segment files, which Kafka's dump tool reads.

use std::io;

use ottla_protocol::types::{Offset, TopicPartition};

use super::Log;
use super::error::{AtPath, LogError};
use super::repair::QUARANTINE;
use super::repair::records::copy_bytes;
use super::segment::InSegment;
use crate::disk::{Disk, parent, write_file_atomically};
use crate::layout::{self, DirName, SegmentFile};

/// The file name of a note on possible data loss.
const NOTE: &str = "possible-loss.txt";

/// One incident in the quarantine: a folder with truncated records or a note on possible loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub partition: TopicPartition,
    /// The incident's folder, relative to the log directory.
    pub path: String,
    /// Whether the folder holds records, as opposed to a note.
    pub has_records: bool,
}

/// Lists all incidents of a log directory. Empty folders are ignored.
pub fn list(disk: &dyn Disk) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    if !disk.exists(QUARANTINE)? {
        return Ok(entries);
    }
    for folder in disk.list(QUARANTINE)?.iter().filter(|one| one.is_dir) {
        let DirName::Partition(partition) = layout::parse_dir(&folder.name) else {
            continue;
        };
        let folder = format!("{QUARANTINE}/{}", folder.name);
        for incident in disk.list(&folder)?.iter().filter(|one| one.is_dir) {
            let path = format!("{folder}/{}", incident.name);
            let files = disk.list(&path)?;
            if !files.is_empty() {
                entries.push(Entry {
                    partition: partition.clone(),
                    has_records: files.iter().any(|file| file.name.ends_with(".log")),
                    path,
                });
            }
        }
    }
    Ok(entries)
}

/// Records why the log in folder `dir` may have lost records. Blocks on the disk.
pub fn write_note(disk: &dyn Disk, dir: &str, now_ms: i64, text: &str) -> io::Result<()> {
    let folder = new_folder(disk, dir, now_ms)?;
    write_file_atomically(disk, &format!("{folder}/{NOTE}"), text.as_bytes())
}

fn new_folder(disk: &dyn Disk, dir: &str, mut now_ms: i64) -> io::Result<String> {
    let partition = format!("{QUARANTINE}/{dir}");
    while disk.exists(&format!("{partition}/{now_ms}"))? {
        now_ms += 1;
    }
    let folder = format!("{partition}/{now_ms}");
    for path in [QUARANTINE, &partition, &folder] {
        disk.create_dir(path)?;
        disk.sync_dir(parent(path))?;
    }
    Ok(folder)
}

impl Log {
    /// Durably copies all batches that [`Log::truncate_to`] would remove into the quarantine, and
    /// returns the folder. The log is unchanged. Blocks on the disk.
    pub fn quarantine_from(&self, offset: Offset, now_ms: i64) -> Result<String, LogError> {
        self.check_usable()?;
        let folder = new_folder(&*self.disk, &self.dir, now_ms).at_path(QUARANTINE)?;
        match self.copy_tail(offset, &folder) {
            Ok(()) => Ok(folder),
            Err(error) => {
                // The records are still in the log, and the next attempt copies them again.
                let _ = self.disk.remove_dir_all(&folder);
                Err(error)
            }
        }
    }

    fn copy_tail(&self, offset: Offset, folder: &str) -> Result<(), LogError> {
        let first = self.segment_of(offset.max(self.segments_start()));
        for at in first..self.segments.len() {
            let index = self.index(at)?;
            let segment = &self.segments[at];
            let file = segment.file(&*self.disk, &self.dir)?;
            let mut from = (0, segment.base_offset);
            if offset > segment.base_offset {
                let found = segment.locate(&**file, index, offset);
                match found.in_segment(&self.dir, segment)? {
                    Some(found) => from = (found.position, found.header.base_offset),
                    None => continue,
                }
            }
            let path = format!("{folder}/{}", SegmentFile::Log.name(from.1));
            let copy = || -> io::Result<()> {
                let to = self.disk.create(&path)?;
                copy_bytes(&**file, from.0..u64::from(segment.size_bytes), &*to, 0)?;
                to.sync_data()
            };
            copy().at_path(&path)?;
        }
        self.disk.sync_dir(folder).at_path(folder)
    }
}
