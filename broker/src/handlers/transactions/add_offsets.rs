//! AddOffsetsToTxn: a client of the older transaction protocol adds a group's offsets partition to
//! its transaction before committing offsets.

use std::sync::Arc;

use ottla_coordinator::OFFSETS_TOPIC;
use ottla_coordinator::transactions::{Generation, Partitions};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use ottla_replica::purgatory::Waiter;

use super::{producer, told};
use crate::broker::Groups;
use crate::context::RequestContext;
use crate::coordinators::runtime::coordinator_for;
use crate::coordinators::transactions::command::Until;
use crate::reply::Reply;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: AddOffsetsToTxnRequest,
) -> Reply<AddOffsetsToTxnResponse> {
    let version = ctx.version;
    let response = move |error: ErrorCode| {
        AddOffsetsToTxnResponse::default().with_error_code(told(error, version).0)
    };
    let log = coordinator_for(&groups.metadata.image(), OFFSETS_TOPIC, &request.group_id.0);
    let Some((index, _)) = log else {
        return Reply::Now(response(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    };
    let partitions = Partitions::one(OFFSETS_TOPIC, index);
    let producer = producer(request.producer_id, request.producer_epoch);
    let id: Arc<str> = Arc::from(request.transactional_id.0.as_str());
    let (waiter, connection) = (Waiter::new(ctx.signal), ctx.connection);
    let added = ctx.broker.coordinators.transactions.submit(
        &waiter,
        ctx.now,
        Arc::clone(&id),
        Until::Committed,
        move |machine, scene| {
            machine.check_connection(&id, producer, connection)?;
            let wanted = (Generation::Explicit, &partitions);
            machine.add_partitions(scene, &id, producer, wanted)
        },
    );
    added.map(move |added| response(added.err().unwrap_or(ErrorCode::NONE)))
}
