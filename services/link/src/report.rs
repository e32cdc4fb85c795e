//! The progress of a link, which each broker keeps in memory and reports on request.

use std::time::Instant;

use ottla_client::cluster::offsets::At;
use ottla_client::error::{Error, Reason};
use ottla_protocol::continuity::Position;
use ottla_service::{Failure, FailureKind};
use serde::{Deserialize, Serialize};

use crate::arrivals::Arrivals;
use crate::gaps::Gap;

/// The maximum length of a message. Part of the text comes from the other cluster, and a line must
/// fit into a Kafka protocol string.
const SENTENCE_CHARS_MAX: usize = 500;
/// The age at which the source's end is no longer current. A paused link asks every two seconds.
const CURRENT_MS: i64 = 5_000;

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Line {
    /// The first line of every report. A broker that is still starting returns no lines.
    Ready,
    /// A topic whose `ottla.mirror.of` names the link, even one that the requesting user may not
    /// describe.
    Copy {
        id: String,
        name: String,
    },
    Partition(Box<Progress>),
    Gap(Gap),
    Round(Round),
    /// A note about something that the link does not copy.
    Note(String),
    /// A sentence about records or markers that the source has gained since the promotion.
    Late(String),
    /// The broker is currently writing to this cluster for the link.
    Writing,
}

/// A line of the report on a link's last comparison.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CheckLine {
    Difference(crate::differences::Difference),
    /// The last line, with the number of the request.
    Answers(i64),
}

/// The result of the last sync of topics, settings and groups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Round {
    pub number: i64,
    #[serde(rename = "trouble")]
    pub last_error: Option<String>,
    pub has_reached_source: bool,
    /// The source's addresses do not respond, or a different cluster responds there.
    pub is_source_gone: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    pub at: At,
    /// The end offset of the copy.
    pub end: Option<i64>,
    /// The first offset of the transactions that the promotion has aborted in the copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aborted_from: Option<i64>,
    /// The source's high watermark. The next two fields say when and in which sync round it was
    /// received.
    pub source_end: Option<i64>,
    pub heard_ms: Option<i64>,
    pub round: i64,
    /// When `source_end` was received, even if the records could not be copied. A failure since
    /// then clears it.
    #[serde(skip)]
    pub answered_ms: Option<i64>,
    /// Whether `source_end` is only the last known value, at the time of the report.
    pub is_outdated: bool,
    /// The copy has all records that the source had at this time.
    pub as_of_ms: Option<i64>,
    /// The last time at which the copy had no record that was waiting for an older tombstone or
    /// transaction marker.
    #[serde(skip)]
    pub fresh_ms: Option<i64>,
    /// The send time of the last fetch whose response showed that the copy had caught up.
    #[serde(skip)]
    pub copied_ms: Option<i64>,
    #[serde(skip)]
    pub arrivals: Arrivals,
    /// Up to this time, the source topic had no partition that the copy lacks. It is 0 as long as
    /// every check of the source has found such a partition.
    #[serde(skip)]
    pub counted_ms: Option<i64>,
    /// Whether the link has run without interruption since the copy was empty or caught up.
    #[serde(skip)]
    pub is_watched: bool,
    /// The source had been compacted below this offset before the copy got its first record. Known
    /// only if the source reports it.
    #[serde(skip)]
    pub compacted_below: i64,
    /// The records that the source had at the last check, and its leader epoch then.
    #[serde(skip)]
    pub checked: Option<Position>,
    /// The leader epoch in the source's latest metadata.
    #[serde(skip)]
    pub source_epoch: Option<i32>,
    /// When the copy was last caught up or made progress, or when copying began.
    #[serde(skip)]
    pub moved_at: Option<Instant>,
    /// The last failure, which may have been resolved since.
    #[serde(skip)]
    pub failure: Option<Box<Failure>>,
    /// When the copy's last record was appended, or else when the copy was created. A new leader
    /// measures the lag from this time until it knows more.
    #[serde(rename = "led_since_ms")]
    pub since_ms: i64,
    /// The lag, computed by the broker's clock when the report is made.
    pub lag_ms: i64,
    pub health: Health,
    /// The last error and its time. The error may have been resolved since.
    #[serde(rename = "trouble")]
    pub last_error: Option<(i64, String)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    #[default]
    Starting,
    Well,
    Retrying,
    Stopped,
}

impl Progress {
    pub(crate) fn unknown(at: At) -> Progress {
        Progress {
            at,
            ..Progress::default()
        }
    }

    pub fn lag_records(&self) -> Option<i64> {
        Some(self.source_end?.saturating_sub(self.end?).max(0))
    }

