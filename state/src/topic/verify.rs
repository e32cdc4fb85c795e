//! Verifies a state by comparing every replica's log, snapshot and index with a plain replay of the
//! leader's log.

use bytes::Bytes;
use ottla_protocol::types::BrokerId;

use super::{Entries, Pages, ResolvedCut};
use crate::placement::Placements;
use crate::query::{Survey, Via, Want};
use crate::{Brokers, Digest, Refusal, StateError};

/// The result of computing one partition's state from one source. A partition's first check is its
/// leader's log, which is the reference.
#[derive(Clone, Debug)]
pub struct Check {
    pub partition: i32,
    pub broker: BrokerId,
    pub via: Via,
    pub verdict: CheckResult,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    Equal(Digest),
    /// The state differs, with the first differing key. An index stores no keys, so it gives
    /// `None`.
    Differs(Option<Bytes>),
    /// The stored data cannot be read.
    Damaged(String),
    /// The replica is unavailable, or no longer has the cut.
    Unchecked(String),
}

impl ResolvedCut {
    /// Runs all checks. Snapshots and indexes that do not exist for this cut are omitted.
    pub fn verify(&self, brokers: &mut dyn Brokers) -> Result<Vec<Check>, StateError> {
        let replay = |partition| (None, self.query(partition, Via::Log, Want::Digest));
        let replays: Vec<_> = (0..self.bases.len() as i32).map(replay).collect();
        let own: Vec<(Digest, Placements)> = self.ask(brokers, &replays)?;
        let digests = self.without_shadowed(brokers, &own)?;
        let layouts = self
            .leaders
            .topics()
            .into_iter()
            .flat_map(|topic| topic.partitions);
        let mut checks = Vec::new();
        let mut ways = Vec::new();
        let mut queries = Vec::new();
        for (partition, (replicas, digest)) in (0..).zip(layouts.zip(digests)) {
            let check = |broker, via, verdict| Check {
                partition,
                broker,
                via,
                verdict,
            };
            checks.push(check(replicas.leader, Via::Log, CheckResult::Equal(digest)));
            for broker in replicas.all {
                if !replicas.in_sync.contains(&broker) {
                    let why = "the replica is not in sync".to_owned();
                    checks.push(check(broker, Via::Log, CheckResult::Unchecked(why)));
                    continue;
                }
                let all = [Via::Log, Via::Snapshot, Via::Index].into_iter();
                for via in all.filter(|via| (broker, *via) != (replicas.leader, Via::Log)) {
                    ways.push((
                        replicas.leader,
                        check(broker, via, CheckResult::Equal(digest)),
                    ));
                    queries.push((Some(broker), self.query(partition, via, Want::Digest)));
                }
            }
        }
        let answers = self
            .leaders
            .ask_each::<(Digest, Placements)>(brokers, &queries)?;
        for ((leader, mut check), answer) in ways.into_iter().zip(answers) {
            check.verdict = match answer {
                Ok((digest, _)) if digest == own[check.partition as usize].0 => check.verdict,
                Ok(_) => CheckResult::Differs(self.first_difference(brokers, leader, &check)?),
                Err(Refusal::NoShortcut) => continue,
                Err(Refusal::NotNow(_) | Refusal::Removed) if check.via != Via::Log => continue,
                Err(why @ (Refusal::NotNow(_) | Refusal::Removed)) => {
                    CheckResult::Unchecked(why.to_string())
                }
                Err(why) => CheckResult::Damaged(why.to_string()),
            };
            checks.push(check);
        }
        checks.sort_by_key(|check| check.partition);
        Ok(checks)
    }

    fn first_difference(
        &self,
        brokers: &mut dyn Brokers,
        leader: BrokerId,
        check: &Check,
    ) -> Result<Option<Bytes>, StateError> {
        if check.via == Via::Index {
            return Ok(None);
        }
        let mut entries = |broker, via| -> Result<Entries, StateError> {
            let query = self.query(check.partition, via, Want::Survey { prefix: Vec::new() });
            let surveys: Vec<Survey> = self.ask(brokers, &[(Some(broker), query)])?;
            let parts = surveys.into_iter().map(|one| (check.partition, one.values));
            Ok(Pages::new(self, parts).of_replica(broker, via).entries())
        };
        let mut measure = entries(leader, Via::Log)?;
        let mut other = entries(check.broker, check.via)?;
        loop {
            let pair = [measure.next(brokers)?, other.next(brokers)?];
            if pair[0] != pair[1] || pair[0].is_none() {
                let first = pair
                    .into_iter()
                    .flatten()
                    .min_by_key(|entry| entry.record.offset);
                return Ok(first.and_then(|entry| entry.record.key));
            }
        }
    }
}
