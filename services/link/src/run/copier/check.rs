//! Checks whether fetched records may be appended to a copy, and detects records that the copy has
//! permanently lost.
//!
//! Fetch addresses topics by name, so the cluster id and topic id are verified after the fetch and
//! before anything is written. After a failure or in a new leader epoch, the source must also still
//! continue the copy, because a truncated log may have grown again since. A copy has leader epochs
//! of its own, so its batches are the first evidence. Findings are stored in the cluster metadata
//! before copying continues, because retention removes the evidence. The source's leader epochs are
//! stored there too, so that a restart or a clean election leaves no doubt.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::error::{Error, Outcome, Reason};
use ottla_client::mirror::BatchRange;
use ottla_client::state::bounds_of;
use ottla_platform::{now, wall_ms};
use ottla_protocol::continuity::{self, Comparison, Continuity, Epochs, Evidence, Position};
use ottla_protocol::loss::{Loss, LossCause};
use ottla_protocol::mirror::starting_at;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_service::Failure;

use super::{Copier, ONE_BATCH, Share, all_on, has_own_retention};
use crate::admin::stored;
use crate::compare::batches;
use crate::definition::{
    CHECKED_PREFIX, FIRST_FETCH_PREFIX, Link, MISSED_PREFIX, STOPPED_PREFIX, State,
    TRUNCATED_PREFIX,
};
use crate::gaps::{self, Gap};
use crate::layout::{Layout, Leader, LocalTopic, stored_stop};
use crate::report::{Health, Progress, failed, retrying};
use crate::run::losses;

/// A link that has had no response from the source for this long counts as interrupted.
const INTERRUPTION_MS: i64 = 10_000;
/// Copying needs no controller, so it must not wait for one in every step.
const SAVE_RETRY: Duration = Duration::from_secs(60);
const KEYS_PER_REQUEST: usize = 500;

pub(super) struct CheckFailure(pub(super) Failure);

impl From<Error> for CheckFailure {
    fn from(error: Error) -> CheckFailure {
        CheckFailure(failed(error))
    }
}

