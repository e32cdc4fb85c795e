//! The cluster's metadata at one position of the metadata log. An image is immutable, shared by
//! `Arc` and cheap to clone (each part has its own `Arc`). Applying the same records yields equal
//! images on every node.
//!
//! This module defines the effect of every record (`apply`, infallible and deterministic) and the
//! conversion back to records (`snapshot`). Invariant: an image built from `snapshot()` and the
//! later records equals the image built from all records. A record that refers to something that
//! does not exist has no effect; `decide` never produces one. Decisions, time and quorum leadership
//! are deliberately handled elsewhere.

mod brokers;
mod configs;
mod features;
mod nodes;
mod removals;
mod security;
mod services;
mod topics;

use std::sync::Arc;

use ottla_protocol::types::{BrokerId, Offset, ProducerId, TopicId};
use ottla_security::acl::Acls;
use ottla_security::credential::Credentials;
use ottla_security::quota::Quotas;

use crate::record::{ConfigResource, MetadataRecord, PartitionRecord, RemovedReplica};
use crate::version::Level;

pub use brokers::{BrokerImage, BrokersImage};
pub use configs::ConfigsImage;
pub use features::FeaturesImage;
pub use nodes::NodesImage;
pub use removals::RemovalsImage;
pub use services::ServicesImage;
pub use topics::{PartitionImage, TopicImage, TopicsImage};

/// All cluster metadata as of position `applied` of the metadata log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetadataImage {
    /// Empty until the cluster's first record is applied.
    pub cluster_id: Arc<str>,
    /// Position of the last log entry in this image.
    pub applied: Offset,
    /// The Raft term of the entry at `applied`.
    pub term: u64,
    pub topics: Arc<TopicsImage>,
    pub brokers: Arc<BrokersImage>,
    pub nodes: Arc<NodesImage>,
    pub services: Arc<ServicesImage>,
    pub configs: Arc<ConfigsImage>,
    pub features: Arc<FeaturesImage>,
    pub acls: Arc<Acls>,
    pub credentials: Arc<Credentials>,
    pub quotas: Arc<Quotas>,
    pub removals: Arc<RemovalsImage>,
    /// All producer ids below this one have been allocated.
    pub next_producer_id: ProducerId,
}

impl MetadataImage {
    /// The image before the first record.
    pub fn empty() -> MetadataImage {
        MetadataImage {
            cluster_id: Arc::from(""),
            applied: Offset(0),
            term: 0,
            topics: Arc::default(),
            brokers: Arc::default(),
            nodes: Arc::default(),
            services: Arc::default(),
            configs: Arc::default(),
            features: Arc::default(),
            acls: Arc::default(),
            credentials: Arc::default(),
            quotas: Arc::default(),
            removals: Arc::default(),
            next_producer_id: ProducerId(0),
        }
    }

    /// Applies the record to this image. The affected parts are copied first if they are shared.
    pub fn apply(&mut self, record: &MetadataRecord) {
        match record {
            MetadataRecord::Cluster { cluster_id } => self.cluster_id = cluster_id.clone(),
            MetadataRecord::Feature { name, level, epoch } => {
                Arc::make_mut(&mut self.features).finalize(name, *level, *epoch);
                if Level::of(self) < Level::HISTORY {
                    self.removals = Arc::default();
                }
            }
            MetadataRecord::BrokerRegistration(r) => Arc::make_mut(&mut self.brokers).register(r),
            MetadataRecord::BrokerUnregistered { broker_id } => {
                Arc::make_mut(&mut self.brokers).unregister(*broker_id);
                Arc::make_mut(&mut self.services).remove(*broker_id);
            }
            MetadataRecord::BrokerFencing { broker_id, fenced } => {
                Arc::make_mut(&mut self.brokers).set_fenced(*broker_id, *fenced);
            }
            MetadataRecord::LeaderEpochsBumped { broker_id } => {
                Arc::make_mut(&mut self.topics).bump_leader_epochs(*broker_id);
            }
            MetadataRecord::Topic { topic_id, name } => {
                Arc::make_mut(&mut self.topics).create(*topic_id, name);
            }
            MetadataRecord::RemoveTopic { topic_id } => self.remove_topic(*topic_id),
            MetadataRecord::TopicDeletion { topic_id, deletion } => {
                let topics = Arc::make_mut(&mut self.topics);
                if let Some((from, to)) = topics.set_deletion(*topic_id, deletion.as_ref()) {
                    Arc::make_mut(&mut self.configs).rename_topic(from, to);
                }
            }
            MetadataRecord::Partition(r) => {
                self.note_removed_replicas(r);
                Arc::make_mut(&mut self.topics).set_partition(r);
            }
            MetadataRecord::PartitionChange(r) => {
                Arc::make_mut(&mut self.topics).change_partition(r);
            }
            MetadataRecord::UnsafeElection {
                topic_id,
                partition,
                election,
            } => {
                let topics = Arc::make_mut(&mut self.topics);
                topics.note_unsafe_election(*topic_id, *partition, *election);
            }
            MetadataRecord::Config {
                resource,
                name,
                value,
            } => {
                Arc::make_mut(&mut self.configs).set(resource, name, value.as_ref());
            }
            MetadataRecord::ProducerIds { next_producer_id } => {
                self.next_producer_id = *next_producer_id;
            }
            MetadataRecord::Security(record) => security::apply(self, record.clone()),
            MetadataRecord::Removals { topics, replicas } => {
                Arc::make_mut(&mut self.removals).add(topics, replicas);
            }
            MetadataRecord::Node { node_id, state } => {
                Arc::make_mut(&mut self.nodes).set(*node_id, state)
            }
            MetadataRecord::Services {
                broker_id,
                services,
            } => Arc::make_mut(&mut self.services).set(*broker_id, services),
            MetadataRecord::Tier {
                topic_id,
                partition,
                state,
            } => Arc::make_mut(&mut self.topics).set_tier(*topic_id, *partition, state),
            MetadataRecord::Truncation {
                topic_id,
                partition,
                truncation,
            } => Arc::make_mut(&mut self.topics).set_truncation(*topic_id, *partition, *truncation),
            MetadataRecord::DeletedRecords {
                topic_id,
                partition,
                deleted,
            } => {
                let topics = Arc::make_mut(&mut self.topics);
                topics.set_deleted_records(*topic_id, *partition, *deleted);
            }
            MetadataRecord::LimitedMove {
                topic_id,
                partition,
            } => {
                Arc::make_mut(&mut self.topics).limit_move(*topic_id, *partition);
            }
        }
    }

