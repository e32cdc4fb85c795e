//! Finds out which producers and transactions wrote records.

use std::collections::BTreeSet;

use super::ResolvedCut;
use super::resolved_cut::of_each;
use crate::brokers::Leaders;
use crate::query::{Commit, CutPoint, CutPosition, Origin, Query, Via, Want};
use crate::{Brokers, Offsets, StateError};

/// The offsets of one query, which keeps it below the limit of a request.
const OFFSETS_MAX: usize = 256 << 10;

impl ResolvedCut {
    /// Visits the batches that have these committed records, which are given by partition. The
    /// cluster must have feature level 2.
    pub fn origins(
        &self,
        brokers: &mut dyn Brokers,
        offsets: &[Offsets],
        mut visit: impl FnMut(usize, Origin),
    ) -> Result<(), StateError> {
        for (partition, offsets) in offsets.iter().enumerate() {
            let mut next = 0;
            while offsets.last() >= Some(next) {
                let some = Offsets::ascending(offsets.iter_from(next).take(OFFSETS_MAX));
                let query = self.query(partition as i32, Via::Log, Want::Origins(some));
                let mut answers: Vec<Vec<Origin>> = self.ask(brokers, &[(None, query)])?;
                let origins = answers.pop().unwrap_or_default();
                let end = origins.last().map(|last| last.offsets.end);
                next = end
                    .filter(|end| *end > next)
                    .ok_or_else(|| StateError::garbled("a page does not advance the offset"))?;
                origins.into_iter().for_each(|one| visit(partition, one));
            }
        }
        Ok(())
    }

    /// Visits each of these transactions with every other visible topic that has a marker of it.
    pub fn other_topics_of(
        &self,
        brokers: &mut dyn Brokers,
        transactions: &BTreeSet<Commit>,
        mut visit: impl FnMut(Commit, &str),
    ) -> Result<(), StateError> {
        let stamps = || transactions.iter().map(|commit| commit.stamp_ms);
        let Some((first_ms, last_ms)) = stamps().min().zip(stamps().max()) else {
            return Ok(());
        };
        let leaders = Leaders::of(brokers, None)?;
        for topic in leaders.topics().iter().filter(|it| it.id != self.topic_id) {
            let latest = of_each(topic, |_| Query::CutPosition(CutPoint::Latest));
            let positions: Vec<CutPosition> = leaders.ask(brokers, &latest)?;
            let queries = of_each(topic, |_| Query::Commits(first_ms..=last_ms));
            for (query, position) in queries.into_iter().zip(positions) {
                if !position.bounds.has_transactions() {
                    continue;
                }
                let markers: Vec<Vec<(Commit, i64)>> = leaders.ask(brokers, &[query])?;
                for (commit, _) in markers.into_iter().flatten() {
                    if transactions.contains(&commit) {
                        visit(commit, &topic.name);
                    }
                }
            }
        }
        Ok(())
    }
}
