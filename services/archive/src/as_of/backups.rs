//! Follows one topic through the manifests, to find which backup covers a cut and what the log
//! start offsets were at that time.

use ottla_client::error::Outcome;
use ottla_protocol::types::Offset;
use ottla_storage::log::WindowBound;

use crate::catalog::Catalog;
use crate::format::{PartitionOffsets, Topic};

pub(super) struct Backups<'a> {
    pub(super) catalog: &'a Catalog,
    /// The topic as recorded by its last backup.
    pub(super) last: &'a Topic,
}

impl Backups<'_> {
    fn read(&self, time_ms: i64) -> Outcome<Option<Topic>> {
        let mut topics = self.catalog.manifest(time_ms)?.topics.into_iter();
        Ok(topics.find(|topic| topic.id == self.last.id))
    }

    /// Returns the topic as recorded by its first backup at or after `time_ms`, and that
    /// manifest's other topics whose backups also reach `time_ms`. If there is no such backup,
    /// returns the topic's last backup and no other topics.
    pub(super) fn reaching(&self, time_ms: i64) -> Outcome<(Topic, Vec<Topic>)> {
        for at in self
            .catalog
            .times(time_ms.max(self.last.since_ms)..=self.last.until_ms)?
        {
            let mut topics = self.catalog.manifest(at?)?.topics;
            topics.retain(|topic| topic.until_ms >= time_ms);
            if let Some(own) = topics.iter().position(|topic| topic.id == self.last.id) {
                return Ok((topics.swap_remove(own), topics));
            }
        }
        Ok((self.last.clone(), Vec::new()))
    }

    /// Returns each partition's last deletion at or before `time_ms`, according to `topic` and
    /// earlier backups.
    pub(super) fn deletions(&self, topic: &Topic, time_ms: i64) -> Outcome<Vec<WindowBound>> {
        let is_later = |bound: &WindowBound| bound.time_ms > Some(time_ms);
        let partitions = 0..topic.partitions.len() as i32;
        let mut bounds = Vec::from_iter(partitions.map(|partition| deletion(topic, partition)));
        let mut until_ms = topic.until_ms;
        while bounds.iter().any(is_later) {
            let before = self
                .catalog
                .times(self.last.since_ms..=until_ms - 1)?
                .next_back();
            let before = before
                .map(|at| self.read(at?))
                .transpose()?
                .flatten()
                .unwrap_or_default();
            for (partition, bound) in (0..).zip(&mut bounds).filter(|(_, bound)| is_later(bound)) {
                *bound = deletion(&before, partition);
            }
            until_ms = before.until_ms;
        }
        Ok(bounds)
    }

    /// Returns the last backup for which `is_before` holds, and the first for which it does not.
    pub(super) fn split(&self, is_before: impl Fn(&Topic) -> bool) -> Outcome<[Option<Topic>; 2]> {
        if is_before(self.last) {
            return Ok([Some(self.last.clone()), None]);
        }
        let times = self
            .catalog
            .times(self.last.since_ms..=self.last.until_ms - 1)?;
        let times: Vec<i64> = times.collect::<Outcome<_>>()?;
        let mut sides = [None, Some(self.last.clone())];
        try_partition_point(times.len(), |at| -> Outcome<bool> {
            let topic = self.read(times[at])?;
            let is_before = topic.as_ref().is_none_or(&is_before);
            sides[usize::from(!is_before)] = topic;
            Ok(is_before)
        })?;
        Ok(sides)
    }
}

/// Returns the partition's last deletion. If no recorded deletion explains the log start offset,
/// the deletion is dated to the backup that observed it.
pub(super) fn deletion(topic: &Topic, partition: i32) -> WindowBound {
    match topic.offsets(partition) {
        PartitionOffsets {
            start, deletion, ..
        } if deletion.below.0 >= start => deletion,
        PartitionOffsets { start, .. } => WindowBound {
            below: Offset(start),
            cut: Offset(start),
            time_ms: Some(topic.until_ms),
        },
    }
}

/// Like [`slice::partition_point`], with a fallible predicate.
pub(super) fn try_partition_point<E>(
    count: usize,
    mut is_before: impl FnMut(usize) -> Result<bool, E>,
) -> Result<usize, E> {
    let mut open = 0..count;
    while !open.is_empty() {
        let middle = open.start.midpoint(open.end);
        if is_before(middle)? {
            open.start = middle + 1
        } else {
            open.end = middle
        }
    }
    Ok(open.start)
}
