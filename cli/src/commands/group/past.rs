//! The earlier offsets of a group, for `describe --at` and `seek --to-state`.

use std::collections::BTreeMap;

use ottla_admin::past_offsets::{committed, nothing, refuse_share_group, resolve_cut};
use ottla_client::cluster::offsets::At as PartitionKey;
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::cut;
use ottla_client::values::show_time;
use ottla_coordinator::records::OffsetValue;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;

use crate::commands::first_of;
use crate::fault::{Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, notice};

pub(super) fn describe(
    cluster: &mut Cluster,
    groups: &[String],
    at: &str,
    output: OutputFormat,
) -> Outcome {
    for group in groups {
        refuse_share_group(cluster, group)?;
    }
    let cut = resolve_cut(cluster, &cut::parse(at)?)?;
    let mut table = Table::new(&[
        "group",
        "topic",
        "partition",
        "committed",
        "committed_at",
        "committed_now",
    ]);
    let mut failures = Vec::new();
    for group in groups {
        let then = committed(cluster, &cut, group)?;
        if then.is_empty() {
            failures.push(nothing(group, &cut));
            continue;
        }
        let now = cluster.committed(group)?;
        for (place, value) in &then {
            table.row(cells![
                group,
                place.0,
                place.1,
                value.offset.0,
                show_time(value.commit_timestamp_ms),
                now.get(place)
            ]);
        }
    }
    if !table.is_empty() {
        table.print(output);
    }
    first_of(failures, groups.len())
}

/// Returns the target offsets of `seek --to-state`. Prints a notice for partitions that cannot be
/// reset.
pub(super) fn offsets(
    cluster: &mut Cluster,
    group: &str,
    at: &str,
) -> Outcome<BTreeMap<PartitionKey, i64>> {
    refuse_share_group(cluster, group)?;
    let cut = resolve_cut(cluster, &cut::parse(at)?)?;
    let mut then = committed(cluster, &cut, group)?;
    if then.is_empty() {
        return Err(nothing(group, &cut).into());
    }
    let now = cluster.committed(group)?;
    for (topic, partition) in now.keys().filter(|place| !then.contains_key(place)) {
        notice!(
            "{topic} partition {partition} is not reset: it had no committed offset at that time"
        );
    }
    let mut names: Vec<String> = then.keys().map(|place| place.0.clone()).collect();
    names.dedup();
    for topic in cluster.metadata(Some(&names), false)?.topics {
        let name = name_of(&topic);
        if topic.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED.0 {
            let doing = format!("resetting the offsets of \"{name}\"");
            return Err(Fault::broker(&doing, topic.error_code, None));
        }
        let before = then.len();
        // An offset of a deleted topic is meaningless in a new topic of the same name.
        let counts =
            |value: &OffsetValue| topic.error_code == 0 && value.is_of(TopicId(topic.topic_id));
        then.retain(|place, value| place.0 != name || counts(value));
        if then.len() < before {
            notice!("{name} is not reset: the topic has been deleted since that time");
        }
    }
    Ok(then
        .into_iter()
        .map(|(place, value)| (place, value.offset.0))
        .collect())
}
