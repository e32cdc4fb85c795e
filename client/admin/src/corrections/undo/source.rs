//! Reads the records of an undo: the older ones from the archive if necessary, and the others from
//! the logs.

use ottla_client::error::Outcome;
use ottla_protocol::record::RecordRef;
use ottla_state::query::Origin;
use ottla_state::topic::{Pages, RecordPosition, ResolvedCut};
use ottla_state::{Brokers, Offsets, StateError};

pub(super) struct Source {
    /// Each offset is read at the first of these cuts that includes it.
    pub(super) archived: Vec<ResolvedCut>,
    pub(super) latest: ResolvedCut,
}

impl Source {
    /// Divides the offsets, which are given by partition, among the cuts.
    fn split(&self, offsets: &[Offsets]) -> Vec<(&ResolvedCut, Vec<Offsets>)> {
        let mut rest = offsets.to_vec();
        let mut parts = Vec::new();
        for cut in &self.archived {
            let take = |(rest, end): (&mut Offsets, i64)| {
                let below = rest.clone().below(end);
                *rest = std::mem::take(rest).from(end);
                below
            };
            let part = rest.iter_mut().zip(cut.offsets().0).map(take);
            parts.push((cut, part.collect()));
        }
        parts.push((&self.latest, rest));
        parts
    }

    fn pages(&self, offsets: &[Offsets]) -> Vec<Pages> {
        if self.archived.is_empty() {
            return vec![Pages::of(&self.latest, offsets)];
        }
        let parts = self.split(offsets);
        let mut pages = Vec::new();
        for at in 0..offsets.len() {
            for (cut, part) in &parts {
                let offsets = part.get(at).map(|it| (at as i32, it.clone()));
                pages.push(Pages::new(cut, offsets));
            }
        }
        pages
    }

    /// Visits the records by partition and offset. It fails if one of them has been removed.
    pub(super) fn records(
        &self,
        brokers: &mut dyn Brokers,
        offsets: &[Offsets],
        mut visit: impl FnMut(i32, &RecordRef<'_>) -> Outcome,
    ) -> Outcome {
        for mut pages in self.pages(offsets) {
            while let Some(page) = pages.next(brokers)? {
                page.each(|record| visit(page.partition, record))?;
            }
        }
        Ok(())
    }

    /// Like [`Source::records`], but see [`Pages::keys_only`].
    pub(super) fn keys(
        &self,
        brokers: &mut dyn Brokers,
        offsets: &[Offsets],
        mut visit: impl FnMut(RecordPosition, &RecordRef<'_>),
    ) -> Result<(), StateError> {
        let mut all = self.pages(offsets).into_iter();
        all.try_for_each(|pages| pages.keys_only().visit(brokers, &mut visit))
    }

    pub(super) fn origins(
        &self,
        brokers: &mut dyn Brokers,
        offsets: &[Offsets],
        mut visit: impl FnMut(usize, Origin),
    ) -> Result<(), StateError> {
        let mut parts = self.split(offsets).into_iter();
        parts.try_for_each(|(cut, part)| cut.origins(brokers, &part, &mut visit))
    }
}
