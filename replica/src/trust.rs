//! Decides whether a log found at startup can be trusted to hold every record that this replica had
//! acknowledged.
//!
//! The metadata identifies brokers, but a broker id implies nothing about its disks. A log is
//! proven current by a clean shutdown marker with the epoch of the broker's last registration. A
//! log without that proof leads only after a log comparison
//! (`controller/src/decide/longest_log.rs`).

use std::io;
use std::sync::atomic::Ordering;

use ottla_config::Durability;
use ottla_controller::MetadataImage;
use ottla_controller::record::BrokerEpoch;
use ottla_storage::disk::write_file_atomically;
use ottla_storage::journal::Replayed;
use ottla_storage::layout::{self, SUSPECT_MARKER};
use ottla_storage::log::RecoveryReport;
use uuid::Uuid;

use crate::log_dirs::LogDir;

/// How far a replica's log can be trusted to be complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    /// The log has every record that the metadata assumes it has.
    Proven,
    /// No loss is known, but the log could be an older copy. The replica stays in the ISR or ELR,
    /// and requests a log comparison if it is elected.
    Unproven,
    /// The log may have lost committed records, and the replica leaves the ISR and ELR.
    Suspect,
}

/// The cluster's metadata about this broker from before its current registration.
#[derive(Debug, Clone, Default)]
pub struct LastRun {
    /// The broker epoch of its previous registration.
    pub epoch: Option<BrokerEpoch>,
    /// The log directories that were online at that registration.
    pub log_dirs: Vec<Uuid>,
    /// Set if a log directory has disappeared since, or the broker id was not registered. A
    /// partition without a folder may then have had records.
    pub may_lack_logs: bool,
    /// The metadata log on this node's disk ended before that registration.
    pub is_metadata_older: bool,
}

/// One log directory's evidence on how the last run ended.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DirEvidence {
    is_current: bool,
    is_older: bool,
    is_marked: bool,
}

impl DirEvidence {
    /// Reads the evidence. Call it before the clean shutdown marker is removed.
    pub(crate) fn read(
        last: &LastRun,
        image: &MetadataImage,
        dir: &LogDir,
    ) -> io::Result<DirEvidence> {
        let closed = layout::clean_shutdown_epoch(&*dir.disk).filter(|epoch| *epoch >= 0);
        let closed = closed.map(BrokerEpoch);
        let missed_a_run = closed.is_some() && closed < last.epoch;
        // A copy of a single broker's directory includes its own metadata, so an earlier epoch
        // there only indicates a failed startup.
        let is_alone = image.brokers.iter().count() == 1;
        let is_older = if dir.has_metadata() {
            !is_alone && (missed_a_run || last.is_metadata_older)
        } else {
            missed_a_run
        };
        let is_marked = dir.disk.exists(SUSPECT_MARKER)?;
        dir.is_marked_suspect.store(is_marked, Ordering::Release);
        Ok(DirEvidence {
            is_current: closed.is_some() && closed == last.epoch,
            is_older: is_older && last.log_dirs.contains(&dir.id.0),
            is_marked,
        })
    }

    /// Combines the evidence of all directories, for a partition that is in none of them.
    pub(crate) fn of_all(dirs: impl Iterator<Item = DirEvidence> + Clone) -> DirEvidence {
        DirEvidence {
            is_current: dirs.clone().all(|dir| dir.is_current),
            is_older: dirs.clone().any(|dir| dir.is_older),
            is_marked: dirs.clone().any(|dir| dir.is_marked),
        }
    }
}

/// The journal replay's evidence about one log.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct JournalEvidence {
    is_damaged: bool,
    is_incomplete: bool,
    made_folder: bool,
}

impl JournalEvidence {
    /// Collects the evidence from `journals`, those of the directories that the log may have been
    /// in.
    pub(crate) fn of<'a>(
        journals: impl Iterator<Item = &'a Replayed> + Clone,
        folder: &str,
    ) -> JournalEvidence {
        JournalEvidence {
            is_damaged: journals.clone().any(|one| one.is_damaged()),
            is_incomplete: journals.clone().any(|one| one.incomplete.contains(folder)),
            made_folder: journals.clone().any(|one| one.recreated.contains(folder)),
        }
    }
}

/// All evidence about one log at startup.
pub(crate) struct LogEvidence<'a> {
    pub(crate) dir: DirEvidence,
    pub(crate) journal: JournalEvidence,
    pub(crate) has_folder: bool,
    pub(crate) was_closed: bool,
    pub(crate) durability: Durability,
    pub(crate) report: &'a RecoveryReport,
}

impl LogEvidence<'_> {
    /// Returns the reason, if any, why records may be missing that the topic's durability class
    /// should have preserved.
    pub(crate) fn loss(&self, last: &LastRun) -> Option<&'static str> {
        let is_short = self.report.lost_below_recovery_point.is_some();
        if !self.has_folder && is_short {
            Some("its folder is gone, although the checkpoint file says that it had records")
        } else if !self.has_folder && last.may_lack_logs {
            Some("it has no folder, and a log directory of this broker was removed or replaced")
        } else if self.dir.is_older {
            Some("its log directory is older than this broker's last run, as a restored copy is")
        } else if is_short {
            Some("its log ends before the offset that the checkpoint file says was on the disk")
        } else if self.journal.is_damaged {
            Some("the journal of its log directory was damaged or removed")
        } else if self.journal.is_incomplete {
            Some("its files end before records that the journal has for it")
        } else {
            None
        }
    }

    /// Whether the log is suspect for a reason that the next startup could not detect again.
    pub(crate) fn needs_marker(&self, last: &LastRun) -> bool {
        // Only a clean shutdown proves that a log without a folder never had records.
        let is_missing = (!self.has_folder && !self.dir.is_current) || self.journal.made_folder;
        is_missing || self.loss(last).is_some() || self.report.is_corrupt()
    }

    pub(crate) fn trust(&self, last: &LastRun) -> Trust {
        let was_synced = self.was_closed || self.durability == Durability::Commit;
        if self.needs_marker(last) || self.dir.is_marked || !was_synced {
            Trust::Suspect
        } else if self.dir.is_current {
            Trust::Proven
        } else {
            Trust::Unproven
        }
    }
}

/// Writes [`SUSPECT_MARKER`], once. Blocks on the disk.
pub(crate) fn mark_suspect(dir: &LogDir) {
    if !dir.is_marked_suspect.swap(true, Ordering::AcqRel)
        && let Err(error) = write_file_atomically(&*dir.disk, SUSPECT_MARKER, &[])
    {
        tracing::warn!(log_dir = %dir.path, %error, "{SUSPECT_MARKER} could not be written");
    }
}
