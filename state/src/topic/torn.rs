//! Finds the transactions that a cut tears: those with one marker below the cut and another beyond
//! it.
//!
//! All markers of a transaction carry the same decision timestamp, and each partition knows how far
//! its markers' append times are from those timestamps. Only the part of each log around the cut
//! therefore needs to be scanned. A cut by offsets applies only to its own topic. A cut by time
//! applies to every topic of the cluster: release 0.2.0 queries that way, and a cluster answers
//! that way until it has finalized feature level 1.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::decided::{TRANSACTIONS_TOPIC, await_markers, by_broker, confirm};
use super::resolved_cut::of_each;
use crate::brokers::{Addressed, Backoff, Leaders};
use crate::query::{Basis, Commit, CutPoint, CutPosition, PartitionQuery, Query};
use crate::{Brokers, StateError, TopicLayout};

/// Records the markers of torn transactions in `bases`.
pub fn find(
    brokers: &mut dyn Brokers,
    topic: &TopicLayout,
    time_ms: Option<i64>,
    bases: &mut [Basis],
) -> Result<(), StateError> {
    if time_ms.is_none() && bases.len() == 1 {
        return Ok(());
    }
    if brokers.may_hide_topics()
        && let Some(told) =
            by_broker::<Vec<Basis>>(brokers, topic, Query::Torn(time_ms, bases.to_vec()))?
    {
        for (basis, told) in bases.iter_mut().zip(told) {
            basis.torn = told.torn;
        }
        return Ok(());
    }
    let mut leaders = match time_ms {
        Some(_) => Leaders::of(brokers, None)?,
        None => Leaders::with_coordinators(brokers, &topic.name)?,
    };
    let mut backoff = Backoff::default();
    loop {
        let before = leaders.changes();
        match attempt(brokers, &leaders, topic, time_ms, bases) {
            // Another topic was deleted meanwhile.
            Err(StateError::UnknownTopic(other)) if other != topic.name => {
                leaders = Leaders::of(brokers, None)?;
            }
            // After a leader change, the broker that answered may not be the one that was
            // confirmed.
            Ok(()) if leaders.changes() != before => {}
            done => return done,
        }
        backoff.wait_or_fail(brokers, "the partition leaders keep changing")?;
    }
}

fn attempt(
    brokers: &mut dyn Brokers,
    leaders: &Leaders,
    topic: &TopicLayout,
    time_ms: Option<i64>,
    bases: &mut [Basis],
) -> Result<(), StateError> {
    let topics = leaders.topics();
    let latest = |topic| of_each(topic, |_| Query::CutPosition(CutPoint::Latest));
    let mut witnesses = Vec::new();
    if let Some(coordinators) = topics.iter().find(|one| one.name == TRANSACTIONS_TOPIC) {
        await_markers(brokers, leaders, coordinators, &topic.name, i64::MAX)?;
        witnesses = latest(coordinators);
    }
    let mut queries = of_each(topic, |at| {
        Query::CutPosition(CutPoint::Offset(bases[at].end))
    });
    if let Some(time_ms) = time_ms {
        let others = topics.iter().filter(|other| other.id != topic.id);
        let (others, _) = with_transactions(brokers, leaders, others.flat_map(latest).collect())?;
        queries.extend(again(&others, &Query::CutPosition(CutPoint::Time(time_ms))));
    }
    if topics
        .iter()
        .flat_map(|one| &one.partitions)
        .any(|one| one.all.len() > 1)
    {
        witnesses.extend(again(&queries, &Query::CutPosition(CutPoint::Latest)));
        confirm(brokers, leaders, witnesses)?;
    }
    let (partitions, positions) = with_transactions(brokers, leaders, queries)?;
    let Some(stamps) = stamps_in_doubt(&positions) else {
        return Ok(());
    };
    let markers: Vec<Vec<(Commit, i64)>> =
        leaders.ask(brokers, &again(&partitions, &Query::Commits(stamps)))?;
    // A marker may have been written twice. The first copy ended the transaction.
    let firsts = |all: Vec<_>| all.into_iter().rev().collect();
    let markers: Vec<BTreeMap<Commit, i64>> = markers.into_iter().map(firsts).collect();
    let mut late = BTreeSet::<&Commit>::new();
    for (markers, position) in markers.iter().zip(&positions) {
        let beyond = markers
            .iter()
            .filter(|(_, offset)| **offset >= position.offset);
        late.extend(beyond.map(|(commit, _)| commit));
    }
    for (markers, (_, query)) in markers.iter().zip(&partitions) {
        if query.topic_id == topic.id {
            let basis = &mut bases[query.partition as usize];
            let torn = markers.iter().filter(|(commit, _)| late.contains(commit));
            basis.torn = torn
                .map(|(_, offset)| *offset)
                .filter(|offset| *offset < basis.end)
                .collect();
        }
    }
    Ok(())
}

fn with_transactions(
    brokers: &mut dyn Brokers,
    leaders: &Leaders,
    queries: Vec<Addressed>,
) -> Result<(Vec<Addressed>, Vec<CutPosition>), StateError> {
    let positions: Vec<CutPosition> = leaders.ask(brokers, &queries)?;
    let all = queries.into_iter().zip(positions);
    let transactional = all.filter(|(_, position)| position.bounds.has_transactions());
    Ok(transactional.unzip())
}

/// Builds the query `ask` for the same partitions as `queries`.
fn again(queries: &[Addressed], ask: &Query) -> Vec<Addressed> {
    let other = |query: &PartitionQuery| PartitionQuery {
        ask: ask.clone(),
        ..*query
    };
    queries
        .iter()
        .map(|(to, query)| (*to, other(query)))
        .collect()
}

/// Returns the range from the earliest decision timestamp that may be beyond the cut to the latest
/// that may be below it.
fn stamps_in_doubt(positions: &[CutPosition]) -> Option<RangeInclusive<i64>> {
    let mut earliest = i64::MAX;
    let mut latest = i64::MIN;
    for position in positions {
        let skew_ms = position.bounds.marker_skew_ms.unwrap_or(0);
        if position.offset < position.bounds.high_watermark {
            let next_ms = position.around_ms.1.unwrap_or(i64::MIN);
            earliest = earliest.min(next_ms.saturating_sub(skew_ms));
        }
        if position.offset > position.bounds.kept().readable_from {
            let last_ms = position.around_ms.0.unwrap_or(i64::MAX);
            latest = latest.max(last_ms.saturating_add(skew_ms));
        }
    }
    (positions.len() > 1 && earliest <= latest).then_some(earliest..=latest)
}
