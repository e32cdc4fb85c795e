//! The decisions about links that must be atomic with a change of configuration: which settings are
//! a copy's own, the truncations of a failback, and a new connection. See [`ottla_protocol::link`].

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_protocol::link::{self, BY_LINK, OWN_KEYS, STORED_PREFIX, TRUNCATE_PREFIX};
use ottla_protocol::mirror::MIRROR_OF;
use ottla_protocol::types::{Offset, TopicId};

use super::configs::Configs;
use crate::command::{AlterConfigsError, ConfigAlteration, ConfigChange};
use crate::image::MetadataImage;
use crate::record::{
    ConfigResource, LogTruncation, MetadataRecord, PartitionChangeRecord, PartitionEpoch,
};
use crate::version::Level;

fn is_copy(configs: &Configs) -> bool {
    let mark = configs.get(MIRROR_OF);
    mark.is_some_and(|mark| mark.starts_with("link:"))
}

pub(super) fn is_link(resource: &ConfigResource) -> bool {
    matches!(resource, ConfigResource::Group(name) if name.starts_with(STORED_PREFIX))
}

/// A change of a link's address removes the client properties that it does not name, so that a
/// stored password is never sent to an address that somebody else has chosen.
pub(super) fn forget_credentials(alteration: &ConfigAlteration, target: &mut Configs) {
    if let ConfigChange::Incremental(ops) = &alteration.change
        && is_link(&alteration.resource)
        && ops.iter().any(|(key, _)| &**key == link::FROM)
    {
        let named = BTreeSet::from_iter(ops.iter().map(|(key, _)| key));
        target.retain(|key, _| !key.starts_with(link::CLIENT_PREFIX) || named.contains(key));
    }
}

/// Adds the keys that a user sets on a copy to its own keys, and removes those that a user resets.
/// A link may not have seen the latest own keys, so its changes to them are dropped. The list
/// outlasts a promotion, so that a later link can tell these keys from the copied ones.
pub(super) fn note_own_keys(
    image: &MetadataImage,
    alteration: &ConfigAlteration,
    target: &mut Configs,
) {
    let current = image.configs.of(&alteration.resource);
    let Some(listed) = current.get(OWN_KEYS) else {
        return;
    };
    // A failback sets a new list, and a user may remove the list of an ordinary topic.
    if !is_copy(current) && (is_copy(target) || !target.contains_key(OWN_KEYS)) {
        return;
    }
    let (named, listed): (Vec<Arc<str>>, _) = match &alteration.change {
        ConfigChange::Incremental(ops) => {
            let named = Vec::from_iter(ops.iter().map(|(key, _)| Arc::clone(key)));
            if named.iter().any(|key| &**key == BY_LINK) {
                let is_kept = |key: &&Arc<str>| &***key == OWN_KEYS || link::is_kept(listed, key);
                for key in named.iter().filter(is_kept) {
                    match current.get(key) {
                        Some(value) => target.insert(Arc::clone(key), Arc::clone(value)),
                        None => target.remove(key),
                    };
                }
                return;
            }
            (named, target.get(OWN_KEYS).cloned().unwrap_or_default())
        }
        // Such a request repeats every key that it does not mean to change.
        ConfigChange::Replace(_) | ConfigChange::Swap { .. } => {
            let keys = current.keys().chain(target.keys());
            let changed = keys.filter(|key| current.get(*key) != target.get(*key));
            (changed.cloned().collect(), Arc::clone(listed))
        }
    };
    let mut own = BTreeSet::from_iter(link::own_keys(&listed));
    for key in named.iter().filter(|key| !key.starts_with("ottla.mirror.")) {
        match target.contains_key(key) {
            true => own.insert(&**key),
            false => own.remove(&**key),
        };
    }
    target.insert(OWN_KEYS.into(), Vec::from_iter(own).join(",").into());
}

/// Removes the requests for truncations from a link's keys, and returns their records. The command
/// reads the ends of the logs afterwards, so a request that does not apply is ignored.
pub(super) fn take_truncations(
    image: &MetadataImage,
    resource: &ConfigResource,
    target: &mut Configs,
) -> Result<Vec<MetadataRecord>, AlterConfigsError> {
    let mut records = Vec::new();
    if let ConfigResource::Group(name) = resource
        && let Some(link) = name.strip_prefix(STORED_PREFIX)
    {
        target.retain(|key, offset| {
            let partition = key.strip_prefix(TRUNCATE_PREFIX);
            let truncated = partition.and_then(|it| truncate(image, link, it, offset));
            records.extend(truncated.into_iter().flatten());
            partition.is_none()
        });
    }
    match records.iter().any(|it| hides_last_truncation(image, it)) {
        true => Err(AlterConfigsError::ReplicaMayMissTruncation),
        false => Ok(records),
    }
}

/// Whether the record replaces a truncation at a lower offset that a replica may not have applied.
/// That replica would keep the removed records between the two offsets. The members of the ISR have
/// applied it, because they have fetched the records that were committed after it.
fn hides_last_truncation(image: &MetadataImage, record: &MetadataRecord) -> bool {
    let MetadataRecord::Truncation {
        topic_id,
        partition,
        truncation,
    } = record
    else {
        return false;
    };
    image
        .topics
        .partition(*topic_id, *partition)
        .is_some_and(|p| {
            p.truncation()
                .is_some_and(|last| last.offset < truncation.offset)
                && p.replicas.iter().any(|replica| !p.isr.contains(replica))
        })
}

fn truncate(
    image: &MetadataImage,
    link: &str,
    partition: &str,
    offset: &str,
) -> Option<[MetadataRecord; 2]> {
    let (topic_id, partition) = partition.split_once('.')?;
    let topic_id = TopicId::parse(topic_id)?;
    let partition: i32 = partition.parse().ok()?;
    let offset = Offset(offset.parse().ok()?);
    let topic = ConfigResource::Topic(Arc::clone(&image.topics.by_id(topic_id)?.name));
    let p = image.topics.partition(topic_id, partition)?;
    // Nothing writes to a topic with this mark. A request that arrives late finds another one.
    let is_frozen = **image.configs.of(&topic).get(MIRROR_OF)? == *link::frozen_mark(link);
    if !is_frozen || offset < Offset::ZERO || Level::of(image) < Level::FAILBACKS {
        return None;
    }
    let tier = p.tier.as_deref();
    let pending = p.truncation().zip(tier);
    let pending = pending.filter(|(last, tier)| last.is_pending_in(tier));
    let offset = pending.map_or(offset, |(last, _)| offset.min(last.offset));
    let tier = tier.filter(|tier| tier.covered_to() > offset);
    let leader_epoch = p.leader_epoch.successor();
    Some([
        MetadataRecord::Truncation {
            topic_id,
            partition,
            truncation: LogTruncation {
                leader_epoch,
                offset,
                tier_version: tier.map(|tier| tier.index.version),
            },
        },
        MetadataRecord::PartitionChange(PartitionChangeRecord {
            topic_id,
            partition,
            isr: p.isr.clone(),
            elr: p.elr.clone(),
            leader: p.leader,
            leader_epoch,
            partition_epoch: PartitionEpoch(p.partition_epoch.0.saturating_add(1)),
        }),
    ])
}
