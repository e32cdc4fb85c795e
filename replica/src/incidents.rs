//! Tracks the contents of the log directories' `quarantine` folders for health reports.
//!
//! An incident is reported until an operator removes its folder. The folders are listed at startup,
//! after each new incident, and every second while any incident exists.

use std::sync::Arc;

use ottla_protocol::types::TopicPartition;
use ottla_storage::disk::Disk;
use ottla_storage::layout;
use ottla_storage::log::quarantine;
use parking_lot::Mutex;

/// The kind of incident that affected a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncidentKind {
    /// The leader lacked records that may have been committed, and this replica moved them to the
    /// quarantine.
    Quarantined,
    /// The log of the only in-sync replica was missing, or had reverted to an older state.
    PossibleLoss,
}

/// One folder in a quarantine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    pub topic: Arc<str>,
    pub partition: i32,
    pub kind: IncidentKind,
    /// The path of the folder that holds the records, or a note on the cause.
    pub path: String,
}

/// The quarantine of one log directory.
pub(crate) struct Incidents {
    path: Arc<str>,
    disk: Arc<dyn Disk>,
    listed: Mutex<Vec<Incident>>,
}

impl Incidents {
    pub(crate) fn new(path: Arc<str>, disk: Arc<dyn Disk>) -> Incidents {
        Incidents {
            path,
            disk,
            listed: Mutex::default(),
        }
    }

    /// Returns the incidents that the last refresh found, without accessing the disk.
    pub(crate) fn list(&self) -> Vec<Incident> {
        self.listed.lock().clone()
    }

    /// Lists the directory's quarantine again. Blocks on the disk.
    pub(crate) fn refresh(&self) {
        let incident = |entry: quarantine::Entry| Incident {
            topic: entry.partition.topic,
            partition: entry.partition.partition,
            kind: if entry.has_records {
                IncidentKind::Quarantined
            } else {
                IncidentKind::PossibleLoss
            },
            path: format!("{}/{}", self.path, entry.path),
        };
        match quarantine::list(&*self.disk) {
            Ok(entries) => *self.listed.lock() = entries.into_iter().map(incident).collect(),
            Err(error) => {
                tracing::warn!(
                    log_dir = %self.path, %error,
                    "could not list the quarantine folder"
                );
            }
        }
    }

    /// Lists the quarantine again if it has incidents, to detect folders that an operator has
    /// removed. Blocks on disk I/O.
    pub(crate) fn refresh_if_any(&self) {
        let has_any = !self.listed.lock().is_empty();
        if has_any {
            self.refresh();
        }
    }

    /// Logs that the only in-sync replica of a partition may have lost records, and writes a note
    /// about it to the quarantine folder.
    pub(crate) fn note_possible_loss(&self, name: &TopicPartition, cause: &str, now_ms: i64) {
        tracing::error!(
            %name,
            "the only in-sync replica of a partition may have lost records: {cause}"
        );
        let text = format!(
            "Partition {name} may have lost records: {cause}.\nNo other replica is known \
             to have all of them.\nRestore the topic from a backup if you need to, then \
             remove this folder to end the report.\n"
        );
        let folder = layout::partition_dir(name);
        if let Err(error) = quarantine::write_note(&*self.disk, &folder, now_ms, &text) {
            tracing::error!(
                %name, %error,
                "could not write the note about a possible data loss to the quarantine folder"
            );
        }
    }
}
