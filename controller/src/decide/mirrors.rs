//! Keeps the kind of a partition's leader epoch (mirror or ordinary) consistent with the topic's
//! `ottla.mirror.of`. Brokers look only at the epoch, so all replicas see the change at the same
//! batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::link::is_returned;
use ottla_protocol::mirror::MIRROR_OF;
use ottla_protocol::types::LeaderEpoch;

use crate::command::AlterConfigsError;
use crate::image::MetadataImage;
use crate::record::{ConfigResource, MetadataRecord, PartitionChangeRecord, PartitionEpoch};

/// Topics that cannot be mirrors, because their coordinators must be able to write to them.
const NEVER_MIRRORS: [&str; 3] = [
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
];

fn makes_mirror(name: &str, value: &str) -> bool {
    name == MIRROR_OF && !value.trim().is_empty() && !is_returned(value)
}

/// Returns the initial leader epoch for new partitions of a topic with this configuration.
pub(super) fn first_epoch<'a>(
    topic: &str,
    configs: impl IntoIterator<Item = (&'a Arc<str>, &'a Arc<str>)>,
) -> LeaderEpoch {
    let is_mirror = configs
        .into_iter()
        .any(|(name, value)| makes_mirror(name, value));
    if is_mirror && !NEVER_MIRRORS.contains(&topic) {
        LeaderEpoch::FIRST_OF_MIRROR
    } else {
        LeaderEpoch(0)
    }
}

/// Returns the leader epoch changes that a new topic configuration requires.
pub(super) fn epochs(
    image: &MetadataImage,
    resource: &ConfigResource,
    configs: &BTreeMap<Arc<str>, Arc<str>>,
) -> Result<Vec<MetadataRecord>, AlterConfigsError> {
    let mut records = Vec::new();
    let ConfigResource::Topic(name) = resource else {
        return Ok(records);
    };
    let Some(topic) = image.topics.by_name(name) else {
        return Ok(records);
    };
    let is_mirror = configs
        .iter()
        .any(|(name, value)| makes_mirror(name, value));
    if is_mirror && NEVER_MIRRORS.contains(&&**name) {
        return Err(AlterConfigsError::InternalMirror);
    }
    for (partition, p) in (0..).zip(&topic.partitions) {
        if p.leader_epoch.is_of_mirror() == is_mirror {
            continue;
        }
        // Never enter the last block of epochs: a mirror in that block could not become an ordinary
        // topic again.
        let epoch = p.leader_epoch.of_other_kind();
        let epoch = epoch.filter(|epoch| epoch.of_other_kind().is_some());
        records.push(MetadataRecord::PartitionChange(PartitionChangeRecord {
            topic_id: topic.id,
            partition,
            isr: p.isr.clone(),
            elr: p.elr.clone(),
            leader: p.leader,
            leader_epoch: epoch.ok_or(AlterConfigsError::MirroredTooOften)?,
            partition_epoch: PartitionEpoch(p.partition_epoch.0.saturating_add(1)),
        }));
    }
    Ok(records)
}

/// Whether a record from [`epochs`] makes a mirror's partition an ordinary one.
pub(super) fn is_release(record: &MetadataRecord) -> bool {
    matches!(record, MetadataRecord::PartitionChange(change) if !change.leader_epoch.is_of_mirror())
}
