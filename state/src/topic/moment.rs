//! From the name of a cut to offsets that lie in the window.

use std::sync::Arc;

use ottla_protocol::types::TopicId;
use serde::{Deserialize, Serialize};

use super::torn;
use crate::archive::{ArchivedCut, Lack};
use crate::brokers::{Addressed, Leaders, Patience};
use crate::question::{Ask, Basis, Bounds, Edge, Expected, Question, Stand, Via, Want};
use crate::{At, Brokers, Cut, Offsets, Refusal, StateError, TopicLayout, time_text};

/// The cuts that can be rebuilt exactly, by offsets and by time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    pub from: Cut,
    pub from_ms: i64,
    pub to: Cut,
    pub to_ms: i64,
    /// Older cuts are looked for in the archive of the cluster.
    pub has_archive: bool,
}

impl Window {
    fn of(stands: &[Stand]) -> Window {
        let all = || stands.iter().map(|stand| &stand.bounds);
        // Partitions that were added later were empty until then.
        let created_ms = all().map(|one| one.created_ms).min().flatten();
        let removed_ms = all().filter_map(|one| one.window_ms).max();
        let least = |one: &Bounds| one.window_offset.max(one.log_start);
        Window {
            from: Cut(all().map(least).collect()),
            from_ms: created_ms.max(removed_ms).unwrap_or(0),
            to: Cut(all().map(|one| one.high_watermark).collect()),
            to_ms: all().map(|one| one.now_ms).min().unwrap_or(0),
            has_archive: all().all(|one| one.has_archive),
        }
    }
}

pub fn window(brokers: &mut dyn Brokers, topic: &str) -> Result<Window, StateError> {
    let (leaders, layout) = find(brokers, topic)?;
    let stands = stands(brokers, &leaders, &layout, |_| Edge::Latest)?;
    Ok(Window::of(&stands))
}

pub(super) fn find(
    brokers: &mut dyn Brokers,
    topic: &str,
) -> Result<(Leaders, TopicLayout), StateError> {
    let leaders = Leaders::of(brokers, Some(topic))?;
    // The metadata knows views, too; they have no history of their own.
    let layout = leaders.topics().pop().filter(|_| !topic.contains('@'));
    Ok((
        leaders,
        layout.ok_or_else(|| StateError::UnknownTopic(topic.to_owned()))?,
    ))
}

/// A question for the leader of each partition.
pub(super) fn of_each(topic: &TopicLayout, ask: impl Fn(usize) -> Ask) -> Vec<Addressed> {
    let question = |partition| Question {
        topic_id: topic.id,
        partition: partition as i32,
        ask: ask(partition),
    };
    (0..topic.partitions.len())
        .map(|partition| (None, question(partition)))
        .collect()
}

fn stands(
    brokers: &mut dyn Brokers,
    leaders: &Leaders,
    topic: &TopicLayout,
    edge: impl Fn(usize) -> Edge,
) -> Result<Vec<Stand>, StateError> {
    leaders.ask(brokers, &of_each(topic, |at| Ask::Stand(edge(at))))
}

/// A topic at one cut. Equal moments have equal states.
#[derive(Clone, Debug)]
pub struct Moment {
    pub topic: String,
    pub topic_id: TopicId,
    /// Of a cut by time or age.
    pub time_ms: Option<i64>,
    /// Append times are not known there: the timestamps of the records served.
    pub by_timestamps: bool,
    /// False when no transaction can be open at the cut.
    pub may_have_open_transactions: bool,
    /// Its records are read from an archive.
    pub is_archived: bool,
    /// Before these offsets, records had been removed when the cut was made.
    pub complete_from: Cut,
    pub(super) bases: Arc<[Basis]>,
    pub(super) leaders: Arc<Leaders>,
}

impl PartialEq for Moment {
    fn eq(&self, other: &Moment) -> bool {
        self.topic_id == other.topic_id
            && self.is_archived == other.is_archived
            && self.bases == other.bases
    }
}

