//! Works out a sum for a key that earlier undos have corrected.
//!
//! To set a field twice does no harm, but to subtract an amount twice does. Those undos may have
//! had other periods and rules, so this keeps for each write how much of it the sum still has.

use std::collections::{BTreeMap, BTreeSet};

use super::choice::FieldPath;
use super::replay::Value;
use super::rules::{field, number};
use crate::json::{differences, is_same};
use crate::number::{Number, Sum};

/// A record of the key. Records are identified by their indexes.
pub(super) struct Step<'a> {
    pub(super) value: &'a Value,
    pub(super) is_initial: bool,
    pub(super) is_chosen: bool,
    pub(super) correction: Option<Named>,
}

/// What a correction says about the writes that it has undone.
pub(super) struct Named {
    pub(super) writes: Vec<usize>,
    /// It may have undone these too.
    pub(super) doubtful: Vec<usize>,
    /// It names writes before the period.
    pub(super) has_earlier: bool,
    /// Its undo has covered the field, and has known it as a sum.
    pub(super) covers_field: bool,
    pub(super) knows_sum: bool,
}

pub(super) enum Balance {
    /// The sum without the chosen writes. The second number also has the corrections that stale
    /// writes seem to have lost.
    Known([Number; 2]),
    Unknown,
}

/// The amounts that undos have taken from writes. An amount is negative if it was given back.
type Taken = Vec<(usize, Number)>;

#[derive(Default)]
struct Ledger {
    /// By write: what the sum has of it.
    remaining: BTreeMap<usize, Number>,
    taken_by: BTreeMap<usize, Taken>,
    doubtful: BTreeSet<usize>,
    /// By stale write: the change of the correction before it.
    lost: BTreeMap<usize, Number>,
}

fn total<'a>(terms: impl IntoIterator<Item = &'a Number>) -> Option<Number> {
    let mut sum = Sum::default();
    terms.into_iter().try_for_each(|it| sum.add(it)).ok()?;
    Number::parse(&sum.text())
}

fn is_zero(amount: &Number) -> bool {
    total([]).is_some_and(|zero| amount.compare(&zero).is_eq())
}

/// An absent key and an absent field count as 0.
pub(super) fn amount_of(value: &Value, path: &FieldPath) -> Option<Number> {
    number(
        field(value, path)
            .filter(|it| *it != b"null")
            .unwrap_or(b"0"),
    )
}

/// Returns `None` if the field is not always a number.
pub(super) fn balance(steps: &[Step<'_>], path: &FieldPath, sums: &[FieldPath]) -> Option<Balance> {
    let mut ledger = Ledger::default();
    let mut last = total([])?;
    for (at, step) in steps.iter().enumerate() {
        let amount = amount_of(step.value, path)?;
        let change = total([&amount, &last.negated()])?;
        last = amount;
        let is_good = !step.is_chosen && step.correction.is_none();
        let is_undone = |step: &Step<'_>| {
            step.correction
                .as_ref()
                .is_some_and(|it| it.writes.contains(&at))
        };
        if step.is_initial || step.value.is_none() && is_good && !steps.iter().any(is_undone) {
            ledger = Ledger::default();
            continue;
        }
        match &step.correction {
            Some(named) if named.covers_field => ledger.add_correction(at, named, &change)?,
            None if is_stale(&steps[..=at], sums) => {
                let lost = ledger.remaining.get(&(at - 1)).cloned();
                ledger.lost.extend(lost.map(|amount| (at, amount)));
            }
            _ => {}
        }
        ledger.remaining.insert(at, change);
    }
    let chosen = Vec::from_iter((0..steps.len()).filter(|at| steps[*at].is_chosen));
    if chosen.iter().any(|at| ledger.doubtful.contains(at)) {
        return Some(Balance::Unknown);
    }
    let taken = ledger.take(&chosen)?;
    let later = total([&last, &total(taken.iter().map(|it| &it.1))?.negated()])?;
    let is_for_chosen = |stale: usize| {
        let named = steps[stale - 1].correction.iter().flat_map(|it| &it.writes);
        named.into_iter().any(|at| steps[*at].is_chosen)
    };
    let lost = ledger
        .lost
        .iter()
        .filter(|(stale, _)| is_for_chosen(**stale));
    let earlier = total(lost.map(|(_, amount)| amount).chain([&later]))?;
    Some(Balance::Known([later, earlier]))
}

impl Ledger {
    /// Takes all that remains of these writes. To take a correction gives back what that has taken.
    fn take(&mut self, writes: &[usize]) -> Option<Taken> {
        let mut taken = Taken::new();
        for &at in writes.iter().rev() {
            self.lost.remove(&at);
            taken.extend(self.remaining.remove(&at).map(|amount| (at, amount)));
            for (earlier, amount) in self.taken_by.remove(&at).unwrap_or_default() {
                self.add(earlier, &amount)?;
            }
        }
        Some(taken)
    }

    fn add(&mut self, at: usize, amount: &Number) -> Option<()> {
        let sum = total(self.remaining.get(&at).into_iter().chain([amount]))?;
        self.remaining.insert(at, sum);
        Some(())
    }

    fn add_correction(&mut self, at: usize, named: &Named, change: &Number) -> Option<()> {
        let amounts = named.writes.iter().filter_map(|it| self.remaining.get(it));
        let count = amounts.filter(|amount| !is_zero(amount)).count();
        // An undo that does not know the sum leaves it alone if it was changed again.
        if !named.knows_sum && is_zero(change) && count > 0 {
            return Some(());
        }
        self.doubtful.extend(&named.doubtful);
        let mut taken = self.take(&named.writes)?;
        let rest = total(taken.iter().map(|it| &it.1).chain([change]))?;
        if named.knows_sum {
            // It has overwritten the conflicts of stale writes.
            if !is_zero(&rest)
                && is_zero(&total(self.lost.values().chain([&rest.clone().negated()]))?)
            {
                self.lost.clear();
            }
        } else if !is_zero(&rest) {
            // It has put an earlier value back, and has thereby also dropped good writes.
            match taken.iter().position(|it| !is_zero(&it.1)) {
                Some(only) if count == 1 && !named.has_earlier => {
                    let write = taken[only].0;
                    self.add(write, &rest)?;
                    taken.push((write, rest.negated()));
                }
                Some(_) => self.doubtful.extend(&named.writes),
                None => {}
            }
        }
        self.taken_by.insert(at, taken);
        Some(())
    }
}

/// Whether the last step follows a correction, and brings back a field that the correction has
/// changed. Sums are no evidence, and neither is a number that grows by one, as a version does.
fn is_stale(steps: &[Step<'_>], sums: &[FieldPath]) -> bool {
    let [.., faulty, corrected, new] = steps else {
        return false;
    };
    if corrected.correction.is_none() {
        return false;
    }
    let [faulty, corrected, new] = [faulty, corrected, new].map(|it| it.value.as_deref());
    let mut faults = BTreeMap::new();
    differences([corrected, faulty], &mut |path, [_, value]| {
        faults.insert(path.to_owned(), value.map(Vec::from));
    });
    let is_next = |[old, new]: [Option<&[u8]>; 2]| {
        let terms = [number(old?)?, number(b"1")?, number(new?)?.negated()];
        Some(is_zero(&total(&terms)?))
    };
    let mut is_stale = false;
    differences([corrected, new], &mut |path, both| {
        is_stale |= (faults.get(path)).is_some_and(|it| is_same(it.as_deref(), both[1], 1))
            && !sums.iter().any(|sum| sum.contains(path))
            && is_next(both) != Some(true);
    });
    is_stale
}
