//! The admin requests that benchmarks make in addition to their load: topics, leaders, offsets and
//! groups.

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use ottla_client::blocking;
use ottla_client::cluster::{Access, ClientOptions, Cluster};
use ottla_protocol::messages::metadata_request::MetadataRequestTopic;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::messages::{
    self, ApiVersionsRequest, ApiVersionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    FindCoordinatorRequest, FindCoordinatorResponse, GroupId, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, ListGroupsRequest, ListGroupsResponse, ListOffsetsRequest,
    ListOffsetsResponse, MetadataRequest, MetadataResponse, OffsetCommitRequest,
    OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse, ProduceRequest, Request,
    Response, StrBytes, TopicName,
};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::peer::Kind;

pub(crate) const CLIENT_ID: &str = "ottla-bench";
/// The timeout for any operation on a healthy broker.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);
/// Produce v8 names topics and is not flexible: short, and served by every broker since 2.4.
pub(crate) const PRODUCE_VERSION: i16 = 8;
/// The special ListOffsets timestamps for the end and the start of a log.
pub(crate) const LATEST: i64 = -1;
pub(crate) const EARLIEST: i64 = -2;

/// A connection for single calls.
pub struct Client(blocking::Client);

impl Client {
    pub fn connect(bootstrap: &str) -> Result<Client> {
        Ok(Client(blocking::Client::connect(
            bootstrap, CLIENT_ID, LIMIT,
        )?))
    }

    pub(crate) fn call<Q: Request>(&mut self, version: i16, request: &Q) -> Result<Q::Response>
    where
        Q::Response: Response,
    {
        Ok(self.0.call(version, request)?)
    }

    /// Sends ApiVersions, to check that the broker responds.
    pub fn api_versions(&mut self) -> Result<ApiVersionsResponse> {
        self.call(0, &ApiVersionsRequest::default())
    }

    /// Creates a topic and waits until all its partitions have a leader.
    pub fn create_topic(
        &mut self,
        topic: &str,
        partitions: i32,
        configs: &[(String, String)],
    ) -> Result<()> {
        let refused = self.create_topics(&[topic.to_owned()], partitions, configs)?;
        ensure!(refused.is_empty(), "create {}", refused.join(", "));
        with_retries(|| self.leaders(topic, 1))?;
        // A broker may know that it is the leader a moment before it acts as one.
        self.wait_for_ends(topic, partitions).map(drop)
    }

    /// Creates identically configured topics in one request. Returns the rejected ones with their
    /// errors.
    pub fn create_topics(
        &mut self,
        names: &[String],
        partitions: i32,
        configs: &[(String, String)],
    ) -> Result<Vec<String>> {
        self.create_replicated(names, partitions, 1, configs)
    }

    /// Like `create_topics`, with a replication factor.
    pub fn create_replicated(
        &mut self,
        names: &[String],
        partitions: i32,
        replicas: i16,
        configs: &[(String, String)],
    ) -> Result<Vec<String>> {
        let configs = configs.iter().map(|(name, value)| {
            messages::create_topics_request::CreatableTopicConfig::default()
                .with_name(text(name))
                .with_value(Some(text(value)))
        });
        let configs: Vec<_> = configs.collect();
        let wanted = names.iter().map(|name| {
            messages::create_topics_request::CreatableTopic::default()
                .with_name(topic_name(name))
                .with_num_partitions(partitions)
                .with_replication_factor(replicas)
                .with_configs(configs.clone())
        });
        let request = CreateTopicsRequest::default()
            .with_topics(wanted.collect())
            .with_timeout_ms(60_000);
        let response: CreateTopicsResponse = self.call(4, &request)?;
        ensure!(
            response.topics.len() == names.len(),
            "not every topic is answered"
        );
        let refused = response.topics.iter().filter(|topic| topic.error_code != 0);
        let why = refused.map(|topic| {
            let message = topic
                .error_message
                .as_ref()
                .map_or("", |text| text.as_str());
            format!(
                "{}: error {} {message}",
                topic.name.as_str(),
                topic.error_code
            )
        });
        Ok(why.collect())
    }

    /// The ids of the cluster's brokers.
    pub fn brokers(&mut self) -> Result<Vec<i32>> {
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let response: MetadataResponse = self.call(4, &request)?;
        Ok(response.brokers.iter().map(|one| one.node_id.0).collect())
    }

