//! Writes a log directory's checkpoint files, from which the next startup reads each log's recovery
//! point, log start offset, cleaner offset and high watermark.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_protocol::types::{Offset, TopicPartition};
use ottla_storage::checkpoint::{self, CheckpointError, PartitionOffsets};
use ottla_storage::layout::SUSPECT_MARKER;

use crate::log_dirs::{LogDir, Rename};
use crate::log_starts::{self, LogStarts};
use crate::partition::map::PartitionMap;
use crate::trust::Trust;

/// Writes one directory's checkpoint files. The entries of offline partitions are dropped, which
/// only costs a full validation of their logs.
pub(crate) fn write(
    partitions: &PartitionMap,
    log_starts: &LogStarts,
    dir: &Arc<LogDir>,
) -> Result<(), CheckpointError> {
    dir.checkpointing.lock().clear();
    write_changed(partitions, log_starts, dir)
}

/// Like [`write()`], but skips the files whose content would stay the same.
pub(crate) fn write_changed(
    partitions: &PartitionMap,
    log_starts: &LogStarts,
    dir: &Arc<LogDir>,
) -> Result<(), CheckpointError> {
    let mut digests = dir.checkpointing.lock();
    let mut starts = PartitionOffsets::new();
    let mut recovery_points = PartitionOffsets::new();
    let mut high_watermarks = PartitionOffsets::new();
    let mut compacted = PartitionOffsets::new();
    let mut ids = BTreeMap::new();
    for partition in partitions.all() {
        let Some(marks) = partition.checkpoint_marks_in(dir) else {
            continue;
        };
        let is_empty = marks.high_watermark == Offset::ZERO && marks.recovery_point == Offset::ZERO;
        if is_empty && marks.log_start_offset == Offset::ZERO {
            continue;
        }
        let name = partition.name();
        ids.insert(Arc::clone(&name.topic), partition.topic_id);
        log_starts::set_entry(&mut starts, name.clone(), marks.log_start_offset);
        if is_empty {
            continue;
        }
        if marks.compacted_to > Offset::ZERO {
            compacted.insert(name.clone(), marks.compacted_to);
        }
        recovery_points.insert(name.clone(), marks.recovery_point);
        high_watermarks.insert(name, marks.high_watermark);
    }
    let id_of = |name: &TopicPartition| ids.get(&name.topic).copied();
    // Retention and DeleteRecords write this file too.
    if *dir.log_starts.lock() != starts {
        digests.remove(checkpoint::LOG_START_OFFSETS);
    }
    for (file, offsets) in [
        (checkpoint::RECOVERY_POINTS, &recovery_points),
        (checkpoint::LOG_START_OFFSETS, &starts),
        (checkpoint::CLEANER_OFFSETS, &compacted),
        (checkpoint::HIGH_WATERMARKS, &high_watermarks),
    ] {
        let mut hasher = DefaultHasher::new();
        dir.broker_epoch.get().hash(&mut hasher);
        for (name, offset) in offsets {
            (&name.topic, name.partition, id_of(name), offset).hash(&mut hasher);
        }
        let digest = hasher.finish();
        if digests.remove(file) != Some(digest) {
            if file == checkpoint::LOG_START_OFFSETS {
                log_starts.write(dir)?;
            } else {
                dir.write_offsets_with_ids(file, offsets, &id_of)?;
            }
        }
        digests.insert(file, digest);
    }
    Ok(())
}

/// Copies the entries of logs that are about to be renamed to their new names. This also removes
/// the entries of earlier logs with those names.
pub(crate) fn copy_entries(dir: &LogDir, renames: &[Rename]) -> Result<(), CheckpointError> {
    let mut digests = dir.checkpointing.lock();
    digests.clear();
    log_starts::pin(dir, renames)?;
    for file in [
        checkpoint::RECOVERY_POINTS,
        checkpoint::CLEANER_OFFSETS,
        checkpoint::HIGH_WATERMARKS,
    ] {
        let Some(before) = checkpoint::read_offsets(&*dir.disk, file)? else {
            continue;
        };
        let mut offsets = before.clone();
        for (from, to) in renames {
            offsets.remove(to);
            offsets.extend(before.get(from).map(|offset| (to.clone(), *offset)));
        }
        if offsets != before {
            dir.write_offsets(file, &offsets)?;
        }
    }
    Ok(())
}

/// Removes the entries of logs that give up their names. It is needed only below the feature level
/// that ties entries to topic ids: there a crash would apply them to the next logs of those names.
pub(crate) fn forget<'a>(dir: &LogDir, names: impl IntoIterator<Item = &'a TopicPartition>) {
    if dir.broker_epoch.get().is_some() {
        return;
    }
    let names = BTreeSet::from_iter(names);
    if names.is_empty() {
        return;
    }
    let mut digests = dir.checkpointing.lock();
    digests.clear();
    for file in [
        checkpoint::RECOVERY_POINTS,
        checkpoint::CLEANER_OFFSETS,
        checkpoint::HIGH_WATERMARKS,
    ] {
        if let Err(error) = remove_entries(dir, file, &names) {
            tracing::warn!(
                log_dir = %dir.path, %error,
                "could not remove the checkpoint entries of deleted logs"
            );
        }
    }
}

fn remove_entries(
    dir: &LogDir,
    file: &str,
    names: &BTreeSet<&TopicPartition>,
) -> Result<(), CheckpointError> {
    let mut offsets = checkpoint::read_offsets(&*dir.disk, file)?.unwrap_or_default();
    let count = offsets.len();
    offsets.retain(|name, _| !names.contains(name));
    if offsets.len() < count {
        dir.write_offsets(file, &offsets)?;
    }
    Ok(())
}

/// Lowers a log's entries to `end`, where a failback truncates it. After a crash, the former ones
/// would hide the records that get those offsets, and make the shorter log look like a loss. The
/// files stay locked during `truncate`, so that no other writer puts those entries back.
pub(crate) fn lower(dir: &LogDir, name: &TopicPartition, end: Offset, truncate: impl FnOnce()) {
    let mut digests = dir.checkpointing.lock();
    digests.clear();
    let mut starts = dir.log_starts.lock();
    if let Err(error) = lower_entries(dir, name, end, &mut starts) {
        tracing::error!(%name, %error, "could not write the checkpoint files for a failback");
    }
    truncate();
}

fn lower_entries(
    dir: &LogDir,
    name: &TopicPartition,
    end: Offset,
    starts: &mut PartitionOffsets,
) -> Result<(), CheckpointError> {
    if starts.get(name).is_some_and(|start| *start > end) {
        let mut now = starts.clone();
        log_starts::set_entry(&mut now, name.clone(), end);
        dir.write_offsets(checkpoint::LOG_START_OFFSETS, &now)?;
        *starts = now;
    }
    for file in [
        checkpoint::RECOVERY_POINTS,
        checkpoint::CLEANER_OFFSETS,
        checkpoint::HIGH_WATERMARKS,
    ] {
        let mut offsets = checkpoint::read_offsets(&*dir.disk, file)?.unwrap_or_default();
        if offsets.get(name).is_some_and(|offset| *offset > end) {
            offsets.insert(name.clone(), end);
            dir.write_offsets(file, &offsets)?;
        }
    }
    Ok(())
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
