//! DescribeProducers: lists the idempotent and transactional producers known to partitions, which
//! helps to find a hanging transaction.

use std::collections::BTreeSet;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_producers_request::TopicRequest;
use ottla_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use ottla_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse};
use ottla_protocol::types::ProducerId;
use ottla_replica::metadata::TopicKey;
use ottla_storage::log::ProducerEntry;

use crate::broker::Logs;
use crate::errors::ToErrorCode;
use crate::handlers::records::hosted;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The transaction start offset that is reported for a producer without an open transaction.
const NO_TRANSACTION: i64 = -1;

pub fn handle(
    logs: Logs<'_>,
    _ctx: &RequestContext<'_>,
    request: DescribeProducersRequest,
) -> Reply<DescribeProducersResponse> {
    // Describe each partition only once, so that duplicates in the request cannot inflate the
    // response.
    let mut seen = BTreeSet::new();
    let topics = request.topics.into_iter();
    let topics = topics.map(|topic| {
        let indexes = topic.partition_indexes.iter().copied();
        let new = indexes.filter(|index| seen.insert((topic.name.clone(), *index)));
        let new = new.collect();
        describe_topic(&logs, topic, new)
    });
    Reply::Now(DescribeProducersResponse::default().with_topics(topics.collect()))
}

fn describe_topic(logs: &Logs<'_>, topic: TopicRequest, indexes: Vec<i32>) -> TopicResponse {
    let key = TopicKey::Name(topic.name.0.as_str().into());
    let hosted = hosted::topic(logs, &key);
    let describe = |index| {
        let partition = hosted::partition(logs, &key, hosted.as_deref(), index);
        let partition = partition.map_err(|(error, _)| error)?;
        let producers = partition.producers(state);
        producers.map_err(|error| error.error_code())
    };
    let partitions = indexes.into_iter().map(|index| {
        let answer = PartitionResponse::default()
            .with_partition_index(index)
            .with_error_message(None);
        match describe(index) {
            Ok(producers) => answer.with_active_producers(producers),
            Err(ErrorCode(code)) => answer.with_error_code(code),
        }
    });
    TopicResponse::default()
        .with_partitions(partitions.collect())
        .with_name(topic.name)
}

fn state(id: ProducerId, entry: &ProducerEntry) -> ProducerState {
    let open = entry.current_transaction_first_offset;
    let last = entry.batches().last();
    ProducerState::default()
        .with_producer_id(id.0.into())
        .with_producer_epoch(i32::from(entry.epoch))
        .with_last_sequence(entry.last_sequence())
        .with_last_timestamp(last.map_or(entry.last_timestamp, |batch| batch.timestamp))
        .with_coordinator_epoch(entry.coordinator_epoch)
        .with_current_txn_start_offset(open.map_or(NO_TRANSACTION, |offset| offset.0))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ottla_protocol::messages::{StrBytes, TopicName};
    use ottla_protocol::{BatchBuilder, ProducerId};
    use ottla_replica::clock::Times;

    use super::*;
    use crate::handlers::testing::TestBroker;

    fn asked(topic: &'static str, indexes: &[i32]) -> TopicRequest {
        TopicRequest::default()
            .with_name(TopicName(StrBytes::from_static_str(topic)))
            .with_partition_indexes(indexes.to_vec())
    }

    fn append(broker: &TestBroker, batch: BatchBuilder) {
        let partition = broker.broker.replicas.partitions.get("a", 0).unwrap();
        let times = Times {
            now: broker.broker.clock.now(),
            now_ms: 1,
        };
        let appended = partition.append(batch.build().unwrap(), times, None);
        appended.unwrap();
    }

    #[test]
    fn producers_are_told_with_their_last_batch_and_each_partition_once() {
        let broker = TestBroker::new();
        broker.create_topic("a", 2);
        append(&broker, with_producer(7, 3, 0, &[20, 10]));
        append(&broker, with_producer(7, 3, 2, &[5]));
        append(&broker, with_producer(6, 0, 0, &[30]));
        let topics = vec![
            asked("a", &[0, 1, 0, 5]),
            asked("a", &[0]),
            asked("b", &[0]),
        ];
        let request = DescribeProducersRequest::default().with_topics(topics);
        let response = broker.call(0, request);
        let partitions: Vec<_> = response
            .topics
            .iter()
            .map(|topic| {
                let partitions = topic.partitions.iter();
                let one = |p: &PartitionResponse| {
                    (p.partition_index, p.error_code, p.active_producers.len())
                };
                partitions.map(one).collect::<Vec<_>>()
            })
            .collect();
        assert_eq!(
            partitions,
            [
                vec![(0, 0, 2), (1, 0, 0), (5, 3, 0)],
                vec![],
                vec![(0, 3, 0)]
            ]
        );
        let producers = &response.topics[0].partitions[0].active_producers;
        let seven = ProducerState::default()
            .with_producer_id(7.into())
            .with_producer_epoch(3)
            .with_last_sequence(2)
            .with_last_timestamp(5)
            .with_coordinator_epoch(-1)
            .with_current_txn_start_offset(-1);
        assert_eq!(producers[1], seven);
    }

    fn with_producer(id: i64, epoch: i16, sequence: i32, times: &[i64]) -> BatchBuilder {
        let mut batch = BatchBuilder::new().producer(ProducerId(id), epoch, sequence);
        for time in times {
            batch.append(*time, None, Some(b"v"), &[]);
        }
        batch
    }
}