impl Copier {
    pub(super) fn check(
        &mut self,
        link: &Link,
        layout: &Layout,
        at: &At,
        topic: &LocalTopic,
        fetched: Outcome<BatchRange>,
    ) -> Result<BatchRange, CheckFailure> {
        if let Some(failure) = layout.stops(link, topic) {
            return Err(CheckFailure(failure));
        }
        let Some(leader) = layout.leader(at).filter(|one| one.broker == self.broker) else {
            // The broker is no longer the leader, and a follower's log may legitimately end before
            // the copy.
            let cause = "the leader at the source has changed";
            return Err(CheckFailure(retrying(cause)));
        };
        let end = self.states[at].end;
        let range = match fetched {
            Err(error) if error.reason == Reason::SourceEndsEarlier => {
                let known = self.run.note(at, |one| one.checked).flatten();
                let copy = known.or_else(|| saved_check(link, at, topic));
                let checked_in = copy.and_then(|copy| copy.checked_in);
                let epochs = self.epochs_at_source(link, layout, at)?;
                if may_be_replaced(leader, checked_in, &epochs) {
                    let cause = "the leader at the source may have been replaced";
                    return Err(CheckFailure(retrying(cause)));
                }
                return self.stop_truncated(at, topic, "ends");
            }
            other => other?,
        };
        if let Some(state) = self.states.get_mut(at) {
            state.source_end = Some(range.high_watermark);
        }
        let known = self.run.note(at, |one| one.checked).flatten();
        let known = known.filter(|known| known.end.0 >= end);
        let saved = known.is_none().then(|| saved_check(link, at, topic));
        let stored = known.or_else(|| saved.flatten());
        let last_epoch = stored.and_then(|one| one.last_epoch);
        // The first epoch is only assumed for a partition of which the link has stored nothing.
        let is_stored = || known.is_some() || link.checked.contains_key(&key_of(at, topic));
        let stored = stored.filter(|_| is_stored());
        // A source that is put back to a snapshot reuses its epochs, so the saved one counts only
        // where the source may have removed the copy's last batch first.
        let saved = saved.flatten().filter(|_| {
            range.log_start_offset >= end
                || topic.delete_retention_ms().is_some()
                || has_own_retention(link, topic)
        });
        let was_truncated = was_truncated(link, at, topic);
        let mut is_truncated = was_truncated;
        let mut answer = self.continuity(at, leader, known, saved, was_truncated, &range)?;
        if let Some(copy) = known.or(saved)
            && !was_truncated
            && matches!(
                answer,
                Continuity::Continues | Continuity::Gap(_) | Continuity::Unknown
            )
        {
            match self.compare_removed(layout, at, leader, copy, &range)? {
                Comparison::Same => answer = Continuity::Continues,
                Comparison::Different if range.log_start_offset > end => {
                    answer = Continuity::Gap(Offset(0)..Offset(range.log_start_offset));
                }
                // No record is left that could mix with the copy's, so copying goes on.
                Comparison::Different => {
                    answer = Continuity::Unknown;
                    is_truncated = true;
                }
                Comparison::NotCompared => {}
            }
        }
        match answer {
            Continuity::Continues => {}
            Continuity::LeaderBehind => {
                let cause =
                    format!("the source has not yet committed all records below offset {end}");
                return Err(CheckFailure(retrying(cause)));
            }
            Continuity::Diverged { .. } => {
                return self.stop_truncated(at, topic, "has different records");
            }
            // The offsets from the copy's end on are left to `check_retention`.
            Continuity::Gap(offsets) if offsets.start.0 < end => {
                let gap = gap(at, topic, LossCause::Truncated, offsets.start.0..end);
                let gap = self.with_open_transactions(at, gap)?;
                losses::store(&*self.run.node, &mut self.here, &gap)?;
            }
            Continuity::Gap(_) => {}
            Continuity::Unknown => {
                let is_truncated = is_truncated || self.has_other_epoch(at, stored, &range)?;
                self.store_doubt(at, topic, known.or(saved), is_truncated, &range)?
            }
        }
        if was_truncated {
            let key = format!("{TRUNCATED_PREFIX}{}", key_of(at, topic));
            stored::change(&mut self.here, &link.name, [(key, None)])?;
        }
        self.note_checked(at, leader, last_epoch, &range);
        self.check_retention(link, at, topic, &range)?;
        if link.state == State::Following {
            self.check_compaction(link, at, topic, &range)?;
        }
        Ok(self.without_deleted(at, topic, range))
    }

    /// Returns the partition's leader epoch as each broker of the source knows it, or `None` for a
    /// broker that does not say.
    fn epochs_at_source(&self, link: &Link, layout: &Layout, at: &At) -> Outcome<Vec<Option<i32>>> {
        let options = self.run.node.source_options(link)?;
        let ask = |address: &String| {
            let mut options = options.clone();
            options.bootstrap = vec![address.clone()];
            let mut source = Cluster::connect(options).ok()?;
            let names = std::slice::from_ref(&at.0);
            let seen = Layout::from(source.metadata(Some(names), false).ok()?);
            let leader = seen.topics.get(&at.0)?.partitions.get(&at.1)?;
            (seen.cluster_id == layout.cluster_id).then_some(leader.epoch)
        };
        Ok(layout.addresses.iter().map(ask).collect())
    }

    /// Removes the records that the source has deleted from the first batch, unless the copy is
    /// empty. The copy has a gap or other records at their offsets, and its broker does not know
    /// that the source has deleted them.
    fn without_deleted(&self, at: &At, topic: &LocalTopic, mut range: BatchRange) -> BatchRange {
        if range.log_start_offset == range.from
            && let Some(own_start) = self.run.node.log_start_offset(topic.id, at.1)
            && own_start < range.from
            // A batch that cannot be read here is left to the broker, which has its own limits.
            && let Ok(rest) = starting_at(&range.batches, Offset(range.from))
        {
            range.batches = rest;
        }
        range
    }

