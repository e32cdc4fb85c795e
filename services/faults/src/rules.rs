//! The rules of the whole cluster, and how often each has been applied.

use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;

use crate::rule::{Action, Rule};

const RULES_MAX: usize = 10_000;

#[derive(Clone, Serialize)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    #[serde(flatten)]
    pub(crate) rule: Rule,
    applied: u32,
    #[serde(skip)]
    pub(crate) api_key: Option<i16>,
    #[serde(skip)]
    pub(crate) action: Action,
}

#[derive(Default)]
pub(crate) struct Rules {
    /// A rule stays after its last request, so that a test can check that it was applied.
    entries: Mutex<Vec<Entry>>,
    /// These ids change only while `entries` is locked.
    last_added: watch::Sender<u64>,
    last_cleared: watch::Sender<u64>,
}

impl Rules {
    pub(crate) fn add(&self, rule: Rule) -> Result<Entry, String> {
        let mut entries = self.entries.lock();
        if entries.len() >= RULES_MAX {
            return Err(format!(
                "there are {RULES_MAX} rules already; clear them first"
            ));
        }
        let entry = Entry {
            id: self.last_id() + 1,
            api_key: rule.api_key()?,
            action: rule.action()?,
            rule,
            applied: 0,
        };
        entries.push(entry.clone());
        self.last_added.send_replace(entry.id);
        Ok(entry)
    }

    pub(crate) fn last_id(&self) -> u64 {
        *self.last_added.borrow()
    }

    pub(crate) fn list(&self) -> Vec<Entry> {
        self.entries.lock().clone()
    }

    /// Removes all rules, releases the requests that they delay, and returns the rules. It reports
    /// those that were never applied.
    pub(crate) fn clear(&self, report_unused: fn(&Rule)) -> Vec<Entry> {
        let mut entries = self.entries.lock();
        for unused in entries.iter().filter(|it| it.applied == 0) {
            report_unused(&unused.rule);
        }
        self.last_cleared.send_replace(self.last_id());
        std::mem::take(&mut entries)
    }

    /// Waits until the delay has passed, or the rule `id` has been cleared.
    pub(crate) async fn delay(&self, id: u64, delay: Duration) {
        let mut cleared = self.last_cleared.subscribe();
        let _ = tokio::time::timeout(delay, cleared.wait_for(|last| *last >= id)).await;
    }

    /// Waits until a rule has been added after the rule `id`.
    pub(crate) async fn added_after(&self, id: u64) {
        let _ = self
            .last_added
            .subscribe()
            .wait_for(|last| *last > id)
            .await;
    }

    /// Offers a request to the rules after `last_offered` that are not used up, the oldest first,
    /// and counts it for the first one for which `apply` has a result.
    pub(crate) fn apply_first<T>(
        &self,
        last_offered: &mut u64,
        apply: impl Fn(&Entry) -> Option<T>,
    ) -> Option<T> {
        let mut entries = self.entries.lock();
        let offered = std::mem::replace(last_offered, self.last_id());
        let entries = entries.iter_mut();
        let mut active = entries.filter(|it| it.id > offered && it.applied < it.rule.count);
        active.find_map(|entry| apply(entry).inspect(|_| entry.applied += 1))
    }
}