    /// Detects the broker implementation from a configuration key that only Ottla has.
    pub fn kind(&mut self) -> Result<Kind> {
        const KEY: &str = "ottla.durability";
        let broker = |id: i32| {
            messages::describe_configs_request::DescribeConfigsResource::default()
                .with_resource_type(BROKER_RESOURCE)
                .with_resource_name(text(&id.to_string()))
                .with_configuration_keys(Some(vec![text(KEY)]))
        };
        let brokers = self.brokers()?.into_iter().map(broker).collect();
        let request = messages::DescribeConfigsRequest::default().with_resources(brokers);
        let results = self.call(2, &request)?.results;
        let mut keys = results.iter().flat_map(|one| &one.configs);
        Ok(match keys.any(|key| key.name.as_str() == KEY) {
            true => Kind::Ottla,
            false => Kind::ApacheKafka,
        })
    }

    pub(crate) fn metadata(&mut self, topic: &str) -> Result<MetadataResponse> {
        let wanted = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![wanted]))
            .with_allow_auto_topic_creation(false);
        self.call(4, &request)
    }

    /// Returns the partitions by their leader's address. Fails unless each has `in_sync` replicas
    /// in its ISR.
    pub fn leaders(&mut self, topic: &str, in_sync: usize) -> Result<BTreeMap<String, Vec<i32>>> {
        let response = self.metadata(topic)?;
        let mut leaders = BTreeMap::<_, Vec<_>>::new();
        for partition in response.topics.iter().flat_map(|one| &one.partitions) {
            let index = partition.partition_index;
            let leader = response
                .brokers
                .iter()
                .find(|one| one.node_id == partition.leader_id);
            let leader = leader.with_context(|| format!("nobody leads {topic}-{index}"))?;
            ensure!(
                partition.isr_nodes.len() >= in_sync,
                "{topic}-{index} lacks a replica"
            );
            let address = format!("{}:{}", leader.host.as_str(), leader.port);
            leaders.entry(address).or_default().push(index);
        }
        ensure!(!leaders.is_empty(), "{topic} is not known");
        Ok(leaders)
    }

    /// Deletes topics and groups. A group that cannot be deleted because it still has members
    /// expires later.
    pub fn delete(&mut self, topics: &[String], groups: &[String]) -> Result<()> {
        if !groups.is_empty() {
            let mut request = messages::DeleteGroupsRequest::default();
            request
                .groups_names
                .extend(groups.iter().map(|name| GroupId(text(name))));
            self.call(1, &request)?;
        }
        for topic in topics {
            let request = messages::DeleteTopicsRequest::default()
                .with_topic_names(vec![topic_name(topic)])
                .with_timeout_ms(60_000);
            let answers = self.call(3, &request)?.responses;
            let code = answers.first().context("an empty answer")?.error_code;
            ensure!(code == 0, "delete {topic}: error {code}");
        }
        Ok(())
    }

    /// Returns a partition's log end offset.
    pub fn end_offset(&mut self, topic: &str, partition: i32) -> Result<i64> {
        self.offset(topic, partition, LATEST)
    }

    pub(crate) fn offset(&mut self, topic: &str, partition: i32, time: i64) -> Result<i64> {
        self.offsets(topic, [partition], time)?
            .pop()
            .context("an empty answer")
    }

    /// Waits until every partition is served, and returns their log end offsets.
    pub fn wait_for_ends(&mut self, topic: &str, partitions: i32) -> Result<Vec<i64>> {
        let deadline = Instant::now() + 5 * LIMIT;
        loop {
            match self.offsets(topic, 0..partitions, LATEST) {
                Err(_) if Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_millis(5));
                }
                other => return other,
            }
        }
    }

    /// Looks up the offsets of several partitions at `time`. Fails if one of them is not served.
    pub(crate) fn offsets(
        &mut self,
        topic: &str,
        partitions: impl IntoIterator<Item = i32>,
        time: i64,
    ) -> Result<Vec<i64>> {
        let wanted = partitions.into_iter().map(|partition| {
            messages::list_offsets_request::ListOffsetsPartition::default()
                .with_partition_index(partition)
                .with_timestamp(time)
        });
        let wanted = messages::list_offsets_request::ListOffsetsTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(wanted.collect());
        let request = ListOffsetsRequest::default()
            .with_replica_id(messages::BrokerId(-1))
            .with_topics(vec![wanted]);
        let response: ListOffsetsResponse = self.call(1, &request)?;
        let found = response.topics.first().context("an empty answer")?;
        let end = |partition: &messages::list_offsets_response::ListOffsetsPartitionResponse| {
            match partition.error_code {
                0 => Ok(partition.offset),
                code => Err(anyhow!("list offsets of {topic}: error {code}")),
            }
        };
        found.partitions.iter().map(end).collect()
    }

    /// Sets configuration keys of a topic.
    pub fn set_topic(&mut self, topic: &str, settings: &[(String, String)]) -> Result<()> {
        self.configure(TOPIC_RESOURCE, topic, settings)
    }

    /// Sets configuration keys of a group.
    pub fn set_group(&mut self, group: &str, settings: &[(String, String)]) -> Result<()> {
        self.configure(GROUP_RESOURCE, group, settings)
    }

    fn configure(&mut self, kind: i8, name: &str, settings: &[(String, String)]) -> Result<()> {
        if settings.is_empty() {
            return Ok(());
        }
        let settings = settings.iter().map(|(key, value)| {
            messages::incremental_alter_configs_request::AlterableConfig::default()
                .with_name(text(key))
                .with_value(Some(text(value)))
        });
        let resource = messages::incremental_alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configs(settings.collect());
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let response: IncrementalAlterConfigsResponse = self.call(0, &request)?;
        let result = response.responses.first().context("an empty answer")?;
        ensure!(
            result.error_code == 0,
            "configure {name}: error {}",
            result.error_code
        );
        Ok(())
    }

    /// Waits until the group has a coordinator.
    pub fn find_coordinator(&mut self, group: &str) -> Result<()> {
        let request = FindCoordinatorRequest::default().with_key(text(group));
        until_ready(|| {
            let response: FindCoordinatorResponse = self.call(2, &request)?;
            Ok(response.error_code)
        })
        .with_context(|| format!("the coordinator of {group}"))
    }

    /// Commits one offset of a group without members.
    pub fn commit(&mut self, group: &str, topic: &str, partition: i32, offset: i64) -> Result<()> {
        let wanted = messages::offset_commit_request::OffsetCommitRequestPartition::default()
            .with_partition_index(partition)
            .with_committed_offset(offset);
        let wanted = messages::offset_commit_request::OffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![wanted]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![wanted]);
        until_ready(|| {
            let response: OffsetCommitResponse = self.call(7, &request)?;
            let topic = response.topics.first().context("an empty answer")?;
            let partition = topic.partitions.first().context("an empty answer")?;
            Ok(partition.error_code)
        })
        .with_context(|| format!("a commit of {group}"))
    }

    /// Returns a group's committed offset, or -1 if it has none.
    pub fn committed(&mut self, group: &str, topic: &str, partition: i32) -> Result<i64> {
        let wanted = messages::offset_fetch_request::OffsetFetchRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partition_indexes(vec![partition]);
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(Some(vec![wanted]));
        let response: OffsetFetchResponse = self.call(5, &request)?;
        let code = response.error_code;
        ensure!(code == 0, "the offsets of {group}: error {code}");
        let topic = response.topics.first().context("an empty answer")?;
        let partition = topic.partitions.first().context("an empty answer")?;
        Ok(partition.committed_offset)
    }

    /// Returns the number of groups that ListGroups reports.
    pub fn list_groups(&mut self) -> Result<usize> {
        let response: ListGroupsResponse = self.call(4, &ListGroupsRequest::default())?;
        let code = response.error_code;
        ensure!(code == 0, "list groups: error {code}");
        Ok(response.groups.len())
    }
}

