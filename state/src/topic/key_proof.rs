//! Decides whether the logs still have one key's value at a cut before the window.
//!
//! Nothing tells which keys the removed records had. However, retention removes only the start of
//! a log, and compaction removes a value only for a later record of its key below
//! [`Kept::exact_from`](crate::query::Kept::exact_from).

use std::collections::BTreeMap;

use super::ResolvedCut;
use super::window::window;
use crate::query::Want;
use crate::{At, Brokers, Offsets, StateError};

fn lasts(offsets: &BTreeMap<i32, Offsets>) -> BTreeMap<i32, i64> {
    let last = |(partition, all): (&i32, &Offsets)| Some((*partition, all.last()?));
    offsets.iter().filter_map(last).collect()
}

impl ResolvedCut {
    /// Like [`ResolvedCut::at`], but a cut that neither the logs nor the archive can rebuild as a
    /// whole is accepted if it is exact for one key. `keys` is as in [`ResolvedCut::get`], and the
    /// result must be used for these only.
    pub fn for_key(
        brokers: &mut dyn Brokers,
        topic: &str,
        at: &At,
        keys: &[&[u8]],
    ) -> Result<ResolvedCut, StateError> {
        match ResolvedCut::at(brokers, topic, at) {
            Err(error @ (StateError::OutsideWindow { .. } | StateError::NotArchived { .. })) => {
                match ResolvedCut::in_logs(brokers, topic, at) {
                    Ok(cut) => cut.proven_for(brokers, keys)?.ok_or(error),
                    Err(_) => Err(error),
                }
            }
            cut => cut,
        }
    }

    /// Whether the cut is exact only for the key that [`ResolvedCut::for_key`] was given.
    pub fn is_for_one_key(&self) -> bool {
        self.proven_key.is_some()
    }

    /// Returns this partial cut as an exact one, if it is exact for the key.
    fn proven_for(
        mut self,
        brokers: &mut dyn Brokers,
        keys: &[&[u8]],
    ) -> Result<Option<ResolvedCut>, StateError> {
        let lasts = lasts(&self.offsets_of(brokers, keys, Want::Key)?);
        let latest = ResolvedCut::at(brokers, &self.topic, &At::Latest)?;
        let latest = latest.with_starts_of(&self);
        let latest = latest.with_gaps(&self.readable_from(brokers)?);
        let all = latest.offsets_of(brokers, keys, Want::History)?;
        let bases = (0..).zip(&*self.bases);
        let firsts = bases.map(|(at, basis)| lasts.get(&at).map_or(basis.start, |last| last + 1));
        let firsts = Vec::from_iter(firsts);
        let committed = self.committed(brokers, &firsts)?;
        // These come last, because the bounds advance before records are removed.
        let positions = self.positions(brokers, &self.offsets().0)?;
        let created_ms = positions.iter().map(|it| it.bounds.created_ms).min();
        if self.time_ms.is_some() && self.time_ms < created_ms.flatten() {
            return Ok(None);
        }
        for (at, (basis, position)) in self.bases.iter().zip(&positions).enumerate() {
            let partition = at as i32;
            let exact_from = position.bounds.kept().exact_from;
            let is_compacted = committed[at].removed > 0 && basis.whole_to() < exact_from;
            let has_expired = !lasts.contains_key(&partition)
                && position.bounds.has_expired_since(self.time_ms, basis.end);
            let next = all.get(&partition);
            let may_lack_record = match next.and_then(|it| it.iter_from(firsts[at]).next()) {
                // The key may also have been deleted since, by a tombstone that has expired.
                _ if lasts.is_empty() => is_compacted || has_expired,
                Some(next) => is_compacted && next < exact_from || has_expired,
                None => false,
            };
            if may_lack_record {
                return Ok(None);
            }
        }
        self.proven_key = Some(lasts);
        Ok(Some(self))
    }

    /// Fails if a record of the proof has been removed since, so that a query has found others.
    pub(super) fn check_proof(
        &self,
        brokers: &mut dyn Brokers,
        found: &BTreeMap<i32, Offsets>,
    ) -> Result<(), StateError> {
        match &self.proven_key {
            Some(proven) if *proven != lasts(found) => Err(StateError::OutsideWindow {
                topic: self.topic.clone(),
                window: window(brokers, &self.topic)?,
            }),
            _ => Ok(()),
        }
    }

    /// Returns the first offset that each leader can read now, including expired records.
    pub fn readable_from(&self, brokers: &mut dyn Brokers) -> Result<Vec<i64>, StateError> {
        let positions = self.positions(brokers, &self.offsets().0)?;
        let first = positions.iter().map(|it| it.bounds.kept().readable_from);
        Ok(first.collect())
    }
}
