//! Decides when a leader repairs its tier: soon after damage has been found, and when
//! `ottla backup repair` asks for it. A request and its result are kept only in memory, so the
//! command asks again after an election.

use std::collections::BTreeMap;
use std::time::Instant;

use ottla_protocol::tiering::{RepairReply, RepairRequest, Repaired};
use parking_lot::Mutex;

use crate::leader::{Attempts, Leader};
use crate::{PartitionId, Tier, TierError};

/// The interval of the attempts to repair known damage, in rounds.
const REPAIR_ROUNDS: u32 = 10;

/// The last request for each partition that this broker has led.
pub(crate) type Requests = Mutex<BTreeMap<PartitionId, (RepairRequest, RepairReply)>>;

/// What a leader remembers between its attempts.
#[derive(Default)]
pub(crate) struct RepairState {
    /// Whether the last sweep has found a lost object or a gap.
    pub(crate) has_loss: bool,
    next: Option<Instant>,
    attempts: Attempts,
}

impl Tier {
    /// Starts the repair of a partition's tier, or tells how far it is.
    pub fn repair(&self, request: RepairRequest) -> RepairReply {
        let of = (request.topic_id, request.partition);
        let topic = self.partitions.topic_by_id(of.0);
        let Some(partition) = topic.as_ref().and_then(|topic| topic.partition(of.1)) else {
            return RepairReply::Unknown;
        };
        if !self.is_enabled() {
            return RepairReply::Failed(crate::store::TURNED_OFF.to_owned());
        }
        if !partition.tier_view().is_some_and(|view| view.is_leader) {
            return RepairReply::Unknown;
        }
        let mut requests = self.repairs.lock();
        match requests.get(&of) {
            Some((known, reply)) if known.token == request.token => reply.clone(),
            _ if request.starts => {
                requests.insert(of, (request, RepairReply::Running));
                RepairReply::Running
            }
            _ => RepairReply::Unknown,
        }
    }

    pub(crate) fn running_repair(&self, of: PartitionId) -> Option<RepairRequest> {
        let requests = self.repairs.lock();
        let (request, reply) = requests.get(&of)?;
        (*reply == RepairReply::Running).then(|| request.clone())
    }

    /// Stores the result of a request, unless it has one.
    pub(crate) fn end_repair(&self, request: &RepairRequest, result: RepairReply) {
        let mut requests = self.repairs.lock();
        if let Some((known, reply)) = requests.get_mut(&(request.topic_id, request.partition))
            && known.token == request.token
            && *reply == RepairReply::Running
        {
            *reply = result;
        }
    }

    /// Returns true if the tier should be swept again, so that health learns of the result.
    pub(crate) async fn repair_if_due(
        &self,
        of: PartitionId,
        leader: &mut Leader<'_>,
        repair_state: &mut RepairState,
    ) -> Result<bool, TierError> {
        let now = self.clock.now();
        let request = self.running_repair(of);
        let is_damaged = repair_state.has_loss || self.status.has_damage(of);
        let is_due = is_damaged && repair_state.next.is_none_or(|at| now >= at);
        if !self.standing().may_write() || !is_due && request.is_none() {
            return Ok(false);
        }
        repair_state.next = Some(now + self.config().tier.task_interval * REPAIR_ROUNDS);
        let read_to = repair_state.attempts.read_to();
        let result =
            Box::pin(leader.repair_tier(request.as_ref(), &mut repair_state.attempts)).await;
        // A rebuild that gets further goes on in the next round, before a commit outdates its work.
        if result.is_err() && repair_state.attempts.read_to() > read_to {
            repair_state.next = None;
        }
        let mut done = result?;
        if let Some(request) = &request {
            self.end_repair(request, RepairReply::Done(done));
            return Ok(true);
        }
        done.lost.clear();
        Ok(done != Repaired::default())
    }
}
