//! Loads a shard from the state store and the tail of the log, or from the whole log if the state
//! store has nothing that can be trusted. Both ways give the same state machine.
//!
//! The state store returns the last value of each key in key order. Replaying must therefore not
//! depend on the order of records with different keys, which a compacted log requires as well.

use std::sync::Arc;
use std::time::Duration;

use ottla_protocol::types::Offset;
use ottla_replica::partition::Partition;

use super::replay::{Entry, to_log_end};
use super::shard::ShardState;
use super::{Coordinator, CoordinatorRuntime, StoreUpdater};

/// Totals over the shards that were loaded together.
#[derive(Debug, Default)]
pub struct LoadSummary {
    pub partitions: u32,
    pub from_state_store: u32,
    pub replayed_records: u64,
    pub keys: usize,
    pub elapsed: Duration,
}

impl<C: Coordinator> CoordinatorRuntime<C> {
    /// Loads the state of a shard. Returns `None` if the log cannot be read; this broker then has
    /// no coordinator for the partition.
    pub(super) fn load(
        &self,
        partition: &Arc<Partition>,
        summary: &mut LoadSummary,
    ) -> Option<ShardState<C>> {
        let clock = &self.resources.clock;
        let started = clock.now();
        let (mut machine, end) = self.replay(&self.state_store, partition, summary)?;
        let elapsed = clock.now().saturating_duration_since(started);
        Some(ShardState {
            pending: C::finish_loading(self, &mut machine, end, elapsed),
            machine,
            end,
            is_active: true,
        })
    }

    /// Builds a state machine from the whole log, without the state store.
    pub(crate) fn replay_log(&self, partition: &Arc<Partition>) -> Option<C::Machine> {
        let replayed = self.replay(
            &StoreUpdater::new(None),
            partition,
            &mut LoadSummary::default(),
        );
        replayed.map(|(machine, _)| machine)
    }

    /// Returns the state machine and the offset up to which it reflects the log.
    pub(super) fn replay(
        &self,
        state_store: &StoreUpdater,
        partition: &Arc<Partition>,
        summary: &mut LoadSummary,
    ) -> Option<(C::Machine, Offset)> {
        let mut machine = C::Machine::default();
        let times = self.resources.clock.times();
        let applied_to = state_store.read(partition, times, &mut |key, value| {
            C::replay(&mut machine, partition, Entry::record(key, Some(value)));
        });
        if applied_to.is_none() {
            machine = C::Machine::default();
        }
        let mut visit = |entry: Entry<'_>| C::replay(&mut machine, partition, entry);
        match to_log_end(partition, applied_to, C::ON_DAMAGE, &mut visit) {
            Ok((from, end)) => {
                summary.partitions += 1;
                summary.from_state_store += u32::from(applied_to.is_some());
                summary.replayed_records += u64::try_from(end - from).unwrap_or(0);
                summary.keys += C::key_count(&machine);
                state_store.changed();
                Some((machine, end))
            }
            Err(error) => {
                tracing::error!(?partition, %error, "could not load a coordinator shard");
                None
            }
        }
    }
}
