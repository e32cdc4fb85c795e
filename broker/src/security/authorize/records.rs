//! Authorization guards for requests about partition records, and for Ottla's own state queries.

use ottla_protocol::batch::BatchHeader;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::fetch_view::FetchRequest;
use ottla_protocol::messages as api;
use ottla_protocol::private_tags::TIER_BOUNDARY_TAG;
use ottla_protocol::produce_view::ProduceView;
use ottla_protocol::topic_name::hidden_id;
use ottla_replica::metadata::TopicKey;
use ottla_security::acl::CLUSTER;
use ottla_state::Refusal;
use ottla_state::cluster::Resource;
use ottla_state::query::{self, PartitionQuery, Query, Work};

use super::right::{FETCH, PAST, PRODUCE, STATES};
use super::{GuardOutcome, Requester, Right, each, take_refused};
use crate::observe::leaders;
use crate::request::fetch_session::{Plan, Rights};
use crate::security::audit::bounded;

/// Returns the authorization error, if any, for each of `topics`. The batch headers determine
/// whether the request is transactional.
pub(crate) fn produce<'a>(
    requester: &Requester,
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
        Some(id) => requester.refusal(transaction, id),
        None => Some(transaction.error()),
    };
    // A conditional append by keys reveals whether the log has a key.
    let [_, read, _] = STATES;
    let read = view.seen_records.is_some().then_some(read);
    let refusal = |topic| {
        let to_write = of_all.or_else(|| requester.refusal_by_key(write, topic));
        to_write.or_else(|| requester.refusal_by_key(read?, topic))
    };
    topics.map(refusal).collect()
}

/// Writing to a mirror topic requires ClusterAction, because the writer chooses offsets, producer
/// ids and transaction markers, which otherwise only brokers do.
pub(crate) fn mirror(requester: &Requester, topic: &TopicKey) -> Option<ErrorCode> {
    let [write, _, as_broker] = PRODUCE;
    let action = || {
        let name = match topic {
            TopicKey::Name(name) => bounded(name).to_owned(),
            TopicKey::Id(id) => match requester.image.topics.by_id(*id) {
                Some(known) => known.name.to_string(),
                None => id.to_string(),
            },
        };
        format!("write to the mirror topic {name}")
    };
    let refusal = (!requester.may_do(as_broker, CLUSTER, action)).then(|| as_broker.error());
    refusal.or_else(|| requester.refusal_by_key(write, topic))
}

/// Whether the principal may write to `topic`, so that its non-transactional Produce request can be
/// appended together with others. A request that is not coalesced is checked by [`produce`].
pub(crate) fn may_coalesce(requester: &Requester, topic: &str) -> bool {
    let [write, ..] = PRODUCE;
    requester.may_already(write, topic)
}

/// The topics that the sender of a Fetch request may read.
#[derive(Clone, Copy)]
pub(crate) enum Readable {
    Everything,
    Nothing,
    ByTopic,
    /// The sender compares replicas. It has CLUSTER_ACTION, but is no follower.
    ForComparison,
}

/// Authorizes a Fetch request. An unauthorized client that claims to be a replica is treated as a
/// sessionless consumer that may read nothing.
pub(crate) fn fetch(
    requester: &Requester,
    request: &mut FetchRequest,
    as_replica: bool,
) -> Readable {
    let [_, replicate] = FETCH;
    // A client can neither use nor close another principal's fetch session.
    if !requester
        .broker
        .sessions
        .claim(request.session_id, &requester.who.principal)
    {
        request.session_id = 0;
    }
    if !as_replica {
        return Readable::ByTopic;
    }
    if requester.may(replicate, CLUSTER) {
        return match request.replica_id.0 {
            0.. => Readable::Everything,
            _ => Readable::ForComparison,
        };
    }
    request.replica_id.0 = -1;
    request.session_id = 0;
    request.session_epoch = -1;
    Readable::Nothing
}

/// Returns what the result of [`unreadable`] depends on, if it checks each topic. `topics_version`
/// must have been read before `requester` was created.
pub(crate) fn rights(
    requester: &Requester,
    readable: Readable,
    topics_version: u64,
) -> Option<Rights> {
    matches!(readable, Readable::ByTopic).then(|| Rights {
        who: requester.who.clone(),
        acls: requester.image.acls.clone(),
        topics_version,
    })
}

