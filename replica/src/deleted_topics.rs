//! The names of the topics that were deleted last, while this broker ran.
//!
//! A producer that outlives its topic goes on with its sequence numbers in the next topic of that
//! name. The new partitions must accept them: librdkafka does not recover from a refusal.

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
