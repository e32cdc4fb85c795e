//! Sends the same requests under the same ACLs to Ottla and to Apache Kafka. Compares the
//! authorization errors, the authorized operations, and the names that each response reveals.

use ottla_testkit::recorded::{Answers, JAVA_IF_LIVE, compare_with_kafka};
use ottla_testkit::require;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::LazyLock;

use ottla_broker::api::{APIS, find};
use regex::Regex;

use super::*;

const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// Returns one user per single permission, and some users with several. The first two users send
/// every request version.
fn users() -> Vec<(String, Vec<String>)> {
    let several = [
        ("nobody", ""),
        (
            "app",
            "allow all topic open,allow all group open,allow all transactionalid open",
        ),
        (
            "denied",
            "allow all topic o,deny write topic op,deny describe topic open",
        ),
        (
            "reader",
            "allow read topic open,allow read group open,allow write transactionalid open",
        ),
        (
            "viewer",
            "allow describe topic open,allow all group open,allow all transactionalid open",
        ),
        ("creator", "allow describe topic open,allow create cluster"),
    ];
    let rules = |all: &str| all.split_terminator(',').map(str::to_owned).collect();
    let mut users = Vec::from(several.map(|(user, all)| (user.to_owned(), rules(all))));
    for (resource, operations) in [
        (
            "topic open",
            "read write create delete alter describe describeconfigs alterconfigs",
        ),
        (
            "group open",
            "read delete describe describeconfigs alterconfigs",
        ),
        ("transactionalid open", "write describe"),
        (
            "cluster",
            "create delete alter describe describeconfigs alterconfigs",
        ),
        ("cluster", "clusteraction idempotentwrite"),
        ("user User:open", "createtokens describetokens"),
    ] {
        for operation in operations.split(' ') {
            users.push((
                format!("{operation}_{}", &resource[..4]),
                vec![format!("allow {operation} {resource}")],
            ));
        }
    }
    users
}

/// The responses by API and request, and then by version and user.
type Responses = BTreeMap<(&'static str, String), BTreeMap<(i16, String), String>>;

struct Asking<'a> {
    client: Client,
    user: &'a str,
    in_every_version: bool,
    ids: [Uuid; 2],
    responses: &'a mut Responses,
    /// A text to look for in the responses. If it is set, no topic is deleted.
    mark: Option<&'a str>,
    revealing: BTreeSet<&'static str>,
}

/// The version and the resource of a request.
struct About {
    version: i16,
    name: &'static str,
    id: Uuid,
}

impl Asking<'_> {
    /// Sends one request in the given versions. `add` adds one resource name to the request.
    fn ask<R>(
        &mut self,
        number: u32,
        versions: impl std::ops::RangeBounds<i16>,
        add: impl Fn(&mut R, &About),
    ) where
        R: api::Request + Default,
        R::Response: api::Response + Debug,
    {
        static TOLD: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new(r#"code: (29|30|31|53|65),|operations: [0-9]+|"(open|hidden)""#).unwrap()
        });
        let row = find(R::KEY).unwrap();
        let versions = (row.serve.min..=row.serve.max)
            .rev()
            .filter(|one| versions.contains(one));
        for version in versions.take(if self.in_every_version { 99 } else { 1 }) {
            for count in [1, 2] {
                let mut request = R::default();
                for (name, id) in ["open", "hidden"].into_iter().zip(self.ids).take(count) {
                    add(&mut request, &About { version, name, id });
                }
                let case = format!("request {number}, v{version}, {}, {count} names", self.user);
                let response = self.client.call(version, &request);
                let response = response.unwrap_or_else(|error| panic!("{row:?} {case}: {error}"));
                let response = format!("{response:?}");
                if self.mark.is_some_and(|mark| response.contains(mark)) {
                    self.revealing.insert(row.name);
                }
                let mut told =
                    Vec::from_iter(TOLD.find_iter(&response).map(|it| it.as_str().to_owned()));
                told.sort();
                told.dedup_by(|a, b| a == b && a.starts_with('"'));
                let request = (row.name, format!("request {number}, {count} names"));
                let responses = self.responses.entry(request).or_default();
                responses.insert((version, self.user.to_owned()), told.join(" "));
            }
        }
    }
}

