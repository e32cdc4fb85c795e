//! What a leader tells so that a cut can be chosen: offsets for times, and markers near them.

use std::ops::RangeInclusive;

use ottla_storage::log::ended_transaction;

use super::{Replica, source};
use crate::Refusal;
use crate::question::{Commit, Edge, Stand};

/// A time that is less far ahead is waited for: the clocks of clients and brokers differ.
const AHEAD_MAX_MS: i64 = 1000;
const COMMITS_MAX: usize = 500_000;

pub(super) fn at(replica: &dyn Replica, edge: Edge) -> Result<Stand, Refusal> {
    replica.check_leads()?;
    let bounds = replica.bounds()?;
    let (offset, by_timestamps) = match edge {
        Edge::Offset(offset) => (offset, false),
        Edge::Time(time_ms) if time_ms < bounds.now_ms => replica.offset_at(time_ms)?,
        Edge::Time(time_ms) if time_ms < bounds.now_ms + AHEAD_MAX_MS => {
            return Err(Refusal::NotNow("that time is not over yet".to_owned()));
        }
        Edge::Latest | Edge::Time(_) => (bounds.high_watermark, false),
    };
    if matches!(edge, Edge::Time(_)) && offset > bounds.high_watermark {
        return Err(Refusal::NotNow(
            "records of that time are not replicated yet".to_owned(),
        ));
    }
    let time_of = |offset| match (bounds.log_start..bounds.high_watermark).contains(&offset) {
        true => Ok::<_, Refusal>(replica.append_times(&[offset])?.pop().flatten()),
        false => Ok(None),
    };
    let last = offset.saturating_sub(1);
    let around_ms = match (edge, bounds.marker_skew_ms) {
        (Edge::Offset(_), Some(_)) => (time_of(last)?, time_of(offset)?),
        (Edge::Time(time_ms), _) if !by_timestamps => (Some(time_ms), Some(time_ms)),
        _ => (None, None),
    };
    Ok(Stand {
        bounds,
        offset,
        epoch: replica.epoch_at(last)?,
        by_timestamps,
        around_ms,
    })
}

/// The commit markers with these stamps, with their offsets, in the order of the log.
pub fn commits(
    replica: &dyn Replica,
    stamps: &RangeInclusive<i64>,
) -> Result<Vec<(Commit, i64)>, Refusal> {
    replica.check_leads()?;
    let bounds = replica.bounds()?;
    let skew_ms = bounds.marker_skew_ms.unwrap_or(0);
    // What timestamps say is no bound.
    let exact = |time_ms| {
        replica
            .offset_at(time_ms)
            .map(|(at, guessed)| (!guessed).then_some(at))
    };
    let first = exact(stamps.start().saturating_sub(skew_ms).saturating_sub(1))?.unwrap_or(0);
    let end = exact(stamps.end().saturating_add(skew_ms))?.unwrap_or(i64::MAX);
    let range = first.max(bounds.log_start)..end.min(bounds.high_watermark);
    let mut commits = Vec::new();
    source::batches(replica, &range, |batch| {
        let header = batch.header();
        if stamps.contains(&header.max_timestamp) && ended_transaction(batch) == Some(true) {
            let commit = Commit {
                producer_id: header.producer_id.0,
                epoch: header.producer_epoch,
                stamp_ms: header.max_timestamp,
            };
            commits.push((commit, header.base_offset.0));
        }
        match commits.len() <= COMMITS_MAX {
            true => Ok(()),
            false => Err(Refusal::Failed(format!(
                "the cut may tear more than {COMMITS_MAX} transactions; choose offsets of one time"
            ))),
        }
    })?;
    Ok(commits)
}
