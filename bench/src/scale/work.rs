//! The requests of the hot paths, as repeatable steps. A step checks every response and returns
//! when all have arrived, so the broker does the same work regardless of timing.

use anyhow::{Context as _, Result, ensure};
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use ottla_protocol::messages::metadata_request::MetadataRequestTopic;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::messages::{
    BrokerId, CreateTopicsRequest, FetchRequest, FetchResponse, GroupId, HeartbeatRequest,
    InitProducerIdRequest, JoinGroupRequest, MetadataRequest, OffsetCommitRequest,
    OffsetCommitResponse, ProduceRequest, ProduceResponse, SyncGroupRequest, TopicName,
};
use ottla_protocol::types::ProducerId;
use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use super::line::Line;
use crate::peer::Peer;
use crate::wire::{text, with_retries};

// Versions that current clients send.
const PRODUCE: i16 = 10;
const FETCH: i16 = 16;
const METADATA: i16 = 12;
const OFFSET_COMMIT: i16 = 9;
const HEARTBEAT: i16 = 4;

/// Runs one step and returns the number of completed requests.
pub(crate) type Step = Box<dyn FnMut() -> Result<usize> + Send>;

/// A record count and the size of each record in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Batch(pub(crate) i32, pub(crate) usize);

pub(crate) const SMALL: Batch = Batch(1, 100);
pub(crate) const KB_16: Batch = Batch(16, 1000);

/// A dedicated topic for one measurement. Its groups are named after it.
pub(crate) struct Topic<'a> {
    peer: &'a Peer,
    name: TopicName,
    partitions: i32,
}

impl<'a> Topic<'a> {
    /// Creates the topic with durability class `class`.
    pub(crate) fn create(peer: &'a Peer, name: &str, partitions: i32, class: &str) -> Result<Self> {
        let configs = [("ottla.durability".to_owned(), class.to_owned())];
        peer.client()?.create_topic(name, partitions, &configs)?;
        Ok(Topic {
            peer,
            name: TopicName(text(name)),
            partitions,
        })
    }

    /// Creates a topic of class `memory` whose partitions `peer` (broker 1) leads and `follower`
    /// (broker 2) follows, and produces to the last one. A response waits for the follower.
    pub(crate) fn produce_replicated(
        peer: &'a Peer,
        follower: &Peer,
        partitions: i32,
    ) -> Result<Step> {
        const NAME: &str = "replicated";
        let topic = Topic {
            peer,
            name: TopicName(text(NAME)),
            partitions,
        };
        let mut line = Line::to(follower)?;
        with_retries(|| {
            let known = line.call(METADATA, &MetadataRequest::default())?;
            ensure!(known.brokers.len() == 2, "a broker is fenced");
            Ok(())
        })?;
        let replicas = vec![BrokerId(1), BrokerId(2)];
        let first = CreatableReplicaAssignment::default().with_broker_ids(replicas);
        let assignments = (0..partitions).map(|index| first.clone().with_partition_index(index));
        let class = CreatableTopicConfig::default()
            .with_name(text("ottla.durability"))
            .with_value(Some(text("memory")));
        let wanted = CreatableTopic::default()
            .with_name(topic.name.clone())
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments(assignments.collect())
            .with_configs(vec![class]);
        let request = CreateTopicsRequest::default()
            .with_topics(vec![wanted])
            .with_timeout_ms(100_000);
        let created = line.call(4, &request)?;
        let created = created.topics.first().context("an empty answer")?;
        check("create", created.error_code)?;
        let mut client = peer.client()?;
        with_retries(|| client.leaders(NAME, 2))?;
        // A broker may know that it is the leader a moment before it acts as one.
        with_retries(|| client.end_offset(NAME, partitions - 1))?;
        topic.produce(partitions - 1..partitions, SMALL)
    }

