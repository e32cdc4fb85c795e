//! Checks answers against the oracle's copy of the log. The log changes while a request is under
//! way, so an answer must fit some state between the request and now.

use std::collections::BTreeSet;

use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::error::ErrorCode;

use super::log::{Log, Outcome};
use super::query::{
    Answer, Asked, EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, Fetch, LATEST_TIERED,
    MAX_TIMESTAMP, Query,
};
use super::{Counts, wrong};
use crate::model::Violation;

struct Check<'a> {
    log: &'a Log,
    asked: &'a Asked,
    answer: &'a Answer,
    counts: &'a mut Counts,
}

/// Checks an answer. Returns the offset after the records in it, if it has any.
pub(super) fn check(
    log: &mut Log,
    asked: &Asked,
    answer: &Answer,
    counts: &mut Counts,
) -> Result<Option<i64>, Violation> {
    if asked.before.losses != log.bounds.losses {
        return Ok(None);
    }
    if let (Query::DeleteBefore(offset), ErrorCode::NONE) = (asked.query, answer.error()) {
        *counts.entry("deletions of records").or_default() += 1;
        log.bounds.deleted_to = log.bounds.deleted_to.max(offset);
    }
    let mut check = Check {
        log,
        asked,
        answer,
        counts,
    };
    let checked = match (asked.query, answer.error()) {
        (Query::DeleteBefore(_), _) => Ok(None),
        (Query::Fetch(fetch), ErrorCode::NONE) => check.records(fetch),
        (Query::Offset(time @ (MAX_TIMESTAMP | 0..)), ErrorCode::NONE) => {
            check.search(time).map(|()| None)
        }
        (Query::Offset(border), ErrorCode::NONE) => check.border(border).map(|()| None),
        (Query::EndOfEpoch(epoch), ErrorCode::NONE) => check.end_of_epoch(epoch).map(|()| None),
        (_, error) => check.error(error).map(|()| None),
    };
    checked.or_else(|why| {
        let code = answer.code;
        let offset = answer.offset;
        let time = answer.timestamp;
        let broker = asked.broker;
        let epoch = answer.epoch;
        let aborted = &answer.aborted;
        let what = format!(
            "on broker {broker}: {why}: {asked:?} got error {code}, offset {offset}, time {time}, \
             epoch {epoch}, aborted {aborted:?}"
        );
        wrong(log, what)
    })
}

fn require(holds: bool, why: &str) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| why.to_owned())
}

