//! The `APIS` table, with one row per API that this broker serves. Request dispatch, the
//! ApiVersions response, the version check, metric labels, the API reference page and the list of
//! fuzz targets are all derived from it.
//!
//! A row is built by [`Api::of`] (through the `row!` macro, which chains decoding, the
//! authorization guard, the handler and encoding), or by [`Api::raw`] for hot paths that parse
//! their frames in place. A test checks that the rows are sorted by key. A compile-time assertion
//! checks that the codec can decode every version of a row.

pub mod document;

use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use ottla_config::{Config, ListenerName};
use ottla_protocol::error::DecodeError;
use ottla_protocol::header::RequestHeader;
use ottla_protocol::messages::{self, ApiVersionsRequest, Request};
use ottla_protocol::metadata_view::{METADATA_KEY, MetadataView};
use ottla_protocol::produce_view::PRODUCE_KEY;
use ottla_protocol::{api as wire, messages::decode_request_lossy, messages::encode_response};
use ottla_replica::purgatory::ConnectionSignal;

use crate::broker::Broker;
use crate::handlers::records::produce::coalescer::ProduceCoalescer;
use crate::handlers::{cluster, configs, groups, records, security, share, topics, transactions};
use crate::observe::clients::Client;
use crate::request::context::RequestContext;
use crate::request::reply::{Answer, CloseReason, Reply};
use crate::security::authorize::{self, Guarded, Right, right};

/// An inclusive range of request versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Versions {
    pub min: i16,
    pub max: i16,
}

impl Versions {
    pub const fn new(min: i16, max: i16) -> Versions {
        assert!(min >= 0 && min <= max, "a version range must not be empty");
        Versions { min, max }
    }

    pub const fn contains(self, version: i16) -> bool {
        self.min <= version && version <= self.max
    }
}

type Run = fn(&RequestContext<'_>, BytesMut) -> Reply<Answer>;

/// One row of [`APIS`].
pub struct Api {
    pub key: i16,
    /// Kafka's name for the API without the "Request" suffix. Used as the metric label and in the
    /// docs.
    pub name: &'static str,
    /// The request versions that the broker decodes and serves.
    pub serve: Versions,
    /// The versions advertised in ApiVersions. Wider than `serve` only where old clients need to
    /// see a minimum version of 0 (Produce, JoinGroup).
    pub advertise: Versions,
    /// Whether the controller listener serves it too (KIP-919).
    is_on_controllers: bool,
    rights: &'static [Right],
    run: Run,
}

impl Api {
    const fn of<R: Guarded>(type_name: &'static str, serve: Versions, run: Run) -> Api {
        assert!(
            R::VERSIONS.min <= serve.min && serve.max <= R::VERSIONS.max,
            "the codec cannot decode every version in this row of APIS"
        );
        let (name, suffix) = type_name.split_at(type_name.len() - "Request".len());
        assert!(suffix.len() == "Request".len());
        Api::raw(R::KEY, name, serve, R::RIGHTS, run)
    }

    const fn raw(
        key: i16,
        name: &'static str,
        serve: Versions,
        rights: &'static [Right],
        run: Run,
    ) -> Api {
        Api {
            key,
            name,
            serve,
            advertise: serve,
            is_on_controllers: false,
            rights,
            run,
        }
    }

    const fn advertise(self, advertise: Versions) -> Api {
        assert!(advertise.min <= self.serve.min && advertise.max <= self.serve.max);
        Api { advertise, ..self }
    }

    const fn on_controllers(self) -> Api {
        Api {
            is_on_controllers: true,
            ..self
        }
    }

    pub(crate) fn is_served_on(&self, listener: &ListenerName, config: &Config) -> bool {
        self.is_on_controllers || !config.is_controller_listener(listener)
    }
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{}({}) {}-{}",
            self.name, self.key, self.serve.min, self.serve.max
        )
    }
}

