//! Checks whether a reader schema accepts every document that a writer schema accepts.
//!
//! Each keyword of the reader must follow from what is known about the writer's value, which is a
//! `Case`. An empty list of reasons means that compatibility was proved. Reasons mean only that it
//! was not proved, so nothing is ever concluded from them. As in Confluent's registry, two things
//! are tolerated: a required property that has a default, and objects that match several
//! alternatives of a `oneOf`.

mod arrays;
mod bounds;
mod case;
mod logic;
mod objects;
mod same;
mod scalars;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::fmt::Display;

use regex::Regex;

use self::case::Case;
use super::graph::{At, Graph, Node, ROOT};
use super::pattern;
use super::values::{Types, clipped};
use crate::{Incompatibility, MAX_REASONS};

const MAX_STEPS: usize = 5_000_000;
const MAX_DEPTH: usize = 200;
const POSTPONE_DEPTH: usize = 80;
const STEPS_TO_COMPILE: usize = 5_000;
const STEPS_TO_REMEMBER: usize = 10;

pub(super) fn cannot_read(
    reader: &Graph,
    writer: &Graph,
    is_lenient: bool,
) -> Vec<Incompatibility> {
    let comparison = Comparison {
        is_lenient,
        ..Comparison::default()
    };
    let mut reasons = comparison.run(writer.at(ROOT), reader.at(ROOT));
    if !comparison.spend(0) {
        reasons = Reasons::undecided(
            "SCHEMA_TOO_COMPLEX",
            "the schemas differ, and nest too deeply or have too many alternatives",
        );
    }
    reasons
        .0
        .sort_by_key(|reason| reason.path.matches('/').count());
    for reason in reasons.0.iter_mut().filter(|reason| reason.path.is_empty()) {
        reason.path.push('/');
    }
    reasons.0
}

/// Reasons for incompatibility. Their paths are relative to the value being compared.
#[derive(Clone, Default)]
struct Reasons(Vec<Incompatibility>);

impl Reasons {
    const NONE: Reasons = Reasons(Vec::new());

    fn new(rule: &'static str, reason: impl Display) -> Reasons {
        Reasons(vec![Incompatibility {
            rule,
            path: String::new(),
            reason: reason.to_string(),
        }])
    }

    fn undecided(rule: &'static str, what: impl Display) -> Reasons {
        Reasons::new(
            rule,
            format!(
                "{what}; whether the reader accepts all of the writer's values cannot be decided"
            ),
        )
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn and(mut self, more: Reasons) -> Reasons {
        if self.is_empty() {
            return more;
        }
        for one in more.0 {
            if self.0.len() < MAX_REASONS && !self.0.contains(&one) {
                self.0.push(one);
            }
        }
        self
    }

    fn under(mut self, name: &str) -> Reasons {
        for one in &mut self.0 {
            one.path = format!("/{}{}", clipped(name), one.path);
        }
        self
    }

    /// If there are any reasons, replaces them with one reason under `rule` that has the first of
    /// them as its detail.
    fn summed_up(self, rule: &'static str, what: impl Display) -> Reasons {
        let Some(first) = self.0.first() else {
            return self;
        };
        let place = if first.path.is_empty() {
            String::new()
        } else {
            format!("at {} in it, ", first.path)
        };
        Reasons::new(rule, format!("{what} ({place}{})", first.reason))
    }

    fn weight(&self) -> usize {
        self.0
            .iter()
            .map(|one| 4 + (one.path.len() + one.reason.len()) / 16)
            .sum()
    }
}

impl FromIterator<Reasons> for Reasons {
    fn from_iter<I: IntoIterator<Item = Reasons>>(all: I) -> Reasons {
        let mut all = all.into_iter();
        let mut sum = Reasons::NONE;
        while sum.0.len() < MAX_REASONS
            && let Some(more) = all.next()
        {
            sum = sum.and(more);
        }
        sum
    }
}

/// A memoization key: the writer's nodes, the reader's node, and whether the comparison is strict.
type MemoKey = (Vec<*const Node>, *const Node, bool);

enum Answer {
    /// The comparison is in progress. A recursive schema that reaches it again assumes that it is
    /// compatible.
    Open {
        assumed: bool,
    },
    Given(Reasons),
}

#[derive(Default)]
struct Comparison<'a> {
    steps: Cell<usize>,
    depth: Cell<usize>,
    strict: Cell<bool>,
    is_lenient: bool,
    answers: RefCell<HashMap<MemoKey, Answer>>,
    /// The comparisons found compatible, in order. They are discarded if an earlier assumption
    /// turns out to be false.
    fitting: RefCell<Vec<MemoKey>>,
    /// Comparisons that were reached too deep in the stack. They are assumed compatible until `run`
    /// performs them.
    postponed: RefCell<Vec<(Vec<At<'a>>, At<'a>, bool)>>,
    same: RefCell<HashMap<(*const Node, *const Node), bool>>,
    patterns: RefCell<HashMap<&'a str, Option<Regex>>>,
}

impl<'a> Comparison<'a> {
    /// Runs the comparison, and then the postponed ones. Starts again whenever a postponed
    /// comparison turns out to be incompatible, this time with that result known.
    fn run(&self, writer: At<'a>, reader: At<'a>) -> Reasons {
        loop {
            self.strict.set(false);
            let reasons = self.compare(&[writer], reader);
            let mut postponed = std::iter::from_fn(|| self.postponed.borrow_mut().pop());
            let fits = |(writers, reader, strict): (Vec<_>, _, _)| {
                self.strict.set(strict);
                self.compare(&writers, reader).is_empty()
            };
            if !reasons.is_empty() || postponed.all(fits) {
                return reasons;
            }
            self.postponed.take();
            self.forget_fitting(0);
        }
    }

