//! Runs the [check](crate::check) of a fetched range: it asks both clusters for the evidence, and
//! stores the findings.
//!
//! Fetch addresses topics by name, so the cluster id and topic id are verified after the fetch and
//! before anything is written.

use std::ops::Range;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::error::{Outcome, Reason};
use ottla_client::mirror::BatchRange;
use ottla_client::state::bounds_of;
use ottla_platform::{now, wall_ms};
use ottla_protocol::continuity::Comparison;
use ottla_protocol::loss::{Loss, LossCause};
use ottla_protocol::mirror::starting_at;
use ottla_protocol::types::Offset;
use ottla_service::Failure;

use super::{Copier, ONE_BATCH, Share, all_on};
use crate::admin::stored;
use crate::check::{Action, Check, Evidence, Facts, Question, Step, Verdict, saved};
use crate::compare::batches;
use crate::definition::{COMPLETE_PREFIX, Link, MISSED_PREFIX};
use crate::gaps::Gap;
use crate::layout::{Layout, LocalTopic, stored_stop};
use crate::report::{Health, failed, retrying};
use crate::run::losses;

/// Copying needs no controller, so it must not wait for one in every step.
const SAVE_RETRY: Duration = Duration::from_secs(60);
const KEYS_PER_REQUEST: usize = 500;

impl Copier {
    /// Returns the range to append to the copy.
    pub(super) fn check(
        &mut self,
        link: &Link,
        layout: &Layout,
        at: &At,
        topic: &LocalTopic,
        fetched: Outcome<BatchRange>,
    ) -> Result<BatchRange, Failure> {
        if let Some(failure) = layout.stops(link, topic) {
            return Err(failure);
        }
        let Some(leader) = layout.leader(at).filter(|one| one.broker == self.broker) else {
            // The broker is no longer the leader, and a follower's log may legitimately end before
            // the copy.
            return Err(retrying("the leader at the source has changed"));
        };
        let fetched = match fetched {
            Err(error) if error.reason != Reason::SourceEndsEarlier => return Err(failed(error)),
            other => other,
        };
        if let Some((state, range)) = self.states.get_mut(at).zip(fetched.as_ref().ok()) {
            state.source_end = Some(range.high_watermark);
        }
        let start = self.run.node.log_start_offset(topic.id, at.1);
        let mut check = Check::new(Facts {
            link,
            topic,
            at,
            leader,
            is_checked: self.states[at].checked == Some(leader),
            offsets: start.unwrap_or(0)..self.states[at].end,
            fetched: fetched.as_ref().ok(),
            progress: self.run.note(at, |one| one.clone()).unwrap_or_default(),
            now_ms: wall_ms(),
        });
        let verdict = loop {
            let (actions, step) = check.step();
            for action in actions {
                self.perform(layout, at, topic, action).map_err(failed)?;
            }
            match step {
                Step::Ask(question) => self
                    .answer(link, layout, at, question, &mut check.evidence)
                    .map_err(failed)?,
                Step::End(verdict) => break verdict,
            }
        };
        match verdict {
            Verdict::Copy => Ok(self.without_deleted(at, topic, fetched.map_err(failed)?)),
            Verdict::Wait(cause) => Err(retrying(cause)),
            Verdict::Repeat(cause) => Err(failed(stored::timed_out(cause))),
            Verdict::Stop(cause) => Err(stored_stop(&link.name, &cause)),
        }
    }

    fn answer(
        &mut self,
        link: &Link,
        layout: &Layout,
        at: &At,
        question: Question,
        evidence: &mut Evidence,
    ) -> Outcome {
        let (topic, index) = at;
        let (own_id, broker) = (self.run.node.id(), self.broker);
        let last = self.states[at].end - 1;
        let lacking = |what: &str| stored::timed_out(format!("{topic}-{index} currently {what}"));
        match question {
            Question::BrokerEpochs => {
                evidence.broker_epochs = Some(self.epochs_at_source(link, layout, at)?);
            }
            Question::LastBatch => {
                let ours = batch_at(&mut self.here, own_id, at, last)?;
                let theirs = batch_at(&mut self.source, broker, at, last)?;
                let both = batches(ours.batches).zip(batches(theirs.batches)).next();
                let comparison = both.map(|(ours, theirs)| ours.compare(&theirs));
                evidence.last_batch = Some((comparison.unwrap_or_default(), ours.log_start_offset));
            }
            Question::NewestBatch(offsets) => {
                evidence.newest_batch = Some(self.compare_newest(at, offsets)?);
            }
            Question::EndOfEpoch(copy) => {
                evidence.end_of_epoch = Some(self.source.end_of_epoch(broker, at, &copy)?);
            }
            Question::Bounds => {
                let id = layout.topics[topic].id;
                evidence.bounds = Some(bounds_of(&mut self.source, broker, id, *index)?);
            }
            Question::EndOfStoredEpoch(copy) => {
                evidence.end_of_stored_epoch = Some(self.source.end_of_epoch(broker, at, &copy)?);
            }
            Question::SourceBatch => {
                evidence.source_batch = Some(batch_at(&mut self.source, broker, at, last)?);
            }
            Question::FirstSince(since_ms) => {
                let asked = [(at.clone(), since_ms)].into();
                let mut found = self.source.list_offsets(&all_on(broker, [at]), &asked)?;
                let missing = || lacking("returns no offset for a timestamp");
                evidence.first_since = Some(found.remove(at).ok_or_else(missing)?);
            }
            // Retention may have removed the records from the log, but its archive still has them.
            Question::FirstOpen => {
                let first = self
                    .here
                    .first_open_offsets(&all_on(own_id, [at]))?
                    .remove(at);
                evidence.first_open = Some(first.ok_or_else(|| lacking("lists no producers"))?);
            }
            Question::ProcessedTo => {
                evidence.processed_to = Some(match self.processed_to(at) {
                    Err(error) if error.is_retriable() => return Err(error),
                    // Without the application's position, the records count as lost.
                    other => other.unwrap_or(None),
                });
            }
            Question::LastTimestamp => {
                let ours = fetch_one(&mut self.here, own_id, at, last)?;
                evidence.last_timestamp = Some(ours.headers().last().map(|one| one.max_timestamp));
            }
        }
        Ok(())
    }

