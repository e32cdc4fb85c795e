//! Elections by comparing logs, when the metadata alone cannot say which replica is complete.
//!
//! A broker that cannot prove a log current says so before it leads. When no other replica can
//! lead, the ISR becomes empty and the ELR names the replicas to wait for. Every replica then
//! reports where its log ends, and the one with the highest leader epoch and end offset leads.
//!
//! Brokers that fail together are fenced one after another, so the first has left the ISR although
//! it missed nothing. That is why the other replicas are waited for as well, for a limited time.
//! An unclean election is the same comparison among the replicas that run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_protocol::types::{BrokerId, LeaderEpoch, TopicId};

use crate::command::{ElectLeaderError, LogEnd, LogEnds, ReplicaEnd};
use crate::decide::replicas::decide_each;
use crate::decide::succession::{self, Next, Rules};
use crate::decide::{Decision, Limits};
use crate::image::{MetadataImage, PartitionImage};
use crate::record::MetadataRecord;
use crate::version::Level;

/// How long a replica outside the ELR is waited for while its broker or its log is offline.
const OFFLINE_WAIT: Duration = Duration::from_secs(60);
/// How long offline members of the ELR are waited for when another member found its log intact.
/// Only a disk that was restored from a snapshot of the broker's last run makes that wrong.
const INTACT_WAIT: Duration = Duration::from_secs(10);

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
            report.waited = now.saturating_duration_since(*since);
            report.is_overdue = report.waited >= OFFLINE_WAIT;
        }
    }

    /// The reports for each of these partitions, and whether all running replicas of those without
    /// a leader have reported.
    pub fn of(
        &self,
        image: &MetadataImage,
        partitions: &[(TopicId, i32)],
    ) -> (Vec<Vec<ReplicaEnd>>, bool) {
        let mut is_complete = true;
        let reports = partitions.iter().map(|(topic, index)| {
            let p = image.topics.by_id(*topic).and_then(|t| t.partition(*index));
            let Some(p) = p.filter(|p| p.leader == BrokerId::NONE) else {
                return Vec::new();
            };
            let heard = self.heard.get(&(*topic, *index, p.leader_epoch));
            let heard = heard.map_or_else(Vec::new, |(_, ends)| ends.clone());
            let mut running = p.replicas.iter().filter(|id| image.brokers.is_alive(**id));
            is_complete &= running.all(|id| report_of(image, &heard, *id).is_some());
            heard
        });
        (reports.collect(), is_complete)
    }
}

pub(super) fn doubt(
    image: &MetadataImage,
    limits: &Limits,
    (broker, is_intact): (BrokerId, bool),
    partitions: &[(TopicId, i32)],
) -> Decision {
    let asked = partitions.iter().map(|key| (*key, ()));
    decide_each(image, limits, asked, |p, rules, ()| {
        let next = match is_intact {
            true => (p.leader == broker && p.replicas.len() > 1).then(|| succession::compare(p)),
            false => succession::with_doubt(p, broker, |id| image.brokers.is_alive(id), rules),
        };
        next.ok_or(ElectLeaderError::NotNeeded)
    })
}

pub(super) fn elect(image: &MetadataImage, limits: &Limits, reports: &[LogEnds]) -> Decision {
    let mut unclean = Vec::new();
    let asked = reports.iter().map(|r| ((r.topic_id, r.partition), r));
    let decision = decide_each(image, limits, asked, |p, rules, report| {
        // Within a leader epoch without a leader no log changes.
        let may_elect = p.compares_logs() || (rules.unclean && p.leader == BrokerId::NONE);
        if !may_elect || p.leader_epoch != report.leader_epoch {
            return Err(ElectLeaderError::NotNeeded);
        }
        let ends = running_ends(image, p, &report.replicas);
        let next = longest(p, rules, &ends).ok_or(ElectLeaderError::NobodyThere)?;
        if waits(image, p, rules, report) {
            return Err(ElectLeaderError::NobodyThere);
        }
        if rules.unclean && may_lose_records(image, p, &report.replicas) {
            unclean.push((report.topic_id, report.partition));
        }
        Ok(next)
    });
    with_unclean_elections(image, decision, &unclean)
}

