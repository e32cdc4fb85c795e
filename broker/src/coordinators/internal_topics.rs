//! Builds the commands with which the broker creates topics by itself, such as the coordinators'.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_config::Config;
use ottla_controller::command::{CreateTopics, NewTopic, TopicDefaults};
use ottla_controller::{Command, MetadataImage};
use ottla_coordinator::{SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};

/// Returns the command that creates `topics`, with the broker's defaults for a partition count or
/// a replication factor of -1.
pub(crate) fn create(config: &Config, topics: Vec<NewTopic>) -> Command {
    Command::CreateTopics(CreateTopics {
        topics,
        defaults: defaults(config),
        validate_only: false,
    })
}

pub(crate) fn defaults(config: &Config) -> TopicDefaults {
    TopicDefaults {
        partitions: config.num_partitions,
        replication_factor: i16::try_from(config.default_replication_factor).unwrap_or(i16::MAX),
    }
}

/// Describes the topic of a coordinator.
pub(crate) fn coordinator_topic(config: &Config, image: &MetadataImage, name: &str) -> NewTopic {
    const COMPACTED: &[(&str, &str)] = &[("cleanup.policy", "compact")];
    // The share coordinator deletes its own old records.
    const UNLIMITED: &[(&str, &str)] = &[
        ("cleanup.policy", "delete"),
        ("retention.bytes", "-1"),
        ("retention.ms", "-1"),
    ];
    let (wanted, cleanup) = match name {
        SHARE_STATE_TOPIC => (&config.share.state_topic, UNLIMITED),
        TRANSACTIONS_TOPIC => (&config.transactions.topic, COMPACTED),
        _ => (&config.offsets_topic, COMPACTED),
    };
    // In a new cluster some brokers may not have registered yet. Counting the voters makes topic
    // creation wait for them.
    let voters = if config.replication.is_controller {
        config.replication.voters.len()
    } else {
        0
    };
    let brokers = image.brokers.iter().count().max(voters);
    let brokers = i16::try_from(brokers).unwrap_or(i16::MAX).max(1);
    let mut configs = BTreeMap::new();
    let mut set = |key: &str, value: &str| configs.insert(Arc::from(key), Arc::from(value));
    for (key, value) in cleanup {
        set(key, value);
    }
    set("compression.type", "producer");
    set("segment.bytes", &wanted.segment_bytes.to_string());
    if let Some(min) = wanted.min_insync_replicas {
        set("min.insync.replicas", &min.to_string());
    }
    NewTopic {
        name: Arc::from(name),
        partitions: wanted.partitions,
        replication_factor: wanted.replication_factor.min(brokers),
        assignments: Vec::new(),
        configs,
    }
}
