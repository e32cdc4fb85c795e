//! Journal replay after a crash: writes the journaled data that the segments lack.
//!
//! A replay does not interpret batches or offsets; each log's recovery runs afterwards. It writes
//! only bytes that differ, so it is idempotent and writes nothing after a mere process crash.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::sync::Arc;

use ottla_protocol::types::Offset;

use super::covered::Covered;
use super::format::SegmentPosition;
use super::read::{DamagedBlock, Record, at_path, files_in_order, records};
use super::{FILES, file};
use crate::disk::{Disk, DiskFile, OverlayDisk};
use crate::layout::{LayoutError, SegmentFile, read_partition_metadata};
use crate::log::write_partition_metadata;

/// The suffix under which a journal file is kept if it could not be replayed completely.
pub const SALVAGED_SUFFIX: &str = ".salvaged";

/// The result of a replay.
#[derive(Debug, Default)]
pub struct Replayed {
    /// The files of the journal, the older one first.
    pub files: Vec<&'static str>,
    /// The bytes that the segments lacked, by folder.
    pub restored_bytes: BTreeMap<String, u64>,
    /// Missing folders that were recreated. Either a power failure lost their names, or they were
    /// deleted along with records that the journal does not have.
    pub recreated: BTreeSet<String>,
    /// Folders whose files end before batches that the journal has for them.
    pub incomplete: BTreeSet<String>,
    /// Corrupt journal blocks. If there are any, every log in the directory may have lost records.
    pub damaged: Vec<DamagedBlock>,
    /// Journal files that were deleted. If there are any, every log may have lost records.
    pub missing: Vec<&'static str>,
}

impl Replayed {
    /// Whether records are known to be lost, or may be.
    pub fn has_losses(&self) -> bool {
        self.is_damaged() || !self.incomplete.is_empty()
    }

    /// Whether any log may have lost records.
    pub fn is_damaged(&self) -> bool {
        !(self.damaged.is_empty() && self.missing.is_empty())
    }
}

/// Frees the disk space that the journal has reserved for its replay. Errors are ignored.
pub(crate) fn release_reserve(disk: &dyn Disk) {
    for file in FILES.iter().filter_map(|path| disk.open(path).ok()) {
        let _ = file.len_bytes().and_then(|len_bytes| file.trim(len_bytes));
    }
}

/// Replays the journal and syncs the segments. The journal stays until [`remove_replayed`].
pub fn replay(disk: &dyn Disk) -> io::Result<Replayed> {
    release_reserve(disk);
    let replay = Replay::run(disk)?;
    replay.covered.sync(disk)?;
    Ok(replay.replayed)
}

/// Returns a view of the directory as a replay would leave it. Nothing is written to the disk.
pub fn preview(disk: Arc<dyn Disk>) -> io::Result<(OverlayDisk, Replayed)> {
    let overlay = OverlayDisk::new(disk);
    let replayed = Replay::run(&overlay)?.replayed;
    Ok((overlay, replayed))
}

/// Removes the files of a journal that was replayed; after losses they are kept under other names.
pub fn remove_replayed(disk: &dyn Disk, replayed: &Replayed) -> io::Result<()> {
    // Remove them in order, because the older file must not outlive the release records in the
    // newer one.
    for path in replayed.files.iter().chain(&replayed.missing) {
        let salvaged = format!("{path}{SALVAGED_SUFFIX}");
        file::remove(disk, path, replayed.has_losses().then_some(&salvaged))?;
    }
    Ok(())
}

/// The release records found by the first pass. Records are numbered consecutively across both
/// files.
#[derive(Default)]
struct Releases {
    /// The number and the bound of each release, by folder.
    by_folder: BTreeMap<String, Vec<(u64, Offset)>>,
    /// Records with a lower number may have been released by a record in a corrupt block.
    known_from: u64,
}

impl Releases {
    fn find(disk: &dyn Disk, replayed: &mut Replayed) -> io::Result<Releases> {
        let mut releases = Releases::default();
        let mut number = 0;
        for path in &replayed.files {
            let first = number;
            let damaged = records(disk, path, &mut |_, record| {
                if let Record::Release { folder, below } = record {
                    let known = releases.by_folder.entry(folder.to_owned()).or_default();
                    // This release supersedes the earlier ones whose bound is not higher.
                    known.retain(|(_, earlier)| *earlier > below);
                    known.push((number, below));
                }
                number += 1;
                Ok(())
            })?;
            if let Some(last) = damaged.last() {
                releases.known_from = first + last.records_before;
            }
            replayed.damaged.extend(damaged);
        }
        if !replayed.missing.is_empty() {
            releases.known_from = u64::MAX;
        }
        Ok(releases)
    }

