//! Offline repair of a log, based on the findings of a check. Derived files are rewritten. Corrupt
//! records are removed only if the caller chooses how.
//!
//! No data is discarded: every byte removed from the log is first saved durably in the partition's
//! `quarantine` directory. Both ways of handling corruption keep the offsets contiguous:
//! - [`OnDamage::Truncate`]: the log is truncated before the first corruption, and the rest is
//!   quarantined.
//! - [`OnDamage::Skip`]: an empty batch, like those left by compaction, takes over the offsets of
//!   the corrupt batches. Clients skip it, and committed offsets in that range are not changed.
//!
//! After a crash during a repair, the log can be checked and repaired again, because segments are
//! replaced by a rename and truncated from the end. This module does not take the directory lock,
//! and touches the directory's checkpoint files only in [`clamp_checkpoints`].

use std::collections::BTreeSet;
use std::io;

use ottla_protocol::types::{LeaderEpoch, Offset, TopicPartition};
use thiserror::Error;

use super::error::{AtPath, LogError};
use super::index::{self, SegmentIndex};
use super::inspect::walk::{Derived, Walk};
use super::inspect::{Expected, Finding, PartitionCheck, Severity, Subject};
use super::producers::snapshot;
use super::segment::{INDEX_FILES, path};
use crate::checkpoint::{self, CheckpointError, EpochEntry, LEADER_EPOCHS};
use crate::disk::{Disk, write_file_in_place};
use crate::layout::SegmentFile;

pub(super) mod records;
#[cfg(test)]
mod tests;

use records::Edit;

/// The subdirectory of a partition that holds the bytes removed by a repair.
pub const QUARANTINE: &str = "quarantine";

/// How to handle corrupt records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnDamage {
    /// Leave a log with corrupt records unchanged.
    #[default]
    Refuse,
    Truncate,
    Skip,
}

#[derive(Clone, Copy, Debug)]
pub struct RepairOptions {
    pub on_damage: OnDamage,
    /// The number of bytes between entries of rewritten indexes.
    pub index_interval_bytes: u32,
    /// Report the steps without performing them.
    pub dry_run: bool,
    /// Also sync the data left by a crash and complete its derived files, so that the next start
    /// needs no recovery. Indexes written by an older Kafka are rewritten too.
    pub seal: bool,
}

/// One step of a repair, performed or (in a dry run) planned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub path: String,
    pub what: String,
    /// The path of the quarantined bytes.
    pub kept: Option<String>,
}

#[derive(Debug, Error)]
pub enum RepairError {
    #[error("{0} has damaged records; choose whether to truncate or skip them")]
    Choice(Box<Finding>),
    #[error("{0} cannot be repaired with the chosen method")]
    Impossible(Box<Finding>),
    #[error(transparent)]
    Log(#[from] LogError),
}

/// The result of repairing a partition.
#[derive(Clone, Debug, Default)]
pub struct Repaired {
    pub steps: Vec<Step>,
    /// The new log end offset; unchanged in a dry run.
    pub end_offset: Offset,
}

/// Repairs one partition. `check` must describe the current state of its files.
pub fn repair(
    disk: &dyn Disk,
    dir: &str,
    expected: Expected,
    check: &PartitionCheck,
    options: RepairOptions,
) -> Result<Repaired, RepairError> {
    let edits = records::plan(check, options.on_damage)?;
    let mut repair = Repair {
        disk,
        dir,
        options,
        epochs: &check.epochs,
        steps: Vec::new(),
        rewrite: BTreeSet::new(),
        wrong: BTreeSet::new(),
    };
    repair.note_wrong(check);
    if options.seal {
        repair.cut_zeros(check)?;
    }
    let idle = edits.is_empty() && repair.wrong.is_empty() && repair.rewrite.is_empty();
    let mut end_offset = check.end_offset;
    if !idle || options.seal {
        if !edits.is_empty() && !options.dry_run {
            super::history::close_window(disk, dir)?;
        }
        repair.edit(&edits)?;
        repair.quarantine_invalid_files()?;
        if !options.dry_run {
            end_offset = repair.derive(expected, !edits.is_empty())?;
        }
    }
    Ok(Repaired {
        steps: repair.steps,
        end_offset,
    })
}

struct Repair<'a> {
    disk: &'a dyn Disk,
    dir: &'a str,
    options: RepairOptions,
    epochs: &'a [EpochEntry],
    steps: Vec<Step>,
    /// Segments whose indexes must be rewritten.
    rewrite: BTreeSet<Offset>,
    /// Invalid producer snapshots and other derived files.
    wrong: BTreeSet<String>,
}

