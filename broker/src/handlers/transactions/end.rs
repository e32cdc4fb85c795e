//! EndTxn: commits or aborts a transaction. From version 5 on, the response has the producer id and
//! epoch for the next transaction.

use std::sync::Arc;

use ottla_coordinator::transactions::{EndTransaction, Generation, Producer};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{EndTxnRequest, EndTxnResponse, ProducerId as WireProducerId};
use ottla_replica::purgatory::Waiter;

use super::{error_for_version, producer};
use crate::broker::Producers;
use crate::coordinators::transactions::command::Until;
use crate::handlers::records::init_producer_id::with_ids;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The first version that bumps the producer epoch after every transaction.
const OWN_EPOCH_FROM: i16 = 5;

pub fn handle(
    producers: Producers<'_>,
    ctx: &RequestContext<'_>,
    request: EndTxnRequest,
) -> Reply<EndTxnResponse> {
    let version = ctx.version;
    let generation = match version {
        OWN_EPOCH_FROM.. => Generation::Implicit,
        _ => Generation::Explicit,
    };
    let wanted = EndTransaction {
        transactional_id: request.transactional_id.0.to_string(),
        producer: producer(request.producer_id, request.producer_epoch),
        commit: request.committed,
        generation,
    };
    let transactions = Arc::clone(&ctx.broker.coordinators.transactions);
    let waiter = Waiter::new(ctx.signal);
    let connection = ctx.connection;
    let ended = with_ids(producers, ctx, move |now| {
        let id = Arc::from(wanted.transactional_id.as_str());
        transactions.submit(
            &waiter,
            now,
            id,
            Until::MarkersWritten,
            move |machine, context| {
                machine.check_connection_to_end(&wanted, connection)?;
                machine.end(context, &wanted)
            },
        )
    });
    ended.map(move |ended| response(ended, version))
}

fn response(ended: Result<Producer, ErrorCode>, version: i16) -> EndTxnResponse {
    let response = EndTxnResponse::default();
    match ended {
        Ok(next) if version >= OWN_EPOCH_FROM => response
            .with_producer_id(WireProducerId(next.id.0))
            .with_producer_epoch(next.epoch),
        Ok(_) => response,
        Err(error) => response.with_error_code(error_for_version(error, version).0),
    }
}
