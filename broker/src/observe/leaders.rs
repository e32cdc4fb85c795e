//! Lag wherever a partition is led. A group's coordinator knows what is committed, and only the
//! partition's leader what lies behind that: so the one asks the other when somebody looks.
//!
//! Question and answer are JSON in a tagged field of an otherwise empty ListOffsets. Kafka's own
//! requests would tell the age of a record only by fetching its whole batch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use bytes::Bytes;
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_protocol::private_tags::LAG_TAG;
use ottla_protocol::types::BrokerId;
use serde::{Deserialize, Serialize};

use super::unread::{BatchTimes, Unread};
use crate::broker::Broker;

/// The first version of ListOffsets with tagged fields.
pub const VERSION: i16 = 6;
/// Of one question.
const POSITIONS_MAX: usize = 1000;
/// Enough for so many positions with the longest names.
const QUESTION_BYTES_MAX: usize = POSITIONS_MAX * 320;

/// Topic, partition, and the offset that is committed there.
pub type Position = (String, i32, i64);
/// A position whose leader did not answer is missing.
pub type Answers = BTreeMap<Position, Unread>;
type Ask = dyn Fn(BTreeMap<BrokerId, Vec<Question>>) -> Answers + Send + Sync;

#[derive(Default)]
pub struct Leaders {
    /// The way to other brokers, where there is a network.
    ask: OnceLock<Box<Ask>>,
    /// Of the partitions that this one leads.
    pub(super) batch_times: BatchTimes,
}

impl Leaders {
    pub fn reach_by(
        &self,
        ask: impl Fn(BTreeMap<BrokerId, Vec<Question>>) -> Answers + Send + Sync + 'static,
    ) {
        let _ = self.ask.set(Box::new(ask));
    }
}

/// What is unread at each position. Waits for disks and for other brokers.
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
    let question = |positions: &[Position]| Question {
        positions: positions.to_vec(),
    };
    let questions = by_leader
        .iter()
        .map(|(leader, all)| (*leader, all.chunks(POSITIONS_MAX).map(question).collect()));
    let ask = broker.leaders.ask.get();
    let mut answers = ask.map(|ask| ask(questions.collect())).unwrap_or_default();
    for position in own {
        answers.extend(here(broker, &position).map(|unread| (position, unread)));
    }
    answers
}

fn here(broker: &Broker, (topic, index, committed): &Position) -> Option<Unread> {
    let partition = broker.replicas.partitions.get(topic, *index)?;
    Unread::of(broker, &partition, *committed)
}

#[derive(Serialize, Deserialize)]
pub struct Question {
    positions: Vec<Position>,
}

impl Question {
    pub fn request(&self) -> ListOffsetsRequest {
        ListOffsetsRequest::default().with_unknown_tagged_field(LAG_TAG, json(self))
    }

    pub fn answered(self, response: &ListOffsetsResponse) -> Answers {
        let told = response.unknown_tagged_fields.get(&LAG_TAG);
        let told = told.and_then(|json| serde_json::from_slice::<Vec<Option<Unread>>>(json).ok());
        let pairs = self.positions.into_iter().zip(told.unwrap_or_default());
        pairs
            .filter_map(|(position, unread)| Some((position, unread?)))
            .collect()
    }
}

pub(crate) fn is_question(request: &ListOffsetsRequest) -> bool {
    request.unknown_tagged_fields.contains_key(&LAG_TAG)
}

/// The leader's side; waits for the disk. `None`: the request has no question that can be read.
pub(crate) fn answer(broker: &Broker, request: &ListOffsetsRequest) -> Option<ListOffsetsResponse> {
    let asked = request.unknown_tagged_fields.get(&LAG_TAG);
    let asked = asked.filter(|json| json.len() <= QUESTION_BYTES_MAX)?;
    let Question { positions } = serde_json::from_slice(asked).ok()?;
    let positions = positions.iter().take(POSITIONS_MAX);
    let told: Vec<_> = positions.map(|position| here(broker, position)).collect();
    Some(ListOffsetsResponse::default().with_unknown_tagged_field(LAG_TAG, json(&told)))
}

fn json(value: &impl Serialize) -> Bytes {
    Bytes::from(serde_json::to_vec(value).expect("texts and integers are JSON"))
}
