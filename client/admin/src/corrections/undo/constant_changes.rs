//! Finds the fields that every write changes. They are probably versions, times or sums.

use std::collections::BTreeSet;

use super::replay::Value;
use crate::json::differences;

/// Only this many chosen writes, and as many others, are compared.
const WRITES_MAX: usize = 200;
const FIELDS_MAX: usize = 1_000;
/// With fewer good writes, a field may have changed in all of them by chance.
const GOOD_WRITES_MIN: usize = 2;

#[derive(Default)]
pub(super) struct ConstantChanges {
    /// The fields that all writes so far have changed.
    fields: Option<BTreeSet<String>>,
    chosen_writes: usize,
    good_writes: usize,
}

impl ConstantChanges {
    /// Adds a write. One that creates or deletes a key, or changes nothing, does not count.
    pub(super) fn add(&mut self, [old, new]: [&Value; 2], is_chosen: bool) {
        let count = match is_chosen {
            true => &mut self.chosen_writes,
            false => &mut self.good_writes,
        };
        let is_settled = self.fields.as_ref().is_some_and(BTreeSet::is_empty);
        if is_settled || *count == WRITES_MAX || old.is_none() || new.is_none() || old == new {
            return;
        }
        *count += 1;
        let mut changed = BTreeSet::new();
        differences([old.as_deref(), new.as_deref()], &mut |field, _| {
            let is_common = self.fields.as_ref().is_none_or(|all| all.contains(field));
            if is_common && !field.is_empty() && changed.len() < FIELDS_MAX {
                changed.insert(field.to_owned());
            }
        });
        self.fields = Some(changed);
    }

    /// Whether more good writes are needed for a result.
    pub(super) fn lacks_good_writes(&self) -> bool {
        self.good_writes < GOOD_WRITES_MIN && self.fields.as_ref().is_some_and(|it| !it.is_empty())
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = &String> {
        let is_known = self.good_writes >= GOOD_WRITES_MIN && self.chosen_writes > 0;
        self.fields.iter().flatten().filter(move |_| is_known)
    }
}