/// `row!(Request, versions, bundle => handler)` builds a table row. The handler receives the
/// capability bundle returned by the `Broker` method named `bundle`, so each row shows which parts
/// of the broker its API can access.
macro_rules! row {
    ($request:ident, $min:literal - $max:literal, $bundle:ident => $handler:path) => {
        Api::of::<messages::$request>(
            stringify!($request),
            Versions::new($min, $max),
            |ctx, body| {
                run_decoded::<messages::$request>(ctx, body, |request| {
                    $handler(ctx.broker.$bundle(), ctx, request)
                })
            },
        )
    };
}

/// All APIs that this broker serves.
pub const APIS: &[Api] = &[
    // Old clients disable compression and consumer groups unless the advertised minimum version is
    // 0.
    Api::raw(
        0,
        "Produce",
        Versions::new(3, 13),
        &right::PRODUCE,
        records::produce::handle,
    )
    .advertise(Versions::new(0, 13)),
    Api::raw(
        1,
        "Fetch",
        Versions::new(4, 18),
        &right::FETCH,
        records::fetch::handle,
    ),
    row!(ListOffsetsRequest, 1 - 11, logs => records::list_offsets::handle),
    Api::raw(
        3,
        "Metadata",
        Versions::new(0, 13),
        &right::METADATA,
        metadata,
    ),
    row!(OffsetCommitRequest, 2 - 10, groups => groups::offset_commit::handle),
    row!(OffsetFetchRequest, 1 - 10, groups => groups::offset_fetch::handle),
    row!(FindCoordinatorRequest, 0 - 6, topics => groups::find_coordinator::handle),
    row!(JoinGroupRequest, 0 - 9, groups => groups::join_group::handle),
    row!(HeartbeatRequest, 0 - 4, groups => groups::heartbeat::handle),
    row!(LeaveGroupRequest, 0 - 5, groups => groups::leave_group::handle),
    row!(SyncGroupRequest, 0 - 5, groups => groups::sync_group::handle),
    row!(DescribeGroupsRequest, 0 - 6, groups => groups::describe_groups::handle),
    row!(ListGroupsRequest, 0 - 5, groups => groups::list_groups::handle),
    row!(SaslHandshakeRequest, 0 - 1, cluster => security::sasl::handshake).on_controllers(),
    row!(ApiVersionsRequest, 0 - 5, cluster => cluster::api_versions::handle).on_controllers(),
    row!(CreateTopicsRequest, 2 - 7, topics => topics::create_topics::handle).on_controllers(),
    row!(DeleteTopicsRequest, 1 - 6, topics => topics::delete_topics::handle).on_controllers(),
    row!(DeleteRecordsRequest, 0 - 2, logs => records::delete_records::handle),
    row!(InitProducerIdRequest, 0 - 5, producers => records::init_producer_id::handle),
    row!(OffsetForLeaderEpochRequest, 2 - 4, logs => records::offset_for_leader_epoch::handle),
    row!(AddPartitionsToTxnRequest, 0 - 5, cluster => transactions::add_partitions),
    row!(AddOffsetsToTxnRequest, 0 - 4, groups => transactions::add_offsets),
    row!(EndTxnRequest, 0 - 5, producers => transactions::end),
    row!(WriteTxnMarkersRequest, 1 - 2, logs => transactions::write_markers),
    row!(TxnOffsetCommitRequest, 0 - 6, groups => groups::txn_offset_commit::handle),
    row!(DescribeAclsRequest, 1 - 3, cluster => security::acls::describe).on_controllers(),
    row!(CreateAclsRequest, 1 - 3, cluster => security::acls::create).on_controllers(),
    row!(DeleteAclsRequest, 1 - 3, cluster => security::acls::delete).on_controllers(),
    row!(DescribeConfigsRequest, 1 - 4, configs => configs::describe_configs::handle)
        .on_controllers(),
    row!(AlterConfigsRequest, 0 - 2, configs => configs::alter_configs::replace).on_controllers(),
    row!(AlterReplicaLogDirsRequest, 1 - 2, logs => topics::alter_replica_log_dirs::handle),
    row!(DescribeLogDirsRequest, 1 - 5, logs => topics::describe_log_dirs::handle),
    row!(SaslAuthenticateRequest, 0 - 2, cluster => security::sasl::authenticate).on_controllers(),
    row!(CreatePartitionsRequest, 0 - 3, topics => topics::create_partitions::handle)
        .on_controllers(),
    row!(CreateDelegationTokenRequest, 1 - 3, cluster => security::delegation_tokens::create)
        .on_controllers(),
    row!(RenewDelegationTokenRequest, 1 - 2, cluster => security::delegation_tokens::renew)
        .on_controllers(),
    row!(ExpireDelegationTokenRequest, 1 - 2, cluster => security::delegation_tokens::expire)
        .on_controllers(),
    row!(DescribeDelegationTokenRequest, 1 - 3, cluster => security::delegation_tokens::describe)
        .on_controllers(),
    row!(DeleteGroupsRequest, 0 - 3, groups => groups::delete_groups::handle),
    row!(ElectLeadersRequest, 0 - 2, topics => cluster::elect_leaders::handle).on_controllers(),
    row!(IncrementalAlterConfigsRequest, 0 - 1, configs => configs::alter_configs::incremental)
        .on_controllers(),
    row!(
        AlterPartitionReassignmentsRequest, 0 - 1,
        topics => cluster::partition_reassignments::alter
    )
    .on_controllers(),
    row!(
        ListPartitionReassignmentsRequest, 0 - 0,
        topics => cluster::partition_reassignments::list
    )
    .on_controllers(),
    row!(OffsetDeleteRequest, 0 - 0, groups => groups::offset_delete::handle),
    row!(DescribeClientQuotasRequest, 0 - 1, cluster => security::client_quotas::describe),
    row!(AlterClientQuotasRequest, 0 - 1, cluster => security::client_quotas::alter)
        .on_controllers(),
    row!(
        DescribeUserScramCredentialsRequest, 0 - 0,
        cluster => security::scram_credentials::describe
    )
    .on_controllers(),
    row!(AlterUserScramCredentialsRequest, 0 - 0, cluster => security::scram_credentials::alter)
        .on_controllers(),
    row!(DescribeQuorumRequest, 0 - 2, cluster => cluster::describe_quorum::handle)
        .on_controllers(),
    row!(UpdateFeaturesRequest, 0 - 2, cluster => cluster::update_features::handle)
        .on_controllers(),
    row!(DescribeClusterRequest, 0 - 2, cluster => cluster::describe_cluster::handle)
        .on_controllers(),
    row!(DescribeProducersRequest, 0 - 0, logs => records::describe_producers::handle),
    row!(UnregisterBrokerRequest, 0 - 0, cluster => cluster::unregister_broker::handle)
        .on_controllers(),
    row!(DescribeTransactionsRequest, 0 - 0, cluster => transactions::describe),
    row!(ListTransactionsRequest, 0 - 2, cluster => transactions::list),
    row!(
        ConsumerGroupHeartbeatRequest, 0 - 1,
        groups => groups::consumer_group_heartbeat::handle
    ),
    row!(
        ConsumerGroupDescribeRequest, 0 - 1,
        groups => groups::consumer_group_describe::handle
    ),
    row!(GetTelemetrySubscriptionsRequest, 0 - 0, cluster => cluster::telemetry::subscriptions),
    row!(PushTelemetryRequest, 0 - 0, cluster => cluster::telemetry::push),
    row!(ListConfigResourcesRequest, 0 - 1, configs => configs::list_config_resources::handle),
    row!(
        DescribeTopicPartitionsRequest, 0 - 0,
        topics => topics::describe_topic_partitions::handle
    ),
    row!(ShareGroupHeartbeatRequest, 1 - 1, groups => groups::share::heartbeat::handle),
    row!(ShareGroupDescribeRequest, 1 - 1, groups => groups::share::describe::handle),
    row!(ShareFetchRequest, 1 - 2, logs => share::fetch::handle),
    row!(ShareAcknowledgeRequest, 1 - 2, logs => share::acknowledge::handle),
    row!(AddRaftVoterRequest, 0 - 1, cluster => cluster::raft_voters::add).on_controllers(),
    row!(RemoveRaftVoterRequest, 0 - 0, cluster => cluster::raft_voters::remove).on_controllers(),
    row!(InitializeShareGroupStateRequest, 0 - 0, logs => share::state::handle),
    row!(ReadShareGroupStateRequest, 0 - 0, logs => share::state::read),
    row!(WriteShareGroupStateRequest, 0 - 1, logs => share::state::handle),
    row!(DeleteShareGroupStateRequest, 0 - 0, logs => share::state::handle),
    row!(ReadShareGroupStateSummaryRequest, 0 - 1, logs => share::state::handle),
    row!(
        StreamsGroupHeartbeatRequest, 0 - 1,
        groups => groups::streams_group_heartbeat::handle
    ),
    row!(StreamsGroupDescribeRequest, 0 - 1, groups => groups::streams_group_describe::handle),
    row!(
        DescribeShareGroupOffsetsRequest, 0 - 1,
        groups => groups::share::describe_offsets::handle
    ),
    row!(AlterShareGroupOffsetsRequest, 0 - 0, groups => groups::share::alter_offsets::handle),
    row!(DeleteShareGroupOffsetsRequest, 0 - 0, groups => groups::share::delete_offsets::handle),
    row!(
        StreamsGroupTopologyDescriptionUpdateRequest, 0 - 0,
        groups => groups::streams_topology_description::handle
    ),
    row!(UnregisterControllerRequest, 0 - 0, cluster => cluster::unregister_controller::handle)
        .on_controllers(),
];

