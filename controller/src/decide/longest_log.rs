//! Elections when no replica is known to have all committed records.
//!
//! A broker that may have lost the end of a log says so, and leaves ISR and ELR. When nobody else
//! can lead, the ISR becomes empty and the ELR names the replicas to wait for. Every replica then
//! reports where its log ends, and the one with the highest leader epoch and end offset leads.
//!
//! Brokers that fail together are fenced one after another, so the first has left the ISR although
//! it missed nothing. That is why the other replicas are waited for as well, for a limited time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_protocol::types::{BrokerId, LeaderEpoch, TopicId};

use crate::command::{ElectLeaderError, LogEnd, LogEnds, ReplicaEnd};
use crate::decide::replicas::decide_each;
use crate::decide::succession::{self, Next, Rules};
use crate::decide::{Decision, Limits};
use crate::image::{MetadataImage, PartitionImage};

/// How long a replica outside the ELR is waited for while its broker or its log is offline.
const OFFLINE_WAIT: Duration = Duration::from_secs(60);

/// The reports that the quorum's leader has heard. They are not replicated: brokers repeat them
/// until their partition has a leader.
#[derive(Default)]
pub struct ReportedEnds {
    heard: BTreeMap<(TopicId, i32, LeaderEpoch), (Instant, Vec<ReplicaEnd>)>,
}

impl ReportedEnds {
    /// Adds to one broker's reports what the others have reported.
    pub fn complete(&mut self, image: &MetadataImage, reports: &mut [LogEnds], now: Instant) {
        self.heard.retain(|(topic, index, epoch), _| {
            let p = image.topics.by_id(*topic).and_then(|t| t.partition(*index));
            p.is_some_and(|p| p.leader_epoch == *epoch)
        });
        for report in reports {
            let key = (report.topic_id, report.partition, report.leader_epoch);
            let (since, known) = self.heard.entry(key).or_insert_with(|| (now, Vec::new()));
            for new in &report.replicas {
                known.retain(|old| old.broker_id != new.broker_id);
                known.push(*new);
            }
            report.replicas.clone_from(known);
            report.is_overdue = now.saturating_duration_since(*since) >= OFFLINE_WAIT;
        }
    }
}

pub(super) fn doubt(
    image: &MetadataImage,
    limits: &Limits,
    broker: BrokerId,
    partitions: &[(TopicId, i32)],
) -> Decision {
    let asked = partitions.iter().map(|key| (*key, ()));
    decide_each(image, limits, asked, |p, rules, ()| {
        let next = succession::with_doubt(p, broker, |id| image.brokers.is_alive(id), rules);
        next.ok_or(ElectLeaderError::NotNeeded)
    })
}

pub(super) fn elect(image: &MetadataImage, limits: &Limits, reports: &[LogEnds]) -> Decision {
    let asked = reports.iter().map(|r| ((r.topic_id, r.partition), r));
    decide_each(image, limits, asked, |p, rules, report| {
        // Within a leader epoch without a leader no log changes.
        if !p.compares_logs() || p.leader_epoch != report.leader_epoch {
            return Err(ElectLeaderError::NotNeeded);
        }
        let next = all_ends(image, p, rules, report).and_then(|ends| longest(p, rules, &ends));
        next.ok_or(ElectLeaderError::NobodyThere)
    })
}

/// In the order of the replicas; `None` while one of them has to be waited for.
fn all_ends(
    image: &MetadataImage,
    p: &PartitionImage,
    rules: Rules,
    report: &LogEnds,
) -> Option<Vec<(BrokerId, LogEnd)>> {
    let mut ends = Vec::new();
    for id in p.replicas.iter().copied() {
        let mut end = None;
        if let Some(broker) = image.brokers.get(id).filter(|broker| !broker.fenced) {
            // What an earlier process reported may be lost by now.
            let is_its =
                |one: &&ReplicaEnd| (one.broker_id, one.broker_epoch) == (id, broker.epoch);
            end = report.replicas.iter().find(is_its)?.log;
        }
        match end {
            Some(end) => ends.push((id, end)),
            None if rules.unclean || (report.is_overdue && !p.elr.contains(&id)) => {}
            None => return None,
        }
    }
    Some(ends)
}

fn longest(p: &PartitionImage, rules: Rules, ends: &[(BrokerId, LogEnd)]) -> Option<Next> {
    // A log that retention has emptied has no last epoch, and is ahead of all that end before it.
    let start = ends.iter().map(|(_, log)| log.start_offset).max()?;
    let rank = |log: &LogEnd| (log.end_offset >= start, log.last_epoch, log.end_offset);
    let best = ends.iter().map(|(_, log)| rank(log)).max()?;
    let mut equals = ends
        .iter()
        .filter(|(_, log)| rank(log) == best)
        .map(|(id, _)| *id);
    let leader = equals.next()?;
    Some(Next {
        elr: rules.eligible(p, &[leader], equals.collect()),
        isr: vec![leader],
        leader,
    })
}
