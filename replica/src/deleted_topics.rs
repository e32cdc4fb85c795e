//! The names of the topics most recently deleted while this broker was running.
//!
//! A producer that outlives its topic continues its sequence numbers in the next topic of the same
//! name. The new partitions must accept them, because librdkafka does not recover from a rejection.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

const NAMES_MAX: usize = 1_000;

#[derive(Default)]
pub struct DeletedTopics(Mutex<VecDeque<Arc<str>>>);

impl DeletedTopics {
    pub(crate) fn add<'a>(&self, deleted: impl Iterator<Item = &'a Arc<str>>) {
        let mut names = self.0.lock();
        names.extend(deleted.cloned());
        let excess = names.len().saturating_sub(NAMES_MAX);
        names.drain(..excess);
    }

    pub(crate) fn contains(&self, name: &Arc<str>) -> bool {
        self.0.lock().contains(name)
    }
}
