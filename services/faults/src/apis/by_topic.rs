//! The APIs that have a result for each topic. Only the selected topics of a request fail.

use ottla_protocol::messages as api;
use uuid::Uuid;

use super::{Failed, Failure, Fallible, Topic};

/// Takes the lists of topics of the request and of the response, the fields that identify a topic,
/// and the result of a topic that fails.
macro_rules! by_topic {
    (@topic $it:ident $name:ident) => { Topic::named(&$it.$name) };
    (@topic $it:ident $name:ident $id:ident) => { Topic::new(&$it.$name, $it.$id) };
    ($request:ident, $topics:ident => $results:ident, [$($field:ident),+],
     |$topic:ident, $code:ident| $result:block) => {
        impl Fallible for api::$request {
            fn topics(&self) -> Vec<Topic> {
                self.$topics.iter().map(|it| by_topic!(@topic it $($field)+)).collect()
            }

            fn fail(&mut self, failure: &Failure<'_>) -> Option<Failed<Self::Response>> {
                let $code = failure.code;
                let failed = (self.$topics)
                    .extract_if(.., |it| (failure.selects)(&by_topic!(@topic it $($field)+)));
                let results = failed.map(|$topic| $result).collect();
                with_results(results, self.$topics.is_empty(), |it| &mut it.$results)
            }
        }
    };
}

fn with_results<R: Default + 'static, T: Send + 'static>(
    results: Vec<T>,
    is_whole: bool,
    list: fn(&mut R) -> &mut Vec<T>,
) -> Option<Failed<R>> {
    if results.is_empty() {
        return None;
    }
    if !is_whole {
        return Some(Failed::Part(Box::new(move |it| list(it).extend(results))));
    }
    let mut response = R::default();
    *list(&mut response) = results;
    Some(Failed::Whole(response))
}

by_topic!(ProduceRequest, topic_data => responses, [name, topic_id], |topic, code| {
    use api::produce_response::*;
    let partitions = topic.partition_data.iter().map(|it| {
        PartitionProduceResponse::default()
            .with_index(it.index)
            .with_base_offset(-1)
            .with_error_code(code)
    });
    TopicProduceResponse::default()
        .with_name(topic.name)
        .with_topic_id(topic.topic_id)
        .with_partition_responses(partitions.collect())
});

by_topic!(FetchRequest, topics => responses, [topic, topic_id], |topic, code| {
    use api::fetch_response::*;
    let partitions = topic.partitions.iter().map(|it| {
        PartitionData::default()
            .with_partition_index(it.partition)
            .with_high_watermark(-1)
            .with_error_code(code)
    });
    FetchableTopicResponse::default()
        .with_topic(topic.topic)
        .with_topic_id(topic.topic_id)
        .with_partitions(partitions.collect())
});

by_topic!(ListOffsetsRequest, topics => topics, [name], |topic, code| {
    use api::list_offsets_response::*;
    let partitions = topic.partitions.iter().map(|it| {
        ListOffsetsPartitionResponse::default()
            .with_partition_index(it.partition_index)
            .with_error_code(code)
    });
    ListOffsetsTopicResponse::default()
        .with_name(topic.name)
        .with_partitions(partitions.collect())
});

by_topic!(OffsetCommitRequest, topics => topics, [name, topic_id], |topic, code| {
    use api::offset_commit_response::*;
    let partitions = topic.partitions.iter().map(|it| {
        OffsetCommitResponsePartition::default()
            .with_partition_index(it.partition_index)
            .with_error_code(code)
    });
    OffsetCommitResponseTopic::default()
        .with_name(topic.name)
        .with_topic_id(topic.topic_id)
        .with_partitions(partitions.collect())
});

by_topic!(TxnOffsetCommitRequest, topics => topics, [name, topic_id], |topic, code| {
    use api::txn_offset_commit_response::*;
    let partitions = topic.partitions.iter().map(|it| {
        TxnOffsetCommitResponsePartition::default()
            .with_partition_index(it.partition_index)
            .with_error_code(code)
    });
    TxnOffsetCommitResponseTopic::default()
        .with_name(topic.name)
        .with_topic_id(topic.topic_id)
        .with_partitions(partitions.collect())
});

by_topic!(CreateTopicsRequest, topics => topics, [name], |topic, code| {
    use api::create_topics_response::*;
    CreatableTopicResult::default()
        .with_name(topic.name)
        .with_error_code(code)
        .with_error_message(None)
});

by_topic!(CreatePartitionsRequest, topics => results, [name], |topic, code| {
    use api::create_partitions_response::*;
    CreatePartitionsTopicResult::default().with_name(topic.name).with_error_code(code)
});

fn maybe_named(name: Option<&api::TopicName>, id: Uuid) -> Topic {
    Topic {
        name: name.cloned().unwrap_or_default(),
        id,
    }
}

impl Fallible for api::DeleteTopicsRequest {
    fn topics(&self) -> Vec<Topic> {
        let newer = self
            .topics
            .iter()
            .map(|it| maybe_named(it.name.as_ref(), it.topic_id));
        newer
            .chain(self.topic_names.iter().map(Topic::named))
            .collect()
    }

    fn fail(&mut self, failure: &Failure<'_>) -> Option<Failed<Self::Response>> {
        let selects = failure.selects;
        let results = self.topics().into_iter().filter(selects).map(|topic| {
            api::delete_topics_response::DeletableTopicResult::default()
                .with_name(Some(topic.name))
                .with_topic_id(topic.id)
                .with_error_code(failure.code)
        });
        self.topics
            .retain(|it| !selects(&maybe_named(it.name.as_ref(), it.topic_id)));
        self.topic_names.retain(|it| !selects(&Topic::named(it)));
        with_results(results.collect(), self.topics().is_empty(), |it| {
            &mut it.responses
        })
    }
}

/// The broker always gets this request, because the response must list the brokers.
impl Fallible for api::MetadataRequest {
    fn topics(&self) -> Vec<Topic> {
        let topics = self.topics.iter().flatten();
        topics
            .map(|it| maybe_named(it.name.as_ref(), it.topic_id))
            .collect()
    }

    fn fail(&mut self, failure: &Failure<'_>) -> Option<Failed<Self::Response>> {
        let failed = self.topics.as_mut()?.extract_if(.., |it| {
            (failure.selects)(&maybe_named(it.name.as_ref(), it.topic_id))
        });
        let results = failed.map(|topic| {
            api::metadata_response::MetadataResponseTopic::default()
                .with_name(Some(topic.name.unwrap_or_default()))
                .with_topic_id(topic.topic_id)
                .with_error_code(failure.code)
        });
        with_results(results.collect(), false, |it| &mut it.topics)
    }
}
