//! Leader election by log comparison, for when the metadata alone does not show which replica is
//! complete.
//!
//! A broker that cannot prove that a log is current reports this before it leads. If no other
//! replica can lead, the ISR becomes empty and the ELR lists the replicas to wait for. Every
//! replica then reports its log end, and the replica with the highest leader epoch and end offset
//! is elected.
//!
//! Brokers that fail together are fenced one at a time, so the first one leaves the ISR although it
//! has missed no records. The election therefore also waits for the other replicas, for a limited
//! time. An unclean leader election makes the same comparison among the live replicas.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_protocol::types::{BrokerId, LeaderEpoch, TopicId};

use crate::command::{ElectLeaderError, LogEnd, LogEnds, ReplicaEnd};
use crate::decide::leader_election::{self, ElectionRules, LeaderAndIsr};
use crate::decide::replicas::decide_each;
use crate::decide::{Decision, Limits};
use crate::image::{MetadataImage, PartitionImage};
use crate::record::{MetadataRecord, UnsafeElection};
use crate::version::Level;

/// How long the election waits for a replica outside the ELR whose broker or log is offline.
const OFFLINE_WAIT: Duration = Duration::from_secs(60);
/// How long the election waits for offline replicas when only one ELR member has reported an intact
/// log. That report can be wrong only if the disk was restored from a snapshot of the broker's last
/// run.
const INTACT_WAIT: Duration = Duration::from_secs(10);

/// The log end reports that the quorum leader has received. They are not replicated: brokers resend
/// them until the partition has a leader.
#[derive(Default)]
pub struct ReportedEnds {
    received: BTreeMap<(TopicId, i32, LeaderEpoch), (Instant, Vec<ReplicaEnd>)>,
}

impl ReportedEnds {
    /// Stores one broker's log end reports, and adds to `reports` the log ends that the other
    /// brokers have reported.
    pub fn complete(&mut self, image: &MetadataImage, reports: &mut [LogEnds], now: Instant) {
        self.received.retain(|(topic, index, epoch), _| {
            let p = image.topics.partition(*topic, *index);
            p.is_some_and(|p| p.leader_epoch == *epoch)
        });
        for report in reports {
            let key = (report.topic_id, report.partition, report.leader_epoch);
            let (since, known) = self
                .received
                .entry(key)
                .or_insert_with(|| (now, Vec::new()));
            for new in &report.replicas {
                known.retain(|old| old.broker_id != new.broker_id);
                known.push(*new);
            }
            report.replicas.clone_from(known);
            report.waited = now.saturating_duration_since(*since);
            report.is_overdue = report.waited >= OFFLINE_WAIT;
        }
    }

    /// Returns the reports for each of these partitions, and whether all live replicas of the
    /// leaderless partitions have reported.
    pub fn of(
        &self,
        image: &MetadataImage,
        partitions: &[(TopicId, i32)],
    ) -> (Vec<Vec<ReplicaEnd>>, bool) {
        let mut is_complete = true;
        let reports = partitions.iter().map(|(topic, index)| {
            let p = image.topics.partition(*topic, *index);
            let Some(p) = p.filter(|p| p.leader == BrokerId::NONE) else {
                return Vec::new();
            };
            let received = self.received.get(&(*topic, *index, p.leader_epoch));
            let received = received.map_or_else(Vec::new, |(_, ends)| ends.clone());
            let mut running = p.replicas.iter().filter(|id| image.brokers.is_alive(**id));
            is_complete &= running.all(|id| report_of(image, &received, *id).is_some());
            received
        });
        (reports.collect(), is_complete)
    }
}

pub(super) fn handle_loss_report(
    image: &MetadataImage,
    limits: &Limits,
    broker: BrokerId,
    is_intact: bool,
    partitions: &[(TopicId, i32)],
) -> Decision {
    let asked = partitions.iter().map(|key| (*key, ()));
    decide_each(image, limits, asked, |p, rules, ()| {
        let next = if is_intact {
            (p.leader == broker && p.replicas.len() > 1).then(|| leader_election::compare(p))
        } else {
            leader_election::with_possible_loss(p, broker, |id| image.brokers.is_alive(id), rules)
        };
        next.ok_or(ElectLeaderError::NotNeeded)
    })
}

