//! Regex subscriptions: an expression is validated when it arrives and resolved against all topic
//! names, and the result is written to the log.
//!
//! The syntax is RE2 (`re2.rs`), and an expression must match the whole name. Matching time per
//! name and memory use are bounded for any expression that a client sends.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use ottla_protocol::error::ErrorCode;
use regex_automata::dfa::dense::DFA;
use regex_automata::dfa::{Automaton as _, StartKind};
use regex_automata::nfa::thompson;
use regex_automata::util::syntax;
use regex_automata::{Anchored, Input};

use super::re2::translated;
use super::{ConsumerGroup, GroupContext};
use crate::command::Refusal;
use crate::records::{ConsumerRecord, RegexValue};
use crate::topics::Topics;

/// The maximum length of an expression. Clients choose the expressions, so both their length and
/// their compiled size are limited.
const PATTERN_MAX_BYTES: usize = 1 << 16;
/// The maximum size of the DFA. An alternation of a thousand topic names takes half of it.
const TABLE_MAX_BYTES: usize = 1 << 23;
/// The maximum working memory for building the DFA. The build time grows with it.
const WORK_MAX_BYTES: usize = 1 << 22;
/// How many characters of an expression are quoted in an error message.
const SHOWN_CHARS_MAX: usize = 1_000;
/// The minimum interval between two resolutions of a group's expressions against all topics.
const REFRESH_MIN_MS: i64 = 10_000;

/// An expression compiled to a DFA: matching costs one table lookup per character.
#[derive(Debug)]
pub(super) struct Pattern(DFA<Vec<u32>>);

impl Pattern {
    pub(super) fn is_match(&self, name: &str) -> bool {
        let whole = Input::new(name).anchored(Anchored::Yes);
        matches!(self.0.try_search_fwd(&whole), Ok(Some(_)))
    }
}

pub(super) fn compile(pattern: &str) -> Result<Pattern, Refusal> {
    let refused = |why: &dyn Display| {
        let shown: String = pattern.chars().take(SHOWN_CHARS_MAX).collect();
        let message =
            format!("SubscribedTopicRegex `{shown}` is not a valid regular expression: {why}.");
        Refusal::new(ErrorCode::INVALID_REGULAR_EXPRESSION, message)
    };
    if pattern.len() > PATTERN_MAX_BYTES {
        return Err(refused(&"the expression is longer than 64 KiB"));
    }
    let translated = translated(pattern).map_err(|error| refused(&error))?;
    let table = DFA::config()
        .start_kind(StartKind::Anchored)
        .accelerate(false)
        .dfa_size_limit(Some(TABLE_MAX_BYTES))
        .determinize_size_limit(Some(WORK_MAX_BYTES));
    let nfa = thompson::Config::new().nfa_size_limit(Some(WORK_MAX_BYTES));
    DFA::builder()
        .configure(table)
        .thompson(nfa.utf8(false))
        .syntax(syntax::Config::new().unicode(false).utf8(false))
        .build(&format!(r"(?:{translated})\z"))
        .map(Pattern)
        .map_err(|_| refused(&"the expression is too large or too deeply nested"))
}

/// Returns the sorted topics that each pattern matches. A pattern that does not compile, which can
/// only come from a replayed log, matches no topic.
fn resolve<'p>(
    topics: &dyn Topics,
    patterns: impl Iterator<Item = &'p String>,
) -> BTreeMap<&'p str, Vec<String>> {
    let mut found: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut compiled = Vec::new();
    for pattern in patterns {
        found.insert(pattern, Vec::new());
        if let Ok(regex) = compile(pattern) {
            compiled.push((pattern.as_str(), regex));
        }
    }
    for name in topics.names() {
        for (pattern, regex) in &compiled {
            if regex.is_match(name)
                && let Some(names) = found.get_mut(pattern)
            {
                names.push(name.to_owned());
            }
        }
    }
    for names in found.values_mut() {
        names.sort();
        names.dedup();
    }
    found
}