    /// Compares the copy's last record by its leader epoch, if the source has had an election and
    /// has removed that record. Only Ottla remembers the epoch of a removed record, and its unsafe
    /// elections. A log that was empty at the last check may have been truncated too.
    fn compare_removed(
        &mut self,
        layout: &Layout,
        at: &At,
        leader: Leader,
        mut copy: Position,
        range: &BatchRange,
    ) -> Outcome<Comparison> {
        copy.start = Offset(0);
        copy.end = Offset(range.from);
        let is_open = range.log_start_offset >= range.from
            && copy.start < copy.end
            && copy.checked_in != Some(LeaderEpoch(leader.epoch))
            && self.states[at].checked != Some(leader);
        let Some(topic) = layout.topics.get(&at.0).filter(|_| is_open) else {
            return Ok(Comparison::NotCompared);
        };
        let Some(bounds) = bounds_of(&mut self.source, self.broker, topic.id, at.1)? else {
            return Ok(Comparison::NotCompared);
        };
        let checked_in = copy.checked_in;
        let is_hidden = checked_in.is_some_and(|epoch| bounds.hides_truncation_after(epoch));
        Ok(match continuity::check(&copy, &bounds.evidence(copy.end)) {
            Continuity::Continues if range.log_start_offset == range.from => Comparison::Same,
            // Without its own epoch, the copy may have got records after the saved check.
            Continuity::Diverged { .. } if copy.last_epoch.is_some() => Comparison::Different,
            _ if is_hidden => Comparison::Different,
            _ => Comparison::NotCompared,
        })
    }

    /// Whether the source's record before the copy's end has another leader epoch than the one that
    /// was copied. The copy may have removed that record since, so the `stored` epochs decide.
    fn has_other_epoch(
        &mut self,
        at: &At,
        stored: Option<Position>,
        range: &BatchRange,
    ) -> Outcome<bool> {
        let Some(mut copy) = stored else {
            return Ok(false);
        };
        let end = range.from;
        copy.end = Offset(end);
        let epochs = self.source.end_of_epoch(self.broker, at, &copy)?;
        if matches!(epochs, Epochs::EndOf { end, .. } if end < copy.end) {
            return Ok(true);
        }
        let theirs = batch_at(&mut self.source, self.broker, at, end - 1)?;
        // The next check takes the evidence for a removed record.
        if theirs.is_lost && range.log_start_offset < end {
            return Err(stored::timed_out(format!(
                "the source has removed offset {} of {}-{} during its comparison",
                end - 1,
                at.0,
                at.1
            )));
        }
        let is_other = |epoch: LeaderEpoch| match copy.last_epoch {
            Some(copied) => epoch != copied,
            None => copy.checked_in.is_some_and(|checked_in| epoch > checked_in),
        };
        let mut headers = theirs.headers();
        Ok(headers
            .any(|it| it.record_count > 0 && it.base_offset.0 < end && is_other(it.leader_epoch)))
    }

    /// Stores the offsets at which nothing rules out a truncation as a gap. Copying goes on,
    /// because retention and compaction also remove the evidence from logs that were never
    /// truncated.
    fn store_doubt(
        &mut self,
        at: &At,
        topic: &LocalTopic,
        known: Option<Position>,
        is_truncated: bool,
        range: &BatchRange,
    ) -> Outcome {
        let from = if is_truncated {
            // The copy's archive and table lack the new records even if those have expired. The
            // new leader may have ended below the old one's log start offset.
            0
        } else {
            let start = range.log_start_offset;
            let checked_from = known.map_or(0, |known| known.start.0.min(start));
            checked_from.max(self.retained_from(at, topic, start)?)
        };
        let offsets = from..range.from;
        if !offsets.is_empty() {
            let gap = gap(at, topic, LossCause::Truncated, offsets);
            let gap = self.with_open_transactions(at, gap)?;
            losses::store(&*self.run.node, &mut self.here, &gap)?;
        }
        Ok(())
    }