impl Check<'_> {
    /// Counts an event if only the tier had its offset.
    fn count_in_tier(&mut self, what: &'static str, offset: i64, count: u64) {
        if offset < self.asked.local_start {
            *self.counts.entry(what).or_default() += count;
        }
    }

    fn error(&self, error: ErrorCode) -> Result<(), String> {
        match (self.asked.query, error) {
            (Query::Fetch(fetch), ErrorCode::OFFSET_OUT_OF_RANGE) => {
                // As in Kafka, a replaced leader may apply a deletion that its successor lacks.
                let is_deleted_there =
                    self.asked.broker != self.log.leader && fetch.offset < self.log.deletion_asked;
                let is_deleted = is_deleted_there || fetch.offset < self.log.bounds.kept_from;
                require(
                    is_deleted || !self.asked.is_to_leader,
                    "a record is out of range",
                )
            }
            (_, ErrorCode::CORRUPT_MESSAGE) => Err("a record is unreadable".to_owned()),
            _ => require(error.retriable(), "the error is unexpected"),
        }
    }

    fn records(&mut self, fetch: Fetch) -> Result<Option<i64>, String> {
        let mut rest = &self.answer.records[..];
        let mut next = fetch.offset;
        let mut count = 0;
        let mut aborted = self.answer.aborted.clone();
        let mut dropped = BTreeSet::new();
        let is_deleted = self.asked.is_to_leader && next < self.asked.before.deleted_to;
        require(rest.is_empty() || !is_deleted, "a deleted record is served")?;
        while let Ok(view) = RecordBatchView::parse(rest) {
            rest = &rest[view.size_bytes()..];
            count += 1;
            let header = view.header();
            let last = view.last_offset().0;
            let Some(batch) = self.log.batch(next) else {
                // A follower may know of a commit that no leader has reported yet.
                let is_known = self.asked.is_to_leader && self.log.bounds.losses == 0;
                require(!is_known, "an uncommitted record is served")?;
                break;
            };
            if batch.bytes[..] != *view.bytes() {
                return Err(format!(
                    "offset {next} is {:?}, not {header:?}",
                    batch.header
                ));
            }
            let begun = aborted.extract_if(.., |(first, _)| *first <= last);
            dropped.extend(begun.map(|(_, producer)| producer));
            if view.is_control() {
                dropped.remove(&header.producer_id.0);
            } else if fetch.is_read_committed && view.is_transactional() {
                let producer = header.producer_id.0;
                let is_dropped = dropped.contains(&producer);
                match (batch.outcome, is_dropped) {
                    (Outcome::Open, _) if self.log.decided.get(&producer) == Some(&!is_dropped) => {
                    }
                    (Outcome::Aborted, true) => {
                        self.count_in_tier("aborted batches in the tier", next, 1);
                    }
                    (Outcome::Committed, false) | (Outcome::Unknown, _) => {}
                    (Outcome::Open, _) if !self.asked.is_to_leader => {}
                    (Outcome::Committed, true) => return Err(format!("offset {next} is hidden")),
                    (outcome, _) => return Err(format!("{outcome:?} is served at offset {next}")),
                }
            }
            let records = (last + 1 - next).unsigned_abs();
            self.count_in_tier("records read from the tier", next, records);
            next = last + 1;
        }
        let fits = self.answer.records.len() <= fetch.max_bytes as usize;
        require(fits || count <= 1, "the answer is too large")?;
        Ok((next > fetch.offset).then_some(next))
    }

    fn epoch(&self) -> Result<(), String> {
        let batch = self.log.batch(self.answer.offset);
        let is_right = batch.is_none_or(|it| it.header.leader_epoch.0 == self.answer.epoch);
        require(is_right, "the leader epoch is wrong")
    }

    fn border(&mut self, border: i64) -> Result<(), String> {
        let before = self.asked.before;
        let now = self.log.bounds;
        let offset = self.answer.offset;
        let is_switched = self.log.rules.is_switched;
        let tier_end = if is_switched { 0 } else { before.tier_end };
        let covered_to = self.log.tiered_to.max(now.kept_from);
        let is_right = match (border, offset) {
            (EARLIEST, _) => (before.deleted_to..=now.kept_from).contains(&offset),
            (EARLIEST_LOCAL, _) => (before.deleted_to..=covered_to).contains(&offset),
            (LATEST_TIERED, -1) => tier_end <= now.kept_from,
            (LATEST_TIERED, _) => {
                (before.deleted_to.max(tier_end - 1)..self.log.tiered_to).contains(&offset)
            }
            (EARLIEST_PENDING_UPLOAD, -1) => is_switched,
            _ => (before.deleted_to.max(tier_end)..=covered_to).contains(&offset),
        };
        require(is_right, "the border is wrong")?;
        *self.counts.entry("lookups of borders").or_default() += 1;
        self.epoch()
    }

    fn search(&mut self, time: i64) -> Result<(), String> {
        let log = self.log;
        let answer = self.answer;
        // As in Kafka, there is no youngest record while that record is not committed.
        let has_uncommitted = log.written_to.get(&self.asked.broker) > Some(&self.asked.before.end);
        if time == MAX_TIMESTAMP && answer.offset == -1 && has_uncommitted {
            return Ok(());
        }
        let kept_from = log.bounds.kept_from;
        let batches = log.batches_from(kept_from);
        let batches = batches.filter(|batch| !batch.header.is_control());
        let records = batches.flat_map(|it| (it.header.base_offset.0..).zip(&it.timestamps));
        let mut records = records.filter(|(at, _)| (kept_from..self.asked.before.end).contains(at));
        let better = records.find(|&(offset, &timestamp)| match time {
            MAX_TIMESTAMP => timestamp > answer.timestamp,
            _ => timestamp >= time && (answer.offset == -1 || offset < answer.offset),
        });
        if let Some(better) = better {
            return Err(format!("the search has missed {better:?}"));
        }
        if answer.offset == -1 {
            return Ok(());
        }
        require(
            answer.offset >= self.asked.before.deleted_to,
            "a deleted record is found",
        )?;
        let is_right = log
            .batch(answer.offset)
            .map_or(log.bounds.losses > 0, |batch| {
                let at = (answer.offset - batch.header.base_offset.0) as usize;
                batch.timestamps.get(at) == Some(&answer.timestamp) && answer.timestamp >= time
            });
        require(is_right, "the timestamp is wrong")?;
        self.count_in_tier("searches in the tier", answer.offset, 1);
        self.epoch()
    }

    fn end_of_epoch(&mut self, epoch: i32) -> Result<(), String> {
        let log = self.log;
        let answer = self.answer;
        let batches = log.batches_from(log.bounds.kept_from);
        let of_epoch = batches.filter(|batch| batch.header.leader_epoch.0 == epoch);
        let Some(end) = of_epoch.last().map(|it| it.header.last_offset().0 + 1) else {
            return Ok(());
        };
        let is_right = match end < self.asked.before.end {
            true => answer.offset == end,
            false => answer.offset >= self.asked.before.end,
        };
        require(
            is_right && answer.epoch == epoch,
            "the epoch ends elsewhere",
        )?;
        self.count_in_tier("ends of epochs in the tier", end, 1);
        Ok(())
    }
}
