//! Whether what was fetched may be appended to a copy, and what the copy then lacks for good.
//!
//! Fetch names topics, so the ids of cluster and topic are asked for after it and before anything
//! is written. After a failure or under a new leader epoch the source must also still have the
//! batch with which the copy ends: a log that was truncated may have grown again since.
//! Findings go into the link's keys before the copy goes on, since retention removes the evidence.

use ottla_cluster_client::cluster::Cluster;
use ottla_cluster_client::cluster::offsets::At;
use ottla_cluster_client::fault::{Fault, Outcome};
use ottla_cluster_client::mirror::Stretch;

use super::{Copier, ONE_BATCH, Place, all_on, now_ms};
use crate::admin::stored;
use crate::compare::batches;
use crate::definition::{Link, MISSED_PREFIX, STOPPED_PREFIX, State};
use crate::layout::{Layout, LocalTopic};
use crate::report::{Health, sentence};

const SOURCE_ENDS_EARLIER: &str = "E2003";

pub(super) struct Objection(pub(super) Health, pub(super) String);

impl From<Fault> for Objection {
    fn from(fault: Fault) -> Objection {
        Objection(Health::Retrying, sentence(&fault))
    }
}

impl Copier<'_> {
    pub(super) fn check(
        &mut self,
        link: &Link,
        layout: &Layout,
        (at, topic): (&At, &LocalTopic),
        fetched: Outcome<Stretch>,
    ) -> Result<Stretch, Objection> {
        if let Some(cause) = layout.stops(link, topic) {
            return Err(Objection(Health::Stopped, cause));
        }
        let leader = layout.leader(at).filter(|one| one.broker == self.broker);
        if leader.is_none() {
            // A follower may well end before the copy.
            let cause = "the leader at the source has changed".to_owned();
            return Err(Objection(Health::Retrying, cause));
        }
        let Place { end, checked, .. } = self.places[at];
        let how = match fetched {
            Ok(stretch) if stretch.high_watermark < end => {
                let cause = format!("the source has not committed all below offset {end} yet");
                return Err(Objection(Health::Retrying, cause));
            }
            Ok(stretch) if checked == leader || self.continues(at, end)? => {
                self.places
                    .entry(at.clone())
                    .and_modify(|place| place.checked = leader);
                if link.state == State::Following {
                    self.check_retention(at, topic, &stretch)?;
                    self.check_compaction(at, topic, &stretch)?;
                }
                return Ok(stretch);
            }
            Ok(_) => "has other records",
            Err(fault) if fault.id == SOURCE_ENDS_EARLIER => "ends",
            Err(fault) => return Err(fault.into()),
        };
        let index = at.1;
        let cause = format!("the source was truncated: partition {index} {how} below offset {end}");
        self.stop(topic, cause)
    }

    /// Also true where one side has removed the copy's last batch: nothing speaks against it then.
    fn continues(&mut self, at: &At, end: i64) -> Outcome<bool> {
        if end == 0 {
            return Ok(true);
        }
        let ours = last_before(&mut self.here, self.run.node.id(), at, end)?;
        let theirs = last_before(&mut self.source, self.broker, at, end)?;
        let both = batches(ours.batches).zip(batches(theirs.batches)).next();
        Ok(both.and_then(|(ours, theirs)| ours.is_same(&theirs)) != Some(false))
    }

    fn check_retention(&mut self, at: &At, topic: &LocalTopic, stretch: &Stretch) -> Outcome {
        let (from, last) = (stretch.from, stretch.end - 1);
        if !stretch.is_lost || from == 0 {
            return Ok(());
        }
        let loss =
            format!("has a gap: the source removed offsets {from} to {last} before they came here");
        self.miss(at, topic, "offsets", &loss)
    }

    /// Nobody can tell what compaction has taken from an offset. But a tombstone or a marker stays
    /// for `delete.retention.ms` after it was written, and after the records that it ends are gone.
    fn check_compaction(
        &mut self,
        at: &At,
        topic: &LocalTopic,
        stretch: &Stretch,
    ) -> Result<(), Objection> {
        let Some(retention_ms) = topic.delete_retention_ms() else {
            return Ok(());
        };
        let (from, now_ms) = (stretch.from, now_ms());
        // Otherwise nothing stays of what the copy has.
        if from > stretch.log_start_offset {
            let in_time = now_ms.saturating_sub(retention_ms)..=now_ms;
            let is_in_time =
                |since_ms: Option<i64>| since_ms.is_some_and(|ms| in_time.contains(&ms));
            let records = stretch.headers().map(|one| i64::from(one.record_count));
            let known_ms = self.run.note(at, |one| one.as_of_ms.max(one.fresh_ms));
            if records.sum::<i64>() >= stretch.end - from || is_in_time(known_ms.flatten()) {
                return Ok(());
            }
            // After a restart only the copy's last record tells how long it has been behind.
            let ours = last_before(&mut self.here, self.run.node.id(), at, from)?;
            if is_in_time(ours.headers().last().map(|one| one.max_timestamp)) {
                return Ok(());
            }
            let why =
                format!("from offset {from} on: it was behind for longer than delete.retention.ms");
            // The producer's next commit would stand in for an abort.
            if ours.last_stable_offset < from {
                let cause = format!(
                    "partition {} may lack a transaction's marker {why}; delete the topic here to \
                    have it copied anew",
                    at.1
                );
                return self.stop(topic, cause);
            }
            self.miss(
                at,
                topic,
                "tombstones",
                &format!("may lack tombstones {why}"),
            )?;
        }
        self.run.note(at, |one| one.fresh_ms = Some(now_ms));
        Ok(())
    }

    fn stop<T>(&mut self, topic: &LocalTopic, cause: String) -> Result<T, Objection> {
        let stop = [(format!("{STOPPED_PREFIX}{}", topic.id), Some(cause.clone()))];
        stored::change(&mut self.here, &self.run.name, stop)?;
        Err(Objection(Health::Stopped, cause))
    }

    /// Only a topic's first loss of each kind is stored: a slow link must not flood the metadata.
    fn miss(&mut self, at: &At, topic: &LocalTopic, kind: &str, loss: &str) -> Outcome {
        let (key, loss) = (
            format!("{}.{kind}", topic.id),
            format!("{}-{} {loss}", at.0, at.1),
        );
        tracing::warn!(link = self.run.name, "{loss}");
        self.run.fail(at, Health::Well, &loss);
        if self
            .run
            .stored()
            .is_none_or(|link| link.missed.contains_key(&key))
        {
            return Ok(());
        }
        let note = format!("{loss} (the brokers' logs name any more of this topic)");
        stored::change(
            &mut self.here,
            &self.run.name,
            [(format!("{MISSED_PREFIX}{key}"), Some(note))],
        )
    }
}

fn last_before(cluster: &mut Cluster, broker: i32, at: &At, end: i64) -> Outcome<Stretch> {
    let from = [(at.clone(), end - 1)].into();
    let mut fetched = cluster.fetch_stretches(&all_on(broker, [at]), &from, ONE_BATCH);
    Ok(fetched.remove(at).transpose()?.unwrap_or_default())
}