/// Parses a Metadata request in place, because many short topic names would take too much memory if
/// decoded into structs.
fn metadata(ctx: &RequestContext<'_>, body: BytesMut) -> Reply<Answer> {
    let version = ctx.version;
    let correlation_id = ctx.correlation_id;
    match MetadataView::parse(&body, version) {
        Ok(view) => topics::metadata::handle(ctx.broker.topics(), ctx, &view)
            .map(move |response| encode(correlation_id, version, &response)),
        Err(error) => refuse_body(ctx, METADATA_KEY, &error),
    }
}

fn refuse_body(ctx: &RequestContext<'_>, api: i16, error: &DecodeError) -> Reply<Answer> {
    let version = ctx.version;
    tracing::debug!(api, version, peer = %ctx.peer, %error, "could not decode a request");
    Reply::Close(CloseReason::BadRequest)
}

fn run_decoded<R: Guarded>(
    ctx: &RequestContext<'_>,
    body: BytesMut,
    handle: impl FnOnce(R) -> Reply<R::Response>,
) -> Reply<Answer>
where
    R::Response: messages::Response + 'static,
{
    let version = ctx.version;
    let correlation_id = ctx.correlation_id;
    match decode_request_lossy::<R>(body.freeze(), version) {
        Ok(request) => authorize::guarded(ctx, request, handle)
            .map(move |response| encode(correlation_id, version, &response)),
        Err(error) => refuse_body(ctx, R::KEY, &error),
    }
}

