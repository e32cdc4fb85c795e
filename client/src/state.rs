//! Connects [`ottla_state`] to a cluster, and converts its errors to client errors with hints.

use std::time::{Duration, Instant};

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::messages::{self as api, ListOffsetsRequest};
use ottla_protocol::types::{BrokerId, TopicId};
use ottla_state::query::{
    Answer, CutPoint, CutPosition, PartitionQuery, QUERIES_MAX, Query, Reply, Request, VERSION,
    Work,
};
use ottla_state::topic::decided::TRANSACTIONS_TOPIC;
use ottla_state::{Brokers, Refusal, Replicas, StateError, TopicLayout, time_text};

use crate::cluster::{Cluster, name_of};
use crate::error::{Error, ErrorKind, Outcome, Reason};

pub use ottla_state::query::Bounds;

/// How often [`positions_of`] asks for an unfinished answer. A broker waits half a second for each.
const POLLS_MAX: usize = 10;

pub struct Remote<'a> {
    pub cluster: &'a mut Cluster,
    watcher: Box<dyn FnMut(u64, u64) -> bool + 'a>,
    memory_bytes: usize,
}

impl<'a> Remote<'a> {
    pub fn new(cluster: &'a mut Cluster) -> Remote<'a> {
        Remote {
            cluster,
            watcher: Box::new(|_, _| true),
            memory_bytes: usize::MAX,
        }
    }

    /// See [`Brokers::memory_bytes`].
    #[must_use]
    pub fn within(self, memory_bytes: usize) -> Remote<'a> {
        Remote {
            memory_bytes,
            ..self
        }
    }

