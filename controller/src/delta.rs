//! The difference between two images, which lets a broker touch only the partitions, configurations
//! and brokers that changed. A delta is built while records are replayed, or by comparing two
//! images when a snapshot has replaced the records in between.
//!
//! A delta lists everything that differs between its two images, and may also list items that were
//! changed and then changed back. It holds keys only: the new values are in the new image and the
//! old values in the old one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_protocol::topic_name::hidden_name;
use ottla_protocol::types::{BrokerId, TopicId};

use crate::image::{MetadataImage, PartitionImage, TopicImage};
use crate::record::{ConfigResource, MetadataRecord};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MetadataDelta {
    pub topics_created: BTreeSet<TopicId>,
    /// Topics that are in the old image but not in the new one, each with a name that it had.
    pub topics_deleted: BTreeMap<TopicId, Arc<str>>,
    /// New or changed partitions. Includes those of created topics, but not those of deleted
    /// topics.
    pub partitions_changed: BTreeMap<TopicId, BTreeSet<i32>>,
    /// Partitions whose remote tier has changed. Such a change alone is not listed in
    /// `partitions_changed`.
    pub tiers_changed: BTreeSet<(TopicId, i32)>,
    /// Partitions from which records were deleted. That alone is not listed in
    /// `partitions_changed` either.
    pub records_deleted: BTreeSet<(TopicId, i32)>,
    pub configs_changed: BTreeSet<ConfigResource>,
    /// Brokers registered, changed or unregistered.
    pub brokers_changed: BTreeSet<BrokerId>,
    pub features_changed: bool,
    pub producer_ids_changed: bool,
    pub cluster_changed: bool,
    /// Whether ACLs, credentials or quotas changed.
    pub security_changed: bool,
}

impl MetadataDelta {
    pub fn is_empty(&self) -> bool {
        *self == MetadataDelta::default()
    }

    /// Merges a later delta into this one.
    pub fn merge(&mut self, later: MetadataDelta) {
        self.topics_created.extend(later.topics_created);
        for (id, name) in later.topics_deleted {
            self.note_deleted(id, name);
        }
        for (id, partitions) in later.partitions_changed {
            self.partitions_changed
                .entry(id)
                .or_default()
                .extend(partitions);
        }
        self.tiers_changed.extend(later.tiers_changed);
        self.records_deleted.extend(later.records_deleted);
        self.configs_changed.extend(later.configs_changed);
        self.brokers_changed.extend(later.brokers_changed);
        self.features_changed |= later.features_changed;
        self.producer_ids_changed |= later.producer_ids_changed;
        self.cluster_changed |= later.cluster_changed;
        self.security_changed |= later.security_changed;
    }

    /// Applies the record to `image` and adds its changes to this delta.
    pub fn replay(&mut self, image: &mut MetadataImage, record: &MetadataRecord) {
        self.note(image, record);
        image.apply(record);
    }

    fn note(&mut self, before: &MetadataImage, record: &MetadataRecord) {
        match record {
            MetadataRecord::Cluster { .. } => self.cluster_changed = true,
            MetadataRecord::Feature { .. } => self.features_changed = true,
            MetadataRecord::BrokerRegistration(r) => {
                self.brokers_changed.insert(r.broker_id);
            }
            MetadataRecord::BrokerUnregistered { broker_id }
            | MetadataRecord::BrokerFencing { broker_id, .. } => {
                self.brokers_changed.insert(*broker_id);
            }
            MetadataRecord::LeaderEpochsBumped { broker_id } => {
                for topic in before.topics.all() {
                    self.note_led_by(topic, *broker_id);
                }
            }
            MetadataRecord::Topic { topic_id, .. } => {
                self.topics_created.insert(*topic_id);
            }
            MetadataRecord::RemoveTopic { topic_id } => self.note_removed(before, *topic_id),
            MetadataRecord::TopicDeletion { topic_id, deletion } => {
                let Some(topic) = before.topics.by_id(*topic_id) else {
                    return;
                };
                for (partition, _) in (0..).zip(&topic.partitions) {
                    self.note_partition(topic.id, partition);
                }
                let deletion = deletion
                    .as_ref()
                    .or_else(|| before.topics.deletion(topic.id));
                let names = deletion.map(|it| [it.name.clone(), hidden_name(topic.id).into()]);
                self.configs_changed
                    .extend(names.into_iter().flatten().map(ConfigResource::Topic));
            }
            MetadataRecord::Partition(r) => self.note_partition(r.topic_id, r.partition),
            MetadataRecord::PartitionChange(r) => self.note_partition(r.topic_id, r.partition),
            MetadataRecord::UnsafeElection {
                topic_id,
                partition,
                ..
            }
            | MetadataRecord::LimitedMove {
                topic_id,
                partition,
            } => self.note_partition(*topic_id, *partition),
            MetadataRecord::Tier {
                topic_id,
                partition,
                ..
            } => {
                self.tiers_changed.insert((*topic_id, *partition));
            }
            MetadataRecord::Truncation {
                topic_id,
                partition,
                ..
            }
            | MetadataRecord::DeletedRecords {
                topic_id,
                partition,
                ..
            } => {
                self.records_deleted.insert((*topic_id, *partition));
            }
            MetadataRecord::Config { resource, .. } => {
                self.configs_changed.insert(resource.clone());
            }
            MetadataRecord::ProducerIds { .. } => self.producer_ids_changed = true,
            MetadataRecord::Security(_) => self.security_changed = true,
            MetadataRecord::Removals { .. }
            | MetadataRecord::Node { .. }
            | MetadataRecord::Services { .. } => {}
        }
    }