pub(crate) fn encode<T: messages::Response>(
    correlation_id: i32,
    version: i16,
    response: &T,
) -> Answer {
    match encode_response(correlation_id, version, response) {
        Ok(bytes) => Answer::Bytes(bytes),
        Err(error) => {
            tracing::warn!(version, %error, "could not encode a response");
            Answer::Close(CloseReason::Unencodable)
        }
    }
}

/// Returns the row for the API key `key`.
pub fn find(key: i16) -> Option<&'static Api> {
    APIS.binary_search_by_key(&key, |api| api.key)
        .ok()
        .map(|index| &APIS[index])
}

/// The per-connection part of a request's context, which is the same for all requests on the
/// connection.
pub struct Caller<'a> {
    pub broker: &'a Arc<Broker>,
    pub client: &'a Client,
    pub signal: &'a Arc<ConnectionSignal>,
    pub now: Instant,
}

/// Handles one request frame (without its length prefix): parses the header, checks the version and
/// calls the API's handler. The returned row is `None` if the frame was rejected before its API was
/// identified.
///
/// If a [`ProduceCoalescer`] is passed, a simple Produce request is only queued in it. The returned
/// reply is then `None`, and the `ProduceCoalescer` produces the response later. Queued Produce
/// requests are appended before any other request is handled.
pub fn dispatch(
    caller: &Caller<'_>,
    mut frame: BytesMut,
    coalescer: Option<&mut ProduceCoalescer>,
) -> (Option<&'static Api>, Option<Reply<Answer>>) {
    let Ok((key, version, correlation_id)) = RequestHeader::peek_key_version(&frame) else {
        return (None, Some(Reply::Close(CloseReason::BadHeader)));
    };
    let is_served = |api: &&Api| api.is_served_on(&caller.client.listener, &caller.broker.config);
    let Some(api) = find(key).filter(is_served) else {
        tracing::debug!(key, version, peer = %caller.client.peer, "unknown api key");
        return (None, Some(Reply::Close(CloseReason::UnknownApi)));
    };
    if !api.serve.contains(version) {
        return (
            Some(api),
            Some(refuse_version(caller, api, version, correlation_id)),
        );
    }
    let flexible = wire::facts(key).is_some_and(|facts| version >= facts.flexible_from);
    let Ok((header, body_start)) = RequestHeader::parse(&frame, flexible) else {
        return (Some(api), Some(Reply::Close(CloseReason::BadHeader)));
    };
    let mut body = frame.split_off(body_start);
    let ctx = RequestContext {
        connection: caller.client.connection,
        broker: caller.broker,
        api: api.name,
        version,
        correlation_id,
        client_id: header
            .client_id
            .as_deref()
            .and_then(|id| std::str::from_utf8(id).ok()),
        client: caller.client,
        peer: caller.client.peer,
        listener: &caller.client.listener,
        now: caller.now,
        signal: caller.signal,
    };
    if let Some(client_id) = ctx.client_id {
        caller.client.note_client_id(client_id);
    }
    if let Some(coalescer) = coalescer {
        if key == PRODUCE_KEY {
            body = match coalescer.take(&ctx, body) {
                Ok(()) => return (Some(api), None),
                Err(body) => body,
            };
        }
        coalescer.append(caller.signal);
    }
    (Some(api), Some((api.run)(&ctx, body)))
}

