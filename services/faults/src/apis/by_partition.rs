//! The APIs that have a result for each partition. Only the selected partitions of a request fail.

use ottla_protocol::messages as api;

use super::{Failed, Failure, Fallible, Topic};

/// Takes the fields that identify a topic; the paths to a partition's index in the request and in
/// the response; and the types of a topic's and a partition's result, with the fields of a failure.
macro_rules! by_partition {
    (@topic $it:ident $name:ident) => { Topic::named(&$it.$name) };
    (@topic $it:ident $name:ident $id:ident) => { Topic::new(&$it.$name, $it.$id) };
    ($request:ident, [$($field:ident),+], $topics:ident.$asked:ident.$index:ident
     => $results:ident.$answered:ident.$result_index:ident,
     $module:ident::{$of_topic:ident, $of_partition:ident} $(, $unknown:ident = -1)?) => {
        impl Fallible for api::$request {
            const HAS_PARTITIONS: bool = true;

            fn topics(&self) -> Vec<Topic> {
                let each = self.$topics.iter().flat_map(|it| {
                    let topic = by_partition!(@topic it $($field)+);
                    it.$asked.iter().map(move |partition| topic.at(partition.$index))
                });
                each.collect()
            }

            fn fail(&mut self, failure: &Failure<'_>) -> Option<Failed<Self::Response>> {
                let mut results = Vec::new();
                for it in &mut self.$topics {
                    let topic = by_partition!(@topic it $($field)+);
                    let mut result = api::$module::$of_topic::default();
                    $(result.$field = it.$field.to_owned();)+
                    let selects = |index| (failure.selects)(&topic.at(index));
                    for failed in it.$asked.extract_if(.., |asked| selects(asked.$index)) {
                        let mut partition = api::$module::$of_partition::default();
                        partition.$result_index = failed.$index;
                        partition.error_code = failure.code;
                        $(partition.$unknown = -1;)?
                        result.$answered.push(partition);
                    }
                    results.extend(Some(result).filter(|it| !it.$answered.is_empty()));
                }
                self.$topics.retain(|it| !it.$asked.is_empty());
                let is_whole = self.$topics.is_empty();
                Failed::with(results, is_whole, |response: &mut Self::Response, new| {
                    // Some clients keep only the last entry of a topic that is listed twice.
                    let mut topics = response.$results.iter_mut();
                    let Some(old) = topics.find(|old| $(old.$field == new.$field)&&+) else {
                        return response.$results.push(new);
                    };
                    for partition in new.$answered {
                        old.$answered.retain(|it| it.$result_index != partition.$result_index);
                        old.$answered.push(partition);
                    }
                })
            }
        }
    };
}

by_partition!(
    ProduceRequest, [name, topic_id],
    topic_data.partition_data.index => responses.partition_responses.index,
    produce_response::{TopicProduceResponse, PartitionProduceResponse}, base_offset = -1
);

by_partition!(
    FetchRequest, [topic, topic_id],
    topics.partitions.partition => responses.partitions.partition_index,
    fetch_response::{FetchableTopicResponse, PartitionData}, high_watermark = -1
);

by_partition!(
    ListOffsetsRequest, [name],
    topics.partitions.partition_index => topics.partitions.partition_index,
    list_offsets_response::{ListOffsetsTopicResponse, ListOffsetsPartitionResponse}
);

by_partition!(
    OffsetCommitRequest, [name, topic_id],
    topics.partitions.partition_index => topics.partitions.partition_index,
    offset_commit_response::{OffsetCommitResponseTopic, OffsetCommitResponsePartition}
);

by_partition!(
    TxnOffsetCommitRequest, [name, topic_id],
    topics.partitions.partition_index => topics.partitions.partition_index,
    txn_offset_commit_response::{TxnOffsetCommitResponseTopic, TxnOffsetCommitResponsePartition}
);