pub(super) fn elect(image: &MetadataImage, limits: &Limits, reports: &[LogEnds]) -> Decision {
    let mut elections = Vec::new();
    let asked = reports.iter().map(|r| ((r.topic_id, r.partition), r));
    let decision = decide_each(image, limits, asked, |p, rules, report| {
        // Reports of the current leader epoch are still accurate, because logs do not change while
        // the partition has no leader.
        let may_elect = p.compares_logs() || (rules.unclean && p.leader == BrokerId::NONE);
        if !may_elect || p.leader_epoch != report.leader_epoch {
            return Err(ElectLeaderError::NotNeeded);
        }
        let ends = running_ends(image, p, &report.replicas);
        let topics = &image.topics;
        let earlier = topics.last_unsafe_election(report.topic_id, report.partition);
        let next = longest(p, rules, &ends, earlier).ok_or(ElectLeaderError::NobodyThere)?;
        if waits(image, p, rules, report) {
            return Err(ElectLeaderError::NobodyThere);
        }
        let election = unsafe_election(image, p, &report.replicas, rules.unclean);
        elections.extend(election.map(|one| ((report.topic_id, report.partition), one)));
        Ok(next)
    });
    with_unsafe_elections(image, decision, elections)
}

/// Unclean leader election, for leaderless partitions only. `ends` holds the reports for each
/// partition, in order.
pub(super) fn elect_unclean(
    image: &MetadataImage,
    limits: &Limits,
    partitions: &[(TopicId, i32)],
    ends: &[Vec<ReplicaEnd>],
) -> Decision {
    let alive = |id: BrokerId| image.brokers.is_alive(id);
    let mut elections = Vec::new();
    let asked = partitions.iter().enumerate().map(|(at, key)| (*key, at));
    let decision = decide_each(image, limits, asked, |p, rules, at| {
        if alive(p.leader) {
            return Err(ElectLeaderError::NotNeeded);
        }
        let reports = ends.get(at).map_or(&[][..], Vec::as_slice);
        // Brokers of an earlier release do not always report their log ends. Without any report,
        // elect the first live replica.
        let unreported = || {
            let mut replicas = p.isr.iter().chain(&p.elr).chain(&p.replicas).copied();
            let leader = replicas.find(|id| alive(*id))?;
            let isr = vec![leader];
            let elr = Vec::new();
            Some(LeaderAndIsr { isr, elr, leader })
        };
        let (topic_id, index) = partitions[at];
        let earlier = image.topics.last_unsafe_election(topic_id, index);
        let ends = running_ends(image, p, reports);
        let next = longest(p, rules, &ends, earlier).or_else(unreported);
        let next = next.ok_or(ElectLeaderError::NobodyThere)?;
        let election = unsafe_election(image, p, reports, true);
        elections.extend(election.map(|one| (partitions[at], one)));
        Ok(next)
    });
    with_unsafe_elections(image, decision, elections)
}

/// Describes the upcoming election if it is unsafe: a replica that has not reported may have
/// committed records that the others lack. Two intact logs rule this out, assuming that only one
/// disk is restored at a time.
fn unsafe_election(
    image: &MetadataImage,
    p: &PartitionImage,
    reports: &[ReplicaEnd],
    may_be_unclean: bool,
) -> Option<UnsafeElection> {
    let is_missing = |id: &BrokerId| report_of(image, reports, *id).is_none_or(|r| r.log.is_none());
    let intact = intact_logs(image, p, reports);
    let lacks_complete = p.isr.iter().chain(&p.elr).any(is_missing);
    (intact < 2 && p.replicas.iter().any(is_missing)).then(|| UnsafeElection {
        leader_epoch: p.leader_epoch.successor(),
        is_unclean: may_be_unclean && intact == 0 && lacks_complete,
    })
}

