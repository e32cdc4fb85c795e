//! Finds times at which no transaction written by Apache Kafka is ambiguous.
//!
//! Kafka gives each marker its own append time, and does not record which markers belong together.
//! However, a producer's transactions are sequential, so the markers of one transaction are
//! adjacent in time. A cut between two adjacent markers is allowed only if there is evidence that
//! they belong to different transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::decided::TRANSACTIONS_TOPIC;
use super::resolved_cut::of_each;
use crate::brokers::Leaders;
use crate::query::{Ending, MARKER_SPREAD_MS, Query};
use crate::{Brokers, Refusal, StateError, TopicLayout};

/// Markers of one producer that are at most this far apart form a tight group, which probably ends
/// one transaction.
const GROUP_MS: i64 = 10;

/// The end of a transaction in one partition.
#[derive(Clone, Copy)]
struct End {
    partition: usize,
    ending: Ending,
    /// The timestamp of the marker, or `i64::MAX` if there is none yet.
    time_ms: i64,
}

/// Returns the latest unambiguous time up to `time_ms`. It is the same for all topics that have
/// Kafka transactions at that time. Returns `None` if this topic has none near that time.
pub fn unambiguous(
    brokers: &mut dyn Brokers,
    topic: &TopicLayout,
    time_ms: i64,
) -> Result<Option<i64>, StateError> {
    let oldest_ms = time_ms.saturating_sub(MARKER_SPREAD_MS);
    let near =
        oldest_ms.saturating_sub(MARKER_SPREAD_MS)..=time_ms.saturating_add(MARKER_SPREAD_MS);
    let ask = |topic: &TopicLayout| of_each(topic, |_| Query::Endings(near.clone()));
    let own = Leaders::new(Some(&topic.name), vec![topic.clone()]);
    let queries = ask(topic);
    let mut all: Vec<Vec<Ending>> = own.ask(brokers, &queries)?;
    if all.iter().all(Vec::is_empty) {
        return Ok(None);
    }
    let leaders = Leaders::of(brokers, None)?;
    let mut others = leaders.topics();
    others.retain(|other| other.id != topic.id && other.name != TRANSACTIONS_TOPIC);
    all.extend(leaders.ask(brokers, &Vec::from_iter(others.iter().flat_map(ask)))?);
    let found_ms = latest_outside(ambiguous_times(&all), time_ms);
    if found_ms < oldest_ms {
        let why = format!(
            "Apache Kafka wrote the topic's transactions, and at every time in the {} s before \
             the cut one of them may be half committed; choose another time, or offsets",
            MARKER_SPREAD_MS / 1000
        );
        return Err(own.refused(&queries[0].1, Refusal::Failed(why)));
    }
    Ok(Some(found_ms))
}

fn latest_outside(mut times: Vec<Range<i64>>, time_ms: i64) -> i64 {
    times.sort_by_key(|times| std::cmp::Reverse(times.end));
    let back = |time_ms, times: &Range<i64>| {
        if times.contains(&time_ms) {
            times.start - 1
        } else {
            time_ms
        }
    };
    times.iter().fold(time_ms, back)
}

/// Returns the time ranges in which a cut might tear a transaction. `endings` is indexed by
/// partition.
fn ambiguous_times(endings: &[Vec<Ending>]) -> Vec<Range<i64>> {
    let mut by_producer = BTreeMap::<i64, Vec<End>>::new();
    for (partition, endings) in endings.iter().enumerate() {
        for &ending in endings {
            by_producer
                .entry(ending.producer_id)
                .or_default()
                .push(End {
                    partition,
                    ending,
                    time_ms: ending.marker.map_or(i64::MAX, |(time_ms, _)| time_ms),
                });
        }
    }
    let mut times = Vec::new();
    for mut ends in by_producer.into_values() {
        ends.sort_by_key(|end| end.time_ms);
        for at in 1..ends.len() {
            let (before, after) = ends.split_at(at);
            let from_ms = before[at - 1].time_ms;
            let to_ms = after[0].time_ms;
            if from_ms < to_ms && may_belong_together(before, after) {
                times.push(from_ms..to_ms.min(from_ms.saturating_add(MARKER_SPREAD_MS)));
            }
        }
    }
    times
}