/// Handles a request with an unsupported version. An ApiVersions request that is too new gets a
/// version 0 response with the supported versions, so that newer clients can find a common version.
/// Any other request closes the connection, because the broker does not know the response schema.
fn refuse_version(
    caller: &Caller<'_>,
    api: &Api,
    version: i16,
    correlation_id: i32,
) -> Reply<Answer> {
    if api.key == <ApiVersionsRequest as Request>::KEY && version > api.serve.max {
        let response = cluster::api_versions::unsupported_version(|api| {
            api.is_served_on(&caller.client.listener, &caller.broker.config)
        });
        return Reply::Now(encode(correlation_id, 0, &response));
    }
    tracing::debug!(
        api = api.name,
        version,
        peer = %caller.client.peer,
        "a client sent an unsupported request version"
    );
    Reply::Close(CloseReason::UnsupportedVersion)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_sorted_by_key_and_no_key_has_two() {
        assert!(APIS.windows(2).all(|pair| pair[0].key < pair[1].key));
    }

    #[test]
    fn every_row_lies_inside_what_the_wire_facts_say() {
        for api in APIS {
            let facts = wire::facts(api.key).expect("every row has wire facts");
            assert_eq!(facts.name, api.name);
            assert!(
                facts.min <= api.serve.min && api.serve.max <= facts.max,
                "{api:?}"
            );
        }
    }
}
