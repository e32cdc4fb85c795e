//! `anyOf`, `oneOf`, `not` and `if`. The writer's are split into cases, and one of the reader's
//! alternatives must accept each case.

use super::{At, Case, Comparison, Reasons, Types, clipped};

/// A group of the reader's keywords that is proved together.
#[derive(Clone, Copy)]
enum Goal<'a> {
    Plain,
    Alternatives(&'static str),
    Not(At<'a>),
    If(At<'a>),
    Unevaluated(&'static str, Types, &'static str),
}

const UNEVALUATED: [(&str, Types, &str); 2] = [
    (
        "unevaluatedProperties",
        Types::OBJECT,
        "UNEVALUATED_PROPERTIES_NARROWED",
    ),
    (
        "unevaluatedItems",
        Types::ARRAY,
        "UNEVALUATED_ITEMS_NARROWED",
    ),
];

impl<'a> Comparison<'a> {
    /// Checks all keywords of one reader node except its `allOf`.
    pub(super) fn keywords(&self, case: &Case<'a>, reader: At<'a>) -> Reasons {
        let changed = |words: &[&str]| !self.unchanged(case, reader, words);
        let mut goals = vec![Goal::Plain];
        for word in ["anyOf", "oneOf"] {
            if reader.list(word).len() > 0 && changed(&[word]) {
                goals.push(Goal::Alternatives(word));
            }
        }
        goals.extend(reader.one("not").map(Goal::Not));
        goals.extend(
            reader
                .one("if")
                .filter(|_| changed(&["if", "then", "else"]))
                .map(Goal::If),
        );
        for (word, types, rule) in UNEVALUATED {
            if reader
                .one(word)
                .is_some_and(|rest| !rest.accepts_anything())
            {
                goals.push(Goal::Unevaluated(word, types, rule));
            }
        }
        goals
            .into_iter()
            .map(|goal| self.by_cases(case, reader, goal))
            .collect()
    }

    fn by_cases(&self, case: &Case<'a>, reader: At<'a>, goal: Goal<'a>) -> Reasons {
        self.deeper(|| {
            if case.types.is_empty() || !self.spend(case.weight()) {
                return Reasons::NONE;
            }
            let has_alternatives = case.choices.iter().any(|choice| choice.0 != "if");
            let mut reasons = Reasons::NONE;
            // If both sides have alternatives, they are matched one by one. Trying them as a whole
            // first would only waste work.
            if !(has_alternatives && matches!(goal, Goal::Alternatives(_))) {
                reasons = self.reach(case, reader, goal);
                if reasons.is_empty() {
                    return reasons;
                }
            }
            for choice in &case.choices {
                let changed = self
                    .branches(case, *choice)
                    .filter(|branch| !self.has_schema(branch, reader));
                let left: Reasons = changed
                    .map(|branch| self.by_cases(&branch, reader, goal))
                    .collect();
                if left.is_empty() {
                    return left;
                }
                // Prefer these reasons: they say what is wrong with an alternative, and not just
                // that it is one of several.
                if choice.0 != "if" {
                    reasons = left;
                }
            }
            reasons
        })
    }

    fn reach(&self, case: &Case<'a>, reader: At<'a>, goal: Goal<'a>) -> Reasons {
        match goal {
            Goal::Plain => self.plain(case, reader),
            Goal::Alternatives(word) => self.alternatives(case, reader, word),
            Goal::If(condition) => self.conditional(case, reader, condition),
            Goal::Not(refused) if !self.refuses(case, refused) => Reasons::undecided(
                "NOT_TYPE_EXTENDED",
                "the reader's not is new, or wider than the writer's",
            ),
            Goal::Unevaluated(_, Types::OBJECT, _) if self.overlooks_unnamed() => Reasons::NONE,
            Goal::Unevaluated(word, types, rule) if case.types.meets(types) => Reasons::undecided(
                rule,
                format!("the reader has {word} in a schema that has changed"),
            ),
            Goal::Not(_) | Goal::Unevaluated(..) => Reasons::NONE,
        }
    }

    fn conditional(&self, case: &Case<'a>, reader: At<'a>, condition: At<'a>) -> Reasons {
        let mut reasons = Reasons::NONE;
        if let Some(then) = reader.one("then")
            && !self.refuses(case, condition)
        {
            reasons = self.fits(&self.both(case, [condition]), then);
        }
        if let Some(otherwise) = reader.one("else")
            && !self.strictly(|| self.fits(case, condition))
        {
            reasons = reasons.and(self.fits(&case.clone().but_not([condition]), otherwise));
        }
        let what = "the reader's if, then and else differ from the writer's, and it cannot be \
             decided that they hold";
        reasons.summed_up("CONDITION_CHANGED", what)
    }

    fn alternatives(&self, case: &Case<'a>, reader: At<'a>, word: &'static str) -> Reasons {
        let mut near: Vec<_> = reader
            .list(word)
            .filter(|one| self.may_fit(case, *one))
            .collect();
        if let Some(index) = self.counterpart(case, &near) {
            near.swap(0, index);
        }
        let mut misses = Vec::new();
        let mut overlaps = false;
        for &one in &near {
            let reasons = self.fits(case, one);
            if !reasons.is_empty() {
                misses.push((one, reasons));
            } else if word == "anyOf" || self.fits_no_other(case, one, &near) {
                return reasons;
            } else {
                overlaps = true;
                break;
            }
        }
        let divisible = near.len() > 1 || (near.len() == 1 && case.types.each().count() > 1);
        if divisible && self.spend(case.weight() * case.all.len()) {
            let pieces = case.pieces();
            if pieces.len() > 1 {
                let each = |piece| self.deeper(|| self.alternatives(piece, reader, word));
                return pieces.iter().map(each).collect();
            }
        }
        let what = match case.values.as_deref() {
            Some([(only, _)]) => clipped(only),
            _ => case.types.to_string(),
        };
        if overlaps {
            let what =
                format!("the writer's {what} may fit several alternatives of the reader's oneOf");
            return Reasons::undecided("COMBINED_TYPE_CHANGED", what);
        }
        let why = format!("no alternative of the reader's {word} accepts the writer's {what}");
        let fewer = reader.list(word).len() < case.longest("anyOf").max(case.longest("oneOf"));
        let closest = misses
            .into_iter()
            .min_by_key(|(one, reasons)| (self.refuses(case, *one), reasons.0.len()));
        match closest {
            Some((_, reasons)) if !fewer => {
                // Report this rule only once, or nested optional objects would bury the actual
                // cause.
                let rule = "COMBINED_TYPE_SUBSCHEMAS_CHANGED";
                if reasons.0.iter().any(|one| one.rule == rule) {
                    return reasons;
                }
                Reasons::new(rule, why).and(reasons)
            }
            _ => Reasons::new("SUM_TYPE_NARROWED", why),
        }
    }

    /// Finds the alternative that has the writer's constant, such as `"kind": "order"`, or else the
    /// one that is unchanged. Trying it first avoids comparing with all the others.
    fn counterpart(&self, case: &Case<'a>, near: &[At<'a>]) -> Option<usize> {
        near.get(1)?;
        let properties = case
            .all
            .iter()
            .flat_map(|one| one.map("properties"))
            .take_while(|_| self.spend(1));
        let tags: Vec<_> = properties
            .filter(|one| {
                one.1
                    .checks()
                    .values
                    .as_ref()
                    .is_some_and(|all| all.len() == 1)
            })
            .collect();
        let tagged = |part: At<'a>| {
            tags.iter().all(|(name, tag)| {
                part.named("properties", name)
                    .is_some_and(|one| self.same(*tag, one))
            })
        };
        near.iter().position(|one| {
            if tags.is_empty() {
                self.has_schema(case, *one)
            } else {
                self.conjuncts(*one).into_iter().any(tagged)
            }
        })
    }

    fn fits_no_other(&self, case: &Case<'a>, taken: At<'a>, near: &[At<'a>]) -> bool {
        // The event types of one topic are typically a oneOf of open objects, which overlap only in
        // theory.
        let is_tolerated = !self.strict.get()
            && case.types == Types::OBJECT
            && (case.longest("anyOf") == 0 || case.longest("oneOf") > 0);
        is_tolerated
            || near
                .iter()
                .all(|other| other.id == taken.id || self.refuses(case, *other))
    }
}
