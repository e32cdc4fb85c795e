//! Reads the offsets that a group had committed at an earlier time. It queries the state of
//! `__consumer_offsets` at that time, restricted to the group's key prefix.

use std::collections::BTreeMap;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At as PartitionKey;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::group::view::GroupView;
use ottla_client::state::Remote;
use ottla_coordinator::OFFSETS_TOPIC;
use ottla_coordinator::records::{Decoded, GroupRecord, OffsetValue};
use ottla_state::topic::ResolvedCut;
use ottla_state::{At, StateError, time_text};

pub type Committed = BTreeMap<PartitionKey, OffsetValue>;

pub fn refuse_share_group(cluster: &mut Cluster, group: &str) -> Outcome {
    if !GroupView::of(cluster, group).is_ok_and(|view| view.is_share()) {
        return Ok(());
    }
    let what = format!("the earlier offsets of share group \"{group}\" are not kept");
    Err(
        Error::new(Reason::GroupProtocolMismatch, ErrorKind::Other, what)
            .hint("`ottla group seek --to TIME` moves a group to the records of that time"),
    )
}

pub fn resolve_cut(cluster: &mut Cluster, at: &At) -> Outcome<ResolvedCut> {
    let cut = ResolvedCut::at(&mut Remote::new(cluster), OFFSETS_TOPIC, at).map_err(fault)?;
    if cut.is_archived {
        cluster.log_notice("reading the committed offsets of that time from the archive");
    }
    if cut.by_timestamps {
        cluster.log_notice(
            "append times are not known that far back: using the timestamps of the commits instead",
        );
    }
    Ok(cut)
}

pub fn committed(cluster: &mut Cluster, cut: &ResolvedCut, group: &str) -> Outcome<Committed> {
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

pub fn nothing(group: &str, cut: &ResolvedCut) -> Error {
    let when = cut.time_ms.map_or_else(|| "that cut".to_owned(), time_text);
    let what = format!("group \"{group}\" had no committed offsets at {when}");
    Error::new(Reason::UnknownGroup, ErrorKind::NotFound, what)
        .hint("`ottla group list` shows the current groups")
}

fn fault(error: StateError) -> Error {
    let fault = Error::from(error);
    match fault.reason {
        Reason::UnknownTopicOrPartition => {
            let what = "no group has committed an offset yet";
            Error::new(Reason::UnknownGroup, ErrorKind::NotFound, what)
        }
        Reason::CutOutsideWindow => fault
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