    fn perform(&mut self, layout: &Layout, at: &At, topic: &LocalTopic, action: Action) -> Outcome {
        match action {
            Action::StoreLoss {
                cause,
                offsets,
                is_merged,
            } => {
                let loss = Loss {
                    is_merged,
                    ..gap(at, topic, cause, offsets)
                };
                let is_new = losses::store(&*self.run.node, &mut self.here, &loss)?;
                if is_new && cause == LossCause::Removed {
                    self.note_loss(at, topic, "offsets", &Gap(loss).to_string())?;
                }
            }
            Action::StoreKey(key, value) => {
                stored::change(&mut self.here, &self.run.name, [(key, value)])?;
            }
            Action::NoteTombstones(note) => self.note_loss(at, topic, "tombstones", &note)?,
            Action::NoteChecked(position) => {
                if let Some(state) = self.states.get_mut(at) {
                    state.checked = layout.leader(at);
                }
                self.run.note(at, |one| one.checked = Some(position));
            }
            Action::NoteFresh { compacted_below } => {
                self.run.note(at, |one| {
                    one.fresh_ms = Some(wall_ms());
                    one.is_watched = true;
                    one.compacted_below = compacted_below;
                });
            }
        }
        Ok(())
    }

    /// Kafka Streams begins the names of an application's topics with its group id and a hyphen.
    /// If that fits several groups that read the partition, the slowest one counts.
    fn processed_to(&mut self, at: &At) -> Outcome<Option<i64>> {
        let mut offsets = Vec::new();
        for listed in self.source.list_groups(&[], &[])? {
            let rest = at.0.strip_prefix(&listed.group);
            if rest.is_some_and(|rest| rest.starts_with('-')) {
                offsets.extend(self.source.committed(&listed.group)?.remove(at));
            }
        }
        Ok(offsets.into_iter().min())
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

    /// Stores each new leader epoch of the source, and that of the last copied record. Also stores
    /// that a copy has been complete, which the next leader needs for its append times.
    pub(super) fn save_checks(&mut self, link: &Link, share: &Share) {
        if now() < self.save_at {
            return;
        }
        let mut changes = Vec::from_iter(share.iter().filter_map(|(at, topic)| {
            saved::change(link, at, topic, &self.run.note(at, |one| one.checked)??)
        }));
        changes.extend(share.iter().filter_map(|(at, topic)| {
            let arrivals = self.run.note(at, |one| one.arrivals.of(topic.id))?;
            let time_ms = arrivals.complete_ms()?;
            let key = saved::key_of(at, topic);
            let is_new = !link.complete.contains_key(&key);
            is_new.then(|| (format!("{COMPLETE_PREFIX}{key}"), Some(time_ms.to_string())))
        }));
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
        let change = (format!("{MISSED_PREFIX}{key}"), Some(note));
        stored::change(&mut self.here, &self.run.name, [change])
    }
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

fn fetch_one(cluster: &mut Cluster, broker: i32, at: &At, offset: i64) -> Outcome<BatchRange> {
    let from = [(at.clone(), offset)].into();
    let mut fetched = cluster.fetch_ranges(&all_on(broker, [at]), &from, ONE_BATCH);
    Ok(fetched.remove(at).transpose()?.unwrap_or_default())
}

/// Fetches the first batch that ends at or after `offset`. Fails if the broker withholds it, so
/// that it is not taken for a batch that was removed.
fn batch_at(cluster: &mut Cluster, broker: i32, at: &At, offset: i64) -> Outcome<BatchRange> {
    let range = fetch_one(cluster, broker, at, offset)?;
    if range.is_withheld() {
        let (topic, index) = at;
        return Err(stored::timed_out(format!(
            "{topic}-{index} currently returns no records at offset {offset}"
        )));
    }
    Ok(range)
}