    /// Sets a progress callback, which receives the completed and the total work of a step.
    /// Returning false cancels the query.
    #[must_use]
    pub fn watched_by(self, watcher: impl FnMut(u64, u64) -> bool + 'a) -> Remote<'a> {
        Remote {
            watcher: Box::new(watcher),
            ..self
        }
    }
}

/// Returns the bounds of a log from its leader, or `None` if that broker will not tell them, as
/// Apache Kafka does not.
pub fn bounds_of(
    cluster: &mut Cluster,
    leader: i32,
    topic_id: TopicId,
    partition: i32,
) -> Result<Option<Bounds>, Error> {
    let answer = positions_of(cluster, leader, &[(topic_id, partition)])?.pop();
    let position = answer.transpose()?.flatten();
    Ok(position.map(|position| position.bounds))
}

/// Like [`bounds_of`], but returns the whole answer for each of a leader's partitions, in order.
pub fn positions_of(
    cluster: &mut Cluster,
    leader: i32,
    partitions: &[(TopicId, i32)],
) -> Outcome<Vec<Outcome<Option<CutPosition>>>> {
    let mut positions = Vec::new();
    for some in partitions.chunks(QUERIES_MAX) {
        let queries = some.iter().map(|&(topic_id, partition)| PartitionQuery {
            topic_id,
            partition,
            ask: Query::CutPosition(CutPoint::Latest),
        });
        let request = Request {
            work: Work::New(queries.collect()),
            wait_ms: 5_000,
        };
        let mut remote = Remote::new(cluster);
        let mut reply = remote.call(BrokerId(leader), request);
        for _ in 0..POLLS_MAX {
            let Ok(Reply::Working { ticket, .. }) = reply else {
                break;
            };
            let request = Request {
                work: Work::Ticket(ticket),
                wait_ms: 5_000,
            };
            reply = remote.call(BrokerId(leader), request);
        }
        let unreachable = |why: String| Error::from(StateError::Unreachable(why));
        let answers = match reply {
            Ok(Reply::Done(answers)) => answers,
            Ok(Reply::Refused(Refusal::NotNow(why))) => return Err(unreachable(why)),
            Ok(Reply::Working { .. }) => return Err(unreachable("the leader is busy".to_owned())),
            Ok(Reply::Refused(_)) | Err(StateError::NotServed) => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        let mut answers = answers.into_iter();
        positions.extend(some.iter().map(|_| position_in(answers.next())));
    }
    Ok(positions)
}

/// A broker that refuses a single partition does tell positions. `None` would say that it does not,
/// and a link would then stop asking for the source's gaps.
fn position_in(answer: Option<Result<Answer, Refusal>>) -> Outcome<Option<CutPosition>> {
    match answer {
        Some(Ok(Answer::CutPosition(position))) => Ok(Some(position)),
        Some(Err(refusal)) => Err(StateError::Unreachable(refusal.to_string()).into()),
        Some(Ok(_)) | None => Ok(None),
    }
}

impl Brokers for Remote<'_> {
    fn layout(&mut self, topic: Option<&str>) -> Result<Vec<TopicLayout>, StateError> {
        let topics = match topic {
            Some(TRANSACTIONS_TOPIC) => {
                let described = self
                    .cluster
                    .metadata(Some(&[TRANSACTIONS_TOPIC.to_owned()]), false);
                let exists = |topic: &MetadataResponseTopic| !topic.partitions.is_empty();
                described.map(|described| described.topics.into_iter().filter(exists).collect())
            }
            Some(name) => self.cluster.existing_topics(&[name.to_owned()]),
            None => self.cluster.metadata(None, false).map(|all| all.topics),
        };
        Ok(topics
            .map_err(to_state_error)?
            .into_iter()
            .map(layout_of)
            .collect())
    }

    fn call(&mut self, broker: BrokerId, request: Request) -> Result<Reply, StateError> {
        let connection = self.cluster.connection(broker.0).map_err(to_state_error)?;
        if connection.version_of::<ListOffsetsRequest>(VERSION).ok() != Some(VERSION) {
            return Err(StateError::NotServed);
        }
        let response = self
            .cluster
            .on_broker(broker.0, VERSION, |_| request.to_wire());
        Reply::from_wire(&response.map_err(to_state_error)?)
    }

    fn may_hide_topics(&self) -> bool {
        true
    }

    fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn now(&self) -> Instant {
        ottla_platform::now()
    }

    fn pause(&mut self, pause: Duration) {
        ottla_platform::sleep(pause);
    }

    fn progress(&mut self, done: u64, total: u64) -> bool {
        (self.watcher)(done, total)
    }
}

fn layout_of(mut topic: MetadataResponseTopic) -> TopicLayout {
    let ids = |ids: &[api::BrokerId]| ids.iter().map(|id| BrokerId(id.0)).collect();
    topic
        .partitions
        .sort_by_key(|partition| partition.partition_index);
    let partitions = topic.partitions.iter().map(|partition| Replicas {
        leader: BrokerId(partition.leader_id.0),
        all: ids(&partition.replica_nodes),
        in_sync: ids(&partition.isr_nodes),
    });
    TopicLayout {
        name: name_of(&topic).to_owned(),
        id: TopicId(topic.topic_id),
        partitions: partitions.collect(),
    }
}

fn to_state_error(fault: Error) -> StateError {
    match (fault.kind, &fault.why) {
        (ErrorKind::Unavailable, Some(why)) => {
            StateError::Unreachable(format!("{}: {why}", fault.what))
        }
        _ => StateError::Client(Box::new(fault)),
    }
}

impl From<StateError> for Error {
    fn from(error: StateError) -> Error {
        let fault = |reason, kind| Error::new(reason, kind, error.to_string());
        let see_window = "`ottla state window TOPIC` shows the range of available cuts";
        match &error {
            StateError::UnknownTopic(_) => {
                fault(Reason::UnknownTopicOrPartition, ErrorKind::NotFound)
                    .code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
            }
            StateError::OutsideWindow { .. } => {
                fault(Reason::CutOutsideWindow, ErrorKind::NotFound)
                    .why("the topic did not exist yet, or records of that state have been removed")
                    .hint(
                        "--partial (in HTTP partial=true) returns the part of the state that is \
                         still in the log; raise ottla.state.window.ms to keep states for \
                         longer",
                    )
            }
            StateError::NotArchived { lack, .. } => {
                fault(Reason::StateNotArchived, ErrorKind::NotFound).why(match &lack.window {
                    Some(window) => format!(
                        "the archive's oldest cut is {} (offsets {}), and its newest is {} \
                         (offsets {})",
                        time_text(window.from_ms),
                        window.from,
                        time_text(window.to_ms),
                        window.to
                    ),
                    None => "the archive has no exact state of this topic".to_owned(),
                })
            }
            StateError::Future { .. } => fault(Reason::CutOutOfRange, ErrorKind::InvalidInput)
                .hint(
                    "a time without a zone is UTC; add your UTC offset, as in \
                     2026-12-18T04:00:00+01:00",
                ),
            StateError::BeyondEnd { .. } | StateError::Partitions { .. } => {
                fault(Reason::CutOutOfRange, ErrorKind::InvalidInput).hint(see_window)
            }
            StateError::Unreachable(_)
            | StateError::Refused {
                refusal: Refusal::NotNow(_),
                ..
            } => fault(Reason::StateUnavailable, ErrorKind::Unavailable)
                .hint("`ottla cluster health` shows which brokers or partitions are unavailable"),
            StateError::Refused {
                refusal: Refusal::NotAuthorized(_),
                ..
            } => fault(Reason::NotAuthorized, ErrorKind::AccessDenied)
                .code(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
            StateError::NotServed => fault(Reason::StateUnsupported, ErrorKind::Other)
                .why("the broker is an older Ottla release, or is not Ottla"),
            StateError::Garbled(_) => fault(Reason::MalformedResponse, ErrorKind::Other),
            StateError::Client(own) => own
                .downcast_ref::<Error>()
                .cloned()
                .unwrap_or_else(|| fault(Reason::StateRebuildFailed, ErrorKind::Other)),
            StateError::Refused { .. } | StateError::GivenUp => {
                fault(Reason::StateRebuildFailed, ErrorKind::Other)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_position_is_not_taken_for_a_broker_that_tells_none() {
        assert!(matches!(position_in(None), Ok(None)));
        for refusal in [
            Refusal::NotNow("the leader has changed".to_owned()),
            Refusal::Removed,
            Refusal::Truncated,
            Refusal::Failed("the log cannot be read".to_owned()),
        ] {
            let name = format!("{refusal:?}");
            assert!(position_in(Some(Err(refusal))).is_err(), "{name}");
        }
    }
}
