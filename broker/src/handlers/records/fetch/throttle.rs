//! The leader's side of the replication throttles, for one fetch of a follower.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::MetadataImage;
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::partition::{Partition, PartitionRead, ReadFrom};
use ottla_replica::throttle::{Budget, Throttles};

use crate::broker::Broker;

/// How much a follower may read of one partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Allowance {
    Unlimited,
    /// The follower is limited, and the budget is not spent.
    WithinBudget,
    OneBatch,
    Nothing,
}

pub(super) struct FetchThrottle {
    throttles: Arc<Throttles>,
    image: Arc<MetadataImage>,
    leader: BrokerId,
    follower: BrokerId,
    leader_rate: Option<u64>,
    move_rate: u64,
    /// The bytes that limited replicas have been allowed in this fetch, which are not spent yet.
    pending_bytes: u64,
    /// The time after which a partition that was held back may get records.
    pub(super) wait: Option<Duration>,
}

impl FetchThrottle {
    /// Returns `None` if nothing can be throttled, which is the usual case.
    pub(super) fn new(broker: &Broker, follower: BrokerId) -> Option<Box<FetchThrottle>> {
        let config = broker.live_config();
        let image = broker.metadata.image();
        let leader_rate = config.replication.leader_rate;
        (leader_rate.is_some() || !image.topics.limited_moves().is_empty()).then(|| {
            Box::new(FetchThrottle {
                throttles: Arc::clone(&broker.replicas.throttles),
                image,
                leader: broker.node_id,
                follower,
                leader_rate,
                move_rate: config.replication.move_rate,
                pending_bytes: 0,
                wait: None,
            })
        })
    }

    fn is_in_sync(&self, partition: &Partition) -> bool {
        let assigned = self
            .image
            .topics
            .partition(partition.topic_id, partition.index);
        assigned.is_none_or(|p| p.isr.contains(&self.follower))
    }

    /// Returns the budgets, with their rates, that the follower's reads of the partition count
    /// against.
    fn budgets(&self, partition: &Partition) -> impl Iterator<Item = (&Budget, u64)> {
        let is_listed = |_: &u64| {
            partition
                .config()
                .leader_throttled
                .contains(partition.index, self.leader)
        };
        let listed = self.leader_rate.filter(is_listed);
        let topics = &self.image.topics;
        let is_move = topics.limited_moves().contains(&partition.key())
            && topics
                .partition(partition.topic_id, partition.index)
                .is_some_and(|p| p.adding.contains(&self.follower))
            && !self.is_in_sync(partition);
        let of_move = is_move.then_some((&self.throttles.moves, self.move_rate));
        listed
            .map(|rate| (&self.throttles.leader, rate))
            .into_iter()
            .chain(of_move)
    }

    fn is_limited(&self, partition: &Partition) -> bool {
        !self.is_in_sync(partition) && self.budgets(partition).next().is_some()
    }

    /// Lowers the size of a read to what the budgets allow.
    pub(super) fn limit(
        &mut self,
        partition: &Partition,
        from: &mut ReadFrom,
        now: Instant,
    ) -> Allowance {
        let allowance = self.allowance(partition, now);
        if matches!(allowance, Allowance::OneBatch | Allowance::Nothing) {
            from.at_least_one = allowance == Allowance::OneBatch && from.max_bytes > 0;
            from.max_bytes = 0;
        }
        allowance
    }

    fn allowance(&mut self, partition: &Partition, now: Instant) -> Allowance {
        if !self.is_limited(partition) {
            return Allowance::Unlimited;
        }
        let wait = |(budget, rate): (&Budget, u64)| budget.wait(rate, self.pending_bytes, now);
        let Some(wait) = self.budgets(partition).filter_map(wait).max() else {
            return Allowance::WithinBudget;
        };
        if self.throttles.is_overdue(partition, self.follower, now) {
            return Allowance::OneBatch;
        }
        self.wait = Some(self.wait.map_or(wait, |other| other.min(wait)));
        Allowance::Nothing
    }

    /// Accounts for a read from `offset` that was made with `allowance`.
    pub(super) fn note_read(
        &mut self,
        partition: &Partition,
        allowance: Allowance,
        offset: Offset,
        read: &mut PartitionRead,
        now: Instant,
    ) {
        if allowance == Allowance::Unlimited {
            return;
        }
        self.pending_bytes += read.size_bytes;
        // Otherwise the fetch would be answered at once, and the follower would ask in a loop.
        read.is_partial &= allowance != Allowance::Nothing;
        let lag = read.marks.high_watermark - offset;
        self.throttles
            .note_lag(partition, self.follower, lag, read.size_bytes > 0, now);
    }

    /// Spends the budgets for records that are being sent.
    pub(super) fn spend(&self, partition: &Partition, bytes: u64, now: Instant) {
        self.budgets(partition)
            .for_each(|(budget, rate)| budget.spend(rate, bytes, now));
    }
}