impl Moment {
    pub fn at(brokers: &mut dyn Brokers, topic: &str, at: &At) -> Result<Moment, StateError> {
        let mut patience = Patience::default();
        loop {
            match Moment::attempt(brokers, topic, at) {
                // It tore a transaction below the window: a marker was late, or a leader deposed.
                Err(StateError::OutsideWindow { .. }) if *at == At::Latest => {}
                Err(StateError::OutsideWindow { topic, window }) if window.has_archive => {
                    return Moment::before(brokers, topic, window, at);
                }
                moment => return moment,
            }
            if !patience.wait(brokers)? {
                let why = "a leader is behind the others, and may have been replaced";
                return Err(StateError::Unreachable(why.to_owned()));
            }
        }
    }

    /// A cut before the window, from the archive that the brokers read.
    fn before(
        brokers: &mut dyn Brokers,
        topic: String,
        window: Window,
        at: &At,
    ) -> Result<Moment, StateError> {
        let (leaders, layout) = find(brokers, &topic)?;
        let question = Question {
            topic_id: layout.id,
            partition: 0,
            ask: Ask::ArchivedCut(match at {
                At::Age(age_ms) => At::Time(window.to_ms.saturating_sub(*age_ms)),
                at => at.clone(),
            }),
        };
        let answers = leaders.ask_each::<Result<_, Lack>>(brokers, &[(None, question.clone())])?;
        match answers.into_iter().next() {
            Some(Ok(Ok(cut))) => Ok(Moment::archived(layout, cut)),
            Some(Ok(Err(mut lack))) => {
                lack.why += &format!(
                    "; the logs have the cuts from {}",
                    time_text(window.from_ms)
                );
                Err(StateError::NotArchived {
                    topic,
                    lack: Box::new(lack),
                })
            }
            // The topic is not archived.
            Some(Err(Refusal::NoShortcut)) | None => {
                Err(StateError::OutsideWindow { topic, window })
            }
            Some(Err(refusal)) => Err(leaders.refused(&question, refusal)),
        }
    }

    /// The leaders in `layout` are who reads the archive.
    pub fn archived(layout: TopicLayout, cut: ArchivedCut) -> Moment {
        let (topic, topic_id) = (layout.name.clone(), layout.id);
        Moment {
            leaders: Arc::new(Leaders::new(Some(&topic), vec![layout])),
            topic,
            topic_id,
            time_ms: cut.time_ms,
            by_timestamps: cut.by_timestamps,
            may_have_open_transactions: true,
            is_archived: true,
            complete_from: cut.complete_from,
            bases: cut.bases.into(),
        }
    }

    fn attempt(brokers: &mut dyn Brokers, topic: &str, at: &At) -> Result<Moment, StateError> {
        let (leaders, layout) = find(brokers, topic)?;
        let count = layout.partitions.len();
        let time_ms = match at {
            At::Time(time_ms) => Some(*time_ms),
            At::Age(age_ms) => Some(window(brokers, topic)?.to_ms.saturating_sub(*age_ms)),
            At::Offsets(Cut(named)) if named.len() != count => {
                return Err(StateError::Partitions {
                    named: named.len(),
                    count,
                });
            }
            At::Offsets(_) | At::Latest => None,
        };
        let stands = stands(brokers, &leaders, &layout, |partition| match at {
            At::Offsets(cut) => Edge::Offset(cut.0[partition]),
            _ => time_ms.map_or(Edge::Latest, Edge::Time),
        })?;
        let basis = |stand: &Stand| Basis {
            start: stand.bounds.log_start,
            end: stand.offset,
            epoch: stand.epoch,
            torn: Offsets::default(),
            partition_count: count as i32,
        };
        let mut bases: Vec<Basis> = stands.iter().map(basis).collect();
        check(topic, Window::of(&stands), time_ms, &bases)?;
        if time_ms.is_some() {
            check_mirrors(topic, &stands)?;
        }
        let has_markers = stands
            .iter()
            .any(|stand| stand.bounds.marker_skew_ms.is_some());
        if has_markers {
            torn::find(brokers, &layout, time_ms, &mut bases)?;
            check(topic, Window::of(&stands), time_ms, &bases)?;
        }
        Ok(Moment {
            topic: layout.name,
            topic_id: layout.id,
            time_ms,
            by_timestamps: stands.iter().any(|stand| stand.by_timestamps),
            may_have_open_transactions: has_markers
                || stands
                    .iter()
                    .any(|stand| stand.bounds.last_stable < stand.offset),
            is_archived: false,
            complete_from: Window::of(&stands).from,
            bases: bases.into(),
            leaders: Arc::new(leaders),
        })
    }