    fn note_partition(&mut self, topic_id: TopicId, partition: i32) {
        self.partitions_changed
            .entry(topic_id)
            .or_default()
            .insert(partition);
    }

    fn note_led_by(&mut self, topic: &TopicImage, broker: BrokerId) {
        for (partition, p) in (0i32..).zip(&topic.partitions) {
            if p.leader == broker {
                self.note_partition(topic.id, partition);
            }
        }
    }

    fn note_deleted(&mut self, topic_id: TopicId, name: Arc<str>) {
        self.partitions_changed.remove(&topic_id);
        // A topic that was created and deleted within one delta is omitted.
        if !self.topics_created.remove(&topic_id) {
            self.topics_deleted.insert(topic_id, name);
        }
    }

    fn note_removed(&mut self, before: &MetadataImage, topic_id: TopicId) {
        let Some(topic) = before.topics.by_id(topic_id) else {
            return;
        };
        self.note_deleted(topic_id, topic.name.clone());
        let resource = ConfigResource::Topic(topic.name.clone());
        if !before.configs.of(&resource).is_empty() {
            self.configs_changed.insert(resource);
        }
    }

    /// Computes the exact difference between two images, regardless of the records in between.
    pub fn between(before: &MetadataImage, after: &MetadataImage) -> MetadataDelta {
        let mut delta = MetadataDelta {
            features_changed: before.features != after.features,
            producer_ids_changed: before.next_producer_id != after.next_producer_id,
            cluster_changed: before.cluster_id != after.cluster_id,
            security_changed: before.acls != after.acls
                || before.credentials != after.credentials
                || before.quotas != after.quotas,
            ..MetadataDelta::default()
        };
        for topic in after.topics.all() {
            delta.compare_topic(before.topics.by_id(topic.id), topic);
        }
        for topic in before.topics.all() {
            if after.topics.by_id(topic.id).is_none() {
                delta.topics_deleted.insert(topic.id, topic.name.clone());
            }
        }
        for broker in before.brokers.iter().chain(after.brokers.iter()) {
            if before.brokers.get(broker.id) != after.brokers.get(broker.id) {
                delta.brokers_changed.insert(broker.id);
            }
        }
        for resource in before.configs.resources().chain(after.configs.resources()) {
            if before.configs.of(resource) != after.configs.of(resource) {
                delta.configs_changed.insert(resource.clone());
            }
        }
        delta
    }

    fn compare_topic(&mut self, before: Option<&Arc<TopicImage>>, after: &Arc<TopicImage>) {
        let old_partitions = match before {
            Some(before) if Arc::ptr_eq(before, after) => return,
            Some(before) => before.partitions.as_slice(),
            None => {
                self.topics_created.insert(after.id);
                &[]
            }
        };
        // Partitions are never removed, but `before` may be the newer image.
        let count = after.partitions.len().max(old_partitions.len());
        for (index, partition) in (0..count).zip(0i32..) {
            let old = old_partitions.get(index);
            let new = after.partitions.get(index);
            if old == new {
                continue;
            }
            let tier = |one: Option<&PartitionImage>| one.and_then(|one| one.tier.clone());
            if tier(old) != tier(new) {
                self.tiers_changed.insert((after.id, partition));
            }
            let removed = |one: Option<&PartitionImage>| {
                one.map_or((None, None), |one| (one.deleted_records, one.truncation()))
            };
            if removed(old) != removed(new) {
                self.records_deleted.insert((after.id, partition));
            }
            let record = |one: &PartitionImage| one.clone().into_record(after.id, partition);
            if old.map(record) != new.map(record) {
                self.note_partition(after.id, partition);
            }
        }
    }

    /// Whether this delta lists everything that `other` lists.
    pub fn covers(&self, other: &MetadataDelta) -> bool {
        let empty = BTreeSet::new();
        other.topics_created.is_subset(&self.topics_created)
            && other
                .topics_deleted
                .keys()
                .all(|id| self.topics_deleted.contains_key(id))
            && other.partitions_changed.iter().all(|(id, partitions)| {
                partitions.is_subset(self.partitions_changed.get(id).unwrap_or(&empty))
            })
            && other.tiers_changed.is_subset(&self.tiers_changed)
            && other.records_deleted.is_subset(&self.records_deleted)
            && other.configs_changed.is_subset(&self.configs_changed)
            && other.brokers_changed.is_subset(&self.brokers_changed)
            && self.features_changed >= other.features_changed
            && self.producer_ids_changed >= other.producer_ids_changed
            && self.cluster_changed >= other.cluster_changed
            && self.security_changed >= other.security_changed
    }
}