    /// Whether `peer` knows of a partition that is past its first leader epoch.
    pub(crate) fn has_changed_leader(peer: &Peer) -> Result<bool> {
        let all = MetadataRequest::default().with_topics(None);
        let known = Line::to(peer)?.call(METADATA, &all)?;
        let mut partitions = known.topics.iter().flat_map(|topic| &topic.partitions);
        Ok(partitions.any(|partition| partition.leader_epoch > 0))
    }

    /// Sends one batch from each client concurrently. Client i uses partition i modulo the
    /// partition count.
    pub(crate) fn produce(&self, clients: Range<i32>, batch: Batch) -> Result<Step> {
        let request = |client| self.produce_request(self.partition_of(client), batch);
        let mut lines = self.connect(clients.map(request))?;
        Ok(Box::new(move || {
            for (line, request) in &mut lines {
                line.send(PRODUCE, request)?;
            }
            lines.iter_mut().try_for_each(|(line, _)| produced(line))?;
            Ok(lines.len())
        }))
    }

    /// Produces a small batch to every partition, with `together` partitions in each request.
    pub(crate) fn produce_to_all(&self, together: i32) -> Result<Step> {
        let request = |at| self.produce_request(at * together..(at + 1) * together, SMALL);
        let requests = (0..self.partitions / together).map(request);
        let requests = requests.collect::<Result<Vec<_>>>()?;
        let mut line = Line::to(self.peer)?;
        Ok(Box::new(move || {
            for request in &requests {
                line.send(PRODUCE, request)?;
                produced(&mut line)?;
            }
            Ok(requests.len())
        }))
    }

    pub(crate) fn produce_idempotent(&self) -> Result<Step> {
        let mut line = Line::to(self.peer)?;
        let init = InitProducerIdRequest::default().with_transactional_id(None);
        let given = line.call(4, &init)?;
        check("a producer id", given.error_code)?;
        let (name, id, mut sequence) = (self.name.clone(), ProducerId(given.producer_id.0), 0);
        Ok(Box::new(move || {
            let builder = BatchBuilder::new().producer(id, given.producer_epoch, sequence);
            sequence += SMALL.0;
            line.send(PRODUCE, &produce_request(&name, 0..1, builder, SMALL)?)?;
            produced(&mut line).map(|()| 1)
        }))
    }

    /// Makes all `clients` concurrently fetch the first `batches` batches of their partitions.
    pub(crate) fn fetch(&self, clients: Range<i32>, batch: Batch, batches: usize) -> Result<Step> {
        let mut fill = self.produce(clients.clone(), batch)?;
        (0..=batches).try_for_each(|_| fill().map(drop))?;
        let bytes = batches * filled(BatchBuilder::new(), batch)?.len();
        let request = |client| self.fetch_request(self.partition_of(client), bytes);
        let mut lines = self.connect(clients.map(request))?;
        Ok(Box::new(move || {
            for (line, request) in &mut lines {
                line.send(FETCH, request)?;
            }
            for (line, _) in &mut lines {
                fetched(line, bytes)?;
            }
            Ok(lines.len())
        }))
    }

    /// One produce wakes `consumers` fetches that wait at the log end. The fetches are counted.
    ///
    /// A client cannot observe when its fetch starts to wait. The clients therefore take turns to
    /// produce, and send their next fetch in the same write, so that the fetch is waiting when the
    /// produce completes.
    pub(crate) fn tail(&self, consumers: usize) -> Result<Step> {
        let produce = self.produce_request(0..1, SMALL)?;
        let bytes = filled(BatchBuilder::new(), SMALL)?.len();
        let mut fetch = self.fetch_request(0..1, bytes)?.with_max_wait_ms(100_000);
        let lines = (0..=consumers).map(|_| Line::to(self.peer));
        let mut lines = lines.collect::<Result<Vec<_>>>()?;
        lines[1].send(FETCH, &fetch)?;
        Ok(Box::new(move || {
            for line in &mut lines[2..] {
                line.send(FETCH, &fetch)?;
            }
            fetch.topics[0].partitions[0].fetch_offset += i64::from(SMALL.0);
            lines[0].queue(PRODUCE, &produce)?;
            lines[0].send(FETCH, &fetch)?;
            produced(&mut lines[0])?;
            for line in &mut lines[1..] {
                fetched(line, bytes)?;
            }
            lines.swap(0, 1);
            Ok(consumers)
        }))
    }

