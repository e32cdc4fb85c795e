//! Reads the transaction markers around a time, to determine a partition's cut and when the
//! transactions of its records ended.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ottla_protocol::batch::CheckedBatch;
use ottla_state::query::{
    Basis, Commit, Ending, MARKER_SPREAD_MS, Origin, PAGE_RECORDS_MAX, Writer,
};
use ottla_state::{Offsets, Refusal};
use ottla_storage::log::ended_transaction;

use super::{Replica, source};

const ENDINGS_MAX: usize = 500_000;
/// A search without append times stops after this many consecutive non-transactional batches. This
/// bounds it when a record's timestamp is far in the future.
const PLAIN_BATCHES_MAX: usize = 1_000;
/// The approximate limit on the writers' names in a page of origins. It is checked after each step.
const PAGE_NAME_BYTES_MAX: usize = 1 << 20;
const WRITERS_STEP_COUNT: usize = 1 << 10;

/// Visits the batches that were appended within `times_ms`. If append times are unknown, it
/// continues until it finds a later marker or the transactional batches stop.
fn visit_within(
    replica: &dyn Replica,
    first: i64,
    times_ms: RangeInclusive<i64>,
    mut visit: impl FnMut(CheckedBatch<'_>) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let (from, _) = replica.offset_at(times_ms.start().saturating_sub(1))?;
    let (to, is_guessed) = replica.offset_at(*times_ms.end())?;
    let high_watermark = replica.bounds()?.high_watermark;
    let end = if is_guessed {
        high_watermark
    } else {
        to.min(high_watermark)
    };
    let from = from.max(first);
    let mut plain = 0;
    if from >= end {
        return Ok(());
    }
    source::walk(replica, from, |batch| {
        let offset = batch.base_offset().0;
        let next = batch.last_offset().next().0;
        if offset >= end {
            return Ok(None);
        }
        visit(batch)?;
        plain = if batch.is_transactional() {
            0
        } else {
            plain + 1
        };
        let is_later = batch.is_control() && batch.header().max_timestamp > *times_ms.end();
        let is_over = offset >= to && (is_later || plain >= PLAIN_BATCHES_MAX);
        Ok(Some(next).filter(|next| *next < end && !is_over))
    })
}

/// Adjusts `basis`, which ends with the records appended up to `time_ms`, so that it includes
/// exactly the transactions whose decision timestamp (stamp) is not later. All their markers must
/// already be in the log.
pub fn cut_by_stamps(
    replica: &dyn Replica,
    basis: &mut Basis,
    time_ms: i64,
    by_timestamps: bool,
) -> Result<(), Refusal> {
    let skew_ms = replica.bounds()?.marker_skew_ms;
    if skew_ms.is_none() && !by_timestamps {
        return Ok(());
    }
    let skew_ms = skew_ms.unwrap_or(0);
    let ahead_ms = skew_ms.saturating_add(if by_timestamps { MARKER_SPREAD_MS } else { 0 });
    let near = time_ms.saturating_sub(skew_ms)..=time_ms.saturating_add(ahead_ms);
    let mut later = Offsets::default();
    let mut end = basis.end;
    visit_within(replica, basis.start, near, |batch| {
        if ended_transaction(batch) == Some(true) {
            if batch.header().max_timestamp > time_ms {
                later.insert(batch.base_offset().0)
            } else {
                end = end.max(batch.base_offset().0 + 1)
            }
        }
        Ok(())
    })?;
    basis.torn = Offsets::ascending(later.iter_from(0).take_while(|offset| *offset < end));
    if end > basis.end {
        basis.plain_end = Some(std::mem::replace(&mut basis.end, end));
        basis.epoch = replica.epoch_at(end - 1)?;
    }
    Ok(())
}

/// Returns the transactions within `times_ms` that Apache Kafka wrote: those without append times,
/// in a topic that this cluster has linked, restored or adopted.
pub(super) fn foreign_endings(
    replica: &dyn Replica,
    times_ms: &RangeInclusive<i64>,
) -> Result<Vec<Ending>, Refusal> {
    replica.check_leads()?;
    let is_guessed = |time_ms| Ok::<_, Refusal>(replica.offset_at(time_ms)?.1);
    if !is_guessed(*times_ms.start())? && !is_guessed(*times_ms.end())? {
        return Ok(Vec::new());
    }
    let is_adopted = replica.id().0.created_ms().is_none();
    let mut ended = Vec::new();
    let mut offsets = Vec::new();
    let mut open = BTreeMap::new();
    visit_within(replica, 0, times_ms.clone(), |batch| {
        let header = batch.header();
        if !header.is_transactional() || !(is_adopted || header.leader_epoch.is_of_mirror()) {
            return Ok(());
        }
        let producer_id = header.producer_id.0;
        let before: Option<(Ending, i64)> = open.remove(&producer_id);
        let mut ending = Ending {
            producer_id,
            epoch: header.producer_epoch,
            last_record_ms: before.and_then(|(ending, _)| ending.last_record_ms),
            marker: None,
        };
        if let Some(commits) = ended_transaction(batch) {
            ending.marker = Some((header.max_timestamp, commits));
            ended.push(ending);
            offsets.push(header.base_offset.0);
        } else if !header.is_control() {
            ending.last_record_ms = ending.last_record_ms.max(Some(header.max_timestamp));
            open.insert(producer_id, (ending, header.base_offset.0));
        }
        if ended.len() <= ENDINGS_MAX {
            Ok(())
        } else {
            Err(Refusal::Failed(format!(
                "more than {ENDINGS_MAX} transactions are near the cut; specify the cut by offsets"
            )))
        }
    })?;
    let mut all = Vec::from_iter(ended.into_iter().zip(offsets).chain(open.into_values()));
    all.sort_by_key(|(_, offset)| *offset);
    let times = replica.append_times(&Vec::from_iter(all.iter().map(|(_, offset)| *offset)))?;
    let untimed = all
        .into_iter()
        .zip(times)
        .filter(|(_, time)| time.is_none());
    Ok(untimed.map(|((ending, _), _)| ending).collect())
}

/// Returns the time from which each of these records is part of the state: its append time, or its
/// transaction's decision timestamp. If append times are unknown, the batch's timestamp is used.
pub(super) fn times_in_states(
    replica: &dyn Replica,
    basis: &Basis,
    offsets: &[i64],
) -> Result<Vec<Option<i64>>, Refusal> {
    let mut times = replica.append_times(offsets)?;
    let (mut open, mut seen) = (BTreeMap::<i64, Vec<usize>>::new(), 0);
    let Some(first) = offsets.first() else {
        return Ok(times);
    };
    source::walk(replica, *first, |batch| {
        let header = batch.header();
        let next = batch.last_offset().next().0;
        if ended_transaction(batch).is_some() {
            for at in open.remove(&header.producer_id.0).unwrap_or_default() {
                times[at] = Some(header.max_timestamp);
            }
        }
        let within = seen..seen + offsets[seen..].partition_point(|offset| *offset < next);
        seen = within.end;
        for at in within {
            if header.is_transactional() {
                open.entry(header.producer_id.0).or_default().push(at)
            } else {
                times[at] = times[at].or(Some(header.max_timestamp))
            }
        }
        Ok(if open.is_empty() {
            offsets.get(seen).copied()
        } else {
            Some(next).filter(|next| *next < basis.end)
        })
    })?;
    Ok(times)
}

/// Returns the origins of the first batches that have these records.
pub(super) fn origins(
    replica: &dyn Replica,
    basis: &Basis,
    offsets: &Offsets,
) -> Result<Vec<Origin>, Refusal> {
    let mut origins = Vec::<Origin>::new();
    let mut open = BTreeMap::<i64, Vec<usize>>::new();
    let mut wanted = offsets.first();
    let Some(first) = wanted else {
        return Ok(origins);
    };
    source::walk(replica, first, |batch| {
        let header = batch.header();
        let producer_id = header.producer_id.0;
        let next = batch.last_offset().next().0;
        if ended_transaction(batch).is_some() {
            for at in open.remove(&producer_id).unwrap_or_default() {
                origins[at].transaction = Some(Commit {
                    producer_id,
                    epoch: header.producer_epoch,
                    stamp_ms: header.max_timestamp,
                });
            }
        }
        if let Some(offset) = wanted.filter(|offset| *offset < next) {
            if offset < header.base_offset.0 {
                return Err(Refusal::Removed);
            }
            if header.is_transactional() {
                open.entry(producer_id).or_default().push(origins.len());
            }
            origins.push(Origin {
                offsets: header.base_offset.0..next,
                producer_id,
                transaction: None,
                writer: None,
            });
            let has_capacity = origins.len() < PAGE_RECORDS_MAX;
            wanted = offsets.iter_from(next).next().filter(|_| has_capacity);
        }
        Ok(if open.is_empty() {
            wanted
        } else {
            Some(next).filter(|next| *next < basis.end)
        })
    })?;
    add_writers(replica, &mut origins)?;
    Ok(origins)
}

/// Adds the writers, and ends the page where their names exceed [`PAGE_NAME_BYTES_MAX`].
fn add_writers(replica: &dyn Replica, origins: &mut Vec<Origin>) -> Result<(), Refusal> {
    let mut name_bytes = 0;
    let mut count = 0;
    for chunk in origins.chunks_mut(WRITERS_STEP_COUNT) {
        if name_bytes > PAGE_NAME_BYTES_MAX {
            break;
        }
        let offsets = Vec::from_iter(chunk.iter().map(|origin| origin.offsets.start));
        for (origin, writer) in chunk.iter_mut().zip(replica.writers(&offsets)?) {
            let Some(writer) = writer else { continue };
            name_bytes += writer.principal().len() + writer.client_id().len();
            origin.writer = Some(Writer {
                principal: writer.principal().to_owned(),
                client_id: writer.client_id().to_owned(),
            });
        }
        count += chunk.len();
    }
    origins.truncate(count);
    Ok(())
}
