//! Reports a share partition to the metrics and to the health check.
//!
//! The task publishes the dead-letter backlog under a lock of its own. A health check therefore
//! never waits for the share partition's lock, whose holder may be waiting for a disk.

use super::{Phase, SharePartition, State};

/// The records of one share partition that wait for their dead letters.
#[derive(Clone, Default)]
pub(crate) struct DeadLetterBacklog {
    pub(crate) records: u64,
    /// Names the dead-letter topic and says why it cannot be written.
    pub(crate) obstacle: Option<String>,
}

impl SharePartition {
    /// Moves the counts since the last call to the metrics, and publishes the backlog.
    pub(super) fn observe(&self, state: &mut State) {
        let Phase::Active(in_flight) = &mut state.phase else {
            return;
        };
        let resources = &self.context.resources;
        resources.metrics.shares.note(
            &self.key.group,
            in_flight.take_counts(),
            std::mem::take(&mut state.dead_letters.written),
            resources.config.get().monitoring.metrics_group_limit,
            resources.clock.wall_ms(),
        );
        let waiting = in_flight.dead_letters();
        let records: i64 = waiting.map(|it| it.offsets.end - it.offsets.start).sum();
        let topic = state.config.dead_letter_topic.as_ref();
        let obstacle = topic.zip(state.dead_letters.obstacle.as_ref());
        *self.backlog.lock() = DeadLetterBacklog {
            records: records.unsigned_abs(),
            obstacle: obstacle.map(|(topic, why)| format!("{topic}: {why}")),
        };
    }

    pub(crate) fn dead_letter_backlog(&self) -> DeadLetterBacklog {
        self.backlog.lock().clone()
    }
}