/// Only for partitions without a leader. `ends` has the reports for each partition, in order.
pub(super) fn elect_unclean(
    image: &MetadataImage,
    limits: &Limits,
    partitions: &[(TopicId, i32)],
    ends: &[Vec<ReplicaEnd>],
) -> Decision {
    let alive = |id: BrokerId| image.brokers.is_alive(id);
    let mut unclean = Vec::new();
    let asked = partitions.iter().enumerate().map(|(at, key)| (*key, at));
    let decision = decide_each(image, limits, asked, |p, rules, at| {
        if alive(p.leader) {
            return Err(ElectLeaderError::NotNeeded);
        }
        let reports = ends.get(at).map_or(&[][..], Vec::as_slice);
        // Brokers of an earlier release do not always report.
        let unreported = || {
            let mut replicas = p.isr.iter().chain(&p.elr).chain(&p.replicas).copied();
            let leader = replicas.find(|id| alive(*id))?;
            let (isr, elr) = (vec![leader], Vec::new());
            Some(Next { isr, elr, leader })
        };
        let next = longest(p, rules, &running_ends(image, p, reports)).or_else(unreported);
        let next = next.ok_or(ElectLeaderError::NobodyThere)?;
        if may_lose_records(image, p, reports) {
            unclean.push(partitions[at]);
        }
        Ok(next)
    });
    with_unclean_elections(image, decision, &unclean)
}

/// Followers keep what they cut off after such an election: it may have been committed.
fn with_unclean_elections(
    image: &MetadataImage,
    mut decision: Decision,
    unclean: &[(TopicId, i32)],
) -> Decision {
    if Level::of(image) >= Level::HISTORY {
        let records = unclean.iter().filter_map(|(topic_id, partition)| {
            let p = image.topics.by_id(*topic_id)?.partition(*partition)?;
            Some(MetadataRecord::UncleanElection {
                topic_id: *topic_id,
                partition: *partition,
                leader_epoch: p.leader_epoch.successor(),
            })
        });
        decision.records.extend(records);
    }
    decision
}

/// What the running process of that broker has reported; an earlier one may have had more.
fn report_of<'a>(
    image: &MetadataImage,
    reports: &'a [ReplicaEnd],
    id: BrokerId,
) -> Option<&'a ReplicaEnd> {
    let broker = image.brokers.get(id).filter(|broker| !broker.fenced)?;
    let is_its = |one: &&ReplicaEnd| (one.broker_id, one.broker_epoch) == (id, broker.epoch);
    reports.iter().find(is_its)
}

/// In the order of the replicas.
fn running_ends(
    image: &MetadataImage,
    p: &PartitionImage,
    reports: &[ReplicaEnd],
) -> Vec<(BrokerId, LogEnd)> {
    let end = |id: &BrokerId| Some((*id, report_of(image, reports, *id)?.log?));
    p.replicas.iter().filter_map(end).collect()
}

/// Whether a replica that had all committed records has reported an intact log.
fn has_intact(image: &MetadataImage, p: &PartitionImage, reports: &[ReplicaEnd]) -> bool {
    let complete = p.isr.iter().chain(&p.elr);
    let mut reported = complete.filter_map(|id| report_of(image, reports, *id));
    reported.any(|report| report.is_intact && report.log.is_some())
}

/// Whether committed records may be only on replicas that have not reported.
fn may_lose_records(image: &MetadataImage, p: &PartitionImage, reports: &[ReplicaEnd]) -> bool {
    let is_missing = |id: &BrokerId| report_of(image, reports, *id).is_none_or(|r| r.log.is_none());
    !has_intact(image, p, reports) && p.isr.iter().chain(&p.elr).any(is_missing)
}

/// Whether a replica that has not reported a log must still be waited for.
fn waits(image: &MetadataImage, p: &PartitionImage, rules: Rules, ends: &LogEnds) -> bool {
    let has_intact = has_intact(image, p, &ends.replicas);
    p.replicas.iter().any(|id| {
        let report = report_of(image, &ends.replicas, *id);
        match report {
            Some(ReplicaEnd { log: Some(_), .. }) => false,
            // The broker runs, and is still opening its logs.
            None if image.brokers.is_alive(*id) => !(ends.is_overdue && has_intact),
            _ if rules.unclean => false,
            _ if p.elr.contains(id) => !(has_intact && ends.waited >= INTACT_WAIT),
            _ => !(has_intact || ends.is_overdue),
        }
    })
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