    /// Returns the offset from which the copy's retention would keep the source's records. After a
    /// truncation, the source may have newer records at offsets that have expired in the copy.
    fn retained_from(&mut self, at: &At, topic: &LocalTopic, source_start: i64) -> Outcome<i64> {
        let own_start = self.run.node.log_start_offset(topic.id, at.1).unwrap_or(0);
        if own_start <= source_start {
            return Ok(own_start);
        }
        let since_ms = topic.retention_ms().map_or(0, |ms| wall_ms() - ms);
        let asked = [(at.clone(), since_ms.max(0))].into();
        let leaders = all_on(self.broker, [at]);
        match self.source.list_offsets(&leaders, &asked)?.remove(at) {
            Some(..0) => Ok(own_start),
            Some(offset) => Ok(offset.min(own_start)),
            None => Err(stored::timed_out(format!(
                "{}-{} currently returns no offset for a timestamp",
                at.0, at.1
            ))),
        }
    }

    /// Stores each new leader epoch of the source, and that of the last copied record.
    pub(super) fn save_checks(&mut self, link: &Link, share: &Share) {
        if now() < self.save_at {
            return;
        }
        let change = |(at, topic): (&At, &Arc<LocalTopic>)| {
            let saved = saved_check(link, at, topic)?;
            let checked = self.run.note(at, |one| one.checked)??;
            let epoch = checked.checked_in?;
            // A copy that has only skipped offsets in the first epoch has no other reason.
            let is_first = checked.end.0 > 0 && !link.checked.contains_key(&key_of(at, topic));
            let keeps_more = || has_own_retention(link, topic);
            (is_first || is_outdated(&saved, &checked, keeps_more)).then(|| {
                let last = checked.last_epoch.map_or(-1, |epoch| epoch.0);
                let key = format!("{CHECKED_PREFIX}{}", key_of(at, topic));
                (key, Some(format!("{},{},{last}", epoch.0, checked.start.0)))
            })
        };
        let changes = Vec::from_iter(share.iter().filter_map(change));
        for some in changes.chunks(KEYS_PER_REQUEST) {
            if let Err(error) = stored::change(&mut self.here, &link.name, some.to_vec()) {
                let cause = error.summary();
                tracing::debug!(
                    link = link.name,
                    cause,
                    "could not store the source's epochs"
                );
                self.save_at = now() + SAVE_RETRY;
                return;
            }
        }
    }

    fn note_checked(
        &mut self,
        at: &At,
        leader: Leader,
        last_epoch: Option<LeaderEpoch>,
        range: &BatchRange,
    ) {
        if let Some(state) = self.states.get_mut(at) {
            state.checked = Some(leader);
        }
        let checked = Position {
            start: Offset(range.log_start_offset),
            end: Offset(range.end),
            last_epoch,
            checked_in: (leader.epoch >= 0).then_some(LeaderEpoch(leader.epoch)),
        };
        self.run.note(at, |one| one.checked = Some(checked));
    }

