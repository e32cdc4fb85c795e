//! Finds what the schemas before and after a migration leave open about a column. A name does not
//! prove that two columns are the same, because a migration can give it to another one.

use super::{Step, Version};
use crate::Cause;
use crate::debezium::is_computed;
use crate::shapes::{is_widening, keeps_meaning};

pub(super) struct Migration<'a> {
    pub(super) older: &'a Version,
    pub(super) newer: &'a Version,
    pub(super) step: &'a Step,
}

impl Migration<'_> {
    /// Returns the doubt about the field with this index in the newer version.
    pub(super) fn cause(&self, index: usize) -> Option<Cause> {
        let (older, field) = (&self.older.fields, &self.newer.fields[index]);
        let name_of = |old: usize| older[old].name.as_str().into();
        let in_place = self.renamed_in_place(index);
        let Some(old) = self.step[index] else {
            let has_its_name = |old: usize| older[old].name == field.name;
            let likeliest = self.dropped_from(0).min_by_key(|old| {
                let has_other_type = older[*old].shape != field.shape;
                (
                    has_other_type,
                    has_its_name(*old),
                    !older[*old].name.contains(&field.name),
                    old.abs_diff(index),
                )
            });
            return Some(match likeliest {
                Some(old) if has_its_name(old) => Cause::Moved,
                Some(old) => Cause::MaybeRenamed(name_of(in_place.unwrap_or(old))),
                None if is_computed(&field.default) => Cause::ComputedDefault,
                None => Cause::Added,
            });
        };
        let before = &older[old];
        if !is_widening(&before.shape, &field.shape) || !keeps_meaning(before, field) {
            return Some(Cause::TypeChanged);
        }
        // PostgreSQL adds columns only at the end. One that appears in the middle is a renamed one.
        if index > old || self.step[..index].iter().any(|other| *other > Some(old)) {
            return Some(Cause::Moved);
        }
        if self.older.key.iter().any(|it| it.name == before.name) {
            return None;
        }
        let twins = self
            .dropped_from(old + 1)
            .filter(|it| self.may_be(index, *it));
        let twin = twins.min_by_key(|it| !older[*it].name.contains(&field.name));
        let in_place = in_place.filter(|_| before.name == field.name);
        twin.or(in_place)
            .map(|it| Cause::MaybeReplaced(name_of(it)))
    }

    fn dropped_from(&self, first: usize) -> impl Iterator<Item = usize> {
        (first..self.older.fields.len()).filter(|old| !self.step.contains(&Some(*old)))
    }

    /// Returns the index if the migration may only have changed names, this field's among them.
    fn renamed_in_place(&self, index: usize) -> Option<usize> {
        let has_other_name = self.older.fields.get(index)?.name != self.newer.fields[index].name;
        (has_other_name && self.newer.has_types_of(self.older)).then_some(index)
    }

    /// Whether a field may be this dropped one. The columns keep their order, so each following
    /// field that stood before the dropped one must then have been replaced too.
    fn may_be(&self, index: usize, dropped: usize) -> bool {
        let fits =
            |old: usize, new: usize| self.older.fields[old].shape == self.newer.fields[new].shape;
        let mut following = index + 1..self.step.len();
        let place = |last: usize, new: usize| match self.step[new] {
            Some(old) if old < last => self.dropped_from(last + 1).find(|it| fits(*it, new)),
            old => old.or(Some(last)),
        };
        fits(dropped, index) && following.try_fold(dropped, place).is_some()
    }
}
