//! A resolved cut of a topic, from the logs or else from the cluster's archive.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::types::TopicId;

use super::cutter::{Cutter, by_stamps};
use super::window::{Window, window};
use crate::archive::{ArchivedCut, MissingCut};
use crate::brokers::{Addressed, Backoff, Leaders};
use crate::query::{Basis, CutPoint, CutPosition, Expected, PartitionQuery, Query, Via, Want};
use crate::{At, Brokers, Cut, Refusal, StateError, TopicLayout, time_text};

pub(super) fn find(
    brokers: &mut dyn Brokers,
    topic: &str,
) -> Result<(Leaders, TopicLayout), StateError> {
    let leaders = Leaders::of(brokers, Some(topic))?;
    // The metadata also lists views, which have no history of their own.
    let layout = leaders.topics().pop().filter(|_| !topic.contains('@'));
    let layout = layout.ok_or_else(|| StateError::UnknownTopic(topic.to_owned()))?;
    Ok((leaders, layout))
}

/// Builds one query for the leader of each partition.
pub(super) fn of_each(topic: &TopicLayout, ask: impl Fn(usize) -> Query) -> Vec<Addressed> {
    let query = |partition| PartitionQuery::new(topic.id, partition as i32, ask(partition));
    (0..topic.partitions.len())
        .map(|partition| (None, query(partition)))
        .collect()
}

/// A topic at one cut. Equal resolved cuts have equal states.
#[derive(Clone, Debug)]
pub struct ResolvedCut {
    pub topic: String,
    pub topic_id: TopicId,
    /// The cut's time, unless the cut is by offsets. Near transactions written by Apache Kafka it
    /// may be earlier than the requested time.
    pub time_ms: Option<i64>,
    /// Append times are unknown at the cut, so record timestamps were used.
    pub by_timestamps: bool,
    /// False when no transaction can be open at the cut.
    pub may_have_open_transactions: bool,
    /// The records are read from an archive.
    pub is_archived: bool,
    /// Records below these offsets may already have been removed when the cut was resolved.
    pub complete_from: Cut,
    /// Some records may have expired before the cut: the archive does not know exactly when,
    /// between two backups, retention removed its oldest records.
    pub may_have_expired: bool,
    /// Set if the cut is before the window, but exact for one key. It has the offset of that key's
    /// last record in each partition that has one.
    pub(super) proven_key: Option<BTreeMap<i32, i64>>,
    /// The brokers support [`Want::Times`] and [`Want::Committed`].
    pub(super) has_times: bool,
    pub(super) bases: Arc<[Basis]>,
    pub(super) leaders: Arc<Leaders>,
}

impl PartialEq for ResolvedCut {
    fn eq(&self, other: &ResolvedCut) -> bool {
        self.topic_id == other.topic_id
            && self.is_archived == other.is_archived
            && self.bases == other.bases
    }
}

impl ResolvedCut {
    pub fn at(brokers: &mut dyn Brokers, topic: &str, at: &At) -> Result<ResolvedCut, StateError> {
        let mut backoff = Backoff::default();
        loop {
            match Cutter::new(brokers, topic)?.at(at) {
                // The cut tore a transaction below the window, because a marker was late or a
                // leader was replaced. Retry.
                Err(StateError::OutsideWindow { .. }) if *at == At::Latest => {}
                Err(StateError::OutsideWindow { topic, window }) if window.has_archive => {
                    return ResolvedCut::before(brokers, topic, window, at);
                }
                cut => return cut,
            }
            let why = "a leader is behind the others, and may have been replaced";
            backoff.wait_or_fail(brokers, why)?;
        }
    }

    /// Like `at`, but a cut that neither the logs nor the archive can rebuild exactly is answered
    /// from the records that the logs still have.
    pub fn partial_at(
        brokers: &mut dyn Brokers,
        topic: &str,
        at: &At,
    ) -> Result<ResolvedCut, StateError> {
        match ResolvedCut::at(brokers, topic, at) {
            Err(StateError::OutsideWindow { .. } | StateError::NotArchived { .. }) => {
                ResolvedCut::in_logs(brokers, topic, at)
            }
            cut => cut,
        }
    }

    /// Like [`ResolvedCut::partial_at`], but does not ask the archive.
    pub fn in_logs(
        brokers: &mut dyn Brokers,
        topic: &str,
        at: &At,
    ) -> Result<ResolvedCut, StateError> {
        let mut cutter = Cutter::new(brokers, topic)?;
        cutter.allows_partial = true;
        cutter.at(at)
    }

    /// Resolves the topic's last backup in the brokers' archive.
    pub fn last_archived(
        brokers: &mut dyn Brokers,
        topic: &str,
    ) -> Result<ResolvedCut, StateError> {
        let window = window(brokers, topic)?;
        ResolvedCut::before(brokers, topic.to_owned(), window, &At::Latest)
    }

    /// Returns true if the state may lack keys, or have older values for some. See
    /// [`ResolvedCut::complete_from`].
    pub fn is_partial(&self) -> bool {
        self.proven_key.is_none() && self.bases.iter().any(|basis| basis.is_partial)
    }

    /// Returns true if a commit was in progress at the cut. Only the time then identifies this
    /// state, and the offsets may identify a different one.
    pub fn needs_time(&self) -> bool {
        self.time_ms.is_some() && self.bases.iter().any(|basis| basis.whole_to() < basis.end)
    }