impl Repair<'_> {
    fn note_wrong(&mut self, check: &PartitionCheck) {
        for finding in &check.findings {
            let inexact = finding.severity == Severity::Note && self.options.seal;
            let index = matches!(
                finding.subject,
                Subject::OffsetIndex | Subject::TimeIndex | Subject::TransactionIndex
            );
            match segment_base(&finding.path) {
                Some(base) if index && (finding.severity == Severity::Derived || inexact) => {
                    self.rewrite.insert(base);
                }
                _ if finding.severity == Severity::Derived => {
                    self.wrong.insert(finding.path.clone());
                }
                _ => {}
            }
        }
    }

    /// Trims trailing zeros, because the next start trusts the ends of all segments but the last.
    fn cut_zeros(&mut self, check: &PartitionCheck) -> Result<(), LogError> {
        let notes = check.findings.iter().filter(|finding| {
            finding.severity == Severity::Note && finding.subject == Subject::Records
        });
        for finding in notes {
            let Some((from, until)) = finding.bytes.filter(|(from, until)| from < until) else {
                continue;
            };
            if !self.options.dry_run {
                let cut = self.disk.open(&finding.path).and_then(|file| {
                    file.truncate(from)?;
                    file.sync_data()
                });
                cut.at_path(&finding.path)?;
            }
            let what = format!("{} zeros after the records are truncated", until - from);
            self.step(&finding.path, &what, None);
        }
        Ok(())
    }

    fn step(&mut self, path: &str, what: &str, kept: Option<String>) {
        self.steps.push(Step {
            path: path.to_owned(),
            what: what.to_owned(),
            kept,
        });
    }

    fn quarantine_invalid_files(&mut self) -> Result<(), LogError> {
        let mut files = Vec::new();
        for base in &self.rewrite {
            let indexes = INDEX_FILES.map(|kind| path(self.dir, *base, kind));
            files.extend(indexes);
        }
        files.extend(self.wrong.iter().cloned());
        for file in files {
            if self.disk.exists(&file).at_path(&file)? {
                self.quarantine(&file, "is rebuilt from the log")?;
            } else if !file.ends_with(SegmentFile::TransactionIndex.suffix()) {
                self.step(&file, "is created from the log", None);
            }
        }
        Ok(())
    }

    /// Moves a file into the quarantine.
    fn quarantine(&mut self, file: &str, what: &str) -> Result<(), LogError> {
        let name = file.rsplit('/').next().unwrap_or(file);
        let kept = self.quarantine_path(name)?;
        if !self.options.dry_run {
            let moved = self.disk.rename(file, &kept).and_then(|()| {
                self.disk.sync_dir(&format!("{}/{QUARANTINE}", self.dir))?;
                self.disk.sync_dir(self.dir)
            });
            moved.at_path(file)?;
        }
        self.step(file, what, Some(kept));
        Ok(())
    }

    /// Returns an unused path in the quarantine directory.
    fn quarantine_path(&self, name: &str) -> Result<String, LogError> {
        let folder = format!("{}/{QUARANTINE}", self.dir);
        let place = || -> io::Result<String> {
            if !self.options.dry_run {
                self.disk.create_dir(&folder)?;
                self.disk.sync_dir(self.dir)?;
            }
            let mut free = format!("{folder}/{name}");
            let mut count = 1;
            while self.disk.exists(&free)? {
                count += 1;
                free = format!("{folder}/{name}.{count}");
            }
            Ok(free)
        };
        place().at_path(&folder)
    }

    fn edit(&mut self, edits: &[Edit]) -> Result<(), LogError> {
        // Work backwards, so that a partly repaired log is still valid.
        for edit in edits.iter().rev() {
            match edit {
                Edit::Cut { base, position } => self.cut(*base, *position)?,
                Edit::Replace { base, holes } => self.replace(*base, holes)?,
            }
        }
        Ok(())
    }

    /// Regenerates invalid or missing derived files from the log.
    fn derive(&self, expected: Expected, edited: bool) -> Result<Offset, LogError> {
        let disk = self.disk;
        let dir = self.dir;
        let seal = self.options.seal;
        let epochs = format!("{dir}/{LEADER_EPOCHS}");
        let epochs_wanted = edited || seal || self.wrong.contains(&epochs);
        let mut newest = None;
        let mut sink = |derived: Derived<'_>| -> Result<(), LogError> {
            match derived {
                Derived::Indexes(base, index) if self.rewrite.contains(&base) => {
                    write_indexes(disk, dir, base, index)
                        .map_err(|error| LogError::io(path(dir, base, SegmentFile::Log), error))
                }
                Derived::Producers(offset, producers) => {
                    let file = path(dir, offset, SegmentFile::ProducerSnapshot);
                    let bytes = snapshot::encode(producers);
                    if self.wrong.contains(&file) {
                        write_file_in_place(disk, &file, &bytes).at_path(&file)?;
                    }
                    newest = Some((file, bytes));
                    Ok(())
                }
                Derived::Epochs(entries) if epochs_wanted => {
                    checkpoint::write_leader_epochs(disk, &epochs, entries)
                        .map_err(|error| checkpoint_error(&epochs, error))
                }
                Derived::Indexes(..) | Derived::Epochs(_) => Ok(()),
            }
        };
        let mut quiet = |_| {};
        let walk = Walk::new(disk, dir, expected, &mut quiet)?;
        let after = walk
            .derive(&mut sink, self.options.index_interval_bytes)
            .run()?;
        if let Some((file, bytes)) = newest.filter(|_| edited || seal || !self.wrong.is_empty())
            && !disk.exists(&file).at_path(&file)?
        {
            write_file_in_place(disk, &file, &bytes).at_path(&file)?;
        }
        if seal {
            self.sync_segments()?;
        }
        disk.sync_dir(dir).at_path(dir)?;
        Ok(after.end_offset)
    }

    fn sync_segments(&self) -> Result<(), LogError> {
        let sync = || -> io::Result<()> {
            for entry in self.disk.list(self.dir)? {
                if let Some((_, SegmentFile::Log)) = SegmentFile::parse(&entry.name) {
                    self.disk
                        .open(&format!("{}/{}", self.dir, entry.name))?
                        .sync_data()?;
                }
            }
            Ok(())
        };
        sync().at_path(self.dir)
    }

    /// The leader epoch that an offset belongs to.
    fn epoch_at(&self, offset: Offset) -> LeaderEpoch {
        let after = self
            .epochs
            .partition_point(|entry| entry.start_offset <= offset);
        let at = after.saturating_sub(1);
        self.epochs
            .get(at)
            .map_or(LeaderEpoch(0), |entry| entry.epoch)
    }
}