    fn forget_fitting(&self, since: usize) {
        for doubtful in self.fitting.borrow_mut().drain(since..) {
            self.answers.borrow_mut().remove(&doubtful);
        }
    }

    /// Charges `steps` to the budget. After the first `false` the overall result is fixed, and
    /// callers return whatever is quickest.
    fn spend(&self, steps: usize) -> bool {
        self.steps.set(self.steps.get().saturating_add(steps));
        self.steps.get() <= MAX_STEPS
    }

    fn deeper(&self, work: impl FnOnce() -> Reasons) -> Reasons {
        if !self.spend(if self.depth.get() < MAX_DEPTH {
            1
        } else {
            usize::MAX
        }) {
            return Reasons::NONE;
        }
        self.depth.set(self.depth.get() + 1);
        let reasons = work();
        self.depth.set(self.depth.get() - 1);
        self.spend(reasons.weight());
        reasons
    }

    /// Returns whether properties that only one side names are tolerated.
    fn overlooks_unnamed(&self) -> bool {
        self.is_lenient && !self.strict.get()
    }

    /// Runs a comparison with nothing tolerated. This is required where the result is negated, as
    /// under `not`.
    fn strictly(&self, work: impl FnOnce() -> Reasons) -> bool {
        let before = self.strict.replace(true);
        let fits = work().is_empty();
        self.strict.set(before);
        fits
    }

    /// Returns whether `text` matches `pattern`, or `None` if the pattern cannot be evaluated.
    fn matches(&self, pattern: &'a str, text: &str) -> Option<bool> {
        if !self.spend(1 + pattern.len() / 64 + text.len() * (1 + text.len() / 16)) {
            return None;
        }
        let mut patterns = self.patterns.borrow_mut();
        let regex = patterns.entry(pattern).or_insert_with(|| {
            self.spend(STEPS_TO_COMPILE);
            pattern::compile(pattern)
        });
        Some(regex.as_ref()?.is_match(text))
    }

    /// Checks that `reader` accepts any value that all of `writers` accept.
    fn compare(&self, writers: &[At<'a>], reader: At<'a>) -> Reasons {
        if !self.spend(STEPS_TO_REMEMBER + writers.len())
            || writers.iter().any(|one| self.same(*one, reader))
        {
            return Reasons::NONE;
        }
        let memo_key = (
            writers.iter().map(|one| one.key()).collect(),
            reader.key(),
            self.strict.get(),
        );
        match self.answers.borrow_mut().get_mut(&memo_key) {
            Some(Answer::Open { assumed }) => {
                *assumed = true;
                return Reasons::NONE;
            }
            Some(Answer::Given(reasons)) => {
                self.spend(reasons.weight());
                return reasons.clone();
            }
            None if self.depth.get() >= POSTPONE_DEPTH => {
                self.postponed
                    .borrow_mut()
                    .push((writers.to_vec(), reader, self.strict.get()));
                return Reasons::NONE;
            }
            None => {}
        }
        self.answers
            .borrow_mut()
            .insert(memo_key.clone(), Answer::Open { assumed: false });
        let before = self.fitting.borrow().len();
        let reasons = self.fits(&self.case(writers.iter().copied()), reader);
        let open = self
            .answers
            .borrow_mut()
            .insert(memo_key.clone(), Answer::Given(reasons.clone()));
        if reasons.is_empty() {
            self.fitting.borrow_mut().push(memo_key);
        } else if matches!(open, Some(Answer::Open { assumed: true })) {
            self.forget_fitting(before);
        }
        reasons
    }

    fn fits(&self, case: &Case<'a>, reader: At<'a>) -> Reasons {
        let changed = self
            .conjuncts(reader)
            .into_iter()
            .filter(|part| !part.only_refers() && !self.has_schema(case, *part));
        changed.map(|part| self.keywords(case, part)).collect()
    }

    /// Checks the keywords that need no case analysis.
    fn plain(&self, case: &Case<'a>, reader: At<'a>) -> Reasons {
        let weight = |at: &At<'a>| {
            at.checks().weight()
                + at.node()
                    .edges()
                    .map(|edge| 1 + edge.1.len() / 64)
                    .sum::<usize>()
        };
        if !self.spend(
            case.all.iter().map(weight).sum::<usize>() + weight(&reader) * (1 + case.all.len()),
        ) {
            return Reasons::NONE;
        }
        let types = scalars::types(case, reader);
        let case = &case.only(reader.checks().types);
        let mut inside = Reasons::NONE;
        if case.types.meets(Types::OBJECT) {
            inside = self.objects(&case.only(Types::OBJECT), reader);
        }
        if case.types.meets(Types::ARRAY) {
            inside = inside.and(self.arrays(case, reader));
        }
        if case.values.is_some() && !inside.is_empty() {
            inside = Reasons::undecided(
                "ENUM_ARRAY_CHANGED",
                "the writer lists whole objects or arrays, and the reader describes them",
            );
        }
        types
            .and(self.scalars(case, reader))
            .and(bounds::compare(case, reader))
            .and(inside)
    }
}
