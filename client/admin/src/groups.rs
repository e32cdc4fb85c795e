//! Deletes groups and their offsets.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::offsets::{At, by_topic};
use ottla_client::cluster::{Cluster, group_id};
use ottla_client::error::Outcome;
use ottla_client::group::offsets::OffsetKind;
use ottla_client::group::refused;
use ottla_protocol::messages as api;

pub fn delete_one(cluster: &mut Cluster, group: &str) -> Outcome {
    let error = |response: &api::DeleteGroupsResponse| {
        response
            .results
            .first()
            .map_or(0, |result| result.error_code)
    };
    let request =
        |_version| api::DeleteGroupsRequest::default().with_groups_names(vec![group_id(group)]);
    let response = cluster.on_coordinator(group, i16::MAX, request, error)?;
    match error(&response) {
        0 => Ok(()),
        code => Err(refused(cluster, group, "deletion", code)),
    }
}

/// Deletes offsets and returns the error code of each partition. A share group loses the offsets of
/// all partitions of the named topics.
pub fn ask_to_delete(
    cluster: &mut Cluster,
    group: &str,
    kind: OffsetKind,
    partitions: &BTreeSet<At>,
) -> Outcome<BTreeMap<At, i16>> {
    if kind == OffsetKind::Committed {
        return delete_committed(cluster, group, partitions);
    }
    let topics = partitions.iter().map(|(topic, _)| topic.clone()).collect();
    let codes = cluster.delete_share_offsets(group, &topics)?;
    let with_code = |at: &At| Some((at.clone(), *codes.get(&at.0)?));
    Ok(partitions.iter().filter_map(with_code).collect())
}

fn delete_committed(
    cluster: &mut Cluster,
    group: &str,
    partitions: &BTreeSet<At>,
) -> Outcome<BTreeMap<At, i16>> {
    let topics = by_topic(partitions.iter().map(|at| (at, ())), |index, ()| {
        api::offset_delete_request::OffsetDeleteRequestPartition::default()
            .with_partition_index(index)
    });
    let topics = topics.map(|(name, partitions)| {
        api::offset_delete_request::OffsetDeleteRequestTopic::default()
            .with_name(name)
            .with_partitions(partitions)
    });
    let request = api::OffsetDeleteRequest::default()
        .with_group_id(group_id(group))
        .with_topics(topics.collect());
    let error = |response: &api::OffsetDeleteResponse| response.error_code;
    let response = cluster.on_coordinator(group, i16::MAX, |_version| request.clone(), error)?;
    if response.error_code != 0 {
        return Err(refused(
            cluster,
            group,
            "deleting offsets",
            response.error_code,
        ));
    }
    let mut codes = BTreeMap::new();
    for topic in &response.topics {
        for partition in &topic.partitions {
            let at = (topic.name.0.to_string(), partition.partition_index);
            codes.insert(at, partition.error_code);
        }
    }
    Ok(codes)
}
