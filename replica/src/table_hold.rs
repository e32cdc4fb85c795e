//! The retention hold for tables: retention and compaction do not remove records that a topic's
//! table lacks.
//!
//! Like the hold for the archive, it covers all records until a commit is reported, and it stores
//! nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_protocol::types::{Offset, TopicId};
use parking_lot::Mutex;

use crate::live_config::LiveConfig;
use crate::partition::Partition;

#[derive(Default)]
struct Progress {
    /// The first offset that the table lacks, indexed by partition.
    lacks_from: Vec<i64>,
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

    pub fn release(&self, topic: TopicId, offsets: Vec<i64>) {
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
        let tables = self.tables.lock();
        let table = tables.get(&partition.topic_id);
        let from = table.and_then(|table| table.lacks_from.get(partition.index as usize));
        Some(Offset(from.copied().unwrap_or(0)))
    }
}
