//! The known facts about a value that the writer accepts. Dropping a fact is always safe, because
//! the reader then has to accept more.

use std::collections::{BTreeSet, HashSet};
use std::rc::Rc;

use serde_json::Value;

use super::{At, Comparison, Types, bounds};

/// How deep into properties and alternatives to search for a contradiction.
const CONTRADICTION_DEPTH: usize = 3;

static FEW: [(&str, Value); 3] = [
    ("null", Value::Null),
    ("false", Value::Bool(false)),
    ("true", Value::Bool(true)),
];

#[derive(Clone, Default)]
pub(super) struct Case<'a> {
    /// The schemas known to accept the value. `none` has those known to reject it.
    pub all: Vec<At<'a>>,
    pub none: Rc<Vec<At<'a>>>,
    /// Each `anyOf`, `oneOf` and `if` whose branch has not been decided yet.
    pub choices: Vec<(&'static str, At<'a>)>,
    pub types: Types,
    /// The possible values with their spelling, if they can be enumerated.
    pub values: Option<Vec<(&'a str, &'a Value)>>,
}

impl<'a> Case<'a> {
    pub(super) fn only(&self, types: Types) -> Case<'a> {
        Case {
            types: self.types.and(types),
            ..self.clone()
        }
        .settled()
    }

    pub(super) fn but_not(mut self, refusing: impl IntoIterator<Item = At<'a>>) -> Case<'a> {
        Rc::make_mut(&mut self.none).extend(refusing);
        self
    }

    /// Makes the types and the values consistent with each other.
    fn settled(mut self) -> Case<'a> {
        if self.values.is_none()
            && self
                .types
                .without(Types::NULL)
                .without(Types::BOOLEAN)
                .is_empty()
        {
            self.values = Some(FEW.iter().map(|(text, value)| (*text, value)).collect());
        }
        if let Some(values) = &mut self.values {
            values.retain(|one| self.types.meets(Types::of(one.1)));
            self.types = values.iter().map(|one| Types::of(one.1)).collect();
        }
        self
    }

    /// Splits the case into one case per value, or else one per type.
    pub(super) fn pieces(&self) -> Vec<Case<'a>> {
        let Some(values) = &self.values else {
            return self.types.each().map(|one| self.only(one)).collect();
        };
        let bare = Case {
            values: None,
            ..self.clone()
        };
        values
            .iter()
            .map(|one| {
                Case {
                    values: Some(vec![*one]),
                    ..bare.clone()
                }
                .settled()
            })
            .collect()
    }

    pub(super) fn listed(&self, types: Types) -> Option<impl Iterator<Item = &'a Value>> {
        Some(
            self.values
                .as_ref()?
                .iter()
                .map(|one| one.1)
                .filter(move |one| types.meets(Types::of(one))),
        )
    }

    pub(super) fn required(&self) -> BTreeSet<&'a str> {
        self.all
            .iter()
            .flat_map(|one| &one.checks().required)
            .map(String::as_str)
            .collect()
    }

    pub(super) fn named(&self, word: &str, name: &str) -> Vec<At<'a>> {
        self.all
            .iter()
            .filter_map(|one| one.named(word, name))
            .collect()
    }

    pub(super) fn longest(&self, word: &str) -> usize {
        self.all
            .iter()
            .map(|one| one.list(word).len())
            .max()
            .unwrap_or(0)
    }

    pub(super) fn weight(&self) -> usize {
        self.all.len()
            + self
                .values
                .iter()
                .flatten()
                .map(|one| 1 + one.0.len() / 64)
                .sum::<usize>()
    }
}