/// Returns true if the last marker of `before` and the first markers of `after` may belong to the
/// same committed transaction. Both slices are from one producer and sorted by time.
fn may_belong_together(before: &[End], after: &[End]) -> bool {
    let last = before[before.len() - 1];
    let next_ms = after[0].time_ms;
    let gap_ms = next_ms.saturating_sub(last.time_ms);
    let is_same = |next: &End| {
        let epoch = last.ending.epoch;
        let its_epoch = next.ending.epoch;
        let fits = match next.ending.marker {
            Some((_, commits)) => commits && its_epoch == epoch && gap_ms <= MARKER_SPREAD_MS,
            // With KIP-890, a marker's epoch is one higher than that of its records.
            None => its_epoch == epoch || Some(its_epoch) == epoch.checked_sub(1),
        };
        // All records of a transaction precede all its markers.
        let since = last.time_ms.saturating_add(1)..=next.time_ms;
        fits && !next
            .ending
            .last_record_ms
            .is_some_and(|ms| since.contains(&ms))
    };
    let mut nexts = after.iter().take_while(|next| next.time_ms == next_ms);
    if last.ending.marker.is_some_and(|(_, commits)| !commits) || !nexts.any(is_same) {
        return false;
    }
    if next_ms == i64::MAX {
        return true;
    }
    // Two tight groups of markers that share a partition belong to two different transactions.
    let within_ms = GROUP_MS.min(gap_ms / 4);
    let is_after_records = |end: &&End| Some(end.time_ms) >= last.ending.last_record_ms;
    let has_records_before = |end: &&End| end.ending.last_record_ms <= Some(next_ms);
    let earlier = partitions_near(
        before.iter().rev().take_while(is_after_records),
        last.time_ms,
        within_ms,
    );
    let later = partitions_near(
        after.iter().take_while(has_records_before),
        next_ms,
        within_ms,
    );
    earlier
        .zip(later)
        .is_none_or(|(one, other)| one.is_disjoint(&other))
}

/// Returns the partitions of the markers near `time_ms`. Returns `None` if a partition occurs
/// twice, because the markers then belong to several transactions.
fn partitions_near<'a>(
    ends: impl Iterator<Item = &'a End>,
    time_ms: i64,
    within_ms: i64,
) -> Option<BTreeSet<usize>> {
    let mut near = ends.take_while(|end| end.time_ms.abs_diff(time_ms) <= within_ms.unsigned_abs());
    let mut partitions = BTreeSet::new();
    near.all(|end| partitions.insert(end.partition))
        .then_some(partitions)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Producers commit in tight loops or at intervals to some of four partitions, and their
    /// markers are occasionally far apart. The chosen time must never fall within a transaction.
    #[test]
    fn a_chosen_time_tears_no_transaction_and_lies_near() {
        let (mut asked, mut moved_ms, mut would_tear) = (0, 0, 0);
        for seed in 0..200 {
            let chance = &mut StdRng::seed_from_u64(seed);
            let (mut endings, mut spans) = (vec![Vec::new(); 4], Vec::new());
            for producer_id in 0..3 {
                let (mut now_ms, pause_ms) = (0, [20, 100, 500][chance.random_range(0..3)]);
                while now_ms < 10_000 {
                    let last_record_ms = Some(now_ms + chance.random_range(-2..pause_ms));
                    now_ms += pause_ms;
                    let first = chance.random_range(0..4);
                    let mut times = Vec::new();
                    for partition in [first, (first + chance.random_range(1..4)) % 4] {
                        let most_ms = if chance.random_ratio(1, 40) { 2_000 } else { 4 };
                        times.push(now_ms + chance.random_range(0..most_ms));
                        endings[partition].push(Ending {
                            producer_id,
                            epoch: 0,
                            last_record_ms,
                            marker: times.last().map(|time_ms| (*time_ms, true)),
                        });
                    }
                    now_ms = times[0].max(times[1]);
                    spans.push(times[0].min(times[1])..now_ms);
                }
            }
            let ambiguous = ambiguous_times(&endings);
            for time_ms in (0..10_000).step_by(97) {
                let tears = |time_ms| spans.iter().any(|span| span.contains(&time_ms));
                let found_ms = latest_outside(ambiguous.clone(), time_ms);
                assert!(!tears(found_ms), "seed {seed}: {time_ms} to {found_ms}");
                asked += 1;
                moved_ms += time_ms - found_ms;
                would_tear += i64::from(tears(time_ms));
            }
        }
        assert!(would_tear > asked / 10, "{would_tear} of {asked}");
        assert!(moved_ms / asked < 1_500, "{moved_ms} ms in {asked} cuts");
    }
}
