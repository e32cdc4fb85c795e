//! Waits until all transactions up to a time have written their markers to a topic.
//!
//! A transaction counts at a time if its coordinator's decision timestamp is not later. That
//! timestamp is the same in every topic, so no other topic needs to be read.

use std::time::Duration;

use super::resolved_cut::of_each;
use crate::brokers::{Addressed, Backoff, Leaders};
use crate::query::{Commit, CutPoint, CutPosition, PartitionQuery, Query};
use crate::{Brokers, Refusal, StateError, TopicLayout};

pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// Waits for the markers, and returns the time of the coordinator with the slowest clock. If that
/// is not after `time_ms`, the function has not waited, and more transactions of that time may
/// follow.
pub fn wait(
    brokers: &mut dyn Brokers,
    topic: &TopicLayout,
    time_ms: i64,
) -> Result<i64, StateError> {
    if brokers.may_hide_topics()
        && let Some(now_ms) = by_broker(brokers, topic, Query::Decided(time_ms))?
    {
        return Ok(now_ms);
    }
    let leaders = Leaders::with_coordinators(brokers, &topic.name)?;
    let topics = leaders.topics();
    let Some(coordinators) = topics.iter().find(|one| one.name == TRANSACTIONS_TOPIC) else {
        return Ok(i64::MAX);
    };
    let passed = of_each(coordinators, |_| {
        Query::CutPosition(CutPoint::Time(time_ms))
    });
    let positions: Vec<CutPosition> = leaders.ask(brokers, &passed)?;
    let clocks = positions.iter().map(|position| position.bounds.now_ms);
    let now_ms = clocks.min().unwrap_or(i64::MAX);
    if now_ms > time_ms {
        await_markers(brokers, &leaders, coordinators, &topic.name, time_ms)?;
    }
    Ok(now_ms)
}

/// Delegates a query to a broker, which sees all topics, so that a cut has the same state for every
/// user. Returns `None` if the broker has no authorizer and therefore hides nothing.
pub(super) fn by_broker<T: crate::query::Expected>(
    brokers: &mut dyn Brokers,
    topic: &TopicLayout,
    ask: Query,
) -> Result<Option<T>, StateError> {
    let query = PartitionQuery::new(topic.id, 0, ask);
    let leaders = Leaders::new(Some(&topic.name), vec![topic.clone()]);
    match leaders.ask(brokers, &[(None, query)]) {
        Ok(mut told) => Ok(told.pop()),
        Err(StateError::Refused {
            refusal: Refusal::NoShortcut,
            ..
        }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Waits for the pending markers of all commits that have records in the topic and decision
/// timestamps up to `time_ms`.
pub(super) fn await_markers(
    brokers: &mut dyn Brokers,
    leaders: &Leaders,
    coordinators: &TopicLayout,
    topic: &str,
    time_ms: i64,
) -> Result<(), StateError> {
    let queries = of_each(coordinators, |_| Query::Committing(topic.to_owned()));
    let mut awaited: Vec<Vec<Commit>> = leaders.ask(brokers, &queries)?;
    for commits in &mut awaited {
        commits.retain(|commit| commit.stamp_ms <= time_ms);
    }
    let mut backoff = Backoff::default();
    while let Some(at) = awaited.iter().position(|commits| !commits.is_empty()) {
        if !backoff.wait(brokers)? {
            let id = awaited[at][0].producer_id;
            let why = format!("a commit of producer {id} has not reached all its partitions");
            return Err(leaders.refused(&queries[at].1, Refusal::NotNow(why)));
        }
        let still: Vec<Vec<Commit>> = leaders.ask(brokers, &queries)?;
        for (awaited, still) in awaited.iter_mut().zip(still) {
            awaited.retain(|commit| still.contains(commit));
        }
    }
    Ok(())
}

/// Confirms that the leaders are current. A leader that was replaced without noticing lacks its
/// successor's markers. A leader answers a query for a time only after its followers have fetched
/// since that time.
pub(super) fn confirm(
    brokers: &mut dyn Brokers,
    leaders: &Leaders,
    mut queries: Vec<Addressed>,
) -> Result<(), StateError> {
    brokers.pause(Duration::from_millis(2));
    let positions: Vec<CutPosition> = leaders.ask(brokers, &queries)?;
    for ((_, query), position) in queries.iter_mut().zip(positions) {
        query.ask = Query::CutPosition(CutPoint::Time(position.bounds.now_ms.saturating_sub(1)));
    }
    leaders.ask::<CutPosition>(brokers, &queries).map(drop)
}
