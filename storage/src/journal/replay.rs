//! Journal replay after a crash: writes the journaled data that the segments lack.
//!
//! Each log's recovery runs afterwards. A replay writes only bytes that differ, so it is idempotent
//! and writes nothing after a mere process crash.
//!
//! The journal may have the only copy of a record, so data is skipped only on proof that it is
//! stale: its file is of an earlier run, or its segment has outlived it (`superseded.rs`). The
//! files are then kept in a stray folder. The clean shutdown marker is no such proof, because it
//! may be the older of the two.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::sync::Arc;

use ottla_protocol::types::Offset;
use uuid::Uuid;

use super::covered::Covered;
use super::format::{Identity, SegmentPosition};
use super::read::{DamagedBlock, Record, at_path, files_in_order, identity_of, records};
use super::superseded::Superseded;
use super::{FILES, file};
use crate::disk::{Disk, DiskFile, OverlayDisk};
use crate::layout::{LayoutError, Run, SegmentFile, read_partition_metadata, stray_dir};
use crate::log::write_partition_metadata;

/// The suffix under which a journal file is kept if it could not be replayed completely.
pub const SALVAGED_SUFFIX: &str = ".salvaged";
/// The start of the name of a stray folder with a journal that was skipped as stale.
pub const STRAY_ORIGIN: &str = "ottla-journal";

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
    /// Journal files of an earlier run, which were not replayed.
    pub stale: Vec<&'static str>,
    /// Folders whose segments are newer than batches that the journal has for them.
    pub superseded: BTreeSet<String>,
    /// The highest run number of the replayed files, or 0 if they have none.
    pub run: u32,
    /// The files of an earlier run of which only the markers are left.
    stale_markers: Vec<&'static str>,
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

/// Whether the directory has a journal file that is not known to be stale.
pub(crate) fn has_current_file(disk: &dyn Disk) -> io::Result<bool> {
    let current = Run::read(disk)?;
    for path in FILES {
        if identity_of(disk, path)?.is_some_and(|one| !current.is_after(one.run())) {
            return Ok(true);
        }
    }
    Ok(false)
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

/// Removes the files of a journal that was replayed. After losses they are kept under other names,
/// and files with stale data are kept in a stray folder. Returns the paths of the kept files.
pub fn remove_replayed(disk: &dyn Disk, replayed: &Replayed) -> io::Result<KeptFiles> {
    let mut kept = KeptFiles::new();
    for path in &replayed.stale_markers {
        file::remove(disk, path, None)?;
    }
    // Remove them in order, because the older file must not outlive the release records in the
    // newer one.
    let paths = replayed.stale.iter().chain(&replayed.files);
    for path in paths.chain(&replayed.missing).copied() {
        let is_stale = replayed.stale.contains(&path);
        if replayed.has_losses() && !is_stale {
            let salvaged = format!("{path}{SALVAGED_SUFFIX}");
            file::remove(disk, path, Some(&salvaged))?;
            kept.insert(path, salvaged);
        } else if is_stale || !replayed.superseded.is_empty() {
            kept.insert(path, move_to_stray_folder(disk, path)?);
        } else {
            file::remove(disk, path, None)?;
        }
    }
    Ok(kept)
}

/// The new path of each journal file that was kept.
pub type KeptFiles = BTreeMap<&'static str, String>;

fn move_to_stray_folder(disk: &dyn Disk, path: &str) -> io::Result<String> {
    let unique = |one: Identity| Uuid::from_u64_pair(one.sequence, one.salt);
    let unique = identity_of(disk, path)?.map(unique).unwrap_or_default();
    let folder = stray_dir(STRAY_ORIGIN, unique);
    let kept = format!("{folder}/{path}");
    disk.create_dir(&folder)?;
    file::remove(disk, path, Some(&kept))?;
    disk.sync_dir(&folder)?;
    Ok(kept)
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
    superseded: Superseded,
    found: Vec<u8>,
}

impl<'a> Replay<'a> {
    fn run(disk: &'a dyn Disk) -> io::Result<Replay<'a>> {
        let mut replay = Replay {
            disk,
            covered: Covered::default(),
            replayed: Replayed::default(),
            superseded: Superseded::default(),
            found: Vec::new(),
        };
        replay.find_files()?;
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

    /// Sorts the journal's files into current, stale and missing ones.
    fn find_files(&mut self) -> io::Result<()> {
        let disk = self.disk;
        let replayed = &mut self.replayed;
        let current = Run::read(disk)?;
        let existing = files_in_order(disk)?;
        for path in existing.iter().copied() {
            let run = identity_of(disk, path)?.map_or(0, Identity::run);
            if current.is_after(run) {
                replayed.stale.push(path);
            } else {
                replayed.files.push(path);
                replayed.run = replayed.run.max(run);
            }
        }
        for path in FILES {
            if !existing.contains(&path) && disk.exists(&file::marker(path))? {
                match current.is_after(file::run_of_marker(disk, path)) {
                    true => replayed.stale_markers.push(path),
                    false => replayed.missing.push(path),
                }
            }
        }
        Ok(())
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
        let Some(file) = self.segment(place, batches)? else {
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
        let agrees = |(found, wanted): (&u8, &u8)| found == wanted || *found == 0;
        let differs_at = found.iter().zip(batches).position(|pair| !agrees(pair));
        let disk = self.disk;
        let known = &mut self.superseded;
        let is_superseded = match differs_at {
            Some(at) => known.are_replaced(disk, &*file, place, batches, at)?,
            None => read < batches.len() && known.are_compacted(disk, place, batches)?,
        };
        if is_superseded {
            self.replayed.superseded.insert(folder.to_owned());
            return Ok(());
        }
        if read == 0 && file.len_bytes()? < position {
            self.replayed.incomplete.insert(folder.to_owned());
            return Ok(());
        }
        if may_overwrite || differs_at.is_none() {
            file.write_at(position, &[IoSlice::new(batches)])?;
            let restored = self.replayed.restored_bytes.entry(folder.to_owned());
            *restored.or_default() += batches.len() as u64;
        }
        Ok(())
    }

    /// Opens or creates the segment. Returns `None` if the folder belongs to another topic, or if
    /// the file is missing and was compacted away or the journal lacks its first batches.
    fn segment(
        &mut self,
        place: &SegmentPosition<'_>,
        batches: &[u8],
    ) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let disk = self.disk;
        let folder = place.folder;
        let base = place.base_offset;
        if let Some(file) = self.covered.segment(folder, base) {
            return Ok(Some(Arc::clone(file)));
        }
        let path = format!("{folder}/{}", SegmentFile::Log.name(base));
        let topic_id = read_partition_metadata(disk, folder);
        if !place.topic_id.is_zero() && matches!(topic_id, Ok(Some(id)) if id != place.topic_id) {
            return Ok(None);
        }
        let exists = disk.exists(&path)?;
        if !exists && self.superseded.are_compacted(disk, place, batches)? {
            self.replayed.superseded.insert(folder.to_owned());
            return Ok(None);
        }
        if !exists && place.position > 0 {
            self.replayed.incomplete.insert(folder.to_owned());
            return Ok(None);
        }
        if !disk.exists(folder)? {
            disk.create_dir(folder)?;
            self.replayed.recreated.insert(folder.to_owned());
        }
        match topic_id {
            _ if place.topic_id.is_zero() => {}
            Ok(Some(_)) => {}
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
