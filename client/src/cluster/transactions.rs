//! Runs consecutive transactions under one transactional id, with the protocol that Kafka supports
//! since 0.11: partitions and groups are registered with the coordinator before they are written
//! to.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::{Request, Response};
use ottla_protocol::types::ProducerId;

use super::offsets::At;
use super::{Cluster, group_id, str_bytes, topic_name};
use crate::error::{Error, ErrorKind, Outcome, Reason};

/// The FindCoordinator key type of a transactional id.
pub const TRANSACTION_KEY: i8 = 1;
/// The last API versions of that protocol. In later versions, each transaction has its own epoch,
/// and the client does not register partitions.
const INIT_VERSION_MAX: i16 = 4;
const ADD_PARTITIONS_VERSION_MAX: i16 = 3;
const END_VERSION_MAX: i16 = 4;
const COMMIT_OFFSETS_VERSION_MAX: i16 = 4;
/// INVALID_PRODUCER_EPOCH and PRODUCER_FENCED: another producer has taken over the id.
const FENCED_ERRORS: [i16; 2] = [47, 90];

/// A producer with a transactional id.
pub struct Transactions {
    id: String,
    pub producer_id: ProducerId,
    pub epoch: i16,
    /// The partitions added to the open transaction.
    partitions: BTreeSet<At>,
    has_offsets: bool,
}

fn check(id: &str, doing: &str, code: i16) -> Outcome {
    match code {
        0 => Ok(()),
        code if FENCED_ERRORS.contains(&code) => {
            let what = format!("another producer has taken over the transactional id \"{id}\"");
            Err(Error::new(Reason::ProducerFenced, ErrorKind::Conflict, what)
                .code(ErrorCode(code))
                .why("the transaction was aborted: it timed out, or another producer is using the \
                     same id")
                .hint("choose another --transactional-id, or stop the other producer"))
        }
        code => Err(Error::broker(doing, code, None)),
    }
}

impl Transactions {
    /// Initializes the producer, which fences the previous producer with this id and aborts its
    /// open transaction. The coordinator aborts a transaction that stays open for longer than
    /// `timeout_ms`.
    pub fn start(cluster: &mut Cluster, id: &str, timeout_ms: i32) -> Outcome<Self> {
        let request = |_version| {
            api::InitProducerIdRequest::default()
                .with_transactional_id(Some(api::TransactionalId(str_bytes(id))))
                .with_transaction_timeout_ms(timeout_ms)
        };
        let error = |response: &api::InitProducerIdResponse| response.error_code;
        let response =
            cluster.on_coordinator_of(TRANSACTION_KEY, id, INIT_VERSION_MAX, request, error)?;
        check(id, "starting a transactional producer", response.error_code)?;
        Ok(Self {
            id: id.to_owned(),
            producer_id: ProducerId(response.producer_id.0),
            epoch: response.producer_epoch,
            partitions: BTreeSet::new(),
            has_offsets: false,
        })
    }

    pub fn wire_id(&self) -> api::TransactionalId {
        api::TransactionalId(str_bytes(&self.id))
    }

    fn ask<R>(
        &self,
        cluster: &mut Cluster,
        highest: i16,
        request: &R,
        error: impl Fn(&R::Response) -> i16,
    ) -> Outcome
    where
        R: Request + Clone,
        R::Response: Response,
    {
        let build = |_version| request.clone();
        let response =
            cluster.on_coordinator_of(TRANSACTION_KEY, &self.id, highest, build, &error)?;
        check(&self.id, "a transaction", error(&response))
    }

    /// Adds a partition to the transaction. Call it before producing the first record to that
    /// partition.
    pub fn add(&mut self, cluster: &mut Cluster, at: &At) -> Outcome {
        if self.partitions.contains(at) {
            return Ok(());
        }
        let topic = api::add_partitions_to_txn_request::AddPartitionsToTxnTopic::default()
            .with_name(topic_name(&at.0))
            .with_partitions(vec![at.1]);
        let request = api::AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.wire_id())
            .with_v3_and_below_producer_id(api::ProducerId(self.producer_id.0))
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let error = |response: &api::AddPartitionsToTxnResponse| {
            let topics = response.results_by_topic_v3_and_below.iter();
            let mut partitions = topics.flat_map(|topic| &topic.results_by_partition);
            partitions
                .next()
                .map_or(-1, |partition| partition.partition_error_code)
        };
        self.ask(cluster, ADD_PARTITIONS_VERSION_MAX, &request, error)?;
        self.partitions.insert(at.clone());
        Ok(())
    }

    /// Commits the offsets of a group, each with its metadata, as part of the transaction.
    pub fn commit_offsets(
        &mut self,
        cluster: &mut Cluster,
        group: &str,
        offsets: &BTreeMap<At, (i64, String)>,
    ) -> Outcome {
        let request = api::AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.wire_id())
            .with_producer_id(api::ProducerId(self.producer_id.0))
            .with_producer_epoch(self.epoch)
            .with_group_id(group_id(group));
        let error = |response: &api::AddOffsetsToTxnResponse| response.error_code;
        self.ask(cluster, ADD_PARTITIONS_VERSION_MAX, &request, error)?;
        self.has_offsets = true;
        let topics = offsets.iter().map(|((topic, index), (offset, metadata))| {
            let partition =
                api::txn_offset_commit_request::TxnOffsetCommitRequestPartition::default()
                    .with_partition_index(*index)
                    .with_committed_offset(*offset)
                    .with_committed_metadata(Some(str_bytes(metadata)));
            api::txn_offset_commit_request::TxnOffsetCommitRequestTopic::default()
                .with_name(topic_name(topic))
                .with_partitions(vec![partition])
        });
        let request = api::TxnOffsetCommitRequest::default()
            .with_transactional_id(self.wire_id())
            .with_producer_id(api::ProducerId(self.producer_id.0))
            .with_producer_epoch(self.epoch)
            .with_group_id(group_id(group))
            .with_topics(topics.collect());
        let error = |response: &api::TxnOffsetCommitResponse| {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            let mut codes = partitions.map(|partition| partition.error_code);
            codes.find(|code| *code != 0).unwrap_or(0)
        };
        let build = |_version| request.clone();
        let response = cluster.on_coordinator(group, COMMIT_OFFSETS_VERSION_MAX, build, error)?;
        check(&self.id, "committing offsets", error(&response))
    }

    /// Commits or aborts the transaction. Does nothing if the transaction is empty.
    pub fn end(&mut self, cluster: &mut Cluster, commit: bool) -> Outcome {
        if self.partitions.is_empty() && !self.has_offsets {
            return Ok(());
        }
        let request = api::EndTxnRequest::default()
            .with_transactional_id(self.wire_id())
            .with_producer_id(api::ProducerId(self.producer_id.0))
            .with_producer_epoch(self.epoch)
            .with_committed(commit);
        let error = |response: &api::EndTxnResponse| response.error_code;
        self.ask(cluster, END_VERSION_MAX, &request, error)?;
        self.partitions.clear();
        self.has_offsets = false;
        Ok(())
    }
}
