//! Lists and tuples: `items`, `prefixItems`, `uniqueItems` and `contains`.

use super::{At, Case, Comparison, Reasons, bounds};

impl<'a> Comparison<'a> {
    pub(super) fn arrays(&self, case: &Case<'a>, reader: At<'a>) -> Reasons {
        let most = bounds::most_items(case);
        // The position after the longest tuple represents all later positions.
        let places = case
            .longest("prefixItems")
            .max(reader.list("prefixItems").len())
            + 1;
        let places = (0..places.min(most)).take_while(|_| self.spend(case.all.len()));
        let mut reasons: Reasons = places.map(|index| self.item(case, reader, index)).collect();
        if reader.checks().unique && most > 1 && !case.all.iter().any(|one| one.checks().unique) {
            reasons = reasons.and(Reasons::new(
                "UNIQUE_ITEMS_ADDED",
                "the writer allows duplicate items, the reader does not",
            ));
        }
        reasons.and(self.contains(case, reader, most))
    }

    fn item(&self, case: &Case<'a>, reader: At<'a>, index: usize) -> Reasons {
        let Some(wanted) = reader.item(index) else {
            return Reasons::NONE;
        };
        let written: Vec<_> = case.all.iter().filter_map(|one| one.item(index)).collect();
        let reasons = self.compare(&written, wanted);
        let open = written.iter().all(|one| one.accepts_anything());
        let closed = wanted.accepts_nothing();
        let listed = (
            index < case.longest("prefixItems"),
            index < reader.list("prefixItems").len(),
        );
        let added = "only the reader lists this item";
        let removed = "only the writer lists this item";
        let further = "the writer allows further items";
        let reasons = match listed {
            (false, true) if open => reasons.summed_up("ITEM_ADDED_TO_OPEN_CONTENT_MODEL", added),
            (false, true) => reasons.summed_up(
                "ITEM_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                added,
            ),
            (true, false) if closed => {
                reasons.summed_up("ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL", removed)
            }
            (true, false) => reasons.summed_up(
                "ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                removed,
            ),
            (false, false) if closed => reasons.summed_up("ADDITIONAL_ITEMS_REMOVED", further),
            (false, false) if open && index > 0 => {
                reasons.summed_up("ADDITIONAL_ITEMS_NARROWED", further)
            }
            _ => reasons,
        };
        if listed == (false, false) {
            reasons.under("*")
        } else {
            reasons.under(&index.to_string())
        }
    }

    fn contains(&self, case: &Case<'a>, reader: At<'a>, most_items: usize) -> Reasons {
        let Some(wanted) = reader.one("contains") else {
            return Reasons::NONE;
        };
        let count = |at: At<'a>, word| {
            at.checks()
                .numbers
                .get(word)
                .and_then(|count| count.as_f64())
        };
        let least = |at| count(at, "minContains").unwrap_or(1.0);
        let most = |at| count(at, "maxContains").unwrap_or(f64::INFINITY);
        let written = || {
            case.all
                .iter()
                .filter_map(|one| Some((*one, one.one("contains")?)))
        };
        let rule = |word, added, tightened| {
            let had = written().any(|one| count(one.0, word).is_some());
            let why = format!("the writer does not guarantee the reader's {word}");
            Reasons::new(if had { tightened } else { added }, why)
        };
        let fitting = written().filter(|one| self.compare(&[one.1], wanted).is_empty());
        let too_few = match fitting.map(|one| least(one.0)).reduce(f64::max) {
            promised if promised.unwrap_or(0.0) >= least(reader) => Reasons::NONE,
            Some(_) => rule(
                "minContains",
                "MIN_CONTAINS_ADDED",
                "MIN_CONTAINS_INCREASED",
            ),
            None => Reasons::undecided(
                "CONTAINS_CHANGED",
                "the reader's contains is new, or narrower than the writer's",
            ),
        };
        let capped = |(at, counted)| {
            most(at) <= most(reader) && self.strictly(|| self.compare(&[wanted], counted))
        };
        if most_items as f64 <= most(reader) || written().any(capped) {
            return too_few;
        }
        too_few.and(rule(
            "maxContains",
            "MAX_CONTAINS_ADDED",
            "MAX_CONTAINS_DECREASED",
        ))
    }
}
