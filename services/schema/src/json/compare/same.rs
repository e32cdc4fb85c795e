//! Checks whether two schemas are identical apart from annotations. An unchanged schema is
//! compatible, however deep it is and whether or not its keywords could be compared.

use std::collections::HashSet;

use super::{At, Case, Comparison};

impl<'a> Comparison<'a> {
    pub(super) fn same(&self, one: At<'a>, other: At<'a>) -> bool {
        if !self.spend(1) || !self.same_checks(one, other) {
            return false;
        }
        let mut known = self.same.borrow_mut();
        // Each pair has the index of the pair that led to it.
        let mut pairs = vec![(one, other, None)];
        let mut seen = HashSet::new();
        let mut next = 0;
        while let Some(&(one, other, _)) = pairs.get(next) {
            let key = (one.key(), other.key());
            let verdict = known.get(&key).copied();
            let new = verdict.is_none() && seen.insert(key);
            if verdict == Some(false) || (new && !self.same_keywords(one, other)) {
                for index in std::iter::successors(Some(next), |index| pairs[*index].2) {
                    known.insert((pairs[index].0.key(), pairs[index].1.key()), false);
                }
                return false;
            }
            if new {
                let parts = one.node().edges().zip(other.node().edges());
                pairs.extend(
                    parts.map(|(a, b)| (one.graph.at(a.2), other.graph.at(b.2), Some(next))),
                );
            }
            next += 1;
        }
        known.extend(seen.into_iter().map(|key| (key, true)));
        true
    }

    fn same_checks(&self, one: At<'a>, other: At<'a>) -> bool {
        let one = one.checks();
        let other = other.checks();
        one.weight() == other.weight() && self.spend(one.weight() / 4) && one == other
    }

    fn same_keywords(&self, one: At<'a>, other: At<'a>) -> bool {
        let labels = |at: At<'a>| at.node().edges().map(|(word, name, _)| (word, name));
        self.same_checks(one, other) && labels(one).take_while(|_| self.spend(2)).eq(labels(other))
    }

    /// Returns whether the writer has exactly this schema.
    pub(super) fn has_schema(&self, case: &Case<'a>, schema: At<'a>) -> bool {
        !self.spend(1) || case.all.iter().any(|one| self.same(*one, schema))
    }

    /// Returns whether the writer has these keywords exactly as the reader does.
    pub(super) fn unchanged(&self, case: &Case<'a>, reader: At<'a>, words: &[&str]) -> bool {
        case.all.iter().any(|writer| {
            words.iter().all(|word| {
                let old = writer.under(word);
                let new = reader.under(word);
                old.size_hint() == new.size_hint()
                    && old.zip(new).all(|(old, new)| self.same(old, new))
            })
        })
    }
}