impl ConsumerGroup {
    /// Returns true if the group's regular expressions are due to be resolved again.
    pub(crate) fn wants_refresh(&self, now_ms: i64, version: u64, interval_ms: i64) -> bool {
        if self.index.regexes.is_empty() {
            return false;
        }
        let newest = self.resolved.values().map(|value| value.timestamp_ms).max();
        let here = self.refreshed.map(|(at_ms, _)| at_ms);
        let last_ms = newest.max(here);
        let long_ago = |ms: i64| {
            // A timestamp in the future means that the clock was set back.
            last_ms.is_none_or(|last| now_ms < last || now_ms > last.saturating_add(ms))
        };
        if !long_ago(REFRESH_MIN_MS) {
            return false;
        }
        let unresolved = |regex: &String| !self.resolved.contains_key(regex);
        let has_changed = self.refreshed.is_none_or(|(_, seen)| seen != version);
        has_changed || long_ago(interval_ms) || self.index.regexes.keys().any(unresolved)
    }

    /// Resolves the expressions and returns the records to write, including a group epoch bump if
    /// one is needed. If the topic metadata is unchanged, only new expressions are resolved.
    pub(crate) fn plan_refresh(&self, group_context: &mut GroupContext<'_>) -> Vec<ConsumerRecord> {
        let version = group_context.topics.version();
        let all = self.refreshed.is_none_or(|(_, seen)| seen != version);
        let (due, known): (Vec<&String>, Vec<&String>) = self
            .index
            .regexes
            .keys()
            .partition(|regex| all || !self.resolved.contains_key(*regex));
        let found = resolve(group_context.topics, due.into_iter());
        let mut records = Vec::new();
        let mut changed = false;
        for (regex, topics) in &found {
            let known = self.resolved.get(*regex);
            let old = known
                .map(|value| value.topics.as_slice())
                .unwrap_or_default();
            changed |= old != topics.as_slice();
            if known.is_none() || old != topics.as_slice() {
                records.push(ConsumerRecord::Regex {
                    regex: (*regex).to_owned(),
                    value: Some(RegexValue {
                        topics: topics.clone(),
                        version: version.cast_signed(),
                        timestamp_ms: group_context.now_ms,
                    }),
                });
            }
        }
        let named = self
            .index
            .topics
            .iter()
            .filter(|(_, subscribers)| subscribers.members > 0);
        let mut names: BTreeSet<&str> = named.map(|(name, _)| name.as_str()).collect();
        names.extend(found.values().flatten().map(String::as_str));
        let known = known
            .into_iter()
            .filter_map(|regex| self.resolved.get(regex));
        names.extend(known.flat_map(|value| &value.topics).map(String::as_str));
        let hash = group_context.assignment_hash(names.into_iter());
        if changed || hash != self.metadata_hash {
            let epoch = self.epoch.saturating_add(1);
            records.push(ConsumerRecord::group_epoch(epoch, hash));
        }
        records
    }

    /// Notes that the expressions have been resolved and the resulting records written.
    pub(crate) fn refreshed(&mut self, now_ms: i64, version: u64) {
        self.refreshed = Some((now_ms, version));
        self.seen_topics = Some(version);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn what_people_subscribe_with_has_room() {
        let name = |n: i32| format!("{n}.events-of-region-{n}");
        let names: Vec<String> = (0..1_000).map(name).collect();
        let all = compile(&names.join("|")).unwrap();
        assert!(all.is_match(&name(999)) && !all.is_match(&name(1_000)));
        let dates = compile(r".*\d{4}.\d{2}.\d{2}(-(eu|us|asia)){0,9}").unwrap();
        assert!(dates.is_match("logs-2026.12.18-eu-us"));
        let long = compile(r"(?i)[\w.-]{0,249}").unwrap();
        assert!(long.is_match(&"a".repeat(249)) && !long.is_match(&"a".repeat(250)));
    }

    /// Each of these patterns would take seconds or gigabytes, either to compile or to match
    /// against every topic name.
    #[test]
    fn what_costs_too_much_is_refused() {
        let nested = "(".repeat(1 << 15) + &")".repeat(1 << 15);
        for pattern in [
            "(a{1000}){1000}",
            ".*a.{20}",
            &"a?".repeat(1 << 14),
            &nested,
            &"a".repeat(PATTERN_MAX_BYTES + 1),
        ] {
            let refusal = compile(pattern).err().unwrap();
            assert_eq!(refusal.error, ErrorCode::INVALID_REGULAR_EXPRESSION);
            assert!(refusal.message.len() < 2_000);
        }
    }
}
