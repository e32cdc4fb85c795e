//! ShareAcknowledge: acknowledges records without fetching more, and may close the share session.
//! It is answered when the acknowledgements are stored.

use std::sync::Arc;
use std::time::Instant;

use ottla_config::ListenerName;
use ottla_protocol::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, PartitionData, ShareAcknowledgeTopicResponse,
};
use ottla_protocol::messages::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};
use ottla_replica::purgatory::Waiter;

use super::{
    Acknowledged, acknowledgements, leader_for, lock_duration_ms, member_key, node_endpoints,
};
use crate::broker::{Broker, Logs};
use crate::handlers::wire::text;
use crate::request::context::RequestContext;
use crate::request::reply::{Parked, Reply};
use crate::share::sessions::{FINAL_EPOCH, MemberKey};

pub fn handle(
    logs: Logs<'_>,
    ctx: &RequestContext<'_>,
    mut request: ShareAcknowledgeRequest,
) -> Reply<ShareAcknowledgeResponse> {
    let epoch = request.share_session_epoch;
    let member = member_key(ctx, request.group_id.as_ref(), request.member_id.as_ref());
    let sessions = &logs.broker.shares.sessions;
    let (session, member) = match member.and_then(|it| Ok((sessions.resume(&it, epoch)?, it))) {
        Ok(found) => found,
        Err(error) => {
            return Reply::Now(ShareAcknowledgeResponse::default().with_error_code(error.0));
        }
    };
    let waiter = Waiter::new(ctx.signal);
    let all = acknowledgements!(request);
    let acknowledged = Acknowledged::apply(ctx, &member, all, request.is_renew_ack, &waiter);
    if epoch == FINAL_EPOCH {
        session.lock().close(&member.1, ctx.now);
    }
    let parked = Acknowledging {
        broker: Arc::clone(ctx.broker),
        listener: ctx.listener.clone(),
        member,
        waiter,
        acknowledged,
    };
    Reply::now_or_parked(parked, ctx.now)
}

struct Acknowledging {
    broker: Arc<Broker>,
    listener: ListenerName,
    member: MemberKey,
    waiter: Arc<Waiter>,
    acknowledged: Acknowledged,
}

impl Parked<ShareAcknowledgeResponse> for Acknowledging {
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.acknowledged.deadline)
    }

    fn resume(&mut self, now: Instant) -> Option<ShareAcknowledgeResponse> {
        self.waiter.rearm();
        self.acknowledged.poll(now).then(|| self.response())
    }
}

impl Acknowledging {
    fn response(&self) -> ShareAcknowledgeResponse {
        let mut topics: Vec<ShareAcknowledgeTopicResponse> = Vec::new();
        let mut leaders = Vec::new();
        for (id, (error, message)) in &self.acknowledged.results {
            let mut partition = PartitionData::default()
                .with_partition_index(id.1)
                .with_error_code(error.0)
                .with_error_message(message.as_ref().map(text));
            if let Some(leader) = leader_for(&self.broker, *id, &[*error]) {
                partition.current_leader = LeaderIdAndEpoch::default()
                    .with_leader_id(leader.leader_id.0)
                    .with_leader_epoch(leader.leader_epoch.0);
                leaders.push(leader);
            }
            match topics.last_mut() {
                Some(topic) if topic.topic_id == id.0.0 => topic.partitions.push(partition),
                _ => topics.push(ShareAcknowledgeTopicResponse {
                    topic_id: id.0.0,
                    partitions: vec![partition],
                }),
            }
        }
        let endpoints = node_endpoints!(
            share_acknowledge_response,
            self.broker,
            &self.listener,
            leaders
        );
        ShareAcknowledgeResponse::default()
            .with_acquisition_lock_timeout_ms(lock_duration_ms(&self.broker, &self.member))
            .with_responses(topics)
            .with_node_endpoints(endpoints)
    }
}
