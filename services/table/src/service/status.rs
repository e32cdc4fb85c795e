//! What a broker knows about one topic's table, and when its next commit is overdue.
//!
//! A table is awaited while a commit runs on this broker, or while a local replica ends elsewhere
//! than the table. It is overdue if it is awaited for too long without a sign of progress. So an
//! idle topic is never overdue, and the brokers notice a committer that does nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_service::Loss;
use ottla_state::Cut;

use super::{Replica, Topic};
use crate::metadata::summary;
use crate::properties::Properties;
use crate::store::{Head, HeadId};

/// A commit that takes longer than this shows its progress in the store, at this interval.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The time for a change of leader or a slow request. Two commit intervals are added to it: one
/// until the commit begins, and one until another broker reads it.
const GRACE: Duration = Duration::from_secs(30);

pub(super) struct Status {
    pub(super) topic: Topic,
    /// The version whose records are released.
    pub(super) head: Option<HeadId>,
    pub(super) losses: Vec<Loss>,
    /// The cut of that version, and the offsets from which it still needs the records.
    pub(super) ends: Vec<i64>,
    needed: Vec<i64>,
    /// The number of running commits. That of a stopped job may overlap with a new one.
    pub(super) commits: usize,
    /// The last time at which the table made progress, or was not awaited.
    pub(super) awaited_since: Instant,
}

impl Status {
    pub(super) fn new(topic: Topic, now: Instant) -> Status {
        Status {
            topic,
            head: None,
            losses: Vec::new(),
            ends: Vec::new(),
            needed: Vec::new(),
            commits: 0,
            awaited_since: now,
        }
    }

    /// Returns true if the topic has changed.
    pub(super) fn set_topic(&mut self, topic: &Topic, now: Instant) -> bool {
        if topic.interval < self.topic.interval {
            self.awaited_since = now;
        }
        std::mem::replace(&mut self.topic, topic.clone()) != *topic
    }

    pub(super) fn note_head(&mut self, head: &Head, properties: &Properties, now: Instant) {
        if self.head.replace(head.id()) == Some(head.id()) {
            return;
        }
        self.awaited_since = now;
        let cut = head.metadata.current().map(|it| it.get(summary::CUT));
        let cut: Cut = cut.and_then(|it| it.parse().ok()).unwrap_or_default();
        self.ends = cut.0;
        self.needed = properties.position.resume();
        let losses = properties.missing.iter().map(|(partition, offsets)| Loss {
            topic: Arc::clone(&self.topic.name),
            topic_id: self.topic.id,
            partition: *partition,
            offsets: offsets.clone(),
        });
        self.losses = losses.collect();
    }

    /// The losses stay until a new table replaces the one that was removed.
    pub(super) fn note_no_head(&mut self) {
        self.head = None;
        self.ends.clear();
    }

    /// Whether a replica has removed records that the table still needs.
    pub(super) fn is_overtaken(&self, replicas: &[Replica]) -> bool {
        let mut all = replicas.iter();
        all.any(|it| it.log_start_offset > offset_of(&self.needed, it))
    }

    pub(super) fn deadline(&mut self, replicas: &[Replica], now: Instant) -> Instant {
        let differs = |it: &Replica| it.high_watermark != offset_of(&self.ends, it);
        if self.commits == 0 && !replicas.iter().any(differs) {
            self.awaited_since = now;
        }
        self.awaited_since + 2 * self.topic.interval + GRACE
    }
}

fn offset_of(offsets: &[i64], replica: &Replica) -> i64 {
    let offset = offsets.get(replica.partition as usize);
    offset.copied().unwrap_or(0)
}
