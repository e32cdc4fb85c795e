//! The authorization table: for each API, the rights (operation and resource type) that are checked
//! and the guard that checks them. `docs/reference/apis.md` is generated from this table.

use std::iter::once;

use ottla_protocol::messages;
use ottla_security::acl::{CLUSTER, Operation, ResourceType};

use super::right::rights;
use super::{
    GuardOutcome, Guarded, Requester, Right, actions, cluster, groups, records, share,
    share_groups, streams, topics, transactions,
};

macro_rules! table {
    ($($request:ident [$($rights:tt)*] $guard:expr;)*) => {$(
        impl Guarded for messages::$request {
            const RIGHTS: &[Right] = &rights![$($rights)*];

            fn guard(&mut self, requester: &Requester) -> GuardOutcome<Self::Response> {
                let guard: fn(&Requester, _, &mut Self) -> GuardOutcome<Self::Response> = $guard;
                guard(requester, rights![$($rights)*], self)
            }
        }
    )*};
}

/// Builds the guard for a request whose response has a single top-level error code. The resource is
/// the cluster, or is named by one field of the request.
macro_rules! whole {
    () => {
        |requester, [right]: [Right; 1], _| whole!(requester, right, CLUSTER)
    };
    (with message) => {
        |requester, [right]: [Right; 1], _| whole!(requester, right, CLUSTER, Some(right.message()))
    };
    ($field:ident) => {
        |requester, [right]: [Right; 1], request| whole!(requester, right, &request.$field)
    };
    ($requester:ident, $right:ident, $name:expr $(, $message:expr)?) => {
        GuardOutcome::unless($requester.refusal($right, $name), |code| {
            Self::Response::default().with_error_code(code)$(.with_error_message($message))?
        })
    };
}

/// Like `whole!(with message)`, for a change of the cluster. `$changes` describes the request for
/// the audit log.
macro_rules! change {
    (|$request:ident| $changes:expr) => {
        |requester, [right]: [Right; 1], $request| {
            let refusal = requester.refusal_of_changes(right, $changes);
            GuardOutcome::unless(refusal, |code| {
                let response = Self::Response::default().with_error_code(code);
                response.with_error_message(Some(right.message()))
            })
        }
    };
}

fn allow_all<R, T>(_: &Requester, _: [Right; 0], _: &mut R) -> GuardOutcome<T> {
    GuardOutcome::Pass
}

