//! The file operations that adopt a directory written by Apache Kafka.
//!
//! Kafka refuses to start if it finds unknown folders, so all new files are first created inside
//! Kafka's own metadata folder. Writing the format stamp then commits the adoption. Two renames
//! follow, which any later startup completes:
//!
//! ```text
//! __cluster_metadata-0/ottla-metadata/   created first; Kafka ignores it there
//! ottla.format                           commits: the directory now belongs to Ottla
//! ottla-metadata/                        moved out
//! kafka-cluster-metadata/                the new name of __cluster_metadata-0; kept
//! ```
//!
//! To revert before any data was written, rename the folder back and remove the stamp.

use std::io::{self, IoSlice};

use super::identity::{read_identity, read_stamp, write_stamp};
use super::{CONTROLLER_DIR, Identity, LayoutError};
use crate::disk::Disk;

/// The folder of Kafka's metadata log.
pub const KAFKA_METADATA_DIR: &str = "__cluster_metadata-0";
/// The name of Kafka's metadata folder after an adoption.
pub const KAFKA_METADATA_KEPT: &str = "kafka-cluster-metadata";

/// The owner of a log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    Nobody,
    Kafka(Identity),
    Ours(Identity),
}

pub fn owner(disk: &dyn Disk) -> Result<Owner, LayoutError> {
    Ok(match (read_stamp(disk)?, read_identity(disk)?) {
        (_, None) => Owner::Nobody,
        (false, Some(identity)) => Owner::Kafka(identity),
        (true, Some(identity)) => Owner::Ours(identity),
    })
}

fn waiting() -> String {
    format!("{KAFKA_METADATA_DIR}/{CONTROLLER_DIR}")
}

/// Stages Ottla's metadata `files` (names and contents), writes the format stamp and completes the
/// adoption.
pub fn adopt(disk: &dyn Disk, files: &[(String, Vec<u8>)]) -> Result<(), LayoutError> {
    let dir = waiting();
    place(disk, &dir, files).map_err(|error| LayoutError::io(&dir, error))?;
    write_stamp(disk)?;
    finish_adoption(disk).map(|_| ())
}

/// Adopts another log directory of the same node. Call it before [`adopt`] on the directory with
/// the metadata: Kafka ignores the stamp, and can still start until that directory is adopted.
pub fn adopt_beside(disk: &dyn Disk) -> Result<(), LayoutError> {
    write_stamp(disk)
}

fn place(disk: &dyn Disk, dir: &str, files: &[(String, Vec<u8>)]) -> io::Result<()> {
    if disk.exists(dir)? {
        disk.remove_dir_all(dir)?;
    }
    disk.create_dir(dir)?;
    for (name, bytes) in files {
        let file = disk.create(&format!("{dir}/{name}"))?;
        file.write_at(0, &[IoSlice::new(bytes)])?;
        file.sync_data()?;
    }
    disk.sync_dir(dir)?;
    disk.sync_dir(KAFKA_METADATA_DIR)
}

/// Completes an adoption that `ottla.format` has committed. Returns true if there was anything left
/// to do.
pub(super) fn finish_adoption(disk: &dyn Disk) -> Result<bool, LayoutError> {
    let finish = || {
        if !disk.exists(KAFKA_METADATA_DIR)? {
            return Ok(false);
        }
        if disk.exists(&waiting())? {
            // After a crash both names can exist, if the rename was durable in the target directory
            // but not in the source.
            if disk.exists(CONTROLLER_DIR)? {
                disk.remove_dir_all(&waiting())?
            } else {
                disk.rename(&waiting(), CONTROLLER_DIR)?
            }
            disk.sync_dir("")?;
            disk.sync_dir(KAFKA_METADATA_DIR)?;
        }
        disk.rename(KAFKA_METADATA_DIR, KAFKA_METADATA_KEPT)?;
        disk.sync_dir("")?;
        Ok(true)
    };
    finish().map_err(|error| LayoutError::io(KAFKA_METADATA_DIR, error))
}
