//! The retention hold for tables: retention and compaction do not remove records that a topic's
//! table lacks.
//!
//! Like the hold for the archive, it covers all records until a commit is reported, and it stores
//! nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use parking_lot::Mutex;

use crate::live_config::LiveConfig;
use crate::partition::Partition;

#[derive(Default)]
struct Progress {
    /// For each partition, the first offset that the table lacks, and the leader epoch of the last
    /// record that it has read.
    lacks_from: Vec<(Offset, LeaderEpoch)>,
    failure: Option<String>,
}

pub struct TableHold {
    live_config: Arc<LiveConfig>,
    tables: Mutex<BTreeMap<TopicId, Progress>>,
}

impl TableHold {
    pub(crate) fn new(live_config: &Arc<LiveConfig>) -> TableHold {
        TableHold {
            live_config: Arc::clone(live_config),
            tables: Mutex::default(),
        }
    }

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

    /// Returns the first offset that the partition's table lacks, or `None` if it has no table.
    pub fn lacks_from(&self, partition: &Partition) -> Option<Offset> {
        self.live_config.get().table.url.as_ref()?;
        partition.config().table.kind.as_ref()?;
        // After a truncation, the log has other records than the table at the same offsets.
        let from = self.released(partition).and_then(|(from, epoch)| {
            let (found, end) = partition.end_of_epoch(epoch)?;
            (found == epoch).then_some(from.min(end))
        });
        Some(from.unwrap_or(Offset::ZERO))
    }

    fn released(&self, partition: &Partition) -> Option<(Offset, LeaderEpoch)> {
        let tables = self.tables.lock();
        let offsets = &tables.get(&partition.topic_id)?.lacks_from;
        offsets.get(partition.index as usize).copied()
    }
}
