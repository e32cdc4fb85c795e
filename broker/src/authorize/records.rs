//! Authorization guards for requests about partition records, and for Ottla's own state queries.

use ottla_protocol::batch::BatchHeader;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::fetch_view::FetchRequest;
use ottla_protocol::messages as api;
use ottla_protocol::produce_view::ProduceView;
use ottla_replica::metadata::TopicKey;
use ottla_security::acl::CLUSTER;
use ottla_state::Refusal;
use ottla_state::cluster::Resource;
use ottla_state::question::{self, Ask, Question, Work};

use super::right::{FETCH, PAST, PRODUCE, STATES};
use super::{Asker, Right, Verdict, each, take_refused};
use crate::fetch_session::Plan;
use crate::observe::leaders;

/// Returns the authorization error, if any, for each of `topics`. The batch headers determine
/// whether the request is transactional.
pub(crate) fn produce<'a>(
    asker: &Asker,
    view: &ProduceView,
    body: &[u8],
    topics: impl Iterator<Item = &'a TopicKey>,
) -> Vec<Option<ErrorCode>> {
    let [write, transaction, _] = PRODUCE;
    let partitions = view.all_partitions().iter();
    let mut headers =
        partitions.filter_map(|one| BatchHeader::parse(body.get(one.records()?)?).ok());
    let of_all = match view.transactional_id(body) {
        _ if !headers.any(|header| header.is_transactional()) => None,
        Some(id) => asker.refusal(transaction, id),
        None => Some(transaction.error()),
    };
    topics
        .map(|topic| of_all.or_else(|| asker.refusal_by_key(write, topic)))
        .collect()
}

/// Writing to a mirror topic requires ClusterAction, because the writer chooses offsets, producer
/// ids and transaction markers, which otherwise only brokers do.
pub(crate) fn mirror(asker: &Asker, topic: &TopicKey) -> Option<ErrorCode> {
    let [write, _, as_broker] = PRODUCE;
    let refusal = asker.refusal(as_broker, CLUSTER);
    refusal.or_else(|| asker.refusal_by_key(write, topic))
}

/// Authorizes coalescing a non-transactional batch. A request that is not coalesced is checked by
/// [`produce`].
pub(crate) fn may_gather(asker: &Asker, topic: &str) -> bool {
    let [write, ..] = PRODUCE;
    asker.may_already(write, topic)
}

/// The topics that the sender of a Fetch request may read.
#[derive(Clone, Copy)]
pub(crate) enum Readable {
    Everything,
    Nothing,
    ByTopic,
}

/// Authorizes a Fetch request. An unauthorized client that claims to be a replica is treated as a
/// sessionless consumer that may read nothing.
pub(crate) fn fetch(asker: &Asker, request: &mut FetchRequest, as_replica: bool) -> Readable {
    let [_, replicate] = FETCH;
    // A client can neither use nor close another principal's fetch session.
    if !asker
        .broker
        .sessions
        .claim(request.session_id, &asker.who.principal)
    {
        request.session_id = 0;
    }
    if !as_replica {
        return Readable::ByTopic;
    }
    if asker.may(replicate, CLUSTER) {
        return Readable::Everything;
    }
    (
        request.replica_id.0,
        request.session_id,
        request.session_epoch,
    ) = (-1, 0, -1);
    Readable::Nothing
}

/// Returns the index and error of each unauthorized fetch target. The targets of a fetch session
/// are checked again on every request, and a new session is bound to the requesting principal.
pub(crate) fn unreadable(
    asker: &Asker,
    readable: Readable,
    plan: &Plan,
) -> Vec<(usize, ErrorCode)> {
    let [read, _] = FETCH;
    if plan.has_session() && !plan.incremental {
        asker
            .broker
            .sessions
            .claim(plan.session_id, &asker.who.principal);
    }
    let refusals = plan
        .targets
        .chunk_by(|a, b| a.topic == b.topic)
        .flat_map(|same| {
            let refusal = match readable {
                Readable::Everything => None,
                Readable::Nothing => Some(read.error()),
                Readable::ByTopic => asker.refusal_by_key(read, &same[0].topic),
            };
            std::iter::repeat_n(refusal, same.len())
        });
    refusals
        .enumerate()
        .filter_map(|(at, refusal)| Some((at, refusal?)))
        .collect()
}