/// Returns the index and error of each unauthorized fetch target, and binds a new session to the
/// requesting principal. A session's idle partitions are among the targets whenever the [`rights`]
/// have changed, so those that join a waiting fetch are authorized too.
pub(crate) fn unreadable(
    requester: &Requester,
    readable: Readable,
    plan: &Plan,
) -> Vec<(usize, ErrorCode)> {
    let [read, replicate] = FETCH;
    if plan.has_session() && !plan.incremental {
        requester
            .broker
            .sessions
            .claim(plan.session_id, &requester.who.principal);
    }
    let may_compare = |topic: &TopicKey| match topic {
        TopicKey::Name(name) => requester.has_or_replaces(read, name, replicate),
        TopicKey::Id(id) => {
            let named = requester.broker.views.by_id(&requester.image, *id);
            named.is_some_and(|it| requester.has_or_replaces(read, it.name(), replicate))
        }
    };
    let refusals = plan
        .targets
        .chunk_by(|a, b| a.topic == b.topic)
        .flat_map(|same| {
            let refusal = match readable {
                Readable::Everything => None,
                Readable::Nothing => Some(read.error()),
                Readable::ForComparison if may_compare(&same[0].topic) => None,
                Readable::ByTopic | Readable::ForComparison => {
                    requester.refusal_by_key(read, &same[0].topic)
                }
            };
            std::iter::repeat_n(refusal, same.len())
        });
    refusals
        .enumerate()
        .filter_map(|(at, refusal)| Some((at, refusal?)))
        .collect()
}

pub(super) fn list_offsets(
    requester: &Requester,
    [describe, as_broker]: [Right; 2],
    request: &mut api::ListOffsetsRequest,
) -> GuardOutcome<api::ListOffsetsResponse> {
    use api::list_offsets_response as response_types;
    let action = || "read the lag at committed offsets".to_owned();
    if leaders::is_lag_query(request) && !requester.may_do(as_broker, CLUSTER, action) {
        return GuardOutcome::Refuse(api::ListOffsetsResponse::default());
    }
    // Polling for the result of an earlier state query requires no right: the ticket that
    // identifies the query is random, and is returned only to a client that was authorized for that
    // query.
    if let Some(Ok(asked)) = query::Request::from_wire(request)
        && let Work::New(all) = asked.work
        && let Some(refusal) = all.iter().find_map(|one| state(requester, as_broker, one))
    {
        return GuardOutcome::Refuse(query::Reply::Refused(refusal).to_wire());
    }
    let refused = take_refused(&mut request.topics, |topic| {
        // Brokers send a topic entry without partitions to announce the name of a view (a topic's
        // state at a point in time) to each other.
        if topic.partitions.is_empty() && requester.has(as_broker, CLUSTER) {
            return None;
        }
        // The boundary of the remote tier includes the state of the partition's producers.
        let mut tags = topic
            .partitions
            .iter()
            .map(|one| &one.unknown_tagged_fields);
        let asks_for_boundary = tags.any(|tags| tags.contains_key(&TIER_BOUNDARY_TAG));
        let action = || format!("read the tier's boundary of topic {}", bounded(&topic.name));
        let error = match hidden_id(&topic.name) {
            _ if asks_for_boundary && !requester.may_do(as_broker, CLUSTER, action) => {
                ErrorCode::CLUSTER_AUTHORIZATION_FAILED
            }
            // Only a follower may ask about a topic that is deleted but still replicated.
            Some(_) if requester.has(as_broker, CLUSTER) => return None,
            Some(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            None => requester.refusal(describe, &topic.name)?,
        };
        let partitions = each(&topic.partitions, |one| {
            response_types::ListOffsetsPartitionResponse::default()
                .with_partition_index(one.partition_index)
                .with_error_code(error.0)
        });
        Some(
            response_types::ListOffsetsTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions),
        )
    });
    GuardOutcome::adding(refused, |response| &mut response.topics)
}

