//! The APIs that have a result for each topic. Only the selected topics of a request fail.

use ottla_protocol::messages as api;
use uuid::Uuid;

use super::{Failed, Failure, Fallible, Topic};

/// Takes the list of topics of the response, and the result of a topic that fails.
macro_rules! by_topic {
    ($request:ident, $results:ident, |$topic:ident, $code:ident| $result:block) => {
        impl Fallible for api::$request {
            fn topics(&self) -> Vec<Topic> {
                let names = self.topics.iter().map(|it| &it.name);
                names.map(Topic::named).collect()
            }

            fn fail(&mut self, failure: &Failure<'_>) -> Option<Failed<Self::Response>> {
                let $code = failure.code;
                let selects = |name: &api::TopicName| (failure.selects)(&Topic::named(name));
                let failed = self.topics.extract_if(.., |it| selects(&it.name));
                let results = Vec::from_iter(failed.map(|$topic| $result));
                Failed::with(
                    results,
                    self.topics.is_empty(),
                    |response: &mut Self::Response, new| {
                        response.$results.retain(|it| it.name != new.name);
                        response.$results.push(new);
                    },
                )
            }
        }
    };
}

by_topic!(CreateTopicsRequest, topics, |topic, code| {
    use api::create_topics_response::*;
    CreatableTopicResult::default()
        .with_name(topic.name)
        .with_error_code(code)
        .with_error_message(None)
});

by_topic!(CreatePartitionsRequest, results, |topic, code| {
    use api::create_partitions_response::*;
    CreatePartitionsTopicResult::default()
        .with_name(topic.name)
        .with_error_code(code)
});

fn maybe_named(name: Option<&api::TopicName>, id: Uuid) -> Topic {
    Topic::new(&name.cloned().unwrap_or_default(), id)
}

/// Whether a topic of a response is the one that a request has given by name or by id.
fn is_same(
    answered: (&Option<api::TopicName>, Uuid),
    asked: (&Option<api::TopicName>, Uuid),
) -> bool {
    match asked {
        (name, id) if id.is_nil() => answered.0 == name,
        (_, id) => answered.1 == id,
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
        let is_whole = self.topics().is_empty();
        Failed::with(
            results.collect(),
            is_whole,
            |response: &mut Self::Response, new| {
                let results = &mut response.responses;
                results.retain(|it| !is_same((&it.name, it.topic_id), (&new.name, new.topic_id)));
                results.push(new);
            },
        )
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
        Failed::with(
            results.collect(),
            false,
            |response: &mut Self::Response, new| {
                let results = &mut response.topics;
                results.retain(|it| !is_same((&it.name, it.topic_id), (&new.name, new.topic_id)));
                results.push(new);
            },
        )
    }
}