    /// Asks for more evidence until it decides. `known` is the result of this broker's last check,
    /// and `saved` that of an earlier one, if there is no other.
    fn continuity(
        &mut self,
        at: &At,
        leader: Leader,
        known: Option<Position>,
        saved: Option<Position>,
        was_truncated: bool,
        range: &BatchRange,
    ) -> Outcome<Continuity> {
        let end = range.from;
        let epoch = LeaderEpoch(leader.epoch);
        let mut copy = Position {
            end: Offset(end),
            // A saved epoch may be outdated, so it must not stop the topic.
            last_epoch: None,
            ..known.or(saved).unwrap_or_default()
        };
        // The source has not refused the fetch offset as beyond its end.
        let mut log = Evidence {
            start: Offset(range.log_start_offset),
            high_watermark: Offset(range.high_watermark),
            end: Offset(range.high_watermark.max(end)),
            leader_epoch: Some(epoch),
            ..Evidence::default()
        };
        let is_checked = self.states[at].checked == Some(leader);
        // A partition in its first epoch has had no other leader.
        if is_checked || known.is_none() && leader.epoch == 0 {
            copy.checked_in = Some(epoch);
        }
        if is_checked || end == 0 || range.high_watermark < end {
            return Ok(continuity::check(&copy, &log));
        }
        let ours = batch_at(&mut self.here, self.run.node.id(), at, end - 1)?;
        let theirs = batch_at(&mut self.source, self.broker, at, end - 1)?;
        if was_truncated {
            copy.start = Offset(0);
        } else if log.start <= copy.end {
            // Expired offsets alone are no reason for a gap, but an actual gap names them too.
            copy.start = copy.start.max(Offset(ours.log_start_offset));
        }
        if let Some((ours, theirs)) = batches(ours.batches).zip(batches(theirs.batches)).next() {
            log.last_batch = ours.compare(&theirs);
        }
        let is_open = |log: &Evidence| {
            let answer = continuity::check(&copy, log);
            matches!(answer, Continuity::Gap(_) | Continuity::Unknown)
        };
        // An older batch can show a truncation, but it cannot rule one out.
        if is_open(&log) && self.compare_newest(at, log.start.0..end)? == Comparison::Different {
            log.last_batch = Comparison::Different;
        }
        if is_open(&log) {
            log.epochs = self.source.end_of_epoch(self.broker, at, &copy)?;
            // The copy may have got records in a later epoch than the saved one.
            let answer = continuity::check(&copy, &log);
            if saved.is_some() && matches!(answer, Continuity::Diverged { .. }) {
                log.epochs = Epochs::Unknown;
            }
        }
        // The source may have reused its epochs, so only a batch refutes a known truncation.
        if was_truncated && !matches!(continuity::check(&copy, &log), Continuity::Diverged { .. }) {
            copy.checked_in = None;
        }
        Ok(continuity::check(&copy, &log))
    }

    /// Searches for the source's last batch among `offsets`, and compares it with the copy's.
    fn compare_newest(&mut self, at: &At, mut offsets: Range<i64>) -> Outcome<Comparison> {
        let end = offsets.end;
        let mut newest = None;
        while !offsets.is_empty() {
            let middle = offsets.start.midpoint(offsets.end);
            let theirs = batch_at(&mut self.source, self.broker, at, middle)?;
            let found = batches(theirs.batches).next();
            match found.filter(|batch| batch.start() < offsets.end) {
                Some(batch) => {
                    offsets.start = batch.end();
                    newest = Some(batch);
                }
                None => offsets.end = middle,
            }
        }
        let Some(theirs) = newest else {
            return Ok(Comparison::NotCompared);
        };
        // The copy may end inside that batch.
        let last = theirs.end().min(end) - 1;
        let ours = batch_at(&mut self.here, self.run.node.id(), at, last)?;
        let ours = batches(ours.batches).next();
        Ok(ours.map_or(Comparison::NotCompared, |ours| ours.compare(&theirs)))
    }

    /// Records that were gone before the link began to copy the topic are no loss.
    fn check_retention(
        &mut self,
        link: &Link,
        at: &At,
        topic: &LocalTopic,
        range: &BatchRange,
    ) -> Outcome {
        if !range.is_lost {
            return Ok(());
        }
        let began = link.began.get(&topic.name);
        let from = match range.from {
            0 => began.and_then(|began| gaps::first_due(began, at.1)),
            from => Some(from),
        };
        let Some(from) = from.filter(|from| *from < range.end) else {
            return Ok(());
        };
        let gap = gap(at, topic, LossCause::Removed, from..range.end);
        let gap = self.with_open_transactions(at, gap)?;
        if losses::store(&*self.run.node, &mut self.here, &gap)? {
            self.note_loss(at, topic, "offsets", &Gap(gap).to_string())?;
        }
        Ok(())
    }