    /// Resolves a cut before the window from the brokers' archive.
    fn before(
        brokers: &mut dyn Brokers,
        topic: String,
        window: Window,
        at: &At,
    ) -> Result<ResolvedCut, StateError> {
        let (leaders, layout) = find(brokers, &topic)?;
        let at = match at {
            At::Age(age_ms) => At::Time(window.to_ms.saturating_sub(*age_ms)),
            at => at.clone(),
        };
        let query = PartitionQuery::new(layout.id, 0, Query::ArchivedCut(at));
        let answers =
            leaders.ask_each::<Result<_, MissingCut>>(brokers, &[(None, query.clone())])?;
        match answers.into_iter().next() {
            Some(Ok(Ok(cut))) => Ok(ResolvedCut {
                has_times: by_stamps(
                    &Cutter::new(brokers, &topic)?.positions(|_| CutPoint::Latest)?,
                ),
                ..ResolvedCut::archived(layout, cut)
            }),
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
            Some(Err(refusal)) => Err(leaders.refused(&query, refusal)),
        }
    }

    /// Builds a resolved cut from an archived one. The leaders in `layout` are the brokers that
    /// read the archive.
    pub fn archived(layout: TopicLayout, cut: ArchivedCut) -> ResolvedCut {
        let topic = layout.name.clone();
        let topic_id = layout.id;
        ResolvedCut {
            leaders: Arc::new(Leaders::new(Some(&topic), vec![layout])),
            topic,
            topic_id,
            time_ms: cut.time_ms,
            by_timestamps: cut.by_timestamps,
            may_have_open_transactions: true,
            is_archived: true,
            complete_from: cut.complete_from,
            may_have_expired: cut.may_have_expired,
            proven_key: None,
            has_times: true,
            bases: cut.bases.into(),
        }
    }

    /// Returns this cut as if retention had removed nothing since an earlier one.
    #[must_use]
    pub fn with_starts_of(&self, earlier: &ResolvedCut) -> ResolvedCut {
        let mut bases = self.bases.to_vec();
        for (basis, earlier) in bases.iter_mut().zip(&*earlier.bases) {
            basis.start = basis.start.min(earlier.start);
        }
        ResolvedCut {
            bases: bases.into(),
            ..self.clone()
        }
    }

    /// Returns this cut for a reader that checks by itself which records are missing. No partition
    /// is read below its offset in `readable_from`.
    #[must_use]
    pub fn with_gaps(&self, readable_from: &[i64]) -> ResolvedCut {
        let mut bases = self.bases.to_vec();
        for (at, basis) in bases.iter_mut().enumerate() {
            let first = readable_from.get(at).copied().unwrap_or(0);
            basis.start = basis.start.max(first).min(basis.end);
            basis.is_partial = true;
        }
        ResolvedCut {
            bases: bases.into(),
            ..self.clone()
        }
    }

    /// Returns the cut at each partition's present high watermark, with one request to each leader.
    /// It may tear transactions, so it suits a reader that follows each partition by itself. It
    /// fails if a log no longer continues this cut, or if the topic has gained partitions.
    pub fn advanced(&self, brokers: &mut dyn Brokers) -> Result<ResolvedCut, StateError> {
        let positions = self.positions(brokers, &self.offsets().0)?;
        let mut bases = Vec::new();
        for ((partition, basis), position) in (0..).zip(&*self.bases).zip(positions) {
            let bounds = position.bounds;
            let (named, count) = (self.bases.len(), bounds.partition_count);
            if count > named {
                return Err(StateError::Partitions { named, count });
            }
            let continues = basis.end <= bounds.high_watermark
                && (basis.end <= bounds.log_start || position.epoch == basis.epoch);
            let Some(epoch) = bounds.last_epoch.filter(|_| continues) else {
                return Err(StateError::Refused {
                    topic: self.topic.clone(),
                    partition,
                    refusal: Refusal::Truncated,
                });
            };
            bases.push(Basis {
                start: bounds.log_start.min(bounds.high_watermark),
                end: bounds.high_watermark,
                epoch: epoch.0,
                partition_count: basis.partition_count,
                is_partial: true,
                ..Basis::default()
            });
        }
        Ok(ResolvedCut {
            time_ms: None,
            bases: bases.into(),
            ..self.clone()
        })
    }

    pub fn offsets(&self) -> Cut {
        Cut(self.bases.iter().map(|basis| basis.end).collect())
    }

    /// Returns the parameters of each partition's state.
    pub fn bases(&self) -> &[Basis] {
        &self.bases
    }

    /// Asks each partition's leader for its current bounds, and for the epoch before an offset.
    pub fn positions(
        &self,
        brokers: &mut dyn Brokers,
        offsets: &[i64],
    ) -> Result<Vec<CutPosition>, StateError> {
        let query = |(partition, offset): (i32, &i64)| {
            let ask = Query::CutPosition(CutPoint::Offset(*offset));
            (None, PartitionQuery::new(self.topic_id, partition, ask))
        };
        self.ask(brokers, &Vec::from_iter((0..).zip(offsets).map(query)))
    }

    pub(super) fn query(&self, partition: i32, via: Via, want: Want) -> PartitionQuery {
        let via = if self.is_archived { Via::Archive } else { via };
        let ask = Query::State(self.bases[partition as usize].clone(), via, want);
        PartitionQuery::new(self.topic_id, partition, ask)
    }

    /// Sends the same query to every partition.
    pub(super) fn ask_all<T: Expected>(
        &self,
        brokers: &mut dyn Brokers,
        want: &Want,
    ) -> Result<Vec<T>, StateError> {
        let query = |partition| (None, self.query(partition, Via::Best, want.clone()));
        let queries: Vec<_> = (0..self.bases.len() as i32).map(query).collect();
        self.ask(brokers, &queries)
    }

    pub(super) fn ask<T: Expected>(
        &self,
        brokers: &mut dyn Brokers,
        queries: &[Addressed],
    ) -> Result<Vec<T>, StateError> {
        match self.leaders.ask(brokers, queries) {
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