    /// An incremental fetch for a session with all partitions, none of which has new records.
    pub(crate) fn idle_session(&self) -> Result<Step> {
        let mut line = Line::to(self.peer)?;
        let all = self.fetch_request(0..self.partitions, 1 << 20)?;
        let id = line.call(FETCH, &all.with_session_epoch(0))?.session_id;
        ensure!(id != 0, "the broker made no fetch session");
        let mut request = FetchRequest::default()
            .with_session_id(id)
            .with_session_epoch(0);
        Ok(Box::new(move || {
            request.session_epoch += 1;
            line.send(FETCH, &request)?;
            fetched(&mut line, 0).map(|()| 1)
        }))
    }

    pub(crate) fn idle_without_session(&self) -> Result<Step> {
        let mut line = Line::to(self.peer)?;
        let all = self.fetch_request(0..self.partitions, 1 << 20)?;
        Ok(Box::new(move || {
            line.send(FETCH, &all)?;
            fetched(&mut line, 0).map(|()| 1)
        }))
    }

    pub(crate) fn metadata(&self) -> Result<Step> {
        let (mut line, request) = (Line::to(self.peer)?, self.metadata_request());
        Ok(Box::new(move || {
            let answer = line.call(METADATA, &request)?;
            let topic = answer.topics.first().context("an empty answer")?;
            check("metadata", topic.error_code).map(|()| 1)
        }))
    }

    /// Commits one offset for each of `groups` groups without members, with up to 50 requests in
    /// flight.
    pub(crate) fn commit(&self, groups: i32) -> Result<Step> {
        let topic = OffsetCommitRequestTopic::default()
            .with_name(self.name.clone())
            .with_partitions(vec![OffsetCommitRequestPartition::default()]);
        let mut request = OffsetCommitRequest::default()
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);
        let (groups, mut line) = (self.groups(groups)?, Line::to(self.peer)?);
        Ok(Box::new(move || {
            request.topics[0].partitions[0].committed_offset += 1;
            for together in groups.chunks(50) {
                for group in together {
                    request.group_id = group.clone();
                    line.send(OFFSET_COMMIT, &request)?;
                }
                for _ in together {
                    let answer: OffsetCommitResponse = line.answer(OFFSET_COMMIT)?;
                    let mut all = answer.topics.iter().flat_map(|topic| &topic.partitions);
                    check("commit", all.next().context("an empty answer")?.error_code)?;
                }
            }
            Ok(groups.len())
        }))
    }

    /// Sends a heartbeat for the single member of each of `groups` classic groups.
    pub(crate) fn heartbeat(&self, groups: i32) -> Result<Step> {
        let mut line = Line::to(self.peer)?;
        let beats = self
            .groups(groups)?
            .into_iter()
            .map(|id| join(&mut line, id));
        let beats = beats.collect::<Result<Vec<_>>>()?;
        Ok(Box::new(move || {
            for beat in &beats {
                check("heartbeat", line.call(HEARTBEAT, beat)?.error_code)?;
            }
            Ok(beats.len())
        }))
    }

    /// Returns group names once their coordinator is ready. The brokers measured here have only one
    /// coordinator.
    fn groups(&self, count: i32) -> Result<Vec<GroupId>> {
        let (mut client, name) = (self.peer.client()?, self.name.as_str());
        client.find_coordinator(name)?;
        client.commit(name, name, 0, 0)?;
        let id = |index| GroupId(text(&format!("{name}-{index}")));
        Ok((0..count).map(id).collect())
    }

    fn partition_of(&self, client: i32) -> Range<i32> {
        let partition = client % self.partitions;
        partition..partition + 1
    }

    fn connect<Q>(&self, requests: impl Iterator<Item = Result<Q>>) -> Result<Vec<(Line, Q)>> {
        let connected = requests.map(|request| {
            let mut line = Line::to(self.peer)?;
            // Waiting for a response keeps the listen backlog from overflowing.
            line.call(METADATA, &self.metadata_request())?;
            Ok((line, request?))
        });
        connected.collect()
    }

    fn produce_request(&self, partitions: Range<i32>, batch: Batch) -> Result<ProduceRequest> {
        produce_request(&self.name, partitions, BatchBuilder::new(), batch)
    }

    fn metadata_request(&self) -> MetadataRequest {
        let topic = MetadataRequestTopic::default().with_name(Some(self.name.clone()));
        MetadataRequest::default().with_topics(Some(vec![topic]))
    }

    fn fetch_request(&self, partitions: Range<i32>, max_bytes: usize) -> Result<FetchRequest> {
        let known = Line::to(self.peer)?.call(METADATA, &self.metadata_request())?;
        let first = FetchPartition::default().with_partition_max_bytes(max_bytes.try_into()?);
        let partitions = partitions.map(|index| first.clone().with_partition(index));
        let topic = FetchTopic::default()
            .with_topic_id(known.topics.first().context("an empty answer")?.topic_id)
            .with_partitions(partitions.collect());
        Ok(FetchRequest::default()
            .with_min_bytes(1)
            .with_topics(vec![topic]))
    }
}