    /// Whether the broker gets no new replicas, because it is cordoned or being decommissioned. The
    /// dynamic configuration takes effect before the broker has reported it.
    pub fn is_cordoned(&self, id: BrokerId) -> bool {
        let configs = self.configs.of(&ConfigResource::Broker(id));
        let state = self.nodes.of(id);
        state.is_cordoned
            || state.is_leaving()
            || configs
                .get("cordoned.log.dirs")
                .is_some_and(|dirs| dirs.trim() == "*")
    }

    fn remove_topic(&mut self, topic_id: TopicId) {
        if let Some(name) = Arc::make_mut(&mut self.topics).remove(topic_id) {
            Arc::make_mut(&mut self.configs).remove_topic(&name);
            if Level::of(self) >= Level::HISTORY {
                Arc::make_mut(&mut self.removals).add(&[topic_id], &[]);
            }
        }
    }

    /// Records as removed the replicas that the partition currently has and `next` lacks.
    fn note_removed_replicas(&mut self, next: &PartitionRecord) {
        let Some(current) = self.topics.partition(next.topic_id, next.partition) else {
            return;
        };
        let removed = current
            .replicas
            .iter()
            .filter(|id| !next.replicas.contains(id));
        let removed = removed.map(|broker_id| RemovedReplica {
            topic_id: next.topic_id,
            partition: next.partition,
            broker_id: *broker_id,
            leader_epoch: next.leader_epoch,
        });
        let removed: Vec<_> = removed.collect();
        if !removed.is_empty() && Level::of(self) >= Level::HISTORY {
            Arc::make_mut(&mut self.removals).add(&[], &removed);
        }
    }

    /// Returns the records that rebuild this image from an empty one, ordered so that no record
    /// refers to something that does not exist yet. `applied` and `term` are not records: the
    /// caller stores them with the snapshot.
    pub fn snapshot(&self) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        if !self.cluster_id.is_empty() {
            records.push(MetadataRecord::Cluster {
                cluster_id: self.cluster_id.clone(),
            });
        }
        self.features.snapshot(&mut records);
        self.brokers.snapshot(&mut records);
        self.nodes.snapshot(&mut records);
        self.services.snapshot(&mut records);
        self.topics.snapshot(&mut records);
        self.removals.snapshot(&mut records);
        self.configs.snapshot(&mut records);
        security::snapshot(self, &mut records);
        if self.next_producer_id != ProducerId(0) {
            let next_producer_id = self.next_producer_id;
            records.push(MetadataRecord::ProducerIds { next_producer_id });
        }
        records
    }

    /// Builds the image from the records of a snapshot taken at `applied`.
    pub fn from_snapshot(records: &[MetadataRecord], applied: Offset, term: u64) -> MetadataImage {
        let mut image = MetadataImage::empty();
        for record in records {
            image.apply(record);
        }
        image.applied = applied;
        image.term = term;
        image
    }

    /// Panics if the image is inconsistent. Expensive, so it is called in tests and simulation.
    pub fn check_invariants(&self) {
        self.topics.check_invariants();
        for resource in self.configs.resources() {
            if let ConfigResource::Topic(name) = resource {
                assert!(
                    self.topics.by_name(name).is_some()
                        || self.topics.hidden().any(|(topic, _)| topic.name == *name),
                    "configuration for a topic that does not exist: {name}"
                );
            }
        }
        assert!(self.next_producer_id.0 >= 0);
    }
}
