//! The file `ottla.bootstrap`: the initial metadata records of a new cluster, such as its first
//! SCRAM users. Only the file of the quorum's first leader is used, and only when that leader
//! bootstraps the cluster.

use std::io::ErrorKind;

use ottla_storage::disk::{Disk, read_file, write_file_atomically};

use super::error::{ControllerError, damaged};
use crate::record::{MetadataRecord, decode_batch, encode_batch};

const FILE: &str = "ottla.bootstrap";
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Writes the file as one batch followed by its CRC-32C. `disk` is the metadata directory's disk.
pub fn write_bootstrap(disk: &dyn Disk, records: &[MetadataRecord]) -> Result<(), ControllerError> {
    let mut content = encode_batch(records);
    content.extend(crc32c::crc32c(&content).to_be_bytes());
    write_file_atomically(disk, FILE, &content).map_err(ControllerError::io(FILE))
}

/// Reads the bootstrap records. Returns none if the file does not exist.
pub fn read_bootstrap(disk: &dyn Disk) -> Result<Vec<MetadataRecord>, ControllerError> {
    let content = match read_file(disk, FILE, FILE_BYTES_MAX) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        content => content.map_err(ControllerError::io(FILE))?,
    };
    content
        .split_last_chunk()
        .filter(|(batch, checksum)| crc32c::crc32c(batch).to_be_bytes() == **checksum)
        .and_then(|(batch, _)| decode_batch(batch).ok())
        .ok_or_else(|| {
            damaged(
                FILE,
                "the records are corrupt; delete the file if the cluster has run before",
            )
        })
}