    /// Extends a gap back to the first record of the copy's open transactions. Their markers may
    /// be in the gap, so the copy may never show them although they were committed.
    fn with_open_transactions(&mut self, at: &At, mut gap: Loss) -> Outcome<Loss> {
        if let Some(first) = self.first_open_offset(at)?
            && first < gap.offsets.start
        {
            gap.offsets.start = first;
            gap.is_merged = true;
        }
        Ok(gap)
    }

    /// Returns where the copy's oldest open transaction begins. Retention may have removed its
    /// records from the log, but the copy's archive still has them.
    fn first_open_offset(&mut self, at: &At) -> Outcome<Option<i64>> {
        let leaders = all_on(self.run.node.id(), [at]);
        let first = self.here.first_open_offsets(&leaders)?.remove(at);
        first.ok_or_else(|| {
            let (topic, index) = at;
            stored::timed_out(format!("{topic}-{index} currently lists no producers"))
        })
    }

    /// Checks whether the source has removed a tombstone or a transaction marker that the copy
    /// needs.
    fn check_compaction(
        &mut self,
        link: &Link,
        at: &At,
        topic: &LocalTopic,
        range: &BatchRange,
    ) -> Result<(), CheckFailure> {
        let from = range.from;
        let now_ms = wall_ms();
        let (compacted_below, purged_below) = range.compaction().unzip();
        let key = key_of(at, topic);
        let first_fetch = link.first_fetches.get(&key);
        // The source's log starts at or after the end of the copy, so none of the copy's existing
        // records remain.
        if from <= range.log_start_offset {
            // The copy needs no tombstone that is gone by now. A restart must not forget that.
            let ends_early = match compacted_below {
                Some(below) => range.end < below,
                None => topic.delete_retention_ms().is_some() && range.end < range.high_watermark,
            };
            if ends_early && !range.batches.is_empty() && first_fetch.is_none() {
                let value = format!("{},{now_ms}", compacted_below.unwrap_or(0));
                self.store(format!("{FIRST_FETCH_PREFIX}{key}"), value)?;
            }
            self.run.note(at, |one| {
                one.fresh_ms = Some(now_ms);
                one.is_watched = true;
                one.compacted_below = compacted_below.unwrap_or(0);
            });
            return Ok(());
        }
        let mut known = self.run.note(at, |one| one.clone()).unwrap_or_default();
        if let Some((below, ms)) = first_fetch.and_then(|value| value.split_once(',')) {
            known.compacted_below = known.compacted_below.max(below.parse().unwrap_or(0));
            known.fresh_ms = known.fresh_ms.max(ms.parse().ok());
        }
        let (why, is_sure) = match (purged_below, topic.delete_retention_ms()) {
            _ if range.is_dense() => return Ok(()),
            (Some(below), _) if below > from.max(known.compacted_below) => {
                ("the source removed some before they were copied", true)
            }
            (None, Some(retention_ms)) => {
                match self.possible_loss_on_kafka(at, from, &known, retention_ms)? {
                    Some(doubt) => doubt,
                    None => return Ok(()),
                }
            }
            _ => return Ok(()),
        };
        let why = format!("from offset {from} on: {why}");
        // If a transaction is open and its abort marker was lost, the producer's next commit marker
        // would commit it.
        if is_sure && self.first_open_offset(at)?.is_some() {
            let cause = format!(
                "partition {} may lack a transaction's marker {why}; delete the topic here to \
                 have it copied again",
                at.1
            );
            return self.stop(topic, cause);
        }
        // A mere doubt is only noted, because any restart can cause one.
        if is_sure {
            let end = purged_below.unwrap_or(range.high_watermark);
            let gap = gap(at, topic, LossCause::Compacted, from..end);
            losses::store(&*self.run.node, &mut self.here, &gap)?;
        }
        let loss = format!("{}-{} may lack tombstones {why}", at.0, at.1);
        self.note_loss(at, topic, "tombstones", &loss)?;
        self.run.note(at, |one| {
            one.fresh_ms = Some(now_ms);
            one.is_watched = true;
            one.compacted_below = purged_below.unwrap_or(0);
        });
        Ok(())
    }

