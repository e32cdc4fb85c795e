//! AddPartitionsToTxn. Clients of the older transaction protocol add the partitions that they are
//! about to write to. From version 4 on, the request comes from partition leaders, batches many
//! transactions, and may only verify that partitions were added.

use std::sync::Arc;

use ottla_controller::MetadataImage;
use ottla_coordinator::transactions::{Generation, Partitions, Producer};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use ottla_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use ottla_protocol::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
use ottla_replica::purgatory::Waiter;

use super::{error_for_version, producer};
use crate::broker::Cluster;
use crate::coordinators::transactions::command::Until;
use crate::request::context::RequestContext;
use crate::request::reply::{Parked, Reply};

/// The first version that is sent by partition leaders and batches transactions.
pub(crate) const BATCHED_FROM: i16 = 4;

type Added = Result<(), ErrorCode>;

pub fn handle(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: AddPartitionsToTxnRequest,
) -> Reply<AddPartitionsToTxnResponse> {
    let version = ctx.version;
    let image = cluster.metadata.image();
    if version >= BATCHED_FROM {
        return batched(ctx, &image, request);
    }
    let topics = request.v3_and_below_topics;
    let response = move |topics: &[AddPartitionsToTxnTopic],
                         of: &dyn Fn(&str, i32) -> ErrorCode| {
        AddPartitionsToTxnResponse::default()
            .with_results_by_topic_v3_and_below(results(topics, of))
    };
    if topics.iter().any(|topic| !exists_whole(&image, topic)) {
        return Reply::Now(response(&topics, &|topic, index| {
            if exists(&image, topic, index) {
                ErrorCode::OPERATION_NOT_ATTEMPTED
            } else {
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            }
        }));
    }
    let id = &request.v3_and_below_transactional_id;
    let producer = producer(
        request.v3_and_below_producer_id,
        request.v3_and_below_producer_epoch,
    );
    let wanted = partitions(&topics);
    let waiter = Waiter::new(ctx.signal);
    add(ctx, &waiter, id, producer, Generation::Explicit, wanted).map(move |added| {
        let error = error_for_version(added.err().unwrap_or(ErrorCode::NONE), version);
        response(&topics, &|_, _| error)
    })
}

pub(super) fn add(
    ctx: &RequestContext<'_>,
    waiter: &Arc<Waiter>,
    id: &str,
    producer: Producer,
    generation: Generation,
    partitions: Partitions,
) -> Reply<Added> {
    let id: Arc<str> = Arc::from(id);
    let transactions = &ctx.broker.coordinators.transactions;
    let connection = ctx.connection;
    transactions.submit(
        waiter,
        ctx.now,
        Arc::clone(&id),
        Until::Committed,
        move |machine, context| {
            if generation == Generation::Explicit {
                machine.check_connection(&id, producer, connection)?;
            }
            machine.add_partitions(context, &id, producer, generation, &partitions)
        },
    )
}

pub(crate) fn exists(image: &MetadataImage, topic: &str, index: i32) -> bool {
    let topic = image.topics.by_name(topic);
    topic.is_some_and(|topic| topic.partition(index).is_some())
}

fn exists_whole(image: &MetadataImage, topic: &AddPartitionsToTxnTopic) -> bool {
    let mut indexes = topic.partitions.iter();
    indexes.all(|index| exists(image, &topic.name.0, *index))
}

fn partitions(topics: &[AddPartitionsToTxnTopic]) -> Partitions {
    let mut all = Partitions::default();
    for topic in topics {
        let indexes = all.0.entry(topic.name.0.to_string()).or_default();
        indexes.extend(&topic.partitions);
    }
    all
}

pub(crate) fn results(
    topics: &[AddPartitionsToTxnTopic],
    of: &dyn Fn(&str, i32) -> ErrorCode,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let topics = topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|index| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(of(&topic.name.0, *index).0)
        });
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name.clone())
            .with_results_by_partition(partitions.collect())
    });
    topics.collect()
}

/// One transaction of a batched request, with its completed or pending result.
struct BatchEntry {
    transaction: AddPartitionsToTxnTransaction,
    reply: Result<Added, Box<dyn Parked<Added>>>,
}

fn batched(
    ctx: &RequestContext<'_>,
    image: &MetadataImage,
    request: AddPartitionsToTxnRequest,
) -> Reply<AddPartitionsToTxnResponse> {
    let waiter = Waiter::new(ctx.signal);
    let all = request.transactions.into_iter().map(|transaction| {
        let is_known = transaction
            .topics
            .iter()
            .all(|topic| exists_whole(image, topic));
        let reply = if is_known {
            ask(ctx, &waiter, &transaction)
        } else {
            Reply::Now(Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))
        };
        let reply = match reply {
            Reply::Now(added) => Ok(added),
            Reply::Parked(waits) => Err(waits),
            Reply::NoReply | Reply::Close(_) => Ok(Err(ErrorCode::UNKNOWN_SERVER_ERROR)),
        };
        BatchEntry { transaction, reply }
    });
    let all = ParkedBatch {
        all: all.collect(),
        waiter,
    };
    Reply::now_or_parked(all, ctx.now)
}

fn ask(
    ctx: &RequestContext<'_>,
    waiter: &Arc<Waiter>,
    transaction: &AddPartitionsToTxnTransaction,
) -> Reply<Added> {
    let id = transaction.transactional_id.as_str();
    let producer = producer(transaction.producer_id, transaction.producer_epoch);
    let partitions = partitions(&transaction.topics);
    if !transaction.verify_only {
        return add(ctx, waiter, id, producer, Generation::Implicit, partitions);
    }
    let id: Arc<str> = Arc::from(id);
    let transactions = &ctx.broker.coordinators.transactions;
    transactions.submit(
        waiter,
        ctx.now,
        Arc::clone(&id),
        Until::Committed,
        move |machine, _| machine.verify(&id, producer, &partitions),
    )
}

struct ParkedBatch {
    all: Vec<BatchEntry>,
    waiter: Arc<Waiter>,
}

impl Parked<AddPartitionsToTxnResponse> for ParkedBatch {
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    fn deadline(&self) -> Option<std::time::Instant> {
        let waits = self.all.iter().filter_map(|one| one.reply.as_ref().err());
        waits.filter_map(|waits| waits.deadline()).min()
    }

    fn resume(&mut self, now: std::time::Instant) -> Option<AddPartitionsToTxnResponse> {
        self.waiter.rearm();
        let mut is_over = true;
        for one in &mut self.all {
            if let Err(waits) = &mut one.reply {
                match waits.resume(now) {
                    Some(added) => one.reply = Ok(added),
                    None => is_over = false,
                }
            }
        }
        is_over.then(|| {
            let results = self.all.iter().map(|one| {
                let added = one.reply.as_ref().ok().copied().unwrap_or(Ok(()));
                let error = added.err().unwrap_or(ErrorCode::NONE);
                AddPartitionsToTxnResult::default()
                    .with_transactional_id(one.transaction.transactional_id.clone())
                    .with_topic_results(results(&one.transaction.topics, &|_, _| error))
            });
            AddPartitionsToTxnResponse::default().with_results_by_transaction(results.collect())
        })
    }
}