macro_rules! ask {
    ($asking:ident, $it:ident; $($type:ident ($versions:expr) {$($fields:tt)*})*) => {
        let mut number = 0;
        $(
            number += 1;
            $asking.ask(number, $versions, |_request: &mut api::$type, $it| {
                let _ = $it;
                set!(_request: $($fields)*);
            });
        )*
    };
}

fn of_records(asking: &mut Asking<'_>) {
    ask! { asking, it;
        ProduceRequest(..) { acks = 1, timeout_ms = 9000, topic_data[name = text(it.name),
            topic_id = it.id, partition_data[records = batch("key", None)]] }
        ProduceRequest(..) { acks = 1, transactional_id = Some(text(it.name)),
            topic_data[name = text(it.name), topic_id = it.id,
                partition_data[index = 7, records = batch("key", Some((9, 0)))]] }
        ProduceRequest(..13) { acks = 1, transactional_id = Some(text("hidden")), topic_data[
            name = text(&format!("{}-not", it.name)), partition_data[records = batch("", None)]] }
        FetchRequest(..) { topics[topic = text(it.name), topic_id = it.id,
            partitions[partition = 1]] }
        ListOffsetsRequest(..) { replica_id = (-1).into(),
            topics[name = text(it.name), partitions[timestamp = -1]] }
        DeleteRecordsRequest(..) { topics[name = text(it.name), partitions[partition_index = 7]] }
        OffsetForLeaderEpochRequest(..) { topics[topic = text(it.name), partitions[partition = 0]] }
        DescribeProducersRequest(..) { topics[name = text(it.name), partition_indexes = vec![0]] }
    }
    // Skip users with ClusterAction: unlike Kafka, Ottla rejects their replica fetches unless they
    // are brokers of the cluster.
    if !asking.user.starts_with("clusteraction") && asking.mark.is_none() {
        ask! { asking, it;
            FetchRequest(..15) { replica_id = 2.into(),
                topics[topic = text(it.name), topic_id = it.id, partitions[partition = 1]] }
        }
    }
}

fn of_topics(asking: &mut Asking<'_>) {
    ask! { asking, it;
        MetadataRequest(..) { topics[name = Some(text(it.name))],
            include_topic_authorized_operations = it.version >= 8,
            include_cluster_authorized_operations = (8..=10).contains(&it.version) }
        MetadataRequest(12..) { topics[name = None, topic_id = it.id] }
        MetadataRequest(1..) { topics = None }
        DescribeTopicPartitionsRequest(..) { topics[name = text(it.name)] }
        DescribeTopicPartitionsRequest(..) { response_partition_limit = 1 }
        CreateTopicsRequest(..) { validate_only = true, topics[
            name = text(&format!("{}-not", it.name)), num_partitions = 1, replication_factor = 1] }
        DeleteTopicsRequest(..6) { timeout_ms = 60_000,
            topic_names = vec![text(&format!("{}-not", it.name))] }
        CreatePartitionsRequest(..) { validate_only = true, timeout_ms = 60_000,
            topics[name = text(it.name), count = 3, assignments = None] }
        DescribeConfigsRequest(..) { resources[resource_type = 2, resource_name = text(it.name)],
            resources[resource_type = 32, resource_name = text(it.name)],
            resources[resource_type = 4] }
        AlterConfigsRequest(..) { validate_only = true,
            resources[resource_type = 2, resource_name = text(it.name)] }
        IncrementalAlterConfigsRequest(..) { validate_only = true,
            resources[resource_type = 2, resource_name = text(it.name)],
            resources[resource_type = 32, resource_name = text(it.name)],
            resources[resource_type = 16, resource_name = text(it.name)] }
        AlterConfigsRequest(2..) { validate_only = true,
            resources[resource_type = 32, resource_name = text(it.name),
                configs[name = text(DEAD_LETTER_TOPIC), value = Some(text("dlq.hidden"))]] }
        IncrementalAlterConfigsRequest(1..) { validate_only = true,
            resources[resource_type = 32, resource_name = text(it.name),
                configs[name = text(DEAD_LETTER_TOPIC), value = Some(text("dlq.hidden"))]] }
    }
    let user = asking.user;
    asking.ask(0, 13.., |request: &mut api::MetadataRequest, it| {
        set!(request: topics[name = Some(text(&format!("{}-of-{user}", it.name)))]);
    });
    if asking.mark.is_none() && !["app", "denied", "delete_topi", "delete_clus"].contains(&user) {
        ask! { asking, it;
            DeleteTopicsRequest(6..) { timeout_ms = 60_000, topics[topic_id = it.id] }
            DeleteTopicsRequest(6..) { timeout_ms = 60_000, topics[name = Some(text(it.name))] }
        }
    }
}