pub(super) fn list_offsets(
    asker: &Asker,
    [describe, as_broker]: [Right; 2],
    request: &mut api::ListOffsetsRequest,
) -> Verdict<api::ListOffsetsResponse> {
    use api::list_offsets_response as told;
    if leaders::is_question(request) && !asker.may(as_broker, CLUSTER) {
        return Verdict::Refuse(api::ListOffsetsResponse::default());
    }
    // Presenting a ticket requires no right: tickets are random and are returned only to a client
    // that was authorized for the original query.
    if let Some(Ok(asked)) = question::Request::from_wire(request)
        && let Work::New(all) = asked.work
        && let Some(refusal) = all.iter().find_map(|one| state(asker, as_broker, one))
    {
        return Verdict::Refuse(question::Reply::Refused(refusal).to_wire());
    }
    let refused = take_refused(&mut request.topics, |topic| {
        // Brokers use an entry without partitions to pass the name of a view to each other.
        if topic.partitions.is_empty() && asker.has(as_broker, CLUSTER) {
            return None;
        }
        let error = asker.refusal(describe, &topic.name)?;
        let partitions = each(&topic.partitions, |one| {
            told::ListOffsetsPartitionResponse::default()
                .with_partition_index(one.partition_index)
                .with_error_code(error.0)
        });
        Some(
            told::ListOffsetsTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions),
        )
    });
    Verdict::adding(refused, |response| &mut response.topics)
}

fn state(asker: &Asker, as_broker: Right, question: &Question) -> Option<Refusal> {
    let [describe, read, alter] = STATES;
    let Some(topic) = asker.image.topics.by_id(question.topic_id) else {
        return Some(Refusal::NotNow("the broker does not know it".to_owned()));
    };
    let (right, name) = match &question.ask {
        Ask::Stand(_)
        | Ask::Commits(_)
        | Ask::Torn(..)
        | Ask::ArchivedCut(_)
        | Ask::Decided(_)
        | Ask::Endings(_) => (describe, &*topic.name),
        Ask::Committing(named) => (read, named.as_str()),
        // Listing snapshots requires Read, because the list includes their digests.
        Ask::State(..) | Ask::Snapshots => (read, &*topic.name),
        Ask::TakeSnapshot(_) | Ask::DeleteSnapshots => (alter, &*topic.name),
    };
    // Brokers are allowed because they build views and may fetch every record anyway.
    let is_broker = right != alter && asker.has(as_broker, CLUSTER);
    let is_allowed = asker.record(right, name, is_broker || asker.has(right, name));
    (!is_allowed).then(|| Refusal::NotAuthorized(right.to_string()))
}

/// Metadata history is authorized like a listing of configurations, using the current ACLs.
pub(crate) fn shows_past(asker: &Asker, resource: &Resource) -> bool {
    let [topic, group, cluster] = PAST;
    match resource.kind.as_str() {
        "topic" => asker.has(topic, &resource.name),
        "group" => asker.has(group, &resource.name),
        _ => asker.has(cluster, CLUSTER),
    }
}

pub(super) fn delete(
    asker: &Asker,
    [delete]: [Right; 1],
    request: &mut api::DeleteRecordsRequest,
) -> Verdict<api::DeleteRecordsResponse> {
    use api::delete_records_response as told;
    let refused = take_refused(&mut request.topics, |topic| {
        let error = asker.refusal(delete, &topic.name)?;
        let partitions = each(&topic.partitions, |one| {
            told::DeleteRecordsPartitionResult::default()
                .with_partition_index(one.partition_index)
                .with_low_watermark(-1)
                .with_error_code(error.0)
        });
        Some(
            told::DeleteRecordsTopicResult::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions),
        )
    });
    Verdict::adding(refused, |response| &mut response.topics)
}

pub(super) fn epochs(
    asker: &Asker,
    [describe, as_broker]: [Right; 2],
    request: &mut api::OffsetForLeaderEpochRequest,
) -> Verdict<api::OffsetForLeaderEpochResponse> {
    use api::offset_for_leader_epoch_response as told;
    if asker.may_already(as_broker, CLUSTER) {
        return Verdict::Pass;
    }
    let refused = take_refused(&mut request.topics, |topic| {
        let error = asker.refusal(describe, &topic.topic)?;
        let partitions = each(&topic.partitions, |one| {
            told::EpochEndOffset::default()
                .with_partition(one.partition)
                .with_error_code(error.0)
        });
        Some(
            told::OffsetForLeaderTopicResult::default()
                .with_topic(topic.topic.clone())
                .with_partitions(partitions),
        )
    });
    Verdict::adding(refused, |response| &mut response.topics)
}

pub(super) fn producers(
    asker: &Asker,
    [read]: [Right; 1],
    request: &mut api::DescribeProducersRequest,
) -> Verdict<api::DescribeProducersResponse> {
    use api::describe_producers_response as told;
    let refused = take_refused(&mut request.topics, |topic| {
        let error = asker.refusal(read, &topic.name)?;
        let partitions = each(&topic.partition_indexes, |index| {
            told::PartitionResponse::default()
                .with_partition_index(*index)
                .with_error_code(error.0)
        });
        Some(
            told::TopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions),
        )
    });
    Verdict::adding(refused, |response| &mut response.topics)
}
