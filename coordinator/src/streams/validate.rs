//! Validates a StreamsGroupHeartbeat request on its own, before the group is looked up.

use std::collections::BTreeSet;

use ottla_protocol::error::ErrorCode;

use crate::command::{Refusal, StreamsHeartbeat, Subtopology, Topology};
use crate::consumer::STATIC_LEAVE_EPOCH;

/// The maximum length of a string in a record.
const TEXT_MAX_BYTES: usize = 32_767;
/// The maximum length of a subtopology id, which is compared once for each task. Kafka Streams uses
/// small numbers.
const SUBTOPOLOGY_ID_MAX_BYTES: usize = 255;

pub(super) fn invalid(message: impl Into<String>) -> Refusal {
    Refusal::new(ErrorCode::INVALID_REQUEST, message)
}

pub(super) fn invalid_topology(message: String) -> Refusal {
    Refusal::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, message)
}

pub(crate) fn check_heartbeat(request: &StreamsHeartbeat) -> Result<(), Refusal> {
    for (field, text) in [
        ("MemberId", Some(&request.member_id)),
        ("GroupId", Some(&request.group)),
        ("InstanceId", request.instance_id.as_ref()),
        ("RackId", request.rack_id.as_ref()),
    ] {
        if text.is_some_and(|text| text.trim().is_empty()) {
            return Err(invalid(format!("{field} can't be empty.")));
        }
        if text.is_some_and(|text| text.len() > TEXT_MAX_BYTES) {
            return Err(invalid(format!("{field} is longer than 32767 bytes.")));
        }
    }
    let problem = match (request.member_epoch, &request.topology) {
        (0, _) if request.rebalance_timeout_ms == -1 => {
            "A joining member needs a rebalance timeout."
        }
        (0, _) if request.owned.as_ref().is_none_or(|owned| !owned.is_empty()) => {
            "A joining member must send empty lists of tasks."
        }
        (0, None) => "A joining member must send its topology.",
        (0, Some(topology)) => return check_topology(topology),
        (_, Some(_)) => "Only a joining member may send a topology.",
        (STATIC_LEAVE_EPOCH, _) if request.instance_id.is_none() => {
            "Only a member with an instance id may leave temporarily."
        }
        (..STATIC_LEAVE_EPOCH, _) => "A member epoch must be at least -2.",
        _ => return Ok(()),
    };
    Err(invalid(problem))
}

fn check_topology(topology: &Topology) -> Result<(), Refusal> {
    let mut ids = BTreeSet::new();
    for part in &topology.subtopologies {
        let id = &part.id;
        if !part.source_topic_regex.is_empty() {
            return Err(invalid("A streams group cannot read topics by a pattern."));
        }
        if id.len() > SUBTOPOLOGY_ID_MAX_BYTES {
            return Err(invalid_topology(format!(
                "A subtopology id is longer than {SUBTOPOLOGY_ID_MAX_BYTES} bytes."
            )));
        }
        let repeated = (!ids.insert(id)).then(|| "appears twice".to_owned());
        if let Some(problem) = repeated.or_else(|| problem_of(part)) {
            return Err(invalid_topology(format!("Subtopology {id} {problem}.")));
        }
    }
    Ok(())
}

fn problem_of(part: &Subtopology) -> Option<String> {
    let repartitioned = &part.repartition_source_topics;
    let fixed = part.changelog_topics.iter().find(|it| it.partitions != 0);
    if let Some(topic) = fixed.or_else(|| repartitioned.iter().find(|it| it.partitions < 0)) {
        let name = &topic.name;
        let count = topic.partitions;
        return Some(format!(
            "may not set the partition count of {name} to {count}"
        ));
    }
    if part.inputs().next().is_none() {
        return Some("reads no topic".to_owned());
    }
    let fit = |indexes: &[i16], len: usize| {
        let fits = |index: &i16| usize::try_from(*index).is_ok_and(|index| index < len);
        indexes.iter().all(fits)
    };
    let all_fit = part.copartition_groups.iter().all(|group| {
        fit(&group.source_topics, part.source_topics.len())
            && fit(&group.repartition_source_topics, repartitioned.len())
    });
    (!all_fit).then(|| "has a copartition group with an index that names no topic".to_owned())
}
