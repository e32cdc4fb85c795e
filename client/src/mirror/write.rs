//! Writes batch ranges to mirrors, and converts a mirror to an ordinary topic.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::ProduceRequest;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::messages::produce_response::PartitionProduceResponse as Answer;
use ottla_protocol::mirror::{MIRROR_ACKS, Order, Placement};
use ottla_protocol::private_tags::ORDERS_TAG;
use ottla_protocol::types::Offset;

use super::{BatchRange, MIRROR_OF, VERSION_MAX, named, no_leader};
use crate::cluster::offsets::{At, Leaders, by_leader};
use crate::cluster::{Cluster, error_text, topic_name};
use crate::configuration::{self, Changed};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::retry::Backoff;

/// The size limit of a request. Only a request with a single range may exceed it.
const REQUEST_BYTES: usize = 16 << 20;
const IN_FLIGHT_MAX: usize = 8;

/// A mirror operation for one partition, with its batches.
type Ordered<'a> = (&'a At, (Order, Bytes));

impl Cluster {
    /// Appends each range if its mirror ends where the range begins. Returns when the appends are
    /// committed.
    pub fn write_ranges(
        &mut self,
        leaders: &Leaders,
        batch_ranges: &BTreeMap<At, BatchRange>,
    ) -> BTreeMap<At, Outcome> {
        let mut answers = self.order(
            leaders,
            batch_ranges.iter().map(|(at, one)| (at, append(one))),
        );
        // The log start offset advances only over committed records, so a second request may be
        // needed.
        let starts = batch_ranges.iter().filter_map(|(at, one)| {
            let start = answers.get(at)?.as_ref().ok()?.log_start_offset;
            let rest = BatchRange {
                from: one.end,
                batches: Bytes::new(),
                ..one.clone()
            };
            (start < one.log_start_offset.min(one.end)).then(|| (at, append(&rest)))
        });
        let again = self.order(leaders, starts);
        answers.extend(again);
        answers
            .into_iter()
            .map(|(at, one)| (at, one.map(drop)))
            .collect()
    }

    /// Appends consecutive ranges to one partition. The requests are pipelined, so that one is in
    /// flight while the previous one is synced. The log start offset advances only over previously
    /// committed records.
    pub fn write_in_order(
        &mut self,
        leaders: &Leaders,
        at: &At,
        batch_ranges: &[BatchRange],
    ) -> Outcome {
        let leader = leaders.get(at).copied().unwrap_or(-1);
        for some in batch_ranges.chunks(IN_FLIGHT_MAX) {
            let orders = Vec::from_iter(some.iter().map(|one| (at, append(one))));
            let mut answers = self.order_of(leader, orders.chunks(1))?.into_iter();
            for _ in some {
                let answer = answers.next().filter(|one| one.0 == *at);
                check_response(at, answer.map(|one| one.1))?;
            }
        }
        Ok(())
    }

    /// Returns the end offset of each mirror partition, where its next range must begin.
    pub fn mirror_ends(
        &mut self,
        leaders: &Leaders,
        partitions: &BTreeSet<At>,
    ) -> BTreeMap<At, Outcome<i64>> {
        let orders = partitions
            .iter()
            .map(|at| (at, (Order::GetEnd, Bytes::new())));
        let answers = self.order(leaders, orders).into_iter();
        answers
            .map(|(at, one)| (at, one.map(|one| one.base_offset)))
            .collect()
    }

    /// Converts a mirror to an ordinary topic, and waits until its leaders have aborted the open
    /// transactions. Has no effect on an ordinary topic.
    pub fn release(&mut self, topic: &str) -> Outcome {
        self.release_all(&[topic.to_owned()].into())
    }

    /// Like [`Cluster::release`], for many topics at once.
    pub fn release_all(&mut self, topics: &BTreeSet<String>) -> Outcome {
        Backoff::within(self.timeout()).retry(Error::is_retriable, || self.try_release(topics))
    }

    fn try_release(&mut self, topics: &BTreeSet<String>) -> Outcome {
        let leaders = self.leaders(topics)?;
        let without = Changed::from([(MIRROR_OF.to_owned(), None)]);
        let changes = Vec::from_iter(topics.iter().map(|it| (it.as_str(), without.clone())));
        configuration::change_topics(&changes, false, self)?;
        let orders = leaders
            .keys()
            .map(|at| (at, (Order::GetEndIfReleased, Bytes::new())));
        let mut faults = self
            .order(&leaders, orders)
            .into_values()
            .filter_map(Result::err);
        // Ignore authorization errors: the leaders abort the transactions even if this user may not
        // query them.
        faults
            .find(|fault| fault.kind != ErrorKind::AccessDenied)
            .map_or(Ok(()), Err)
    }

