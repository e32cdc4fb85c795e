//! AddOffsetsToTxn: a client of the older transaction protocol adds a group's offsets partition to
//! its transaction before committing offsets.

use ottla_coordinator::OFFSETS_TOPIC;
use ottla_coordinator::transactions::{Generation, Partitions};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use ottla_replica::purgatory::Waiter;

use super::{error_for_version, producer};
use crate::broker::Groups;
use crate::coordinators::runtime::coordinator_for;
use crate::handlers::transactions::add_partitions::add;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn handle(
    groups: Groups<'_>,
    ctx: &RequestContext<'_>,
    request: AddOffsetsToTxnRequest,
) -> Reply<AddOffsetsToTxnResponse> {
    let version = ctx.version;
    let response = move |error: ErrorCode| {
        AddOffsetsToTxnResponse::default().with_error_code(error_for_version(error, version).0)
    };
    let log = coordinator_for(&groups.metadata.image(), OFFSETS_TOPIC, &request.group_id.0);
    let Some((index, _)) = log else {
        return Reply::Now(response(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    };
    let partitions = Partitions::one(OFFSETS_TOPIC, index);
    let producer = producer(request.producer_id, request.producer_epoch);
    let id = &request.transactional_id;
    let waiter = Waiter::new(ctx.signal);
    let added = add(ctx, &waiter, id, producer, Generation::Explicit, partitions);
    added.map(move |added| response(added.err().unwrap_or(ErrorCode::NONE)))
}
