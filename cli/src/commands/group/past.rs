//! Reads the offsets that a group had committed at an earlier time, for `describe --at`,
//! `seek --to-state` and `state revert`. It queries the state of `__consumer_offsets` at that time,
//! restricted to the group's key prefix.

use std::collections::BTreeMap;

use ottla_client::cluster::offsets::At as PartitionKey;
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::cut;
use ottla_client::group::view::GroupView;
use ottla_client::state::Remote;
use ottla_client::values::show_time;
use ottla_coordinator::OFFSETS_TOPIC;
use ottla_coordinator::records::{Decoded, GroupRecord, OffsetValue};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;
use ottla_state::topic::ResolvedCut;
use ottla_state::{At, StateError, time_text};

use crate::commands::first_of;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, log_notice, notice};

pub(crate) type Committed = BTreeMap<PartitionKey, OffsetValue>;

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
        return Err(nothing(group, &cut));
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

pub(crate) fn refuse_share_group(cluster: &mut Cluster, group: &str) -> Outcome {
    if !GroupView::of(cluster, group).is_ok_and(|view| view.is_share()) {
        return Ok(());
    }
    let what = format!("the earlier offsets of share group \"{group}\" are not kept");
    Err(Fault::new("E1212", Exit::Failed, what)
        .hint("`ottla group seek --to TIME` moves a group to the records of that time"))
}

pub(crate) fn resolve_cut(cluster: &mut Cluster, at: &At) -> Outcome<ResolvedCut> {
    let cut = ResolvedCut::at(&mut Remote::new(cluster), OFFSETS_TOPIC, at).map_err(fault)?;
    if cut.is_archived {
        log_notice("reading the committed offsets of that time from the archive");
    }
    if cut.by_timestamps {
        log_notice(
            "append times are not known that far back: using the timestamps of the commits instead",
        );
    }
    Ok(cut)
}

pub(crate) fn committed(
    cluster: &mut Cluster,
    cut: &ResolvedCut,
    group: &str,
) -> Outcome<Committed> {
    let brokers = &mut Remote::new(cluster);
    let state = cut.state(brokers, &GroupRecord::offsets_prefix(group));
    let mut entries = state.map_err(fault)?.records().entries();
    let mut committed = Committed::new();
    while let Some(entry) = entries.next(brokers).map_err(fault)? {
        let key = entry.record.key.unwrap_or_default();
        let decoded = GroupRecord::decode(&key, entry.record.value.as_deref());
        let decoded = decoded.map_err(|why| StateError::Garbled(why.to_string()))?;
        if let Decoded::Record(GroupRecord::Offset {
            topic,
            partition,
            value: Some(value),
            ..
        }) = decoded
        {
            committed.insert((topic, partition), value);
        }
    }
    Ok(committed)
}

pub(crate) fn nothing(group: &str, cut: &ResolvedCut) -> Fault {
    let when = cut.time_ms.map_or_else(|| "that cut".to_owned(), time_text);
    let what = format!("group \"{group}\" had no committed offsets at {when}");
    Fault::new("E1209", Exit::NotFound, what).hint("`ottla group list` shows the current groups")
}

fn fault(error: StateError) -> Fault {
    let fault = Fault::from(error);
    match fault.id {
        "E1204" => {
            let what = "no group has committed an offset yet";
            Fault::new("E1209", Exit::NotFound, what)
        }
        "E1701" => fault
            .why(
                "no group existed at that time, or compaction has removed the commits of that \
                 time",
            )
            .hint(format!(
                "`ottla topic config {OFFSETS_TOPIC} --set ottla.state.window.ms=7d` keeps future \
                 commits for a week"
            )),
        _ => fault,
    }
}
