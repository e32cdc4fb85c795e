//! Writes the files in which a log directory tells the next start about its logs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_protocol::types::{Offset, TopicPartition};
use ottla_storage::checkpoint::{self, CheckpointError, PartitionOffsets};
use ottla_storage::layout::SUSPECT_MARKER;

use crate::log_dirs::LogDir;
use crate::log_starts::LogStarts;
use crate::partition::map::PartitionMap;
use crate::trust::Trust;

/// Writes the checkpoint files of a directory. Only one thread at a time may do that.
pub(crate) fn write(
    partitions: &PartitionMap,
    log_starts: &LogStarts,
    dir: &Arc<LogDir>,
) -> Result<(), CheckpointError> {
    let written = write_files(partitions, log_starts, dir);
    if let Err(CheckpointError::Io { file, source }) = &written {
        dir.report(file, source);
    }
    written
}

/// Writes one directory's checkpoint files. The entries of offline partitions are dropped, which
/// only costs a full validation of their logs.
fn write_files(
    partitions: &PartitionMap,
    log_starts: &LogStarts,
    dir: &Arc<LogDir>,
) -> Result<(), CheckpointError> {
    let mut recovery_points = PartitionOffsets::new();
    let mut high_watermarks = PartitionOffsets::new();
    let mut compacted = PartitionOffsets::new();
    for partition in partitions.all() {
        let Some(marks) = partition.checkpoint_marks_in(dir) else {
            continue;
        };
        if marks.high_watermark == Offset::ZERO && marks.recovery_point == Offset::ZERO {
            continue;
        }
        let name = TopicPartition::new(Arc::clone(&partition.topic), partition.index);
        if marks.compacted_to > Offset::ZERO {
            compacted.insert(name.clone(), marks.compacted_to);
        }
        recovery_points.insert(name.clone(), marks.recovery_point);
        high_watermarks.insert(name, marks.high_watermark);
    }
    let disk = &*dir.disk;
    checkpoint::write_offsets(disk, checkpoint::RECOVERY_POINTS, &recovery_points)?;
    log_starts.write(dir)?;
    checkpoint::write_offsets(disk, checkpoint::CLEANER_OFFSETS, &compacted)?;
    checkpoint::write_offsets(disk, checkpoint::HIGH_WATERMARKS, &high_watermarks)
}

/// Removes [`SUSPECT_MARKER`] when no log is suspect any more. Blocks on the disk.
pub(crate) fn clear_suspect(partitions: &PartitionMap, dir: &Arc<LogDir>) {
    if !dir.is_marked_suspect.load(Ordering::Acquire) {
        return;
    }
    let partitions = partitions.all();
    let mut here = partitions.iter().filter(|partition| partition.is_in(dir));
    if here.all(|partition| partition.trust() != Trust::Suspect) {
        let is_gone = match dir.disk.remove(SUSPECT_MARKER) {
            Ok(()) => true,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        dir.is_marked_suspect.store(!is_gone, Ordering::Release);
    }
}
