//! The information that a leader provides for choosing a cut: offsets for times, and the
//! transaction markers near them.

use std::ops::RangeInclusive;

use ottla_state::Refusal;
use ottla_state::query::{Basis, Bounds, Commit, CutPoint, CutPosition};
use ottla_storage::log::ended_transaction;

use super::{Replica, cut_by_stamps, source};

/// A time less than this far in the future is waited for, because the clocks of clients and brokers
/// differ.
const AHEAD_MAX_MS: i64 = 1000;
/// How many of a mirror's last offsets are checked for transactional batches.
const TAIL_OFFSETS: i64 = 16;
const COMMITS_MAX: usize = 500_000;

pub(super) fn at(replica: &dyn Replica, point: CutPoint) -> Result<CutPosition, Refusal> {
    replica.check_leads()?;
    let mut bounds = replica.bounds()?;
    let (offset, by_timestamps) = offset_of(replica, point, &bounds)?;
    let start = match point {
        CutPoint::Latest => bounds.log_start,
        _ => replica.start_at(point)?,
    };
    replica.pin(start);
    let mut basis = Basis {
        start,
        end: offset,
        epoch: replica.epoch_at(offset.saturating_sub(1))?,
        ..Basis::default()
    };
    if let CutPoint::Stamp(time_ms) = point {
        cut_by_stamps(replica, &mut basis, time_ms, by_timestamps)?;
    }
    // If the record before an offset has expired meanwhile, the epoch is the leader's own. The
    // bounds must show that, or a table would take it for the epoch of another record.
    if matches!(point, CutPoint::Stamp(_) | CutPoint::Offset(_)) {
        bounds = replica.bounds()?;
    }
    let first = bounds.kept().readable_from;
    let time_of = |offset| match (first..bounds.high_watermark).contains(&offset) {
        true => Ok::<_, Refusal>(replica.append_times(&[offset])?.pop().flatten()),
        false => Ok(None),
    };
    let last = offset.saturating_sub(1);
    let around_ms = match (point, bounds.marker_skew_ms) {
        (CutPoint::Offset(_), Some(_)) => (time_of(last)?, time_of(offset)?),
        (CutPoint::Time(time_ms), _) if !by_timestamps => (Some(time_ms), Some(time_ms)),
        _ => (None, None),
    };
    Ok(CutPosition {
        bounds,
        offset: basis.end,
        epoch: basis.epoch,
        by_timestamps,
        around_ms,
        start: Some(start),
        torn: basis.torn,
        plain_end: basis.plain_end,
        ends_in_transaction: matches!(point, CutPoint::Latest)
            && ends_in_transaction(replica, &bounds)?,
        link_gaps: replica.link_gaps(),
    })
}

fn offset_of(
    replica: &dyn Replica,
    point: CutPoint,
    bounds: &Bounds,
) -> Result<(i64, bool), Refusal> {
    let not_now = |why: &str| Err(Refusal::NotNow(why.to_owned()));
    match point {
        CutPoint::Offset(offset) => Ok((offset, false)),
        CutPoint::Time(time_ms) | CutPoint::Stamp(time_ms) if time_ms < bounds.now_ms => {
            match replica.offset_at(time_ms)? {
                (offset, _) if offset > bounds.high_watermark => {
                    not_now("the records up to the requested time are not replicated yet")
                }
                found => Ok(found),
            }
        }
        CutPoint::Time(time_ms) | CutPoint::Stamp(time_ms)
            if time_ms < bounds.now_ms + AHEAD_MAX_MS =>
        {
            not_now("the requested time has not passed yet")
        }
        CutPoint::Latest | CutPoint::Time(_) | CutPoint::Stamp(_) => {
            Ok((bounds.high_watermark, false))
        }
    }
}

fn ends_in_transaction(replica: &dyn Replica, bounds: &Bounds) -> Result<bool, Refusal> {
    let mut is_found = false;
    if bounds.is_mirror && bounds.marker_skew_ms.is_none() {
        let end = bounds.high_watermark;
        let tail = bounds.log_start.max(end - TAIL_OFFSETS)..end;
        source::batches(replica, &tail, |batch| {
            is_found |= batch.is_transactional();
            Ok(())
        })
        .map_err(|refusal| match refusal {
            // The bounds are outdated, but the latest position always exists.
            Refusal::Removed => Refusal::NotNow("the log start offset has just moved".to_owned()),
            other => other,
        })?;
    }
    Ok(is_found)
}

/// Returns the commit markers whose timestamps are in `stamps`, with their offsets, in log order.
pub fn commits(
    replica: &dyn Replica,
    stamps: &RangeInclusive<i64>,
) -> Result<Vec<(Commit, i64)>, Refusal> {
    replica.check_leads()?;
    let bounds = replica.bounds()?;
    let skew_ms = bounds.marker_skew_ms.unwrap_or(0);
    // An offset derived from record timestamps is not a reliable bound.
    let exact = |time_ms| {
        replica
            .offset_at(time_ms)
            .map(|(at, guessed)| (!guessed).then_some(at))
    };
    let first = exact(stamps.start().saturating_sub(skew_ms).saturating_sub(1))?.unwrap_or(0);
    let end = exact(stamps.end().saturating_add(skew_ms))?.unwrap_or(i64::MAX);
    let range = first.max(bounds.kept().readable_from)..end.min(bounds.high_watermark);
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
        if commits.len() <= COMMITS_MAX {
            Ok(())
        } else {
            Err(Refusal::Failed(format!(
                "the cut may tear more than {COMMITS_MAX} transactions; choose offsets that were \
                 reached at the same time"
            )))
        }
    })?;
    Ok(commits)
}
