//! Stores the gaps of a source that another link has filled as gaps of the copy.
//!
//! The source's log need not show its gaps, so its leader is asked for them. It stores a gap before
//! its log moves past it, so an answer covers all records that were fetched before it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use ottla_client::cluster::offsets::At;
use ottla_client::error::Outcome;
use ottla_client::mirror::BatchRange;
use ottla_client::state::positions_of;
use ottla_platform::now;
use ottla_protocol::loss::{Loss, LossCause};

use super::check::gap;
use super::{Copier, Share};
use crate::definition::Link;
use crate::gaps::{self, Gap};
use crate::layout::{Layout, Leader, LocalTopic};
use crate::report::failed;
use crate::run::losses;

/// How often an idle mirror is asked. Its link may find a gap without copying a record.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// The last answer of the source about one partition.
#[derive(Default)]
pub(super) struct SourceGaps {
    asked: Option<Leader>,
    /// When to ask again without new records. It is set only if the source is a mirror.
    ask_at: Option<Instant>,
    gaps: Vec<Loss>,
    /// Only Ottla answers. It also sends append times with its batches.
    pub(super) has_answered: bool,
    /// The gaps that are stored, or that the copy does not have.
    handled: Vec<Range<i64>>,
}

impl SourceGaps {
    pub(super) fn is_due(&self) -> bool {
        self.ask_at.is_some_and(|due| due <= now())
    }

    /// Only a mirror gets new gaps. Missing offsets may show that the source has become one.
    fn may_be_outdated(&self, leader: Option<Leader>, range: &BatchRange) -> bool {
        self.asked != leader || self.ask_at.is_some() || !range.is_dense()
    }
}

impl Copier {
    /// Stores the source's gaps that begin before the ends of the ranges. Removes the ranges for
    /// which that fails, so that they are not written.
    pub(super) fn inherit_gaps(
        &mut self,
        link: &Link,
        layout: &Layout,
        share: &Share,
        ranges: &mut BTreeMap<At, BatchRange>,
    ) -> Outcome {
        let mut asked = Vec::new();
        let mut partitions = Vec::new();
        for (at, range) in &*ranges {
            let state = &self.states[at];
            if let Some(topic) = layout.topics.get(&at.0)
                && state.source_gaps.may_be_outdated(state.checked, range)
            {
                asked.push(at.clone());
                partitions.push((topic.id, at.1));
            }
        }
        let answers = positions_of(&mut self.source, self.broker, &partitions)?;
        for (at, answer) in asked.iter().zip(answers) {
            match answer {
                Ok(position) => {
                    if let Some(state) = self.states.get_mut(at) {
                        let is_mirror = position.as_ref().is_some_and(|it| it.bounds.is_mirror);
                        let source = &mut state.source_gaps;
                        source.has_answered = position.is_some();
                        source.asked = state.checked;
                        source.ask_at = is_mirror.then(|| now() + IDLE_INTERVAL);
                        source.gaps = position.map(|it| it.link_gaps).unwrap_or_default();
                    }
                }
                Err(error) => {
                    ranges.remove(at);
                    self.back_off(at, &failed(error));
                }
            }
        }
        ranges.retain(|at, range| {
            let stored = self.store_reached(link, at, &share[at], range);
            let stored = stored.map_err(|error| self.back_off(at, &failed(error)));
            stored.is_ok()
        });
        Ok(())
    }

    fn store_reached(
        &mut self,
        link: &Link,
        at: &At,
        topic: &LocalTopic,
        range: &BatchRange,
    ) -> Outcome {
        let Some(state) = self.states.get_mut(at) else {
            return Ok(());
        };
        let source = &mut state.source_gaps;
        for theirs in &source.gaps {
            if range.end <= theirs.offsets.start || source.handled.contains(&theirs.offsets) {
                continue;
            }
            let began = link.began.get(&topic.name);
            let first_due = began.and_then(|began| gaps::first_due(began, at.1));
            let first_due = first_due.unwrap_or(range.log_start_offset);
            let mut from = theirs.offsets.start.max(first_due);
            // This link has stored such a gap before it copied any of its offsets. Otherwise the
            // copy had them before the link, as the old source has in a failback.
            if source.ask_at.is_none() && theirs.found_ms < link.created_ms {
                from = from.max(range.from);
            }
            let ours = gap(at, topic, LossCause::Link, from..theirs.offsets.end);
            let node = &*self.run.node;
            // The link has found a gap itself if the source's log starts after it.
            let covers = |known: &Loss| known.is_of_same_partition(&ours) && known.covers(&ours);
            if !ours.offsets.is_empty() && !gaps::parse(&node.losses()).iter().any(covers) {
                losses::store(node, &mut self.here, &ours)?;
                tracing::warn!(link = link.name, "{}", Gap(ours));
            }
            source.handled.push(theirs.offsets.clone());
        }
        let gaps = &source.gaps;
        let is_current = |offsets: &Range<i64>| gaps.iter().any(|it| it.offsets == *offsets);
        source.handled.retain(is_current);
        Ok(())
    }
}