fn of_groups(asking: &mut Asking<'_>) {
    ask! { asking, it;
        FindCoordinatorRequest(..4) { key = text(it.name) }
        FindCoordinatorRequest(4..) { key_type = 1, coordinator_keys = vec![text(it.name)] }
        JoinGroupRequest(..) { group_id = text(it.name) }
        HeartbeatRequest(..) { group_id = text(it.name) }
        LeaveGroupRequest(..) { group_id = text(it.name) }
        SyncGroupRequest(..) { group_id = text(it.name), protocol_type = Some(text("consumer")),
            protocol_name = Some(text("range")) }
        ListGroupsRequest(..) {}
        DescribeGroupsRequest(..) { groups = vec![text(it.name)],
            include_authorized_operations = it.version >= 3 }
        DeleteGroupsRequest(..) { groups_names = vec![text(&format!("{}-not", it.name))] }
        OffsetCommitRequest(..) { group_id = text("open"),
            topics[name = text(it.name), topic_id = it.id, partitions[partition_index = 7]] }
        OffsetFetchRequest(..8) { group_id = text("open"),
            topics[name = text(it.name), partition_indexes = vec![0]] }
        OffsetFetchRequest(2..8) { group_id = text(it.name), topics = None }
        OffsetFetchRequest(8..10) { groups[group_id = text(it.name), topics = None] }
        OffsetFetchRequest(8..) { groups = Vec::new(), groups[group_id = text("open"),
            topics[name = text(it.name), topic_id = it.id, partition_indexes = vec![0]]] }
        OffsetDeleteRequest(..) { group_id = text("open"),
            topics[name = text(it.name), partitions[partition_index = 1]] }
        ConsumerGroupHeartbeatRequest(..) { group_id = text("open-not"), member_epoch = 5,
            member_id = text("member"), subscribed_topic_names = Some(vec![text(it.name)]) }
        ConsumerGroupDescribeRequest(..) { group_ids = vec![text(it.name)] }
        StreamsGroupHeartbeatRequest(..) { group_id = text("open-not"), member_epoch = 5,
            member_id = text("member"), topology = Some(reading(it.name)) }
        StreamsGroupDescribeRequest(..) { group_ids = vec![text(it.name)] }
    }
}

/// None of these requests reaches a stored state, so neither broker needs a share state topic.
fn of_share_groups(asking: &mut Asking<'_>) {
    ask! { asking, it;
        ShareGroupHeartbeatRequest(..) { group_id = text("open-not"), member_epoch = 5,
            member_id = text("member"), subscribed_topic_names = Some(vec![text(it.name)]) }
        ShareGroupDescribeRequest(..) { group_ids = vec![text(it.name)] }
        ShareFetchRequest(..) { group_id = Some(text(it.name)), member_id = Some(text("member")),
            share_session_epoch = 5 }
        ShareAcknowledgeRequest(..) { group_id = Some(text(it.name)),
            member_id = Some(text("member")), share_session_epoch = 5 }
        DescribeShareGroupOffsetsRequest(..) { groups[group_id = text(it.name), topics = None] }
        DescribeShareGroupOffsetsRequest(..) { groups = Vec::new(), groups[group_id = text("open"),
            topics[topic_name = text(&format!("{}-not", it.name)), partitions = vec![0]]] }
        AlterShareGroupOffsetsRequest(..) { group_id = text("open-queue"),
            topics[topic_name = text(it.name), partitions[partition_index = 7]] }
        DeleteShareGroupOffsetsRequest(..) { group_id = text("open-queue"),
            topics[topic_name = text(&format!("{}-not", it.name))] }
        InitializeShareGroupStateRequest(..) {
            topics[topic_id = it.id, partitions[partition = 0]] }
        ReadShareGroupStateRequest(..) {
            topics[topic_id = it.id, partitions[partition = 0]] }
        WriteShareGroupStateRequest(..) {
            topics[topic_id = it.id, partitions[partition = 0]] }
        DeleteShareGroupStateRequest(..) {
            topics[topic_id = it.id, partitions[partition = 0]] }
        ReadShareGroupStateSummaryRequest(..) {
            topics[topic_id = it.id, partitions[partition = 0]] }
    }
}

