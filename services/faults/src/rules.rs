//! The rules of the whole cluster, and how often each has been applied.

use parking_lot::Mutex;
use serde::Serialize;

use crate::rule::{Action, Rule};

const RULES_MAX: usize = 10_000;

#[derive(Clone, Serialize)]
pub(crate) struct Entry {
    id: u64,
    #[serde(flatten)]
    pub(crate) rule: Rule,
    applied: u32,
    #[serde(skip)]
    pub(crate) api_key: Option<i16>,
    #[serde(skip)]
    pub(crate) action: Action,
}

#[derive(Default)]
pub(crate) struct Rules(Mutex<State>);

#[derive(Default)]
struct State {
    /// A rule stays after its last request, so that a test can check that it was applied.
    entries: Vec<Entry>,
    last_id: u64,
}

impl Rules {
    pub(crate) fn add(&self, rule: Rule) -> Result<Entry, String> {
        let mut state = self.0.lock();
        if state.entries.len() >= RULES_MAX {
            return Err(format!(
                "there are {RULES_MAX} rules already; clear them first"
            ));
        }
        state.last_id += 1;
        let entry = Entry {
            id: state.last_id,
            api_key: rule.api_key()?,
            action: rule.action()?,
            rule,
            applied: 0,
        };
        state.entries.push(entry.clone());
        Ok(entry)
    }

    pub(crate) fn list(&self) -> Vec<Entry> {
        self.0.lock().entries.clone()
    }

    /// Removes all rules, and returns them.
    pub(crate) fn clear(&self) -> Vec<Entry> {
        std::mem::take(&mut self.0.lock().entries)
    }

    /// Offers a request to the rules that are not used up, the oldest first, and counts it for the
    /// first one for which `apply` has a result.
    pub(crate) fn apply_first<T>(&self, apply: impl Fn(&Entry) -> Option<T>) -> Option<T> {
        let mut state = self.0.lock();
        let mut active = state
            .entries
            .iter_mut()
            .filter(|it| it.applied < it.rule.count);
        active.find_map(|entry| apply(entry).inspect(|_| entry.applied += 1))
    }
}