fn filled(mut builder: BatchBuilder, Batch(records, bytes): Batch) -> Result<bytes::Bytes> {
    let now_ms = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
    let value = vec![b'x'; bytes];
    for _ in 0..records {
        builder.append(now_ms, None, Some(&value), &[]);
    }
    Ok(builder.build()?.freeze())
}

fn produce_request(
    topic: &TopicName,
    partitions: Range<i32>,
    builder: BatchBuilder,
    batch: Batch,
) -> Result<ProduceRequest> {
    let data = PartitionProduceData::default().with_records(Some(filled(builder, batch)?));
    let partitions = partitions.map(|index| data.clone().with_index(index));
    let topic = TopicProduceData::default()
        .with_name(topic.clone())
        .with_partition_data(partitions.collect());
    Ok(ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(100_000)
        .with_topic_data(vec![topic]))
}

fn produced(line: &mut Line) -> Result<()> {
    let answer: ProduceResponse = line.answer(PRODUCE)?;
    let topic = answer.responses.first().context("an empty answer")?;
    let mut partitions = topic.partition_responses.iter();
    partitions.try_for_each(|partition| check("produce", partition.error_code))
}

fn fetched(line: &mut Line, expected_bytes: usize) -> Result<()> {
    let answer: FetchResponse = line.answer(FETCH)?;
    check("fetch", answer.error_code)?;
    let mut bytes = 0;
    for partition in answer.responses.iter().flat_map(|topic| &topic.partitions) {
        check("fetch", partition.error_code)?;
        bytes += partition
            .records
            .as_ref()
            .map_or(0, |records| records.len());
    }
    ensure!(
        bytes == expected_bytes,
        "fetched {bytes} bytes, not {expected_bytes}"
    );
    Ok(())
}

/// Creates a stable group with one member, and returns that member's heartbeat request.
fn join(line: &mut Line, group: GroupId) -> Result<HeartbeatRequest> {
    let protocol = JoinGroupRequestProtocol::default().with_name(text("any"));
    let join = JoinGroupRequest::default()
        .with_group_id(group.clone())
        .with_session_timeout_ms(600_000)
        .with_rebalance_timeout_ms(600_000)
        .with_protocol_type(text("bench"))
        .with_protocols(vec![protocol]);
    // The last version that needs no round trip for a member id.
    let joined = line.call(3, &join)?;
    check("join", joined.error_code)?;
    let sync = SyncGroupRequest::default()
        .with_group_id(group.clone())
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone());
    check("sync", line.call(3, &sync)?.error_code)?;
    Ok(HeartbeatRequest::default()
        .with_group_id(group)
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id))
}

fn check(what: &str, code: i16) -> Result<()> {
    ensure!(code == 0, "{what}: error {code}");
    Ok(())
}
