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
    let (_, taken) = ledger.take(&chosen)?;
    let later = total([&last, &taken.negated()])?;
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
    /// Takes all that remains of these writes, and returns that total too. To take a correction
    /// gives back what that has taken.
    fn take(&mut self, writes: &[usize]) -> Option<(Taken, Number)> {
        let (mut taken, mut sum) = (Taken::new(), total([])?);
        for &at in writes.iter().rev() {
            self.lost.remove(&at);
            let Some(amount) = self.remaining.remove(&at).filter(|it| !is_zero(it)) else {
                continue;
            };
            sum = total([&sum, &amount])?;
            taken.push((at, amount));
            for (earlier, amount) in self.taken_by.get(&at).cloned().unwrap_or_default() {
                self.add(earlier, &amount)?;
                taken.push((earlier, amount.negated()));
            }
        }
        Some((taken, sum))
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
        let (mut taken, sum) = self.take(&named.writes)?;
        let rest = total([&sum, change])?;
        if named.knows_sum {
            // It has overwritten the conflicts of stale writes.
            if !is_zero(&rest)
                && is_zero(&total(self.lost.values().chain([&rest.clone().negated()]))?)
            {
                self.lost.clear();
            }
        } else if !is_zero(&rest) {
            // It has put an earlier value back, and has thereby also dropped good writes.
            match taken.first() {
                Some(&(write, _)) if count == 1 && !named.has_earlier => {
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

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// A sum, and for a correction the writes that it names and whether its undo knew the sum.
    type Record = (i64, Option<(Vec<usize>, bool)>);

    /// Returns the sum without the `chosen` records, for a period that begins after `start`.
    fn undone(records: &[Record], start: usize, chosen: &[usize]) -> i64 {
        let values = Vec::from_iter(records.iter().map(|it| Some(it.0.to_string().into())));
        let step = |at: usize| Step {
            value: &values[at],
            is_initial: at == start,
            is_chosen: chosen.contains(&at),
            correction: records[at].1.as_ref().map(|(named, knows_sum)| Named {
                writes: Vec::from_iter(
                    named
                        .iter()
                        .filter_map(|it| it.checked_sub(start + 1))
                        .map(|it| it + 1),
                ),
                doubtful: Vec::new(),
                has_earlier: named.iter().any(|it| *it <= start),
                covers_field: true,
                knows_sum: *knows_sum,
            }),
        };
        let steps = Vec::from_iter((start..records.len()).map(step));
        let path = "value".parse().expect("it is a path");
        let Some(Balance::Known([later, _])) = balance(&steps, &path, &[]) else {
            panic!("the sum is unknown: {records:?}");
        };
        let mut sum = Sum::default();
        sum.add(&later).expect("it is small");
        sum.text().parse().expect("it is whole")
    }

    /// Each write adds another bit, so the sum shows which writes it has.
    #[test]
    fn undos_with_any_periods_and_rules_subtract_each_write_once() {
        for seed in 0..500 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let mut records: Vec<Record> = vec![(0, None)];
            for at in 1..20 {
                let last = records[at - 1].0;
                let start = rng.random_range(0..at);
                let writes = (start + 1..at).filter(|it| records[*it].1.is_none());
                let chosen = Vec::from_iter(writes.filter(|_| rng.random_bool(0.5)));
                let record = match rng.random_range(0..4) {
                    // An undo without the rule corrects another field, and leaves the sum.
                    0 => (last, Some((chosen, false))),
                    1 => {
                        let expected = chosen.iter().fold(last, |sum, it| sum & !(1 << it));
                        assert_eq!(undone(&records, start, &chosen), expected, "{records:?}");
                        (expected, Some((chosen, true)))
                    }
                    _ => (last + (1 << at), None),
                };
                records.push(record);
            }
        }
    }
}
