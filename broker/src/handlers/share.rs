//! The handlers for the records of share groups, and what ShareFetch and ShareAcknowledge have in
//! common: identifying the member, finding a partition, and applying acknowledgements.

pub mod acknowledge;
pub mod fetch;
pub mod state;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use ottla_coordinator::command::Refusal;
use ottla_coordinator::share_partition::{Acknowledgement, check_acknowledgements};
use ottla_coordinator::share_state::SharePartitionKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::leader_hint::CurrentLeader;
use ottla_protocol::messages::{GroupId, StrBytes};
use ottla_replica::clock::deadline_after_ms;
use ottla_replica::metadata::{TopicKey, leader_hint};
use ottla_replica::partition::Partition;
use ottla_replica::purgatory::Waiter;

use crate::broker::Broker;
use crate::handlers::records::hosted;
use crate::handlers::wire::owned;
use crate::request::context::RequestContext;
use crate::security::authorize::{self, Requester};
use crate::share::partition::{SharePartition, WriteNumber};
use crate::share::sessions::{MemberKey, PartitionId};

const MEMBER_ID_CHARS_MAX: usize = 36;

/// Identifies the member that sent a request. Fails if share groups are turned off.
fn member_key(
    ctx: &RequestContext<'_>,
    group: Option<&GroupId>,
    member: Option<&StrBytes>,
) -> Result<MemberKey, ErrorCode> {
    if !crate::share::is_enabled(&ctx.broker.metadata.image()) {
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }
    let group = group.filter(|group| group.len() <= i16::MAX as usize);
    let member = member.filter(|it| (1..=MEMBER_ID_CHARS_MAX).contains(&it.chars().count()));
    let (group, member) = group.zip(member).ok_or(ErrorCode::INVALID_REQUEST)?;
    Ok((owned(group), owned(member)))
}

fn share_key(member: &MemberKey, (topic_id, partition): PartitionId) -> SharePartitionKey {
    SharePartitionKey {
        group: Arc::clone(&member.0),
        topic_id,
        partition,
    }
}

/// Returns the partition if the client may read it and this broker leads it.
fn led_partition(
    ctx: &RequestContext<'_>,
    requester: Option<&Requester>,
    (topic_id, index): PartitionId,
) -> Result<Arc<Partition>, ErrorCode> {
    if let Some(error) = requester.and_then(|it| authorize::share::unreadable(it, topic_id)) {
        return Err(error);
    }
    let logs = ctx.broker.logs();
    let key = TopicKey::Id(topic_id);
    let topic = hosted::topic(&logs, &key);
    let partition = hosted::partition(&logs, &key, topic.as_deref(), index).map_err(|it| it.0)?;
    Some(partition)
        .filter(|partition| partition.is_led_here())
        .ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)
}

/// Returns the partition's leader if one of `errors` says that it is another broker.
fn leader_for(broker: &Broker, id: PartitionId, errors: &[ErrorCode]) -> Option<CurrentLeader> {
    let elsewhere = [
        ErrorCode::NOT_LEADER_OR_FOLLOWER,
        ErrorCode::FENCED_LEADER_EPOCH,
    ];
    if !errors.iter().any(|error| elsewhere.contains(error)) {
        return None;
    }
    leader_hint(&broker.metadata.image(), &TopicKey::Id(id.0), id.1)
}

/// Collects the acknowledgements of a ShareFetch or ShareAcknowledge request by partition.
macro_rules! acknowledgements {
    ($request:expr) => {{
        use ottla_coordinator::share_partition::Acknowledgement;
        use ottla_protocol::types::{Offset, TopicId};
        let mut all = std::collections::BTreeMap::<_, Vec<_>>::new();
        for topic in &mut $request.topics {
            for partition in &mut topic.partitions {
                let batches = partition.acknowledgement_batches.drain(..);
                let id = (TopicId(topic.topic_id), partition.partition_index);
                all.entry(id)
                    .or_default()
                    .extend(batches.map(|batch| Acknowledgement {
                        first_offset: Offset(batch.first_offset),
                        last_offset: Offset(batch.last_offset),
                        types: batch.acknowledge_types,
                    }));
            }
        }
        all
    }};
}
use acknowledgements;

/// Builds the endpoints of `$leaders` for the response in module `$message`.
macro_rules! node_endpoints {
    ($message:ident, $broker:expr, $listener:expr, $leaders:expr) => {{
        use crate::handlers::records::hosted::endpoints;
        use crate::handlers::wire::{broker_id, text};
        let image = $broker.metadata.image();
        let all = endpoints(&image, $listener, $leaders.into_iter()).into_iter();
        Vec::from_iter(all.map(|endpoint| {
            ottla_protocol::messages::$message::NodeEndpoint::default()
                .with_node_id(broker_id(endpoint.node_id))
                .with_host(text(endpoint.host))
                .with_port(endpoint.port)
                .with_rack(endpoint.rack.map(text))
        }))
    }};
}
use node_endpoints;

/// The results of a request's acknowledgements.
struct Acknowledged {
    /// An error code, with a message if there is more to say.
    results: BTreeMap<PartitionId, (ErrorCode, Option<String>)>,
    /// The acknowledgements that have been applied and are not stored yet.
    unstored: Vec<(PartitionId, Arc<SharePartition>, WriteNumber)>,
    deadline: Instant,
}

impl Acknowledged {
    fn apply(
        ctx: &RequestContext<'_>,
        member: &MemberKey,
        all: BTreeMap<PartitionId, Vec<Acknowledgement>>,
        may_renew: bool,
        waiter: &Arc<Waiter>,
    ) -> Acknowledged {
        let requester = Requester::of(ctx);
        let mut acknowledged = Acknowledged {
            results: BTreeMap::new(),
            unstored: Vec::new(),
            deadline: deadline_after_ms(ctx.now, ctx.broker.config.share.write_timeout_ms),
        };
        for (id, batches) in all.into_iter().filter(|(_, batches)| !batches.is_empty()) {
            let share = led_partition(ctx, requester.as_ref(), id).and_then(|_| {
                check_acknowledgements(&batches, may_renew)?;
                let share = ctx.broker.shares.get(&share_key(member, id));
                let share = share.filter(|share| share.is_open());
                share.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
            });
            let result = match share {
                Err(error) => (error, None),
                Ok(share) => match share.acknowledge(&member.1, &batches, waiter, ctx.now) {
                    Err(Refusal { error, message }) => (error, Some(message)),
                    Ok(write) => {
                        acknowledged.unstored.push((id, share, write));
                        // This result stands if the write is not stored in time.
                        (ErrorCode::COORDINATOR_NOT_AVAILABLE, None)
                    }
                },
            };
            acknowledged.results.insert(id, result);
        }
        acknowledged
    }

    /// Collects the outcomes of the writes. Returns true when the results are final.
    fn poll(&mut self, now: Instant) -> bool {
        self.unstored.retain(|(id, share, write)| {
            let Some(outcome) = share.outcome_of(*write) else {
                return now < self.deadline;
            };
            let error = outcome.err().unwrap_or(ErrorCode::NONE);
            self.results.insert(*id, (error, None));
            false
        });
        self.unstored.is_empty()
    }
}

fn lock_duration_ms(broker: &Broker, member: &MemberKey) -> i32 {
    let image = broker.metadata.image();
    let config = broker.shares.context.group_config(&image, &member.0);
    config.limits.lock_duration_ms
}

#[cfg(test)]
mod tests;
