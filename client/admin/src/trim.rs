//! Deletes the oldest records of partitions.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::offsets::{At, EARLIEST, LATEST, Leaders, by_leader, by_topic};
use ottla_client::cluster::{Cluster, name_of, topic_name};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;

const POLICY_VIOLATION: i16 = 44;
const OFFSET_OUT_OF_RANGE: i16 = 1;
/// The DELETE bit in a topic's authorized operations.
const MAY_DELETE: i32 = 1 << 6;

/// The position before which records are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Before {
    End,
    Offset(i64),
    TimeMs(i64),
}

/// The current and the planned log start offset of one partition, and its end offset.
pub struct Cut {
    pub start: i64,
    pub new_start: i64,
    pub end: i64,
}

pub fn plan(
    cluster: &mut Cluster,
    leaders: &Leaders,
    partitions: &BTreeSet<At>,
    before: Before,
) -> Outcome<BTreeMap<At, Cut>> {
    for (topic, _) in partitions {
        crate::own_topics::refuse("trimming", topic)?;
    }
    let starts = cluster.list_offsets_at(leaders, partitions, EARLIEST)?;
    let ends = cluster.list_offsets_at(leaders, partitions, LATEST)?;
    let times = match before {
        Before::TimeMs(time) => cluster.list_offsets_at(leaders, partitions, time)?,
        Before::End | Before::Offset(_) => BTreeMap::new(),
    };
    let mut cuts = BTreeMap::new();
    for at in partitions {
        let (Some(start), Some(end)) = (starts.get(at), ends.get(at)) else {
            let what = format!("{} partition {} has no leader", at.0, at.1);
            return Err(
                Error::new(Reason::UnknownTopicOrPartition, ErrorKind::NotFound, what)
                    .why("nothing was deleted"),
            );
        };
        let wanted = match before {
            Before::End => *end,
            Before::Offset(offset) => offset,
            Before::TimeMs(_) => times.get(at).copied().filter(|at| *at >= 0).unwrap_or(*end),
        };
        let cut = Cut {
            start: *start,
            new_start: wanted.max(*start),
            end: *end,
        };
        cuts.insert(at.clone(), cut);
    }
    Ok(cuts)
}

/// Predicts the errors for a dry run, because DeleteRecords has no validate-only mode.
pub fn predict_errors(
    cluster: &mut Cluster,
    cuts: &BTreeMap<At, Cut>,
) -> Outcome<BTreeMap<At, Error>> {
    let names = Vec::from_iter(BTreeSet::from_iter(cuts.keys().map(|at| at.0.clone())));
    let policies = cluster.topics_config(&names, "cleanup.policy");
    let response = cluster.any(|version| {
        let named = |name: &String| {
            api::metadata_request::MetadataRequestTopic::default().with_name(Some(topic_name(name)))
        };
        api::MetadataRequest::default()
            .with_topics(Some(names.iter().map(named).collect()))
            .with_allow_auto_topic_creation(version < 4)
            .with_include_topic_authorized_operations(version >= 8)
    })?;
    // The field is negative if the cluster does not report authorized operations.
    let is_forbidden = |operations: i32| operations >= 0 && operations & MAY_DELETE == 0;
    let topics = response.topics.iter();
    let forbidden = topics.filter(|topic| is_forbidden(topic.topic_authorized_operations));
    let forbidden = BTreeSet::from_iter(forbidden.map(name_of));
    for name in names.iter().filter(|name| !policies.contains_key(*name)) {
        cluster.log_notice(&format!(
            "the cleanup.policy of \"{name}\" cannot be read; trimming would fail if the topic is \
             compacted"
        ));
    }
    let refusal = |(at, cut): (&At, &Cut)| {
        let policy = policies.get(&at.0).map_or("", String::as_str);
        let code = if forbidden.contains(&*at.0) {
            ErrorCode::TOPIC_AUTHORIZATION_FAILED.0
        } else if policy.contains("compact") && !policy.contains("delete") {
            POLICY_VIOLATION
        } else if cut.new_start > cut.end {
            OFFSET_OUT_OF_RANGE
        } else {
            return None;
        };
        Some((at.clone(), not_deleted(cluster, at, code)))
    };
    Ok(cuts.iter().filter_map(refusal).collect())
}

/// Sends DeleteRecords and stores the new log start offsets in `cuts`. Returns the failures by
/// partition.
pub fn delete(
    cluster: &mut Cluster,
    leaders: &Leaders,
    cuts: &mut BTreeMap<At, Cut>,
) -> Outcome<BTreeMap<At, Error>> {
    let offsets = BTreeMap::from_iter(cuts.iter().map(|(at, cut)| (at.clone(), cut.new_start)));
    let mut failures = BTreeMap::new();
    for (leader, partitions) in by_leader(leaders, offsets.iter()) {
        let topics = by_topic(partitions, |index, offset| {
            api::delete_records_request::DeleteRecordsPartition::default()
                .with_partition_index(index)
                .with_offset(*offset)
        });
        let topics = topics.map(|(name, partitions)| {
            api::delete_records_request::DeleteRecordsTopic::default()
                .with_name(name)
                .with_partitions(partitions)
        });
        let request = api::DeleteRecordsRequest::default()
            .with_topics(topics.collect())
            .with_timeout_ms(cluster.timeout_ms());
        let response = cluster.on_broker(leader, i16::MAX, |_version| request)?;
        for topic in &response.topics {
            for result in &topic.partitions {
                let at = (topic.name.0.to_string(), result.partition_index);
                if result.error_code == 0 {
                    if let Some(cut) = cuts.get_mut(&at) {
                        cut.new_start = result.low_watermark;
                    }
                } else {
                    let fault = not_deleted(cluster, &at, result.error_code);
                    failures.insert(at, fault);
                }
            }
        }
    }
    Ok(failures)
}

fn not_deleted(cluster: &Cluster, (topic, partition): &At, code: i16) -> Error {
    let doing = format!("trimming {topic} partition {partition}");
    let fault = Error::broker(&doing, code, None);
    match code {
        POLICY_VIOLATION => fault.hint(
            "only topics whose cleanup.policy has \"delete\" can be trimmed; \
             `ottla topic config` changes it",
        ),
        OFFSET_OUT_OF_RANGE => fault.hint(format!(
            "`ottla topic describe {topic}` shows the end offset of each partition"
        )),
        _ => cluster.lacking(fault, "DELETE", topic),
    }
}