table! {
    ListOffsetsRequest [Describe Topic, ClusterAction Cluster] records::list_offsets;
    OffsetCommitRequest [Read Group, Read Topic] groups::commit;
    OffsetFetchRequest [Describe Group, Describe Topic] groups::fetch_offsets;
    FindCoordinatorRequest [Describe Group, Describe TransactionalId, ClusterAction Cluster]
        groups::find_coordinator;
    JoinGroupRequest [Read Group] whole!(group_id);
    HeartbeatRequest [Read Group] whole!(group_id);
    LeaveGroupRequest [Read Group] whole!(group_id);
    SyncGroupRequest [Read Group] whole!(group_id);
    DescribeGroupsRequest [Describe Group] groups::describe;
    ListGroupsRequest [Describe Group, Describe Cluster] groups::list;
    SaslHandshakeRequest [] allow_all;
    ApiVersionsRequest [] allow_all;
    CreateTopicsRequest [Create Topic, Create Cluster, DescribeConfigs Topic, Alter Cluster]
        topics::create;
    DeleteTopicsRequest [Delete Topic, Delete Cluster, Describe Topic] topics::delete;
    DeleteRecordsRequest [Delete Topic] records::delete;
    InitProducerIdRequest [Write TransactionalId, Write Topic, IdempotentWrite Cluster]
        transactions::init_producer;
    OffsetForLeaderEpochRequest [Describe Topic, ClusterAction Cluster] records::epochs;
    AddPartitionsToTxnRequest [Write TransactionalId, Write Topic, ClusterAction Cluster]
        transactions::add_partitions;
    AddOffsetsToTxnRequest [Write TransactionalId, Read Group] transactions::add_offsets;
    EndTxnRequest [Write TransactionalId] whole!(transactional_id);
    WriteTxnMarkersRequest [ClusterAction Cluster, Alter Cluster] transactions::markers;
    TxnOffsetCommitRequest [Write TransactionalId, Read Group, Read Topic] transactions::commit;
    DescribeAclsRequest [Describe Cluster] whole!(with message);
    CreateAclsRequest [Alter Cluster] cluster::create_acls;
    DeleteAclsRequest [Alter Cluster] cluster::delete_acls;
    DescribeConfigsRequest [DescribeConfigs Topic, DescribeConfigs Group, DescribeConfigs Cluster]
        cluster::describe_configs;
    AlterConfigsRequest
        [AlterConfigs Topic, AlterConfigs Group, AlterConfigs Cluster, Alter Cluster]
        cluster::replace_configs;
    AlterReplicaLogDirsRequest [Alter Cluster] cluster::move_replicas;
    DescribeLogDirsRequest [Describe Cluster] whole!();
    SaslAuthenticateRequest [] allow_all;
    CreatePartitionsRequest [Alter Topic] topics::create_partitions;
    CreateDelegationTokenRequest [CreateTokens User] cluster::create_token;
    // The delegation token itself lists the principals that may renew or expire it.
    RenewDelegationTokenRequest [] allow_all;
    ExpireDelegationTokenRequest [Alter Cluster] cluster::expire_token;
    DescribeDelegationTokenRequest [Describe DelegationToken, DescribeTokens User, Alter Cluster]
        cluster::describe_tokens;
    DeleteGroupsRequest [Delete Group] groups::delete;
    ElectLeadersRequest [Alter Cluster] cluster::elect_leaders;
    IncrementalAlterConfigsRequest
        [AlterConfigs Topic, AlterConfigs Group, AlterConfigs Cluster, Alter Cluster]
        cluster::alter_configs;
    AlterPartitionReassignmentsRequest [Alter Cluster] change!(|it| actions::reassignments(it));
    ListPartitionReassignmentsRequest [Describe Cluster] whole!(with message);
    OffsetDeleteRequest [Delete Group, Read Topic] groups::delete_offsets;
    DescribeClientQuotasRequest [DescribeConfigs Cluster] whole!(with message);
    AlterClientQuotasRequest [AlterConfigs Cluster] cluster::alter_quotas;
    DescribeUserScramCredentialsRequest [Describe Cluster, ClusterAction Cluster]
        cluster::describe_users;
    AlterUserScramCredentialsRequest [Alter Cluster, ClusterAction Cluster] cluster::alter_users;
    DescribeQuorumRequest [Describe Cluster] whole!(with message);
    UpdateFeaturesRequest [Alter Cluster] change!(|it| actions::features(it));
    DescribeClusterRequest [Describe Cluster] cluster::describe;
    DescribeProducersRequest [Read Topic] records::producers;
    UnregisterBrokerRequest [Alter Cluster]
        change!(|it| once(format!("unregister broker {}", it.broker_id.0)));
    DescribeTransactionsRequest [Describe TransactionalId, Describe Topic] transactions::describe;
    ListTransactionsRequest [Describe TransactionalId] transactions::list;
    ConsumerGroupHeartbeatRequest [Read Group, Describe Topic] groups::heartbeat;
    ConsumerGroupDescribeRequest [Describe Group, Describe Topic] groups::describe_consumers;
    GetTelemetrySubscriptionsRequest [] allow_all;
    PushTelemetryRequest [] allow_all;
    ListConfigResourcesRequest [DescribeConfigs Cluster] whole!();
    DescribeTopicPartitionsRequest [Describe Topic] topics::describe;
    ShareGroupHeartbeatRequest [Read Group, Describe Topic] share_groups::heartbeat;
    ShareGroupDescribeRequest [Describe Group, Describe Topic] share_groups::describe;
    ShareFetchRequest [Read Group, Read Topic] share::fetch;
    ShareAcknowledgeRequest [Read Group, Read Topic] share::acknowledge;
    AddRaftVoterRequest [Alter Cluster] change!(|it| once(format!("add voter {}", it.voter_id)));
    RemoveRaftVoterRequest [Alter Cluster]
        change!(|it| once(format!("remove voter {}", it.voter_id)));
    InitializeShareGroupStateRequest [ClusterAction Cluster] share::state;
    ReadShareGroupStateRequest [ClusterAction Cluster] share::state;
    WriteShareGroupStateRequest [ClusterAction Cluster] share::state;
    DeleteShareGroupStateRequest [ClusterAction Cluster] share::state;
    ReadShareGroupStateSummaryRequest [ClusterAction Cluster] share::state;
    StreamsGroupHeartbeatRequest [Read Group, Describe Topic, Create Topic, Create Cluster]
        streams::heartbeat;
    StreamsGroupDescribeRequest [Describe Group, Describe Topic] streams::describe;
    DescribeShareGroupOffsetsRequest [Describe Group, Describe Topic]
        share_groups::describe_offsets;
    AlterShareGroupOffsetsRequest [Read Group, Read Topic] share_groups::alter_offsets;
    DeleteShareGroupOffsetsRequest [Delete Group, Read Topic] share_groups::delete_offsets;
    StreamsGroupTopologyDescriptionUpdateRequest [Read Group] whole!(group_id);
    UnregisterControllerRequest [Alter Cluster]
        change!(|it| once(format!("unregister controller {}", it.controller_id)));
}
