//! Computes consumer lag for partitions led by any broker. A group's coordinator knows the
//! committed offset, but only the partition's leader knows the records after it, so the coordinator
//! queries the leader when lag is sampled.
//!
//! The query and its response are JSON in a tagged field of an otherwise empty ListOffsets. With
//! Kafka's standard requests, finding a record's age would require fetching its whole batch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;

use bytes::Bytes;
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_protocol::private_tags::LAG_TAG;
use ottla_protocol::types::BrokerId;
use serde::{Deserialize, Serialize};

use super::unread::Unread;
use crate::broker::Broker;
use crate::cluster::inter_broker::Channel;

/// The maximum number of positions in one query.
const POSITIONS_MAX: usize = 1000;
/// Large enough for `POSITIONS_MAX` positions with the longest topic names.
const QUERY_BYTES_MAX: usize = POSITIONS_MAX * 320;

/// A topic, a partition and a committed offset.
pub(crate) type Position = (String, i32, i64);
/// The lag at each position. Positions whose leader did not respond are missing.
pub(crate) type Answers = BTreeMap<Position, Unread>;
/// Returns the lag at each position. Blocks on disks and on other brokers.
pub(super) fn unread(broker: &Broker, positions: BTreeSet<Position>) -> Answers {
    let image = broker.metadata.image();
    let mut by_leader = BTreeMap::<BrokerId, Vec<Position>>::new();
    for position in positions {
        let topic = image.topics.by_name(&position.0);
        if let Some(partition) = topic.and_then(|topic| topic.partition(position.1)) {
            by_leader
                .entry(partition.leader)
                .or_default()
                .push(position);
        }
    }
    by_leader.remove(&BrokerId::NONE);
    let own = by_leader.remove(&broker.node_id).unwrap_or_default();
    let deadline = broker.clock.now() + Channel::Lag.timeout();
    let (sender, responses) = mpsc::channel();
    for (leader, positions) in by_leader {
        for positions in positions.chunks(POSITIONS_MAX) {
            let query = LagQuery {
                positions: positions.to_vec(),
            };
            let sender = sender.clone();
            broker
                .inter_broker
                .send(leader, Channel::Lag, &query.request(), move |response| {
                    if let Ok(response) = response {
                        // The scrape does not wait for a response that comes after the deadline.
                        let _ = sender.send(query.answered(&response));
                    }
                });
        }
    }
    drop(sender);
    let next = || responses.recv_timeout(deadline - broker.clock.now()).ok();
    let mut answers: Answers = std::iter::from_fn(next).flatten().collect();
    for position in own {
        answers.extend(local_lag(broker, &position).map(|unread| (position, unread)));
    }
    answers
}

fn local_lag(broker: &Broker, (topic, index, committed): &Position) -> Option<Unread> {
    let partition = broker.replicas.partitions.get(topic, *index)?;
    Unread::of(
        &partition,
        *committed,
        &broker.batch_times,
        &broker.tier,
        broker.clock.now(),
    )
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LagQuery {
    positions: Vec<Position>,
}

impl LagQuery {
    pub(crate) fn request(&self) -> ListOffsetsRequest {
        ListOffsetsRequest::default().with_unknown_tagged_field(LAG_TAG, json(self))
    }

    pub(crate) fn answered(self, response: &ListOffsetsResponse) -> Answers {
        let told = response.unknown_tagged_fields.get(&LAG_TAG);
        let told = told.and_then(|json| serde_json::from_slice::<Vec<Option<Unread>>>(json).ok());
        let pairs = self.positions.into_iter().zip(told.unwrap_or_default());
        pairs
            .filter_map(|(position, unread)| Some((position, unread?)))
            .collect()
    }
}

pub(crate) fn is_lag_query(request: &ListOffsetsRequest) -> bool {
    request.unknown_tagged_fields.contains_key(&LAG_TAG)
}

/// Answers a lag query on the partition leader, blocking on the disk. Returns `None` if the request
/// has no valid query.
pub(crate) fn answer(broker: &Broker, request: &ListOffsetsRequest) -> Option<ListOffsetsResponse> {
    let asked = request.unknown_tagged_fields.get(&LAG_TAG);
    let asked = asked.filter(|json| json.len() <= QUERY_BYTES_MAX)?;
    let LagQuery { positions } = serde_json::from_slice(asked).ok()?;
    let positions = positions.iter().take(POSITIONS_MAX);
    let told: Vec<_> = positions
        .map(|position| local_lag(broker, position))
        .collect();
    Some(ListOffsetsResponse::default().with_unknown_tagged_field(LAG_TAG, json(&told)))
}

fn json(value: &impl Serialize) -> Bytes {
    Bytes::from(serde_json::to_vec(value).expect("strings and integers always serialize to JSON"))
}
