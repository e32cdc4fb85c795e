//! Finds the transactions of which an undo covers only a part.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::error::{Error, Outcome};
use ottla_coordinator::OFFSETS_TOPIC;
use ottla_state::query::Commit;
use ottla_state::topic::RecordPosition;
use ottla_state::{Brokers, Offsets, time_text};

use super::plan::KeyPlan;
use super::records::Records;
use super::replay::{Action, Skipped};

const TRANSACTIONS_MAX: usize = 500_000;
const NAMED_MAX: usize = 5;

/// What becomes of the writes of the period, by partition.
pub(super) struct Coverage {
    /// The writes of which something is undone.
    undone: Vec<Offsets>,
    /// The writes of which nothing remains.
    settled: Vec<Offsets>,
}

impl Coverage {
    pub(super) fn new(partitions: usize) -> Coverage {
        Coverage {
            undone: vec![Offsets::default(); partitions],
            settled: vec![Offsets::default(); partitions],
        }
    }

    pub(super) fn add(&mut self, plan: &KeyPlan) {
        let mut actions = plan.correction.changes.iter().map(|change| change.action);
        let is_complete = actions.all(|it| matches!(it, Action::Undo | Action::Overwrite));
        for &(RecordPosition { partition, offset }, skipped) in &plan.notes.skipped {
            if let Some(Ok(_)) = plan.correction.record {
                self.undone[partition as usize].insert(offset);
            }
            if is_complete && skipped == Skipped::All {
                self.settled[partition as usize].insert(offset);
            }
        }
    }

    /// Whether no undone write can belong to a transaction.
    pub(super) fn is_empty(&self) -> bool {
        self.undone.iter().all(Offsets::is_empty)
    }
}

/// Returns the number of the transactions that are undone in part, and adds warnings of them.
/// Returns `None` if no undone write is transactional.
pub(super) fn check(
    brokers: &mut dyn Brokers,
    topics: &[(&Coverage, &Records)],
    warnings: &mut Vec<String>,
) -> Outcome<Option<u64>> {
    let mut undone = BTreeSet::new();
    for (coverage, records) in topics {
        (records.source).origins(brokers, &coverage.undone, |_, origin| {
            if undone.len() <= TRANSACTIONS_MAX {
                undone.extend(origin.transaction);
            }
        })?;
    }
    if undone.is_empty() {
        return Ok(None);
    }
    if undone.len() > TRANSACTIONS_MAX {
        let what = format!("the writes belong to more than {TRANSACTIONS_MAX} transactions");
        return Err(Error::invalid_input(what));
    }
    let mut partial = BTreeSet::new();
    let mut named = BTreeMap::<Commit, BTreeSet<String>>::new();
    let mut note = |commit: Commit, topic: &str| {
        partial.insert(commit);
        if named.len() < NAMED_MAX || named.contains_key(&commit) {
            named.entry(commit).or_default().insert(match topic {
                OFFSETS_TOPIC => "the offsets of a group".to_owned(),
                topic => format!("\"{topic}\""),
            });
        }
    };
    for (coverage, records) in topics {
        let pairs = records.of_period.iter().zip(&coverage.settled);
        let remaining = Vec::from_iter(pairs.map(|(all, settled)| all - settled));
        (records.source).origins(brokers, &remaining, |_, origin| {
            if let Some(commit) = origin.transaction.filter(|it| undone.contains(it)) {
                note(commit, &records.latest.cut.topic);
            }
        })?;
    }
    let cuts = Vec::from_iter(topics.iter().map(|(_, records)| &records.latest.cut));
    let elsewhere = cuts[0].other_topics_of(brokers, &undone, |commit, topic| {
        if cuts.iter().all(|cut| cut.topic != topic) {
            note(commit, topic);
        }
    });
    for (commit, places) in named {
        warnings.push(format!(
            "only a part of a transaction is undone (producer {}, committed at {}): changes \
             of it remain in {}",
            commit.producer_id,
            time_text(commit.stamp_ms),
            Vec::from_iter(places).join(", ")
        ));
    }
    if partial.len() > NAMED_MAX {
        warnings.push(format!(
            "{} transactions in all are undone in part",
            partial.len()
        ));
    }
    elsewhere?;
    Ok(Some(partial.len() as u64))
}