/// Adds the records that mark elections as unsafe. After such an election, followers treat every
/// record that they would truncate as committed.
fn with_unsafe_elections(
    image: &MetadataImage,
    mut decision: Decision,
    elections: Vec<((TopicId, i32), UnsafeElection)>,
) -> Decision {
    if Level::of(image) >= Level::HISTORY {
        for ((topic_id, partition), election) in elections {
            decision.records.push(MetadataRecord::UnsafeElection {
                topic_id,
                partition,
                election,
            });
        }
    }
    decision
}

/// Returns the report of that broker's current process. An earlier process may have had more
/// records.
fn report_of<'a>(
    image: &MetadataImage,
    reports: &'a [ReplicaEnd],
    id: BrokerId,
) -> Option<&'a ReplicaEnd> {
    let broker = image.brokers.get(id).filter(|broker| !broker.fenced)?;
    let is_its = |one: &&ReplicaEnd| (one.broker_id, one.broker_epoch) == (id, broker.epoch);
    reports.iter().find(is_its)
}

/// Returns the reported log ends of the live replicas, in replica order.
fn running_ends(
    image: &MetadataImage,
    p: &PartitionImage,
    reports: &[ReplicaEnd],
) -> Vec<(BrokerId, LogEnd)> {
    let end = |id: &BrokerId| Some((*id, report_of(image, reports, *id)?.log?));
    p.replicas.iter().filter_map(end).collect()
}

/// Counts the ISR and ELR members that have reported an intact log.
fn intact_logs(image: &MetadataImage, p: &PartitionImage, reports: &[ReplicaEnd]) -> usize {
    let complete = p.isr.iter().chain(&p.elr);
    let reported = complete.filter_map(|id| report_of(image, reports, *id));
    reported
        .filter(|one| one.is_intact && one.log.is_some())
        .count()
}

/// Whether the election must still wait for a replica that has not reported a log.
fn waits(image: &MetadataImage, p: &PartitionImage, rules: ElectionRules, ends: &LogEnds) -> bool {
    let intact = intact_logs(image, p, &ends.replicas);
    p.replicas.iter().any(|id| {
        match (report_of(image, &ends.replicas, *id), intact) {
            (Some(ReplicaEnd { log: Some(_), .. }), _) | (_, 2..) => false,
            // The broker is alive and is still loading its logs.
            (None, _) if image.brokers.is_alive(*id) => !ends.is_overdue || intact == 0,
            _ if rules.unclean => false,
            (_, 1) => ends.waited < INTACT_WAIT,
            _ => p.elr.contains(id) || !ends.is_overdue,
        }
    })
}

/// Elects the log with the highest last epoch and end offset. Offsets alone prove nothing, because
/// a history that the `earlier` election has discarded may even start after the current one ends.
fn longest(
    p: &PartitionImage,
    rules: ElectionRules,
    ends: &[(BrokerId, LogEnd)],
    earlier: Option<UnsafeElection>,
) -> Option<LeaderAndIsr> {
    let position = |log: &LogEnd| (log.last_epoch, log.end_offset);
    let (newest_epoch, newest_end) = ends.iter().map(|(_, log)| position(log)).max()?;
    // An emptied log has no last epoch if a crash has lost it, or if an earlier release reports it.
    // Such a log is ahead if it starts after the newest log ends. If that log has records from
    // after an unsafe election, only the ISR and the ELR are known to share its history.
    let may_diverge = earlier.is_some_and(|election| election.leader_epoch <= newest_epoch);
    let rank = |id: &BrokerId, log: &LogEnd| {
        let is_ahead = log.last_epoch == LeaderEpoch::NONE
            && log.start_offset > newest_end
            && (!may_diverge || p.isr.contains(id) || p.elr.contains(id));
        (is_ahead, position(log))
    };
    let best = ends.iter().map(|(id, log)| rank(id, log)).max()?;
    let mut equals = ends
        .iter()
        .filter(|(id, log)| rank(id, log) == best)
        .map(|(id, _)| *id);
    let leader = equals.next()?;
    Some(LeaderAndIsr {
        elr: rules.eligible(p, &[leader], equals.collect()),
        isr: vec![leader],
        leader,
    })
}