/// Connects Ottla's own client, which has a producer and reads states.
pub(crate) fn cluster(bootstrap: &str) -> Result<Cluster> {
    Ok(Cluster::connect(ClientOptions {
        access: Access::default(),
        bootstrap: vec![bootstrap.to_owned()],
        client_id: "bench".to_owned(),
        timeout: Duration::from_secs(30),
        log_notice: |remark| eprintln!("{remark}"),
    })?)
}

/// The config resource type of a topic.
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const GROUP_RESOURCE: i8 = 32;

/// Retries `attempt` until it succeeds or `LIMIT` has passed.
pub(crate) fn with_retries<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            // Back off in proportion to the elapsed time: short waits are being measured, and long
            // ones must not load the broker.
            Err(_) if began.elapsed() < LIMIT => std::thread::sleep(began.elapsed() / 10),
            other => return other,
        }
    }
}

/// Returns a request with a batch for each of some partitions of one topic.
pub(crate) fn produce_request(
    topic: &str,
    acks: i16,
    batches: impl IntoIterator<Item = (i32, Bytes)>,
) -> ProduceRequest {
    let partitions = batches.into_iter().map(|(index, batch)| {
        PartitionProduceData::default()
            .with_index(index)
            .with_records(Some(batch))
    });
    let topic = TopicProduceData::default()
        .with_name(topic_name(topic))
        .with_partition_data(partitions.collect());
    ProduceRequest::default()
        .with_acks(acks)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![topic])
}

pub(crate) fn owned(settings: &[(&str, &str)]) -> Vec<(String, String)> {
    let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    settings.iter().map(pair).collect()
}

/// Retries a call while the coordinator is not yet available.
fn until_ready(mut call: impl FnMut() -> Result<i16>) -> Result<()> {
    let deadline = Instant::now() + LIMIT;
    loop {
        match call()? {
            0 => return Ok(()),
            14..=16 if Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(20));
            }
            code => anyhow::bail!("error {code}"),
        }
    }
}

pub(crate) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}
