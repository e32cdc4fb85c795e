//! InitProducerId. An idempotent producer always gets a new producer id with epoch 0. A
//! transactional producer keeps the producer id of its transactional id and gets the next epoch,
//! which fences the previous producer.

use std::sync::Arc;
use std::time::Instant;

use ottla_controller::command::AllocateProducerIdsError;
use ottla_controller::{Command, CommandReply};
use ottla_coordinator::transactions::{InitProducer, Producer};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};
use ottla_protocol::types::ProducerId;
use ottla_replica::purgatory::Waiter;

use crate::broker::Producers;
use crate::coordinators::transactions::command::Until;
use crate::errors::TimedOut;
use crate::errors::ToErrorCode;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// How long to wait for the controller to allocate a block of producer ids. The request has no
/// timeout field for the allocation.
const ALLOCATE_TIMEOUT_MS: i32 = 10_000;
/// The first version whose clients understand PRODUCER_FENCED.
const FENCED_FROM: i16 = 4;

pub fn handle(
    producers: Producers<'_>,
    ctx: &RequestContext<'_>,
    request: InitProducerIdRequest,
) -> Reply<InitProducerIdResponse> {
    if request.transactional_id.is_some() {
        return transactional(producers, ctx, &request);
    }
    let broker = Arc::clone(ctx.broker);
    // Other requests may already have used up the new block of ids. In that case the client
    // retries.
    with_ids(producers, ctx, move |_| {
        let id = broker.producer_ids.take();
        let id = id.ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        Reply::Now(id.map(|id| Producer { id, epoch: 0 }))
    })
    .map(|producer| producer.map_or_else(failed, allocated))
}

fn transactional(
    producers: Producers<'_>,
    ctx: &RequestContext<'_>,
    request: &InitProducerIdRequest,
) -> Reply<InitProducerIdResponse> {
    let id = request.transactional_id.as_ref();
    if request.enable_2_pc {
        // Two-phase commit, which keeps a transaction open without a timeout, is not supported yet.
        return Reply::Now(failed(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED));
    }
    let had = (request.producer_id.0 >= 0).then_some(Producer {
        id: ProducerId(request.producer_id.0),
        epoch: request.producer_epoch,
    });
    let wanted = InitProducer {
        transactional_id: id.map(|id| id.0.to_string()).unwrap_or_default(),
        timeout_ms: request.transaction_timeout_ms,
        had,
    };
    let transactions = Arc::clone(&ctx.broker.coordinators.transactions);
    let waiter = Waiter::new(ctx.signal);
    let version = ctx.version;
    let started = with_ids(producers, ctx, move |now| {
        let id = Arc::from(&*wanted.transactional_id);
        transactions.submit(
            &waiter,
            now,
            id,
            Until::Committed,
            move |machine, context| machine.init_producer(context, &wanted),
        )
    });
    started.map(move |started| match started {
        Err(ErrorCode::PRODUCER_FENCED) if version < FENCED_FROM => {
            failed(ErrorCode::INVALID_PRODUCER_EPOCH)
        }
        started => started.map_or_else(failed, allocated),
    })
}

/// Calls `next` once this broker has producer ids available, first requesting a block from the
/// controller if necessary.
pub fn with_ids<T: Send + 'static>(
    producers: Producers<'_>,
    ctx: &RequestContext<'_>,
    next: impl FnOnce(Instant) -> Reply<Result<T, ErrorCode>> + Send + 'static,
) -> Reply<Result<T, ErrorCode>> {
    let image = producers.metadata.image();
    producers.producer_ids.drop_outdated(image.next_producer_id);
    if producers.producer_ids.has_some() {
        return next(ctx.now);
    }
    let Some(registered) = image.brokers.get(producers.node_id) else {
        return Reply::Now(Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    };
    let command = Command::AllocateProducerIds {
        broker_id: producers.node_id,
        broker_epoch: registered.epoch,
    };
    let broker = Arc::clone(ctx.broker);
    let added = ctx.submit(command, ALLOCATE_TIMEOUT_MS, move |reply| {
        add_block(&broker, reply)
    });
    added.then(ctx.now, |added, now| match added {
        Ok(()) => next(now),
        Err(error) => Reply::Now(Err(error)),
    })
}

fn add_block(
    broker: &crate::broker::Broker,
    reply: Result<CommandReply, TimedOut>,
) -> Result<(), ErrorCode> {
    match reply {
        Ok(CommandReply::ProducerIdsAllocated(Ok(block))) => {
            broker.producer_ids.add(block.first, block.count);
            Ok(())
        }
        Ok(CommandReply::ProducerIdsAllocated(Err(
            error @ AllocateProducerIdsError::Exhausted,
        ))) => Err(error.error_code()),
        // Return a coordinator error, which producers retry. Many clients treat controller errors
        // as fatal.
        Ok(CommandReply::ProducerIdsAllocated(Err(_)) | CommandReply::Refused(_))
        | Err(TimedOut) => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
        Ok(_) => Err(ErrorCode::UNKNOWN_SERVER_ERROR),
    }
}

fn allocated(producer: Producer) -> InitProducerIdResponse {
    InitProducerIdResponse::default()
        .with_producer_id(producer.id.0.into())
        .with_producer_epoch(producer.epoch)
}

pub(crate) fn failed(error: ErrorCode) -> InitProducerIdResponse {
    InitProducerIdResponse::default()
        .with_error_code(error.code())
        .with_producer_id((-1).into())
        .with_producer_epoch(-1)
}

#[cfg(test)]
mod tests {
    use ottla_controller::decide::PRODUCER_ID_STEP_MIN;
    use ottla_protocol::mirror::MIRROR_OF;

    use super::*;
    use crate::handlers::testing::TestBroker;

    const TOPIC: i8 = 2;

    #[test]
    fn a_broker_issues_no_id_from_before_the_release_of_a_mirror() {
        let test = TestBroker::new();
        test.create_topic("t", 1);
        let new_id = || {
            let request = InitProducerIdRequest::default().with_transactional_id(None);
            test.call(4, request).producer_id.0
        };
        let first = new_id();
        test.set_config(TOPIC, "t", MIRROR_OF, "restore:x");
        assert_eq!(new_id(), first + 1);
        test.set_config(TOPIC, "t", MIRROR_OF, "");
        assert!(new_id() > first + PRODUCER_ID_STEP_MIN);
    }
}
