//! Rebuilds a coordinator: from its image and the log's tail after it, or from the whole log when
//! there is no image that can be trusted. Both give the same coordinator.
//!
//! An image holds the last value of each key in the order of the keys' bytes, so replaying must
//! not depend on the order of records with different keys; a compacted log demands the same.
//!
//! Records that are not understood are passed over with a warning: one of them must not keep all
//! groups of the partition away. They stay in the log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_coordinator::GroupCoordinator;
use ottla_coordinator::records::{Decoded, GroupRecord};
use ottla_protocol::types::Offset;
use ottla_replica::partition::Partition;

use super::images::Images;
use super::replay::{Entry, to_log_end};

/// The coordinator and the end of what it was built from; `None` when the log cannot be read: its
/// groups then have no coordinator here.
pub(super) fn load(
    images: &Images,
    partition: &Arc<Partition>,
    times: (Instant, i64),
    loaded: &mut Loaded,
) -> Option<(GroupCoordinator, Offset)> {
    let mut machine = GroupCoordinator::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        replay(partition, &mut machine, Entry::record(key, Some(value)));
    };
    let applied_to = images.read(partition, times, &mut visit);
    if applied_to.is_none() {
        machine = GroupCoordinator::new();
    }
    let mut visit = |entry: Entry<'_>| replay(partition, &mut machine, entry);
    match to_log_end(partition, applied_to, &mut visit) {
        Ok((from, end)) => {
            loaded.partitions += 1;
            loaded.from_images += u32::from(applied_to.is_some());
            loaded.replayed += u64::try_from(end - from).unwrap_or(0);
            loaded.groups += machine.group_count();
            images.changed();
            Some((machine, end))
        }
        Err(error) => {
            tracing::error!(?partition, %error, "the groups of a partition cannot be loaded");
            None
        }
    }
}

/// What a start found, over all partitions.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    partitions: u32,
    from_images: u32,
    replayed: u64,
    groups: usize,
}

impl Loaded {
    /// One line for people, unless there was nothing.
    pub(super) fn tell(&self, took: Duration) {
        if self.groups > 0 || self.replayed > 0 {
            tracing::info!(
                partitions = self.partitions,
                from_images = self.from_images,
                replayed_records = self.replayed,
                groups = self.groups,
                took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
                "loaded the groups"
            );
        }
    }
}

fn replay(partition: &Arc<Partition>, machine: &mut GroupCoordinator, entry: Entry<'_>) {
    let (key, value, within) = match entry {
        Entry::Record { key, value, within } => (key, value, within),
        Entry::End {
            producer,
            committed,
        } => return machine.replay_end(producer, committed),
    };
    match GroupRecord::decode(key, value) {
        Ok(Decoded::Record(record)) => match within {
            Some(producer) => machine.replay_in(producer, &record),
            None => machine.replay(&record),
        },
        Ok(Decoded::Unknown { key_version }) => {
            tracing::debug!(
                ?partition,
                key_version,
                "passed over a record of another kind"
            );
        }
        Err(error) => {
            tracing::warn!(?partition, %error, "a record of the offsets topic was passed over");
        }
    }
}
