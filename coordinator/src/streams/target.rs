//! The target assignment of a streams group: when it may be computed, and the records that store
//! it.

use std::collections::BTreeMap;
use std::ops::Range;

use super::StreamsGroup;
use super::assignor::{Candidate, assign};
use super::heartbeat::Heartbeat;
use super::layout::Layout;
use super::member::{Member, target_record};
use crate::command::{KeyValues, Tasks};
use crate::consumer::assignment_delay_ms;
use crate::context::StreamsSettings;
use crate::records::{StreamsRecord, TargetEpochValue};

/// Returns the settings whose change starts a new group epoch, as Kafka's record names them.
pub(super) fn assignment_configs(settings: &StreamsSettings) -> KeyValues {
    let standbys = settings.standby_replicas.to_string();
    let mut configs = vec![("num.standby.replicas".to_owned(), standbys)];
    if !settings.rack_aware_tags.is_empty() {
        let tags = settings.rack_aware_tags.join(",");
        configs.push(("rack.aware.assignment.tags".to_owned(), tags));
    }
    configs
}

impl StreamsGroup {
    /// Returns the setting that delays the next assignment, if any does.
    pub(super) fn assignment_delay(
        &self,
        heartbeat: &Heartbeat<'_>,
        initial_delay_ms: &Range<i64>,
    ) -> Option<&'static str> {
        let interval_ms = heartbeat.settings.timing.assignment_interval_ms;
        let last_ms = self.target_epoch.timestamp_ms;
        if initial_delay_ms.contains(&heartbeat.now_ms) {
            Some("initial rebalance delay")
        } else if assignment_delay_ms(last_ms, interval_ms, heartbeat.now_ms) > 0 {
            Some("assignment interval")
        } else {
            None
        }
    }

    /// Computes the target assignment for `epoch`. Returns its records and the sender's target.
    /// The sender is given with its id before this heartbeat, and with its state after it.
    pub(super) fn plan_targets(
        &self,
        heartbeat: &Heartbeat<'_>,
        layout: &Layout,
        former_id: &str,
        sender: &Member,
        epoch: i32,
    ) -> (Vec<StreamsRecord>, Tasks) {
        let request = heartbeat.request;
        let mut members: BTreeMap<&str, Candidate<'_>> = self
            .members
            .iter()
            .map(|(id, member)| (id.as_str(), candidate(member)))
            .collect();
        let known = members.remove(former_id).map(|it| it.offsets);
        let offsets = request.task_offsets.as_ref().or(known);
        let updated = Candidate {
            offsets: offsets.unwrap_or(&sender.task_offsets),
            ..candidate(sender)
        };
        members.insert(&request.member_id, updated);
        let (ids, candidates): (Vec<&str>, Vec<_>) = members.into_iter().unzip();
        let targets = match layout.problem {
            None => assign(layout, &candidates, heartbeat.settings.standby_replicas),
            Some(_) => vec![Tasks::default(); ids.len()],
        };
        let mut records = Vec::new();
        let mut mine = Tasks::default();
        for (id, target) in ids.into_iter().zip(targets) {
            if self.targets.get(id) != Some(&target) {
                records.push(target_record(id, &target));
            }
            if id == request.member_id {
                mine = target;
            }
        }
        records.push(StreamsRecord::TargetEpoch(Some(TargetEpochValue {
            epoch,
            timestamp_ms: heartbeat.now_ms,
        })));
        (records, mine)
    }
}

fn candidate(member: &Member) -> Candidate<'_> {
    Candidate {
        process_id: &member.metadata.process_id,
        assigned: &member.current.assigned,
        offsets: &member.task_offsets,
    }
}
