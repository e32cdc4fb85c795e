//! Reading from followers (KIP-392): the leader's choice of a replica in the consumer's rack, and
//! the conditions under which a follower serves the consumer.

use std::time::Instant;

use ottla_protocol::types::{BrokerId, Offset};

use super::reading::diverging;
use super::{Inner, Partition, PartitionRead, ReadFrom};
use crate::trust::Trust;

impl Partition {
    /// On the leader, chooses the follower among `candidates` to which the consumer should go for
    /// this read. Returns it together with a read result that has no records.
    pub fn preferred_read_replica(
        &self,
        from: &ReadFrom,
        candidates: &[BrokerId],
        now: Instant,
    ) -> Option<(BrokerId, PartitionRead)> {
        // While the controller is away the followers have no lease either, and would send the
        // consumer straight back.
        if !self.context.lease.holds(now) {
            return None;
        }
        let chosen = self.with_lock_timeout(|inner, _| {
            inner.check_epoch(from.current_leader_epoch)?;
            let marks = inner.marks()?;
            let is_valid =
                from.offset >= marks.log_start_offset && diverging(inner.log()?, from).is_none();
            let chosen = inner
                .state
                .insync
                .best_for_reading(candidates, from.offset, now);
            let nothing = |id| (id, PartitionRead::nothing(marks, from.offset, None));
            Ok(chosen.filter(|_| is_valid).map(nothing))
        });
        chosen.ok().flatten()
    }

    /// Records the log start offset that a follower has sent with its fetch.
    pub fn note_follower_start(&self, follower: BrokerId, start: Offset) {
        // If the disk is stalled, this leader sends no consumer anywhere.
        let _ = self.with_lock_timeout(|inner, _| {
            inner.state.insync.note_log_start(follower, start);
            Ok(())
        });
    }

    /// Whether this follower may serve the consumer. Unlike in Kafka, a follower that may be stale
    /// sends the consumer back to the leader. So does one that lacks the offset, because some
    /// clients reset their position when they get OFFSET_OUT_OF_RANGE.
    pub(super) fn serves_as_follower(&self, inner: &Inner, from: &ReadFrom) -> bool {
        let assignment = inner.state.insync.assignment();
        let has_offset = |log: &ottla_storage::log::Log| {
            (log.local_log_start_offset()..=log.log_end_offset()).contains(&from.offset)
                && diverging(log, from).is_none()
        };
        from.allows_follower
            && assignment.leader != BrokerId::NONE
            && assignment.isr.contains(&assignment.me)
            && assignment.trust == Trust::Proven
            && self.context.lease.holds(self.context.clock.now())
            && inner.log().is_ok_and(has_offset)
    }
}