    /// Like [`Progress::lag_records`], but `None` if a report has only the last known value.
    pub fn current_lag_records(&self) -> Option<i64> {
        self.lag_records().filter(|_| !self.is_outdated)
    }

    /// Returns the first offset from which a promoted copy may lack committed records.
    pub fn lacks_from(&self) -> Option<i64> {
        self.aborted_from.or(self.end)
    }

    pub fn is_whole(&self) -> bool {
        self.health == Health::Well && self.lag_records() == Some(0)
    }

    pub(crate) fn current_failure(&self) -> Option<&Failure> {
        let failure = self.failure.as_deref();
        failure.filter(|_| self.health != Health::Well)
    }

    /// Records copy progress. `stamp_ms` is the timestamp of the newest record just copied, which
    /// is the only indication of a backlog's age.
    pub fn advance(&mut self, end: i64, source_end: i64, stamp_ms: Option<i64>, now_ms: i64) {
        let had_all_at = match self.source_end {
            _ if end >= source_end => Some(now_ms),
            Some(earlier) if end >= earlier => self.heard_ms,
            _ => stamp_ms.filter(|stamp| (0..=now_ms).contains(stamp)),
        };
        self.as_of_ms = self.as_of_ms.max(had_all_at);
        self.end = Some(end);
        self.source_end = Some(source_end);
        self.heard_ms = Some(now_ms);
        self.answered_ms = Some(now_ms);
        self.health = Health::Well;
    }

    /// Records a fetch whose write has failed. The lag counts its records too. A write that times
    /// out on a slow disk is usually stored, so a promotion needs this round's `source_end`.
    pub(crate) fn note_unwritten(&mut self, end: i64, source_end: i64, round: i64, now_ms: i64) {
        self.end = Some(end);
        self.source_end = self.source_end.max(Some(source_end));
        self.answered_ms = Some(now_ms);
        self.round = round;
    }

    /// Whether the copy has what the source had in sync round `round`. `goal` keeps that offset, so
    /// that the source's later records do not count.
    pub(crate) fn has_reached(&self, round: i64, goal: &mut Option<i64>) -> bool {
        if self.round < round {
            return false;
        }
        *goal = goal.or(self.source_end);
        self.end >= *goal
    }

    /// Records a failure. Returns whether it differs from the previous one.
    pub fn fail(&mut self, health: Health, cause: &str, now_ms: i64) -> bool {
        let is_known = self
            .last_error
            .as_ref()
            .is_some_and(|(_, last)| last == cause);
        if health != Health::Well {
            self.answered_ms = None;
        }
        let is_new = self.health != health || !is_known;
        if is_new {
            self.health = health;
            self.last_error = Some((now_ms, cause.to_owned()));
        }
        is_new
    }

    pub fn reported(&self, now_ms: i64) -> Progress {
        let age_ms = (now_ms - self.as_of_ms.unwrap_or(self.since_ms)).max(0);
        let is_outdated = self.answered_ms.is_none_or(|ms| now_ms - ms > CURRENT_MS);
        let is_whole = self.is_whole() && !is_outdated;
        Progress {
            lag_ms: if is_whole { 0 } else { age_ms },
            is_outdated,
            ..self.clone()
        }
    }
}

/// Converts an error. The hints of retriable errors are dropped, because they tell the user of a
/// command to try again.
pub(crate) fn failed(error: Error) -> Failure {
    Failure {
        cause: error.summary().chars().take(SENTENCE_CHARS_MAX).collect(),
        hint: error.hint.clone().filter(|_| !error.is_retriable()),
        ..error.into()
    }
}

/// Returns the failure of a partition that waits for its source.
pub(crate) fn retrying(cause: impl Into<String>) -> Failure {
    Failure {
        kind: FailureKind::Transient,
        id: Reason::LinkLagging.id(),
        cause: cause.into(),
        hint: None,
    }
}

/// Returns the failure of a copy that stays as it is until an operator acts.
pub(crate) fn stopped(cause: impl Into<String>, hint: impl Into<String>) -> Failure {
    Failure {
        kind: FailureKind::Permanent,
        id: Reason::LinkStopped.id(),
        cause: cause.into(),
        hint: Some(hint.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_whose_writes_all_time_out_reaches_the_end_of_a_round() {
        let (mut progress, mut goal) = (Progress::default(), None);
        let fetches = [(0, 10, 1), (10, 20, 2), (15, 25, 2), (20, 30, 2)];
        let reached = fetches.map(|(end, source_end, round)| {
            progress.note_unwritten(end, source_end, round, 0);
            progress.has_reached(2, &mut goal)
        });
        assert_eq!(reached, [false, false, false, true]);
    }
}