    pub fn cut(&self) -> Cut {
        Cut(self.bases.iter().map(|basis| basis.end).collect())
    }

    pub(super) fn question(&self, partition: i32, via: Via, want: Want) -> Question {
        let via = if self.is_archived { Via::Archive } else { via };
        Question {
            topic_id: self.topic_id,
            partition,
            ask: Ask::State(self.bases[partition as usize].clone(), via, want),
        }
    }

    /// The same of every partition.
    pub(super) fn ask_all<T: Expected>(
        &self,
        brokers: &mut dyn Brokers,
        want: &Want,
    ) -> Result<Vec<T>, StateError> {
        let question = |partition| (None, self.question(partition, Via::Best, want.clone()));
        let questions: Vec<_> = (0..self.bases.len() as i32).map(question).collect();
        self.ask(brokers, &questions)
    }

    pub(super) fn ask<T: Expected>(
        &self,
        brokers: &mut dyn Brokers,
        questions: &[Addressed],
    ) -> Result<Vec<T>, StateError> {
        match self.leaders.ask(brokers, questions) {
            Err(StateError::Refused {
                topic,
                refusal: Refusal::Removed,
                ..
            }) => {
                let window = window(brokers, &topic)?;
                Err(StateError::OutsideWindow { topic, window })
            }
            other => other,
        }
    }
}

/// The clock does not tell how far a mirror has come; only a later record does.
fn check_mirrors(topic: &str, stands: &[Stand]) -> Result<(), StateError> {
    let may_lag = |Stand { bounds, offset, .. }: &Stand| {
        bounds.is_mirror && (*offset >= bounds.high_watermark || *offset > bounds.last_stable)
    };
    let why = "this mirror has no later record whose transaction has ended, so records of that \
               time may still come; choose an earlier time or offsets, or ask the source";
    match stands.iter().position(may_lag) {
        Some(partition) => Err(StateError::Refused {
            topic: topic.to_owned(),
            partition: partition as i32,
            refusal: Refusal::Failed(why.to_owned()),
        }),
        None => Ok(()),
    }
}

fn check(
    topic: &str,
    window: Window,
    time_ms: Option<i64>,
    bases: &[Basis],
) -> Result<(), StateError> {
    let now_ms = window.to_ms;
    if let Some(time_ms) = time_ms.filter(|time_ms| *time_ms >= now_ms) {
        return Err(StateError::Future { time_ms, now_ms });
    }
    let ends = bases.iter().map(|basis| basis.end);
    for (partition, (offset, &end)) in (0..).zip(ends.zip(&window.to.0)) {
        if offset > end {
            return Err(StateError::BeyondEnd {
                partition,
                offset,
                end,
            });
        }
    }
    let is_too_old = time_ms.is_some_and(|time_ms| time_ms < window.from_ms)
        || bases
            .iter()
            .zip(&window.from.0)
            .any(|(basis, least)| basis.whole_to() < *least);
    match is_too_old {
        true => Err(StateError::OutsideWindow {
            topic: topic.to_owned(),
            window,
        }),
        false => Ok(()),
    }
}
