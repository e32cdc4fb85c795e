//! Computes the lag of a group per partition.
//!
//! Lag in records is the distance from the committed offset to the end offset, as in the broker's
//! metrics. If the records at the committed offset were deleted, it counts from the log start
//! offset. Lag in seconds is the age of the oldest unread record: the current time minus its
//! timestamp. Both are 0 if no record is left to read, and unknown if no offset is committed.
//!
//! A share group has its start offset in place of a committed offset. It finishes records out of
//! order, so its lag comes from the broker, which leaves out the finished ones.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::lag::lag;

use super::view::GroupView;
use crate::cluster::Cluster;
use crate::cluster::offsets::{At, EARLIEST, Found, LATEST};
use crate::cluster::share_offsets::ShareOffset;
use crate::error::Outcome;

/// A partition for which the group has committed an offset, or that is assigned to one of its
/// members.
#[derive(Clone, Debug, PartialEq)]
pub struct LagRow {
    pub topic: String,
    pub partition: i32,
    pub committed: Option<i64>,
    pub start: Option<i64>,
    pub end: Option<i64>,
    pub lag: Option<i64>,
    pub lag_seconds: Option<f64>,
}

pub fn rows(cluster: &mut Cluster, view: &GroupView) -> Outcome<Vec<LagRow>> {
    let (committed, shares) = if view.is_share() {
        let shares = cluster.share_offsets(&view.group)?;
        let known = |(at, one): (&At, &ShareOffset)| Some((at.clone(), one.start_offset?));
        (shares.iter().filter_map(known).collect(), shares)
    } else {
        (cluster.committed(&view.group)?, BTreeMap::new())
    };
    let mut partitions: BTreeSet<At> = committed.keys().chain(shares.keys()).cloned().collect();
    for assigned in view.members.iter().filter_map(|m| m.assigned.as_ref()) {
        for (topic, of_topic) in assigned {
            partitions.extend(of_topic.iter().map(|index| (topic.clone(), *index)));
        }
    }
    let topics = partitions.iter().map(|(topic, _)| topic.clone()).collect();
    let leaders = cluster.leaders(&topics)?;
    let starts = cluster.list_offsets_at(&leaders, &partitions, EARLIEST)?;
    let ends = cluster.list_offsets_at(&leaders, &partitions, LATEST)?;
    let behind = oldest_unread(&committed, &starts, &ends);
    let first = cluster.first_records(&leaders, &behind)?;
    let now_ms = ottla_platform::wall_ms();
    let rows = partitions.into_iter().map(|at| {
        let offset = committed.get(&at).copied();
        let end = ends.get(&at).copied();
        let start = starts.get(&at).copied();
        let first = first.get(&at);
        let lag = offset.zip(end).map(|(offset, end)| {
            let is_at_end = |first: &Found| matches!(first, Found::NoneBefore(at) if *at >= end);
            let has_record = |_| !first.is_some_and(is_at_end);
            lag(offset, start.unwrap_or(0), end, has_record)
        });
        // The broker's count includes deleted records and markers that no member has reached yet.
        let lag = match shares.get(&at).filter(|share| !share.is_added) {
            Some(share) => share.lag.map(|count| count.min(lag.unwrap_or(count))),
            None => lag,
        };
        let lag_seconds = match (lag, first) {
            (Some(0), _) => Some(0.0),
            (_, Some(Found::At(written))) if *written >= 0 => Some(seconds_since(*written, now_ms)),
            _ => None,
        };
        LagRow {
            committed: offset,
            start,
            end,
            lag,
            lag_seconds,
            topic: at.0,
            partition: at.1,
        }
    });
    Ok(rows.collect())
}

/// Returns the first unread offset of each partition that has one.
fn oldest_unread(
    committed: &BTreeMap<At, i64>,
    starts: &BTreeMap<At, i64>,
    ends: &BTreeMap<At, i64>,
) -> BTreeMap<At, i64> {
    let behind = committed.iter().filter_map(|(at, offset)| {
        let first = starts.get(at).copied().unwrap_or(0).max(*offset);
        (first < *ends.get(at)?).then(|| (at.clone(), first))
    });
    behind.collect()
}

/// Returns the age in seconds, with millisecond precision. A timestamp in the future gives 0.
fn seconds_since(written_ms: i64, now_ms: i64) -> f64 {
    now_ms.saturating_sub(written_ms).max(0) as f64 / 1000.0
}

/// Returns the total lag of the partitions whose lag is known.
pub fn total(rows: &[LagRow]) -> i64 {
    rows.iter().filter_map(|row| row.lag).sum()
}

/// Returns the age of the oldest unread record over all partitions.
pub fn max_seconds(rows: &[LagRow]) -> Option<f64> {
    rows.iter()
        .filter_map(|row| row.lag_seconds)
        .max_by(f64::total_cmp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_unread_record_is_never_before_the_log_nor_past_its_end() {
        let at = |partition| ("t".to_owned(), partition);
        let map = |values: &[i64]| (0..).map(at).zip(values.iter().copied()).collect();
        let unread = oldest_unread(&map(&[5, 5, 10, 12]), &map(&[0, 7, 0, 0]), &map(&[10; 4]));
        assert_eq!(unread, BTreeMap::from([(at(0), 5), (at(1), 7)]));
        assert_eq!(seconds_since(1_000, 3_500), 2.5);
        assert_eq!(seconds_since(9_000, 3_500), 0.0);
    }
}
