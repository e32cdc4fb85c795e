//! The APIs whose requests fail as a whole.

use ottla_protocol::messages::{self as api, BrokerId};

use super::{Failed, Failure, Fallible, Topic};

const COORDINATOR_BATCHES_FROM: i16 = 4;
const OFFSET_FETCH_GROUP_ERROR_FROM: i16 = 2;
const OFFSET_FETCH_GROUPS_FROM: i16 = 8;
const ADD_PARTITIONS_OF_BROKERS_FROM: i16 = 4;

/// For a response that has one error code. A share session names a topic only when it changes, so
/// its requests cannot be selected by topic either.
macro_rules! with_one_code {
    ($($request:ident),+) => {$(
        impl Fallible for api::$request {
            const HAS_TOPICS: bool = false;

            fn fail(&mut self, failure: &Failure<'_>) -> Option<Failed<Self::Response>> {
                Some(Failed::Whole(Self::Response::default().with_error_code(failure.code)))
            }
        }
    )+};
}

with_one_code!(
    HeartbeatRequest,
    LeaveGroupRequest,
    SyncGroupRequest,
    InitProducerIdRequest,
    AddOffsetsToTxnRequest,
    EndTxnRequest,
    ConsumerGroupHeartbeatRequest,
    ShareGroupHeartbeatRequest,
    StreamsGroupHeartbeatRequest,
    ShareFetchRequest,
    ShareAcknowledgeRequest
);

impl Fallible for api::JoinGroupRequest {
    const HAS_TOPICS: bool = false;

    fn fail(&mut self, failure: &Failure<'_>) -> Option<Failed<Self::Response>> {
        let response = Self::Response::default().with_member_id(self.member_id.clone());
        Some(Failed::Whole(response.with_error_code(failure.code)))
    }
}

impl Fallible for api::FindCoordinatorRequest {
    const HAS_TOPICS: bool = false;

    fn fail(&mut self, failure: &Failure<'_>) -> Option<Failed<Self::Response>> {
        let response = Self::Response::default();
        if failure.version < COORDINATOR_BATCHES_FROM {
            let response = response.with_node_id(BrokerId(-1)).with_port(-1);
            return Some(Failed::Whole(response.with_error_code(failure.code)));
        }
        let results = self.coordinator_keys.drain(..).map(|key| {
            api::find_coordinator_response::Coordinator::default()
                .with_key(key)
                .with_node_id(BrokerId(-1))
                .with_port(-1)
                .with_error_code(failure.code)
        });
        Some(Failed::Whole(response.with_coordinators(results.collect())))
    }
}

impl Fallible for api::OffsetFetchRequest {
    const HAS_PARTITIONS: bool = true;

    fn topics(&self) -> Vec<Topic> {
        let older = self.topics.iter().flatten();
        let older = older.flat_map(|it| Topic::named(&it.name).each_of(&it.partition_indexes));
        let newer = self.groups.iter().flat_map(|it| it.topics.iter().flatten());
        let newer =
            newer.flat_map(|it| Topic::new(&it.name, it.topic_id).each_of(&it.partition_indexes));
        older.chain(newer).collect()
    }

    fn fail(&mut self, failure: &Failure<'_>) -> Option<Failed<Self::Response>> {
        use api::offset_fetch_response::*;
        let groups = self.groups.drain(..).map(|it| {
            OffsetFetchResponseGroup::default()
                .with_group_id(it.group_id)
                .with_error_code(failure.code)
        });
        let topics = self.topics.iter().flatten().map(|topic| {
            let partitions = topic.partition_indexes.iter().map(|index| {
                OffsetFetchResponsePartition::default()
                    .with_partition_index(*index)
                    .with_committed_offset(-1)
                    .with_error_code(failure.code)
            });
            OffsetFetchResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        let response = Self::Response::default();
        Some(Failed::Whole(
            if failure.version >= OFFSET_FETCH_GROUPS_FROM {
                response.with_groups(groups.collect())
            } else if failure.version >= OFFSET_FETCH_GROUP_ERROR_FROM {
                response.with_error_code(failure.code)
            } else {
                response.with_topics(topics.collect())
            },
        ))
    }
}

impl Fallible for api::AddPartitionsToTxnRequest {
    const HAS_PARTITIONS: bool = true;

    fn topics(&self) -> Vec<Topic> {
        let topics = self.v3_and_below_topics.iter();
        let each = topics.flat_map(|it| Topic::named(&it.name).each_of(&it.partitions));
        each.collect()
    }

    fn fail(&mut self, failure: &Failure<'_>) -> Option<Failed<Self::Response>> {
        use api::add_partitions_to_txn_response::*;
        let response = Self::Response::default();
        if failure.version >= ADD_PARTITIONS_OF_BROKERS_FROM {
            return Some(Failed::Whole(response.with_error_code(failure.code)));
        }
        let topics = self.v3_and_below_topics.drain(..).map(|topic| {
            let partitions = topic.partitions.iter().map(|index| {
                AddPartitionsToTxnPartitionResult::default()
                    .with_partition_index(*index)
                    .with_partition_error_code(failure.code)
            });
            AddPartitionsToTxnTopicResult::default()
                .with_name(topic.name)
                .with_results_by_partition(partitions.collect())
        });
        Some(Failed::Whole(
            response.with_results_by_topic_v3_and_below(topics.collect()),
        ))
    }
}
