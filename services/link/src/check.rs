//! Decides whether fetched records may be appended to a copy, and which records the copy has
//! permanently lost. This is a state machine without sockets or clocks.
//!
//! Its state is the [`Evidence`] that has been gathered. Each [`Check::step`] judges all of it, and
//! either asks for the next piece or ends with a [`Verdict`]. The copier answers the questions, and
//! performs the [`Action`]s of a step before it goes on, because retention removes the evidence.

mod history;
mod removals;
pub(crate) mod saved;
#[cfg(test)]
mod tests;

use std::ops::Range;

use ottla_client::cluster::offsets::At;
use ottla_client::mirror::BatchRange;
use ottla_client::state::Bounds;
use ottla_protocol::continuity::{Comparison, Epochs, Position};
use ottla_protocol::loss::{LossCause, is_repartition};

use crate::definition::{Link, STOPPED_PREFIX, State};
use crate::layout::{Leader, LocalTopic};
use crate::report::Progress;

/// What is known about a partition when its fetch has returned.
pub(crate) struct Facts<'a> {
    pub link: &'a Link,
    pub topic: &'a LocalTopic,
    pub at: &'a At,
    /// The source's leader, according to metadata from after the fetch.
    pub leader: Leader,
    /// Whether the copy has passed a check under this leader, and nothing has failed since.
    pub is_checked: bool,
    /// The offsets of the copy's log. The fetch began at their end.
    pub offsets: Range<i64>,
    /// `None` if the source's log ends before the copy's.
    pub fetched: Option<&'a BatchRange>,
    pub progress: Progress,
    pub now_ms: i64,
}

/// Each question is answered in the field of [`Evidence`] that has its name.
#[derive(Clone, Debug)]
pub(crate) enum Question {
    BrokerEpochs,
    LastBatch,
    /// Asks about the source's last batch among these offsets.
    NewestBatch(Range<i64>),
    EndOfEpoch(Position),
    Bounds,
    EndOfStoredEpoch(Position),
    SourceBatch,
    /// Asks about the source's records with this timestamp or a later one.
    FirstSince(i64),
    FirstOpen,
    LastTimestamp,
    ProcessedTo,
}

/// The answers so far. An answer never changes during a check.
#[derive(Clone, Default)]
pub(crate) struct Evidence {
    /// The leader epoch as each broker of the source knows it, or `None` if a broker does not say.
    pub broker_epochs: Option<Vec<Option<i32>>>,
    /// How the copy's last batch compares with the source's, and the copy's log start offset then.
    pub last_batch: Option<(Comparison, i64)>,
    /// How that batch compares with the copy's.
    pub newest_batch: Option<Comparison>,
    pub end_of_epoch: Option<Epochs>,
    /// The bounds of the source's log. Apache Kafka reports none.
    pub bounds: Option<Option<Bounds>>,
    pub end_of_stored_epoch: Option<Epochs>,
    /// The source's first batch that ends at or after the copy's last offset.
    pub source_batch: Option<BatchRange>,
    /// The offset of the first such record, which is negative if there is none.
    pub first_since: Option<i64>,
    /// Where the copy's oldest open transaction begins.
    pub first_open: Option<Option<i64>>,
    /// The timestamp of the copy's last batch.
    pub last_timestamp: Option<Option<i64>>,
    /// The offset that the application of a repartition topic has committed at the source.
    pub processed_to: Option<Option<i64>>,
}

#[derive(Clone, Debug)]
pub(crate) enum Action {
    StoreLoss {
        cause: LossCause,
        offsets: Range<i64>,
        is_merged: bool,
    },
    /// Sets or removes a key of the link's metadata.
    StoreKey(String, Option<String>),
    /// Tells the operator that the copy may lack tombstones, and why.
    NoteTombstones(String),
    /// The source continues the copy under this leader.
    NoteChecked(Position),
    /// The copy now needs no tombstone that the source has removed below this offset.
    NoteFresh { compacted_below: i64 },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Copy,
    /// The source may continue the copy later.
    Wait(String),
    /// The evidence has changed during the check.
    Repeat(String),
    /// The topic stays as it is until an operator acts.
    Stop(String),
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Ask(Question),
    End(Verdict),
}

pub(crate) struct Check<'a> {
    facts: Facts<'a>,
    pub evidence: Evidence,
    /// The number of actions that earlier steps have returned.
    performed: usize,
}

impl<'a> Check<'a> {
    pub(crate) fn new(facts: Facts<'a>) -> Check<'a> {
        Check {
            facts,
            evidence: Evidence::default(),
            performed: 0,
        }
    }

    /// Returns the actions that the newest evidence calls for, and what follows them.
    pub(crate) fn step(&mut self) -> (Vec<Action>, Step) {
        let mut pass = Pass {
            facts: &self.facts,
            evidence: &self.evidence,
            actions: Vec::new(),
        };
        let step = pass.run().err().unwrap_or(Step::End(Verdict::Copy));
        let new = pass.actions.split_off(self.performed);
        self.performed += new.len();
        (new, step)
    }
}

/// The result of a rule. An error ends the step, with a question or a verdict.
type Decided<T = ()> = Result<T, Step>;

/// Returns an answer, or asks for it.
fn ask<T>(answer: &Option<T>, question: Question) -> Decided<&T> {
    answer.as_ref().ok_or(Step::Ask(question))
}

/// Applies the rules in their order. With more evidence, a pass repeats the actions of the one
/// before it and gets further.
struct Pass<'a> {
    facts: &'a Facts<'a>,
    evidence: &'a Evidence,
    actions: Vec<Action>,
}

impl Pass<'_> {
    fn run(&mut self) -> Decided {
        let Some(range) = self.facts.fetched else {
            return self.check_short_log();
        };
        self.check_history(range)?;
        self.check_retention(range)?;
        if self.facts.link.state == State::Following {
            self.check_compaction(range)?;
        }
        Ok(())
    }

    /// Returns the part of the partition's metadata keys that follows their prefix.
    fn key(&self) -> String {
        saved::key_of(self.facts.at, self.facts.topic)
    }

    fn first_open(&self) -> Decided<Option<i64>> {
        ask(&self.evidence.first_open, Question::FirstOpen).copied()
    }

    /// Whether the source has removed the records below `end` because nobody needs them any more.
    fn are_purged(&self, range: &BatchRange, end: i64) -> Decided<bool> {
        Ok(is_repartition(&self.facts.topic.name)
            && range.log_start_offset >= end
            && *ask(&self.evidence.processed_to, Question::ProcessedTo)? >= Some(end))
    }

    /// Stores a loss, extended back to the first record of the copy's open transactions. Their
    /// markers may be lost, so the copy may never show them although they were committed.
    fn lose(&mut self, cause: LossCause, offsets: Range<i64>) -> Decided {
        let first = self.first_open()?.filter(|first| *first < offsets.start);
        self.actions.push(Action::StoreLoss {
            cause,
            offsets: first.unwrap_or(offsets.start)..offsets.end,
            is_merged: first.is_some(),
        });
        Ok(())
    }

    fn stop(&mut self, cause: String) -> Decided {
        let key = format!("{STOPPED_PREFIX}{}", self.facts.topic.id);
        self.actions
            .push(Action::StoreKey(key, Some(cause.clone())));
        Err(Step::End(Verdict::Stop(cause)))
    }
}
