//! What a broker knows about one topic's table, and when its next commit is overdue.

use std::time::{Duration, Instant};

use ottla_client::error::{Error, Reason};
use ottla_protocol::health::{TABLES_HAVE_ERRORS, TABLES_LOSE_KEYS, TABLES_MAY_DIFFER};
use ottla_protocol::loss::Loss;
use ottla_service::Remark;

use super::Topic;
use crate::doubts::Doubts;
use crate::metadata::summary;
use crate::properties::Properties;
use crate::store::{Head, HeadId};

/// The time for a change of leader or a slow request. Two commit intervals are added to it: one
/// until the commit is due, and one in which it may wait for the commits of other tables.
const GRACE: Duration = Duration::from_secs(30);

/// Health explains this many doubts of a table, and only names the columns of the others.
const EXPLAINED_MAX: usize = 3;

pub(super) struct Status {
    pub(super) topic: Topic,
    /// The version whose records are released.
    pub(super) head: Option<HeadId>,
    /// The losses of that version. They stay until a new table replaces one that was removed.
    pub(super) losses: Vec<Loss>,
    /// The offsets from which that version still needs the records.
    needed: Vec<i64>,
    errors: u64,
    doubts: Doubts,
    /// The last time at which a commit began, read records or sent a request to the store.
    pub(super) progressed_at: Instant,
    /// Whether a commit, or a read of another broker's commits, has succeeded.
    pub(super) is_checked: bool,
    /// The time of the job's last failure, if its cause was a missing marker.
    pub(super) lacked_marker_at: Option<Instant>,
}

impl Status {
    pub(super) fn new(topic: Topic, now: Instant) -> Status {
        Status {
            topic,
            head: None,
            losses: Vec::new(),
            needed: Vec::new(),
            errors: 0,
            doubts: Doubts::default(),
            progressed_at: now,
            is_checked: false,
            lacked_marker_at: None,
        }
    }

    pub(super) fn note_failure(&mut self, error: &Error, now: Instant) {
        self.lacked_marker_at = (error.reason == Reason::TableMarkerMissing).then_some(now);
    }

    /// Returns the topic as it was. A change makes a commit due, so the deadline counts from it.
    pub(super) fn set_topic(&mut self, topic: &Topic, now: Instant) -> Topic {
        if self.topic != *topic {
            self.progressed_at = now;
        }
        std::mem::replace(&mut self.topic, topic.clone())
    }

    pub(super) fn note_head(&mut self, head: &Head, properties: &Properties) {
        self.head = Some(head.id());
        self.needed = properties.position.resume();
        let losses = properties.missing.iter().map(|(partition, offsets)| {
            Loss::new(&self.topic.name, self.topic.id, *partition, offsets.clone())
        });
        self.losses = losses.collect();
        let errors = head
            .metadata
            .current()
            .and_then(|it| it.get(summary::ERRORS).parse().ok());
        self.errors = errors.unwrap_or(0);
        self.doubts = properties.upkeep.doubts.clone();
    }

    /// Only the committer makes remarks, so that the cluster has each of them once.
    pub(super) fn remarks(&self) -> Vec<Remark> {
        let topic = &self.topic;
        let mut remarks = Vec::new();
        if !topic.is_committer {
            return remarks;
        }
        let mut add = |kind, text, records| {
            remarks.push(Remark {
                kind,
                text,
                records,
            })
        };
        if self.errors > 0 {
            add(
                TABLES_HAVE_ERRORS,
                format!("{} in the errors", self.errors),
                self.errors,
            );
        }
        if topic.has_retention && !topic.definition.is_log() {
            add(
                TABLES_LOSE_KEYS,
                "a key loses its row when its last record expires".to_owned(),
                0,
            );
        }
        let confirmed_ms = topic.settings.as_ref().and_then(|it| it.confirmed_ms);
        for (at, noted) in self.doubts.unconfirmed(confirmed_ms).enumerate() {
            let text = match at < EXPLAINED_MAX {
                true => noted.doubt.explanation(),
                false => format!("column {} may differ", noted.doubt.column),
            };
            add(TABLES_MAY_DIFFER, text, 0);
        }
        remarks
    }

    /// Whether a replica has removed records that the table still needs.
    pub(super) fn is_overtaken(&self, log_starts: &[Option<i64>]) -> bool {
        let needed = self.needed.iter().copied().chain(std::iter::repeat(0));
        let mut all = log_starts.iter().zip(needed);
        all.any(|(start, needed)| *start > Some(needed))
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let deadline = self.progressed_at + 2 * self.topic.interval + GRACE;
        self.topic.is_committer.then_some(deadline)
    }
}