fn of_transactions(asking: &mut Asking<'_>) {
    let stranger = api::ProducerId(999_999);
    ask! { asking, it;
        InitProducerIdRequest(..) { transactional_id = None }
        InitProducerIdRequest(..) { transactional_id = Some(text(it.name)) }
        AddPartitionsToTxnRequest(..4) { v3_and_below_transactional_id = text("open"),
            v3_and_below_topics[name = text(it.name), partitions = vec![7]] }
        AddPartitionsToTxnRequest(4..) { transactions[transactional_id = text(it.name),
            topics[name = text(it.name), partitions = vec![7]]] }
        AddOffsetsToTxnRequest(..) { transactional_id = text("open"), group_id = text(it.name),
            producer_id = stranger }
        EndTxnRequest(..) { transactional_id = text(it.name), producer_id = stranger }
        WriteTxnMarkersRequest(..) { markers = Vec::new(),
            markers[topics[name = text(it.name), partition_indexes = vec![7]]] }
        TxnOffsetCommitRequest(..) { transactional_id = text("open"), group_id = text("open"),
            producer_id = stranger,
            topics[name = text(it.name), topic_id = it.id, partitions[partition_index = 7]] }
        DescribeTransactionsRequest(..) { transactional_ids = vec![text(it.name)] }
        ListTransactionsRequest(..) {}
    }
}

fn of_the_cluster(asking: &mut Asking<'_>) {
    ask! { asking, it;
        DescribeClusterRequest(..) { include_cluster_authorized_operations = true }
        DescribeAclsRequest(..) { resource_type_filter = 1, operation = 1, permission_type = 1 }
        CreateAclsRequest(..) { creations[resource_type = 2, operation = 3, permission_type = 3] }
        DeleteAclsRequest(..) {
            filters[resource_type_filter = 6, operation = 3, permission_type = 3] }
        DescribeLogDirsRequest(..) { topics = None }
        AlterReplicaLogDirsRequest(..) {
            dirs[path = text(it.name), topics[name = text(it.name), partitions = vec![7]]] }
        ElectLeadersRequest(..) { topic_partitions[topic = text(it.name), partitions = vec![0]] }
        AlterPartitionReassignmentsRequest(..) {}
        ListPartitionReassignmentsRequest(..) {}
        DescribeClientQuotasRequest(..) {}
        AlterClientQuotasRequest(..) { validate_only = true,
            entries[entity[entity_type = text("user"), entity_name = Some(text(it.name))]] }
        DescribeUserScramCredentialsRequest(..) {}
        AlterUserScramCredentialsRequest(..) { deletions[name = text(it.name), mechanism = 1] }
        DescribeQuorumRequest(..) {
            topics[topic_name = text("__cluster_metadata"), partitions[partition_index = 0]] }
        UpdateFeaturesRequest(..) {}
        UnregisterBrokerRequest(..) { broker_id = 99.into() }
        UnregisterControllerRequest(..) { controller_id = 99 }
        StreamsGroupTopologyDescriptionUpdateRequest(..) { group_id = text("open") }
        ListConfigResourcesRequest(..1) {}
        AddRaftVoterRequest(..) { voter_id = -1 }
        RemoveRaftVoterRequest(..) { voter_id = -1 }
        DescribeDelegationTokenRequest(..) { owners = None }
        CreateDelegationTokenRequest(3..) { owner_principal_type = Some(text("User")),
            owner_principal_name = Some(text(it.name)) }
    }
    // Kafka responds before its broker knows the token, so wait until the next user can see it.
    if asking.user.starts_with("createtokens") {
        let all = request!(DescribeDelegationTokenRequest: owners = None);
        until(|| !asking.client.call(3, &all).unwrap().tokens.is_empty());
    }
}