fn segment_base(file: &str) -> Option<Offset> {
    let name = file.rsplit('/').next()?;
    SegmentFile::parse(name).map(|(base, _)| base)
}

/// Writes the offset index last, as everywhere: its presence implies that the other indexes are
/// complete.
fn write_indexes(disk: &dyn Disk, dir: &str, base: Offset, index: &SegmentIndex) -> io::Result<()> {
    let put = |kind, bytes: Vec<u8>| write_file_in_place(disk, &path(dir, base, kind), &bytes);
    put(SegmentFile::TimeIndex, index::encode_times(&index.times))?;
    if !index.aborted.is_empty() {
        put(
            SegmentFile::TransactionIndex,
            index::encode_aborted(&index.aborted),
        )?;
    }
    disk.sync_dir(dir)?;
    put(
        SegmentFile::OffsetIndex,
        index::encode_offsets(&index.offsets),
    )
}

fn checkpoint_error(path: &str, error: CheckpointError) -> LogError {
    match error {
        CheckpointError::Io { source, .. } => LogError::io(path, source),
        malformed => LogError::io(path, io::Error::other(malformed)),
    }
}

/// Lowers the partition's offsets in the directory's checkpoint files to the new log end offset. An
/// unreadable checkpoint file is left alone; the next start works without it.
pub fn clamp_checkpoints(
    disk: &dyn Disk,
    partition: &TopicPartition,
    end: Offset,
) -> Result<(), CheckpointError> {
    let files = [
        checkpoint::RECOVERY_POINTS,
        checkpoint::HIGH_WATERMARKS,
        checkpoint::CLEANER_OFFSETS,
    ];
    for file in files {
        let Ok(Some(mut offsets)) = checkpoint::read_offsets(disk, file) else {
            continue;
        };
        if let Some(offset) = offsets.get_mut(partition).filter(|offset| **offset > end) {
            *offset = end;
            checkpoint::write_offsets(disk, file, &offsets)?;
        }
    }
    Ok(())
}
