//! What lies in the `quarantine` folders of the log directories, for health reports.
//!
//! An incident is reported until an operator removes its folder. The folders are listed at the
//! start, after each new incident, and every second while there is one.

use std::sync::Arc;

use ottla_protocol::types::TopicPartition;
use ottla_storage::layout;
use ottla_storage::log::quarantine;

use crate::log_dirs::LogDir;
use crate::manager::ReplicaManager;

/// What happened to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncidentKind {
    /// The leader lacked records that may have been committed, and this replica moved them aside.
    Quarantined,
    /// The log of the only replica in sync was missing, or older than it had been.
    PossibleLoss,
}

/// One folder in a quarantine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    pub topic: Arc<str>,
    pub partition: i32,
    pub kind: IncidentKind,
    /// Of the folder with the records, or with a note that names the cause.
    pub path: String,
}

impl ReplicaManager {
    /// Waits for no disk.
    pub fn incidents(&self) -> Vec<Incident> {
        let dirs = self.log_dirs.iter();
        dirs.flat_map(|dir| dir.incidents.lock().clone()).collect()
    }
}

/// Lists the directory's quarantine again. Blocks on the disk.
pub(crate) fn refresh(dir: &LogDir) {
    let incident = |entry: quarantine::Entry| Incident {
        topic: entry.partition.topic,
        partition: entry.partition.partition,
        kind: match entry.has_records {
            true => IncidentKind::Quarantined,
            false => IncidentKind::PossibleLoss,
        },
        path: format!("{}/{}", dir.path, entry.path),
    };
    match quarantine::list(&*dir.disk) {
        Ok(entries) => *dir.incidents.lock() = entries.into_iter().map(incident).collect(),
        Err(error) => tracing::warn!(log_dir = %dir.path, %error, "cannot list the quarantine"),
    }
}

/// Notices that an operator has removed a folder. Blocks on the disk.
pub(crate) fn refresh_if_any(dir: &LogDir) {
    let has_any = !dir.incidents.lock().is_empty();
    if has_any {
        refresh(dir);
    }
}

/// Leaves a note on the only replica in sync, which may have lost records; [`refresh`] finds it.
pub(crate) fn note_possible_loss(dir: &LogDir, name: &TopicPartition, cause: &str, now_ms: i64) {
    tracing::error!(%name, "the only in-sync replica of a partition may have lost records: {cause}");
    let text = format!(
        "Partition {name} may have lost records: {cause}.\nNo other replica is known \
         to have all of them.\nRestore the topic from a backup if you need to, then \
         remove this folder to end the report.\n"
    );
    let folder = layout::partition_dir(name);
    if let Err(error) = quarantine::write_note(&*dir.disk, &folder, now_ms, &text) {
        tracing::error!(%name, %error, "the note on a possible loss could not be written");
    }
}