    /// Apache Kafka does not report what compaction has removed. It keeps a tombstone or marker for
    /// `delete.retention.ms`, which can be relied on only while the link has been observing that
    /// setting. Returns the reason for a possible loss, and whether that time has definitely
    /// passed.
    fn possible_loss_on_kafka(
        &mut self,
        at: &At,
        from: i64,
        known: &Progress,
        retention_ms: i64,
    ) -> Outcome<Option<(&'static str, bool)>> {
        let now_ms = wall_ms();
        let in_time = now_ms.saturating_sub(retention_ms)..=now_ms;
        let is_in_time = |since_ms: Option<i64>| since_ms.is_some_and(|ms| in_time.contains(&ms));
        if !is_in_time(known.as_of_ms.max(known.fresh_ms)) {
            // After a restart, only the timestamp of the copy's last record shows how long the copy
            // has been behind.
            let ours = last_before(&mut self.here, self.run.node.id(), at, from)?;
            if !is_in_time(ours.headers().last().map(|one| one.max_timestamp)) {
                return Ok(Some((
                    "the copy was behind for longer than delete.retention.ms",
                    true,
                )));
            }
        }
        let is_watched = known.is_watched
            && known
                .heard_ms
                .is_none_or(|ms| now_ms - ms < INTERRUPTION_MS);
        let why = "the source was compacted while the link was interrupted and could not observe \
             delete.retention.ms";
        Ok((!is_watched).then_some((why, false)))
    }

    /// Also stores the truncation under a key that a resume keeps, because its evidence may have
    /// expired by then.
    fn stop_truncated<T>(
        &mut self,
        at: &At,
        topic: &LocalTopic,
        how: &str,
    ) -> Result<T, CheckFailure> {
        let index = at.1;
        let end = self.states[at].end;
        let key = format!("{TRUNCATED_PREFIX}{}", key_of(at, topic));
        self.store(key, end.to_string())?;
        let cause = format!("the source was truncated: partition {index} {how} below offset {end}");
        self.stop(topic, cause)
    }

    fn stop<T>(&mut self, topic: &LocalTopic, cause: String) -> Result<T, CheckFailure> {
        self.store(format!("{STOPPED_PREFIX}{}", topic.id), cause.clone())?;
        Err(CheckFailure(stored_stop(&self.run.name, &cause)))
    }

    /// Logs a loss, and stores it in [`Link::missed`] if it is the topic's first of this kind.
    fn note_loss(&mut self, at: &At, topic: &LocalTopic, kind: &str, loss: &str) -> Outcome {
        let key = format!("{}.{kind}", topic.id);
        tracing::warn!(link = self.run.name, "{loss}");
        self.run
            .note(at, |one| one.fail(Health::Well, loss, wall_ms()));
        if self
            .run
            .stored()
            .is_none_or(|link| link.missed.contains_key(&key))
        {
            return Ok(());
        }
        let note = format!("{loss} (see the brokers' logs for any further losses in this topic)");
        self.store(format!("{MISSED_PREFIX}{key}"), note)
    }

    /// Sets one key of the link's metadata.
    fn store(&mut self, key: String, value: String) -> Outcome {
        stored::change(&mut self.here, &self.run.name, [(key, Some(value))])
    }
}

/// Whether a leader may have a successor. A broker that is cut off from its controller still calls
/// itself the leader, and its log ends early. An epoch below `checked_in` does not prove that,
/// because a source that is put back to a snapshot has one too, so the other brokers decide.
fn may_be_replaced(
    leader: Leader,
    checked_in: Option<LeaderEpoch>,
    epochs: &[Option<i32>],
) -> bool {
    let is_older = leader.epoch >= 0 && Some(LeaderEpoch(leader.epoch)) < checked_in;
    epochs
        .iter()
        .any(|known| known.map_or(is_older, |epoch| epoch > leader.epoch))
}

