//! The APIs whose requests the proxy can decode, to find their topics and to answer with an error.

mod by_partition;
mod by_topic;
pub(crate) mod groups;
mod whole;

#[cfg(test)]
mod tests;

use bytes::Bytes;
use ottla_protocol::frame::FRAME_LEN_BYTES;
use ottla_protocol::header::RequestHeader;
use ottla_protocol::messages::{self as api, Request, Response, TopicName};
use uuid::Uuid;

/// A topic of a request, which has either the name or the id, or one partition of it.
#[derive(Clone)]
pub(crate) struct Topic {
    pub(crate) name: TopicName,
    pub(crate) id: Uuid,
    pub(crate) partition: Option<i32>,
}

impl Topic {
    fn new(name: &TopicName, id: Uuid) -> Topic {
        Topic {
            name: name.clone(),
            id,
            partition: None,
        }
    }

    fn at(&self, partition: i32) -> Topic {
        Topic {
            partition: Some(partition),
            ..self.clone()
        }
    }

    fn each_of(self, partitions: &[i32]) -> impl Iterator<Item = Topic> {
        partitions.iter().map(move |index| self.at(*index))
    }

    fn named(name: &TopicName) -> Topic {
        Topic::new(name, Uuid::nil())
    }
}

pub(crate) struct Failure<'a> {
    pub(crate) code: i16,
    pub(crate) version: i16,
    pub(crate) selects: &'a dyn Fn(&Topic) -> bool,
}

enum Failed<R> {
    Whole(R),
    /// The broker serves the rest of the request, and this puts the errors into its response. They
    /// replace the broker's results, if it has served the whole request.
    Part(Box<dyn FnOnce(&mut R) + Send>),
}

impl<R: Default + 'static> Failed<R> {
    /// `put` puts one of the failed `results` into a response.
    fn with<T: Send + 'static>(
        results: Vec<T>,
        is_whole: bool,
        put: fn(&mut R, T),
    ) -> Option<Failed<R>> {
        if results.is_empty() {
            return None;
        }
        let put_all = move |response: &mut R| results.into_iter().for_each(|it| put(response, it));
        if !is_whole {
            return Some(Failed::Part(Box::new(put_all)));
        }
        let mut response = R::default();
        put_all(&mut response);
        Some(Failed::Whole(response))
    }
}

/// Changes a response frame of the broker.
pub(crate) type Amend = Box<dyn FnOnce(Bytes) -> Option<Bytes> + Send>;

/// A [`Failed`] request, encoded.
pub(crate) enum FailedFrames {
    Whole(Bytes),
    Part(Bytes, Amend),
}

trait Fallible: Request<Response: Response> + 'static {
    const HAS_TOPICS: bool = true;
    const HAS_PARTITIONS: bool = false;

    fn topics(&self) -> Vec<Topic> {
        Vec::new()
    }

    /// Removes what fails from the request. Returns `None` if its response has no place for an
    /// error.
    fn fail(&mut self, failure: &Failure<'_>) -> Option<Failed<Self::Response>>;
}

pub(crate) struct Api {
    pub(crate) key: i16,
    pub(crate) has_topics: bool,
    pub(crate) has_partitions: bool,
    pub(crate) topics: fn(Bytes, i16) -> Option<Vec<Topic>>,
    pub(crate) fail: fn(&RequestHeader, Bytes, &Failure<'_>) -> Option<FailedFrames>,
}

pub(crate) const APIS: &[Api] = &[
    row::<api::ProduceRequest>(),
    row::<api::FetchRequest>(),
    row::<api::ListOffsetsRequest>(),
    row::<api::MetadataRequest>(),
    row::<api::OffsetCommitRequest>(),
    row::<api::OffsetFetchRequest>(),
    row::<api::FindCoordinatorRequest>(),
    row::<api::JoinGroupRequest>(),
    row::<api::HeartbeatRequest>(),
    row::<api::LeaveGroupRequest>(),
    row::<api::SyncGroupRequest>(),
    row::<api::CreateTopicsRequest>(),
    row::<api::DeleteTopicsRequest>(),
    row::<api::InitProducerIdRequest>(),
    row::<api::AddPartitionsToTxnRequest>(),
    row::<api::AddOffsetsToTxnRequest>(),
    row::<api::EndTxnRequest>(),
    row::<api::TxnOffsetCommitRequest>(),
    row::<api::CreatePartitionsRequest>(),
    row::<api::ConsumerGroupHeartbeatRequest>(),
    row::<api::ShareGroupHeartbeatRequest>(),
    row::<api::ShareFetchRequest>(),
    row::<api::ShareAcknowledgeRequest>(),
    row::<api::StreamsGroupHeartbeatRequest>(),
];

pub(crate) fn find(key: i16) -> Option<&'static Api> {
    APIS.iter().find(|row| row.key == key)
}

const fn row<R: Fallible>() -> Api {
    Api {
        key: R::KEY,
        has_topics: R::HAS_TOPICS,
        has_partitions: R::HAS_PARTITIONS,
        topics: |body, version| Some(api::decode_request::<R>(body, version).ok()?.topics()),
        fail: fail::<R>,
    }
}

fn fail<R: Fallible>(
    header: &RequestHeader,
    body: Bytes,
    failure: &Failure<'_>,
) -> Option<FailedFrames> {
    let (id, version) = (header.correlation_id, header.api_version);
    let encode = move |response| api::encode_response::<R::Response>(id, version, &response).ok();
    let mut request: R = api::decode_request(body, version).ok()?;
    let add_errors = match request.fail(failure)? {
        Failed::Whole(response) => return encode(response).map(FailedFrames::Whole),
        Failed::Part(add_errors) => add_errors,
    };
    let client = header.client_id().unwrap_or_default();
    let rest = api::encode_request(id, client, version, &request).ok()?;
    let amend = move |frame: Bytes| {
        let (_, mut response) =
            api::decode_response(frame.slice(FRAME_LEN_BYTES..), version).ok()?;
        add_errors(&mut response);
        encode(response)
    };
    Some(FailedFrames::Part(rest, Box::new(amend)))
}