    fn voids(&self, number: u64, place: &SegmentPosition<'_>) -> bool {
        let mut releases = self.by_folder.get(place.folder).into_iter().flatten();
        releases.any(|(later, below)| *later > number && place.base_offset < *below)
    }
}

struct Replay<'a> {
    disk: &'a dyn Disk,
    covered: Covered,
    replayed: Replayed,
    found: Vec<u8>,
}

impl<'a> Replay<'a> {
    fn run(disk: &'a dyn Disk) -> io::Result<Replay<'a>> {
        let mut replay = Replay {
            disk,
            covered: Covered::default(),
            replayed: Replayed::default(),
            found: Vec::new(),
        };
        replay.replayed.files = files_in_order(disk)?;
        for path in FILES {
            if !replay.replayed.files.contains(&path) && disk.exists(&file::marker(path))? {
                replay.replayed.missing.push(path);
            }
        }
        let releases = Releases::find(disk, &mut replay.replayed)?;
        let mut number = 0;
        for path in replay.replayed.files.clone() {
            records(disk, path, &mut |_, record| {
                if let Record::Append { place, batches } = record
                    && !releases.voids(number, &place)
                {
                    let applied = replay.apply(&place, batches, number >= releases.known_from);
                    applied.map_err(|error| at_path(place.folder, &error))?;
                }
                number += 1;
                Ok(())
            })?;
        }
        Ok(replay)
    }

    /// Writes the batches to their segment if they differ. Without `may_overwrite`, only zeros and
    /// the end of the file are filled in.
    fn apply(
        &mut self,
        place: &SegmentPosition<'_>,
        batches: &[u8],
        may_overwrite: bool,
    ) -> io::Result<()> {
        let position = u64::from(place.position);
        let folder = place.folder;
        let Some(file) = self.segment(place)? else {
            return Ok(());
        };
        self.found.resize(batches.len(), 0);
        let read = match file.read_at(position, &mut self.found) {
            // Overwrite an unreadable sector.
            Err(_) if may_overwrite => 0,
            read => read?,
        };
        let found = &self.found[..read];
        if found == batches {
            return Ok(());
        }
        if read == 0 && file.len_bytes()? < position {
            self.replayed.incomplete.insert(folder.to_owned());
            return Ok(());
        }
        let agrees = |(found, wanted): (&u8, &u8)| found == wanted || *found == 0;
        if may_overwrite || found.iter().zip(batches).all(agrees) {
            file.write_at(position, &[IoSlice::new(batches)])?;
            let restored = self.replayed.restored_bytes.entry(folder.to_owned());
            *restored.or_default() += batches.len() as u64;
        }
        Ok(())
    }

    /// Opens or creates the segment. Returns `None` if the folder belongs to another topic, or if
    /// the file is missing and the journal lacks its first batches.
    fn segment(&mut self, place: &SegmentPosition<'_>) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let disk = self.disk;
        let folder = place.folder;
        let base = place.base_offset;
        if let Some(file) = self.covered.segment(folder, base) {
            return Ok(Some(Arc::clone(file)));
        }
        let path = format!("{folder}/{}", SegmentFile::Log.name(base));
        let exists = disk.exists(&path)?;
        if !exists && place.position > 0 {
            self.replayed.incomplete.insert(folder.to_owned());
            return Ok(None);
        }
        if !disk.exists(folder)? {
            disk.create_dir(folder)?;
            self.replayed.recreated.insert(folder.to_owned());
        }
        match read_partition_metadata(disk, folder) {
            _ if place.topic_id.is_zero() => {}
            Ok(Some(id)) if id == place.topic_id => {}
            Ok(Some(_)) => return Ok(None),
            Ok(None) | Err(LayoutError::Malformed { .. }) => {
                write_partition_metadata(disk, folder, place.topic_id)?;
            }
            Err(error) => return Err(io::Error::other(error)),
        }
        let file = if exists {
            disk.open(&path)?
        } else {
            disk.create(&path)?
        };
        // After a failed sync, the page cache may hold data that is not on the disk.
        file.forget_clean()?;
        self.covered.add_replayed(folder, base, &file);
        Ok(Some(file))
    }
}
