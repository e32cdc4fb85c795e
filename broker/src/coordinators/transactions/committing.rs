//! Which commits are on their way to their partitions, for whoever cuts a topic's history.

use std::sync::Arc;

use ottla_replica::partition::Partition;
use ottla_state::question::Commit;

use super::Transactions;

impl Transactions {
    /// Those with records in `topic`; `None` when the coordinator of `journal` is not here.
    pub(crate) fn committing(&self, journal: &Arc<Partition>, topic: &str) -> Option<Vec<Commit>> {
        let shard = self.shards.on(journal).filter(|shard| shard.answers())?;
        let inner = shard.inner.lock();
        let endings = inner
            .endings
            .keys()
            .filter_map(|id| inner.machine.ending(id));
        let commits = endings
            .filter(|ending| ending.committed && ending.partitions.iter().any(|one| one.0 == topic))
            .map(|ending| Commit {
                producer_id: ending.producer.id.0,
                epoch: ending.producer.epoch,
                stamp_ms: ending.stamp_ms,
            });
        inner.open.then(|| commits.collect())
    }
}