    fn order<'a>(
        &mut self,
        leaders: &Leaders,
        orders: impl Iterator<Item = Ordered<'a>>,
    ) -> BTreeMap<At, Outcome<Answer>> {
        let mut outcomes = BTreeMap::new();
        for (leader, orders) in by_leader(leaders, orders) {
            let mut rest = &orders[..];
            while !rest.is_empty() {
                let mut size_bytes = 0;
                let fitting = rest.iter().take_while(|(_, (_, batches))| {
                    size_bytes += batches.len();
                    size_bytes <= REQUEST_BYTES
                });
                let (some, later) = rest.split_at(fitting.count().max(1));
                match self
                    .order_of(leader, [some].into_iter())
                    .map(BTreeMap::from_iter)
                {
                    Ok(mut answers) => {
                        for &(at, _) in some {
                            outcomes.insert(at.clone(), check_response(at, answers.remove(at)));
                        }
                    }
                    Err(fault) => {
                        outcomes.extend(rest.iter().map(|one| (one.0.clone(), Err(fault.clone()))));
                        break;
                    }
                }
                rest = later;
            }
        }
        outcomes
    }

    /// Sends one Produce request per slice of `orders`.
    fn order_of<'a>(
        &mut self,
        leader: i32,
        orders: impl Iterator<Item = &'a [Ordered<'a>]>,
    ) -> Outcome<Vec<(At, Answer)>> {
        let mut answers = Vec::new();
        if leader < 0 {
            return Ok(answers);
        }
        let timeout_ms = self.timeout_ms() / 2;
        let requests = Vec::from_iter(orders.map(|some| request(some).with_timeout_ms(timeout_ms)));
        let responses = self.on_connection(leader, |to| to.produce(VERSION_MAX, &requests))?;
        for topic in responses
            .into_iter()
            .flat_map(|response| response.responses)
        {
            for answer in topic.partition_responses {
                answers.push(((topic.name.0.to_string(), answer.index), answer));
            }
        }
        Ok(answers)
    }
}

fn append(batch_range: &BatchRange) -> (Order, Bytes) {
    let placement = Placement {
        from: Offset(batch_range.from),
        end: Offset(batch_range.end),
        log_start_offset: Offset(batch_range.log_start_offset),
        high_watermark: Offset(batch_range.high_watermark),
        is_lost: batch_range.is_lost,
        append_metadata: batch_range.append_metadata.clone(),
    };
    (Order::Append(placement), batch_range.batches.clone())
}

fn request(orders: &[Ordered<'_>]) -> ProduceRequest {
    let mut tagged = BytesMut::new();
    orders
        .iter()
        .for_each(|(_, (order, _))| order.put(&mut tagged));
    let partition = |(at, (_, batches)): &Ordered<'_>| {
        PartitionProduceData::default()
            .with_index(at.1)
            .with_records(Some(batches.clone()))
    };
    let topics = orders.chunk_by(|a, b| a.0.0 == b.0.0).map(|same| {
        TopicProduceData::default()
            .with_name(topic_name(&same[0].0.0))
            .with_partition_data(same.iter().map(partition).collect())
    });
    ProduceRequest::default()
        .with_acks(MIRROR_ACKS)
        .with_topic_data(topics.collect())
        .with_unknown_tagged_field(ORDERS_TAG as i32, tagged.freeze())
}

fn check_response(at: &At, answer: Option<Answer>) -> Outcome<Answer> {
    let answer = answer.ok_or_else(|| no_leader(at))?;
    if answer.error_code == 0 {
        return Ok(answer);
    }
    let doing = format!("copying to {}", named(at));
    let message = error_text(answer.error_message.as_ref());
    let fault = Error::broker(&doing, answer.error_code, message);
    let refused = |fault| Error {
        reason: Reason::MirrorWriteRefused,
        ..fault
    };
    Err(match ErrorCode(answer.error_code) {
        ErrorCode::OFFSET_OUT_OF_RANGE => Error {
            reason: Reason::MirrorEndMismatch,
            kind: ErrorKind::Conflict,
            ..fault
        },
        ErrorCode::INVALID_RECORD | ErrorCode::POLICY_VIOLATION => refused(fault),
        ErrorCode::INVALID_REQUIRED_ACKS => refused(fault).why(
            "the broker does not support mirrors: it is Apache Kafka, or an earlier Ottla \
                 release",
        ),
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED | ErrorCode::TOPIC_AUTHORIZATION_FAILED => {
            fault.why("this needs WRITE on the topic and CLUSTER_ACTION on the cluster")
        }
        _ => fault,
    })
}