/// Returns the part of a partition's metadata keys that follows their prefix.
fn key_of(at: &At, topic: &LocalTopic) -> String {
    format!("{}.{}", topic.id, at.1)
}

/// Returns what [`Copier::save_checks`] has stored, or else the source's first epoch.
fn saved_check(link: &Link, at: &At, topic: &LocalTopic) -> Option<Position> {
    let value = link.checked.get(&key_of(at, topic));
    let (epoch, rest) = value.map_or("0,0,-1", String::as_str).split_once(',')?;
    let (start, last) = rest.split_once(',')?;
    let last = LeaderEpoch(last.parse().ok()?);
    Some(Position {
        start: Offset(start.parse().ok()?),
        last_epoch: (last.0 >= 0).then_some(last),
        checked_in: Some(LeaderEpoch(epoch.parse().ok()?)),
        ..Position::default()
    })
}

/// Whether `checked` must be stored. The log start offset moves too often for that, so it counts
/// only when the source has become empty and the copy keeps its records.
fn is_outdated(saved: &Position, checked: &Position, keeps_more: impl FnOnce() -> bool) -> bool {
    let is_emptied = checked.start >= checked.end && saved.start < checked.start;
    saved.checked_in != checked.checked_in
        || saved.last_epoch != checked.last_epoch
        || is_emptied && keeps_more()
}

fn was_truncated(link: &Link, at: &At, topic: &LocalTopic) -> bool {
    let keys = &link.truncated;
    !keys.is_empty() && keys.contains_key(&key_of(at, topic))
}

pub(super) fn gap(at: &At, topic: &LocalTopic, cause: LossCause, offsets: Range<i64>) -> Loss {
    Loss {
        topic: topic.name.clone(),
        topic_id: topic.id,
        partition: at.1,
        cause,
        offsets,
        is_merged: false,
        found_ms: wall_ms(),
    }
}

fn last_before(cluster: &mut Cluster, broker: i32, at: &At, end: i64) -> Outcome<BatchRange> {
    let from = [(at.clone(), end - 1)].into();
    let mut fetched = cluster.fetch_ranges(&all_on(broker, [at]), &from, ONE_BATCH);
    Ok(fetched.remove(at).transpose()?.unwrap_or_default())
}

/// Fetches the first batch that ends at or after `offset`. Fails if the broker withholds it, so
/// that it is not taken for a batch that was removed.
fn batch_at(cluster: &mut Cluster, broker: i32, at: &At, offset: i64) -> Outcome<BatchRange> {
    let range = last_before(cluster, broker, at, offset + 1)?;
    if range.is_withheld() {
        let (topic, index) = at;
        return Err(stored::timed_out(format!(
            "{topic}-{index} currently returns no records at offset {offset}"
        )));
    }
    Ok(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_log_is_no_truncation_while_its_leader_may_have_a_successor() {
        let leader = Leader {
            broker: 1,
            epoch: 3,
        };
        let waits = |checked_in, other| {
            may_be_replaced(leader, Some(LeaderEpoch(checked_in)), &[Some(3), other])
        };
        assert!(waits(3, Some(4)));
        assert!(waits(4, None));
        assert!(!waits(3, None));
        assert!(!waits(3, Some(2)));
        // The source was put back to a snapshot.
        assert!(!waits(4, Some(3)));
    }

    #[test]
    fn a_log_start_offset_is_stored_once_when_only_the_copy_has_records_left() {
        let from = |start| Position {
            start: Offset(start),
            end: Offset(5),
            ..Position::default()
        };
        assert!(is_outdated(&from(0), &from(5), || true));
        assert!(!is_outdated(&from(5), &from(5), || true));
        assert!(!is_outdated(&from(0), &from(4), || true));
        assert!(!is_outdated(&from(0), &from(5), || false));
    }
}