fn ask_all(asking: &mut Asking<'_>) {
    for ask in [
        of_records,
        of_topics,
        of_groups,
        of_share_groups,
        of_transactions,
        of_the_cluster,
    ] {
        ask(asking);
    }
}

/// Sends every request in every version, and returns the APIs whose response contains `mark`.
pub(super) fn apis_that_reveal(
    server: &Server,
    user: &str,
    ids: [Uuid; 2],
    mark: &str,
) -> BTreeSet<&'static str> {
    let mut asking = Asking {
        client: server.user(user),
        user,
        in_every_version: true,
        ids,
        responses: &mut Responses::new(),
        mark: Some(mark),
        revealing: BTreeSet::new(),
    };
    ask_all(&mut asking);
    asking.revealing
}

/// Starts a broker, and sends it every request as every user.
fn responses(is_kafka: bool) -> Responses {
    let users = users();
    let names = Vec::from_iter(users.iter().map(|(name, _)| name.as_str()));
    let mut server = Server::begin(is_kafka, &names, "");
    server.wait();
    for (user, rules) in &users {
        rules.iter().for_each(|rule| server.add_acl(user, rule));
    }
    // The ACLs were created before the topics, so a broker that knows the topics also knows the
    // ACLs.
    let (ids, mut responses) = (server.fill(), Responses::new());
    super::hidden::check_refusals(&server, "describe_clus");
    for (at, user) in names.iter().enumerate() {
        let mut asking = Asking {
            client: server.user(user),
            user,
            in_every_version: at < 2,
            ids,
            responses: &mut responses,
            mark: None,
            revealing: BTreeSet::new(),
        };
        ask_all(&mut asking);
    }
    responses
}

/// Lists each distinct response to a request once, with the users who got it. A user without a
/// version sent the newest one. The users who got the most frequent response are only counted.
fn summarise(responses: &Responses) -> Answers {
    let describe = |(name, rules): &(String, Vec<String>)| format!("{name} {rules:?}");
    let users = Vec::from_iter(users().iter().map(describe)).join(", ");
    let mut answers = vec![(format!("the users: {users}"), String::new())];
    for ((api, request), responses) in responses {
        let versions = Vec::from_iter(responses.keys().map(|(version, _)| *version));
        let (oldest, newest) = (versions[0], versions[versions.len() - 1]);
        let mut by_response = BTreeMap::<&str, Vec<String>>::new();
        for ((version, user), response) in responses {
            let users = by_response.entry(response).or_default();
            users.push(match *version == newest {
                true => user.clone(),
                false => format!("{user}/v{version}"),
            });
        }
        if let Some(most) = by_response.values_mut().max_by_key(|users| users.len()) {
            *most = vec![format!("the other {}", most.len())];
        }
        let lines = by_response.iter();
        let lines = lines.map(|(response, users)| format!("[{response}] {}", users.join(" ")));
        let question = format!("{api} v{oldest} to v{newest}, {request}");
        answers.push((question, Vec::from_iter(lines).join("\n")));
    }
    answers
}

#[test]
fn every_api_refuses_what_apache_kafka_refuses() {
    require!(JAVA_IF_LIVE);
    let ours = responses(false);
    let ask_kafka = || Ok(summarise(&responses(true)));
    compare_with_kafka("acls", &summarise(&ours), ask_kafka).unwrap();
    let asked = BTreeSet::from_iter(ours.keys().map(|(name, _)| *name));
    let for_anybody = Regex::new("Sasl|ApiVersions|Telemetry|(Renew|Expire)Delegation").unwrap();
    for row in APIS {
        assert!(
            asked.contains(row.name) || for_anybody.is_match(row.name),
            "{row:?} is not asked"
        );
    }
}