fn state(requester: &Requester, as_broker: Right, query: &PartitionQuery) -> Option<Refusal> {
    let [describe, read, alter] = STATES;
    let topic = match (
        &query.ask,
        requester.image.topics.visible_by_id(query.topic_id),
    ) {
        // A search names its topic, which may have been deleted.
        (Query::KeySearch(search), _) => search.topic.as_str(),
        (_, Some(topic)) => &*topic.name,
        (_, None) => {
            let why = "the topic is not in this broker's metadata";
            return Some(Refusal::NotNow(why.to_owned()));
        }
    };
    let (right, name) = match &query.ask {
        Query::CutPosition(_)
        | Query::Commits(_)
        | Query::Torn(..)
        | Query::ArchivedCut(_)
        | Query::Decided(_)
        | Query::Endings(_) => (describe, topic),
        Query::Committing(named) => (read, named.as_str()),
        // Listing snapshots requires Read, because the list includes their digests.
        Query::State(..) | Query::Snapshots | Query::KeySearch(_) => (read, topic),
        Query::TakeSnapshot(_) | Query::DeleteSnapshots => (alter, topic),
    };
    let verb = match query.ask {
        Query::TakeSnapshot(_) => "take a snapshot of",
        Query::DeleteSnapshots => "delete the snapshots of",
        Query::Snapshots => "list the snapshots of",
        Query::KeySearch(_) => "search for a key in the files of",
        _ => "query the state of",
    };
    // Brokers may run every read-only state query, because they build views.
    let is_allowed = match right == alter {
        true => requester.has(right, name),
        false => requester.has_or_replaces(right, name, as_broker),
    };
    requester.record_action(right, name, is_allowed, || {
        format!("{verb} topic {}", bounded(name))
    });
    // The response to a new snapshot has its digest, with which a user could test guessed values.
    let shows_digest = matches!(query.ask, Query::TakeSnapshot(_));
    let lacks_read =
        || !requester.record(read, name, requester.has_or_replaces(read, name, as_broker));
    match is_allowed {
        true if shows_digest && lacks_read() => Some(Refusal::NotAuthorized(read.to_string())),
        true => None,
        false => Some(Refusal::NotAuthorized(right.to_string())),
    }
}

/// Whether the principal may see the metadata history of `resource`. It is authorized like a
/// listing of configurations, using the current ACLs.
pub(crate) fn shows_past(requester: &Requester, resource: &Resource) -> bool {
    let [topic, group, cluster] = PAST;
    match resource.kind.as_str() {
        "topic" => requester.has(topic, &resource.name),
        "group" => requester.has(group, &resource.name),
        _ => requester.has(cluster, CLUSTER),
    }
}

pub(super) fn delete(
    requester: &Requester,
    [delete]: [Right; 1],
    request: &mut api::DeleteRecordsRequest,
) -> GuardOutcome<api::DeleteRecordsResponse> {
    use api::delete_records_response as response_types;
    let refused = take_refused(&mut request.topics, |topic| {
        let error = requester.refusal(delete, &topic.name)?;
        let partitions = each(&topic.partitions, |one| {
            response_types::DeleteRecordsPartitionResult::default()
                .with_partition_index(one.partition_index)
                .with_low_watermark(-1)
                .with_error_code(error.0)
        });
        Some(
            response_types::DeleteRecordsTopicResult::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions),
        )
    });
    GuardOutcome::adding(refused, |response| &mut response.topics)
}

pub(super) fn epochs(
    requester: &Requester,
    [describe, as_broker]: [Right; 2],
    request: &mut api::OffsetForLeaderEpochRequest,
) -> GuardOutcome<api::OffsetForLeaderEpochResponse> {
    use api::offset_for_leader_epoch_response as response_types;
    if requester.may_already(as_broker, CLUSTER) {
        return GuardOutcome::Pass;
    }
    let refused = take_refused(&mut request.topics, |topic| {
        let error = requester.refusal(describe, &topic.topic)?;
        let partitions = each(&topic.partitions, |one| {
            response_types::EpochEndOffset::default()
                .with_partition(one.partition)
                .with_error_code(error.0)
        });
        Some(
            response_types::OffsetForLeaderTopicResult::default()
                .with_topic(topic.topic.clone())
                .with_partitions(partitions),
        )
    });
    GuardOutcome::adding(refused, |response| &mut response.topics)
}

pub(super) fn producers(
    requester: &Requester,
    [read]: [Right; 1],
    request: &mut api::DescribeProducersRequest,
) -> GuardOutcome<api::DescribeProducersResponse> {
    use api::describe_producers_response as response_types;
    let refused = take_refused(&mut request.topics, |topic| {
        let error = requester.refusal(read, &topic.name)?;
        let partitions = each(&topic.partition_indexes, |index| {
            response_types::PartitionResponse::default()
                .with_partition_index(*index)
                .with_error_code(error.0)
        });
        Some(
            response_types::TopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions),
        )
    });
    GuardOutcome::adding(refused, |response| &mut response.topics)
}
