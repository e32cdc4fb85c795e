//! The progress of the topics' tables, as far as this broker has seen it in their store. Like that
//! of the archive in `crate::hold`, it is reported again after every startup.

use std::collections::BTreeMap;

use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use parking_lot::Mutex;

#[derive(Default)]
struct Progress {
    /// For each partition, the first offset that the table lacks, and the leader epoch of the last
    /// record that it has read.
    lacks_from: Vec<(Offset, LeaderEpoch)>,
    failure: Option<String>,
}

#[derive(Default)]
pub struct TableHold {
    tables: Mutex<BTreeMap<TopicId, Progress>>,
}

impl TableHold {
    pub fn release(&self, topic: TopicId, offsets: Vec<(Offset, LeaderEpoch)>) {
        self.tables.lock().entry(topic).or_default().lacks_from = offsets;
    }

    /// Sets or clears the reason why a topic's table makes no progress.
    pub fn report(&self, topic: TopicId, failure: Option<String>) {
        self.tables.lock().entry(topic).or_default().failure = failure;
    }

    /// Forgets the topics that have no table any more, or no replica here.
    pub fn retain(&self, is_kept: impl Fn(TopicId) -> bool) {
        self.tables.lock().retain(|topic, _| is_kept(*topic));
    }

    pub fn failures(&self) -> Vec<(TopicId, String)> {
        let tables = self.tables.lock();
        let failure = |(id, table): (&TopicId, &Progress)| Some((*id, table.failure.clone()?));
        tables.iter().filter_map(failure).collect()
    }

    pub(crate) fn end(&self, (topic, index): (TopicId, i32)) -> Option<(Offset, LeaderEpoch)> {
        let tables = self.tables.lock();
        tables.get(&topic)?.lacks_from.get(index as usize).copied()
    }
}
