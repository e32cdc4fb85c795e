//! Opens a log: lists its directory and decides which files are valid.
//!
//! Files that are neither Ottla's nor Kafka's are left alone. Leftovers of a crash (temporary
//! files, indexes without a segment, segments below the log start offset) are removed. Recovery
//! itself is in `recover.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_protocol::types::Offset;

use super::error::{AtPath, LogError};
use super::report::RecoveryReport;
use super::retain::DELETED_SUFFIX;
use super::segment::{INDEX_FILES, Segment};
use super::{Log, LogConfig, compact, metadata};
use crate::disk::{Disk, remove_if_exists};
use crate::layout::SegmentFile;

/// Suffixes of files that an interrupted operation leaves behind.
const LEFTOVER_SUFFIXES: [&str; 3] = [".tmp", DELETED_SUFFIX, ".cleaned"];

/// One log's state according to the log directory's checkpoint files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenLog {
    /// All records below this offset were durable when it was checkpointed.
    pub recovery_point: Offset,
    pub log_start_offset: Offset,
    /// Whether the log was closed cleanly, with no writes since.
    pub clean: bool,
    /// Whether the whole log directory was synced ([`Disk::sync_all`]) before this open, so that
    /// recovered data needs no further sync.
    pub synced: bool,
}

impl Log {
    /// Opens the log in `dir`, or an empty log if the directory is missing. In that case the first
    /// append creates the directory without a topic id, so prefer [`Log::create`] for new
    /// partitions.
    ///
    /// After a clean shutdown, only the headers after the last index entry are read. Otherwise
    /// every batch above the recovery point is validated, the log is truncated at the first invalid
    /// byte, and indexes, epochs and producer state are rebuilt up to the new end, which is synced.
    /// `now_ms` is the start of the active segment's age if its records have no timestamps.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &str,
        config: LogConfig,
        open: OpenLog,
        now_ms: i64,
    ) -> Result<(Log, RecoveryReport), LogError> {
        let start = Offset(open.log_start_offset.0.max(0));
        let mut log = Log::empty(disk, dir, config, start);
        if !log.disk.exists(dir).at_path(dir)? {
            let report = log.report_of_nothing(&open);
            return Ok((log, report));
        }
        log.directory.exists = true;
        log.topic_id = metadata::read(&*log.disk, dir);
        let names = log.read_directory(now_ms)?;
        let is_sound = log.open_window(&names)?;
        if log.config.has_tier {
            let local_start = super::history::read_local_start(&*log.disk, dir).at_path(dir)?;
            log.local_log_start_offset = start.max(local_start);
        }
        let report = log.recover(&open)?;
        if log.config.has_tier {
            log.set_tier_start(start);
        }
        log.open_history(&names, is_sound, now_ms)?;
        if log.config.compacted {
            // A compaction round may have been interrupted.
            log.sparse_to = log.active_segment_base().unwrap_or_default();
        }
        log.find_foreign_gaps();
        // Producers whose last write time is unknown get a full expiration period from now.
        log.expire_producers(now_ms);
        log.check_invariants();
        // Most logs are not used soon after startup.
        log.release_caches();
        Ok((log, report))
    }

    fn report_of_nothing(&self, open: &OpenLog) -> RecoveryReport {
        let log_end_offset = self.log_end_offset;
        let lost = open.recovery_point > log_end_offset;
        RecoveryReport {
            trusted_to: log_end_offset,
            log_end_offset,
            lost_below_recovery_point: lost.then_some(open.recovery_point),
            ..RecoveryReport::default()
        }
    }

    /// Loads the directory's segments and snapshots and removes leftovers. Returns the names in it.
    fn read_directory(&mut self, now_ms: i64) -> Result<Vec<String>, LogError> {
        let mut entries = self.disk.list(&self.dir).at_path(&self.dir)?;
        if compact::complete_swaps(&*self.disk, &self.dir, &entries)? {
            entries = self.disk.list(&self.dir).at_path(&self.dir)?;
        }
        let mut bases = BTreeSet::new();
        let files = || entries.iter().filter(|entry| !entry.is_dir);
        for entry in files() {
            match SegmentFile::parse(&entry.name) {
                Some((base_offset, SegmentFile::Log)) => {
                    let size_bytes = self.segment_size(&entry.name, entry.len_bytes)?;
                    bases.insert(base_offset);
                    self.segments
                        .push(Segment::existing(base_offset, size_bytes, now_ms));
                }
                Some((offset, SegmentFile::ProducerSnapshot)) => {
                    self.snapshots.insert(offset);
                }
                None => {
                    let opened = self
                        .idle_producers
                        .open((&*self.disk, &self.dir), &entry.name);
                    opened.at_path(&self.dir)?;
                }
                _ => {}
            }
        }
        self.segments.sort_by_key(|segment| segment.base_offset);
        for entry in files() {
            let orphan = SegmentFile::parse(&entry.name)
                .is_some_and(|(base, kind)| INDEX_FILES.contains(&kind) && !bases.contains(&base));
            let leftover = LEFTOVER_SUFFIXES
                .iter()
                .any(|suffix| entry.name.ends_with(suffix));
            if leftover || orphan {
                let path = format!("{}/{}", self.dir, entry.name);
                remove_if_exists(&*self.disk, &path).at_path(&path)?;
            }
        }
        Ok(entries.into_iter().map(|entry| entry.name).collect())
    }

    /// Deletes the segments that neither clients nor past states need. They were deleted or about
    /// to be, and a crash may have brought some back with gaps in between. Segments above the
    /// newest producer snapshot are kept, because the producer state must still be rebuilt from
    /// them.
    pub(super) fn finish_deletions(&mut self, snapshot: Offset) -> Result<(), LogError> {
        let deletable = self.window_start().min(snapshot);
        while self.segments.len() > 1 && self.segments[1].base_offset <= deletable {
            self.remove_segment_files(self.segments[0].base_offset)?;
            self.segments.remove(0);
        }
        Ok(())
    }

    fn segment_size(&self, name: &str, size_bytes: u64) -> Result<u32, LogError> {
        if size_bytes <= i32::MAX as u64 {
            Ok(size_bytes as u32)
        } else {
            let path = format!("{}/{name}", self.dir);
            Err(LogError::SegmentTooLarge { path, size_bytes })
        }
    }
}
