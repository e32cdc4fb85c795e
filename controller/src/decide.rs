//! The controller's decision logic: a pure function from a metadata image and a command to records
//! and a reply.
//!
//! There is one file per concern. A decision is made against the image of all records proposed so
//! far, and every node applies the records in log order, so records may carry absolute values. A
//! rejected change produces no record, except that a rejected ISR expansion may bump the partition
//! epoch. A request with many items is decided item by item, as in Kafka. This module deliberately
//! does not know the configuration keys: the broker validates values before it submits a command.

mod attach;
mod brokers;
mod configs;
mod deleted_records;
mod deletions;
mod disks;
mod features;
mod fitness;
mod leader_election;
mod links;
mod longest_log;
mod mirrors;
mod nodes;
mod partitions;
mod placement;
mod producer_ids;
mod reassignment;
mod replicas;
mod security;
mod tiers;
mod topics;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;

use rand::Rng;

use crate::command::{Command, CommandReply};
use crate::image::MetadataImage;
use crate::record::MetadataRecord;

pub use disks::{DiskProblem, DiskProblems};
pub use features::{
    ELR_VERSION, FEATURES, METADATA_VERSION, bootstrap, bootstrap_at, supported_features,
};
pub use fitness::{BrokerReports, Fitness, Unfitness, Work};
pub use longest_log::ReportedEnds;
pub use placement::FactorChange;
pub(crate) use producer_ids::random_step;
pub use producer_ids::{PRODUCER_ID_BLOCK_COUNT, PRODUCER_ID_STEP_MIN};

/// Limits that keep one request from exhausting the memory of every node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    pub partitions_max: usize,
    pub partitions_per_request_max: usize,
    pub config_value_bytes_max: usize,
    pub config_keys_max: usize,
    pub registration_items_max: usize,
    /// This node's defaults for topics that do not override these settings.
    pub min_insync_replicas: usize,
    pub unclean_elections: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            partitions_max: 1_000_000,
            partitions_per_request_max: 10_000,
            config_value_bytes_max: 32_767,
            config_keys_max: 1_000,
            registration_items_max: 256,
            min_insync_replicas: 1,
            unclean_elections: false,
        }
    }
}

/// The records to append to the metadata log, and the reply to send once they are committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decision {
    pub records: Vec<MetadataRecord>,
    pub reply: CommandReply,
}

impl Decision {
    /// A decision that changes no metadata.
    pub(crate) fn unchanged(reply: CommandReply) -> Decision {
        let records = Vec::new();
        Decision { records, reply }
    }
}

/// Decides `command` against `image`. `rng` generates topic ids, the starting point of replica
/// placement and the steps of the producer ids.
pub fn decide(
    image: &MetadataImage,
    limits: &Limits,
    reports: &BrokerReports,
    command: &Command,
    now_ms: i64,
    rng: &mut impl Rng,
) -> Decision {
    let fitness = Fitness { image, reports };
    match command {
        Command::RegisterBroker(request) => brokers::register(fitness, limits, request),
        Command::UnregisterBroker { broker_id } => brokers::unregister(fitness, limits, *broker_id),
        Command::FenceBroker {
            broker_id,
            broker_epoch,
        } => brokers::set_fenced(fitness, limits, *broker_id, *broker_epoch, true),
        Command::UnfenceBroker {
            broker_id,
            broker_epoch,
        } => brokers::set_fenced(fitness, limits, *broker_id, *broker_epoch, false),
        Command::ReportServices {
            broker_id,
            broker_epoch,
            services,
        } => brokers::report_services(image, *broker_id, *broker_epoch, services),
        Command::AlterPartitions(request) => replicas::alter(fitness, limits, request),
        Command::ElectPreferred { partitions } => {
            replicas::elect_preferred(fitness, limits, partitions)
        }
        Command::ElectUnclean { partitions, ends } => {
            longest_log::elect_unclean(image, limits, partitions, ends)
        }
        Command::HandOver => disks::hand_over(fitness, limits),
        Command::DoubtLogs {
            broker_id,
            partitions,
            is_intact,
        } => longest_log::handle_loss_report(image, limits, *broker_id, *is_intact, partitions),
        Command::ElectLongest { partitions } => longest_log::elect(image, limits, partitions),
        Command::Reassign {
            partitions,
            may_change_factor,
            is_limited,
        } => reassignment::reassign(fitness, limits, partitions, *may_change_factor, *is_limited),
        Command::ChangeNode { node_id, change } => {
            nodes::change(fitness, limits, *node_id, *change)
        }
        Command::CreateTopics(request) => topics::create(fitness, limits, request, now_ms, rng),
        Command::AttachTopic(request) => attach::attach(fitness, limits, request, rng),
        Command::DeleteTopics { topics } => topics::delete(image, topics),
        Command::HideTopics {
            topics,
            retention_ms,
        } => deletions::hide(image, topics, *retention_ms, now_ms),
        Command::UndeleteTopic {
            name,
            topic_id,
            validate_only,
        } => {
            let decision = deletions::undelete(image, name, *topic_id);
            if *validate_only {
                Decision::unchanged(decision.reply)
            } else {
                decision
            }
        }
        Command::PurgeTopic { topic_id, only_due } => {
            deletions::purge(image, *topic_id, *only_due, now_ms)
        }
        Command::CreatePartitions {
            topics,
            validate_only,
        } => partitions::create(fitness, limits, topics, *validate_only, rng),
        Command::AlterConfigs {
            resources,
            validate_only,
        } => configs::alter(image, limits, resources, *validate_only, rng),
        Command::AllocateProducerIds {
            broker_id,
            broker_epoch,
        } => producer_ids::allocate(image, *broker_id, *broker_epoch, rng),
        Command::UpdateFeatures {
            updates,
            validate_only,
        } => features::update(image, updates, *validate_only),
        Command::AlterTier(change) => tiers::alter(image, change),
        Command::DeleteRecords { partitions } => deleted_records::record(image, partitions),
        Command::AlterSecurity { changes } => security::alter(image, changes, now_ms),
    }
}

/// Yields the first item of a request for each key, in request order, and whether the key appears
/// more than once. A duplicated key therefore gets a single result.
fn first_of_each<'a, T, K: Ord + 'a>(
    items: &'a [T],
    key: impl Fn(&T) -> &K,
) -> impl Iterator<Item = (&'a T, bool)> {
    let mut counts = BTreeMap::<&K, usize>::new();
    for item in items {
        *counts.entry(key(item)).or_default() += 1;
    }
    items
        .iter()
        .filter_map(move |item| Some((item, counts.remove(key(item))? > 1)))
}