impl<'a> Comparison<'a> {
    pub(super) fn conjuncts(&self, schema: At<'a>) -> Vec<At<'a>> {
        let parts = if self.spend(1) {
            schema.conjuncts()
        } else {
            Vec::new()
        };
        self.spend(parts.iter().map(|part| part.list("allOf").len()).sum());
        parts
    }

    pub(super) fn case(&self, accepting: impl IntoIterator<Item = At<'a>>) -> Case<'a> {
        self.both(&Case::default(), accepting)
    }

    pub(super) fn both(
        &self,
        case: &Case<'a>,
        accepting: impl IntoIterator<Item = At<'a>>,
    ) -> Case<'a> {
        if !self.spend(0) || !self.spend(case.weight()) {
            return Case::default().only(Types::NONE);
        }
        let mut case = case.clone();
        let mut seen: HashSet<_> = case.all.iter().map(|one| one.key()).collect();
        for part in accepting.into_iter().flat_map(|one| self.conjuncts(one)) {
            if !seen.insert(part.key()) {
                continue;
            }
            case.all.push(part);
            case.types = if part.accepts_nothing() {
                Types::NONE
            } else {
                case.types.and(part.checks().types)
            };
            if let Some(allowed) = &part.checks().values {
                let all = || {
                    allowed
                        .iter()
                        .map(|(text, value)| (text.as_str(), value))
                        .collect()
                };
                let values = case.values.get_or_insert_with(all);
                self.spend(values.len());
                values.retain(|one| allowed.contains_key(one.0));
            }
            if let Some(refusing) = part.one("not") {
                case = case.but_not([refusing]);
            }
            let choices = ["anyOf", "oneOf", "if"]
                .into_iter()
                .filter(|word| part.under(word).next().is_some());
            case.choices.extend(choices.map(|word| (word, part)));
        }
        case.settled()
    }

    /// A cheap first check: returns whether the types and enumerated values allow `schema` to
    /// accept the value.
    pub(super) fn may_fit(&self, case: &Case<'a>, schema: At<'a>) -> bool {
        self.conjuncts(schema).into_iter().all(|part| {
            case.types.meets(part.checks().types)
                && case
                    .values
                    .as_ref()
                    .zip(part.checks().values.as_ref())
                    .is_none_or(|(values, allowed)| {
                        values
                            .iter()
                            .any(|one| !self.spend(1) || allowed.contains_key(one.0))
                    })
        })
    }

    /// Returns whether `schema` definitely rejects the value.
    pub(super) fn refuses(&self, case: &Case<'a>, schema: At<'a>) -> bool {
        self.impossible(&self.both(case, [schema]), CONTRADICTION_DEPTH)
            || case
                .none
                .iter()
                .any(|refusing| self.same(schema, *refusing))
            || case
                .none
                .iter()
                .any(|refusing| self.strictly(|| self.compare(&[schema], *refusing)))
    }

    fn impossible(&self, case: &Case<'a>, depth: usize) -> bool {
        let inside = |case: Case<'a>| depth > 0 && self.impossible(&case, depth - 1);
        let lacks_a_property = || {
            case.required()
                .iter()
                .any(|name| inside(self.case(self.property(case, name))))
        };
        !self.spend(case.all.iter().map(|one| one.checks().weight()).sum())
            || case
                .types
                .each()
                .all(|one| bounds::cross(case, one) || (one == Types::OBJECT && lacks_a_property()))
            || case
                .choices
                .iter()
                .any(|choice| depth > 0 && self.branches(case, *choice).all(inside))
    }

    /// Returns the cases that one choice leads to. All other choices are dropped, because their
    /// product would be exponential.
    pub(super) fn branches(
        &self,
        case: &Case<'a>,
        (word, at): (&'static str, At<'a>),
    ) -> impl Iterator<Item = Case<'a>> {
        let case = Case {
            choices: Vec::new(),
            ..self.both(case, [])
        };
        let mut conditional = Vec::new();
        if let Some(condition) = at.one(word) {
            if !case
                .none
                .iter()
                .any(|refusing| self.same(*refusing, condition))
            {
                conditional.push(self.both(&case, at.under("then").chain([condition])));
            }
            if !self.has_schema(&case, condition) {
                conditional.push(self.both(&case, at.one("else")).but_not([condition]));
            }
        }
        let alternatives = at.list(word).map(move |taken| {
            let branch = self.both(&case, [taken]);
            if word == "oneOf" && self.spend((branch.none.len() + at.list(word).len()) / 16) {
                return branch.but_not(at.list(word).filter(|other| other.id != taken.id));
            }
            branch
        });
        conditional.into_iter().chain(alternatives)
    }
}
