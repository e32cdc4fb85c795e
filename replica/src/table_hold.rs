//! The progress of the topics' tables, as far as this broker has seen it in their store. Like that
//! of the archive in `crate::hold`, it is reported again after every startup.

use std::collections::BTreeMap;

use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use parking_lot::Mutex;

/// For each partition, the first offset that the table lacks, and the leader epoch of the last
/// record that it has read.
type Progress = Vec<(Offset, LeaderEpoch)>;

#[derive(Default)]
pub struct TableHold {
    tables: Mutex<BTreeMap<TopicId, Progress>>,
}

impl TableHold {
    pub fn release(&self, topic: TopicId, offsets: Progress) {
        self.tables.lock().insert(topic, offsets);
    }

    /// Forgets the topics that have no table any more, or no replica here.
    pub fn retain(&self, is_kept: impl Fn(TopicId) -> bool) {
        self.tables.lock().retain(|topic, _| is_kept(*topic));
    }

    pub(crate) fn end(&self, (topic, index): (TopicId, i32)) -> Option<(Offset, LeaderEpoch)> {
        self.tables.lock().get(&topic)?.get(index as usize).copied()
    }
}
