//! Replicates from one leader over a simulated connection. It drives the production `Fetcher`, and
//! replaces the threads and sockets of `server/src/tasks/replica_fetchers.rs`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_broker::broker::Broker;
use ottla_config::ListenerName;
use ottla_protocol::messages::{FetchResponse, ListOffsetsResponse};
use ottla_protocol::private_tags::APPEND_TIMES_TAG;
use ottla_protocol::types::BrokerId;
use ottla_replica::fetcher::{FETCH_VERSION, Fetcher, LIST_OFFSETS_VERSION};
use ottla_replica::following::Key;
use ottla_storage::log::AppendTimeMetadata;

use super::Defect;
use crate::link::Link;
use crate::model::Violation;
use crate::producer::{decode, encode};

/// The first connection number of the range reserved for followers.
const FOLLOWERS_FROM: u16 = 20_000;
/// The request timeout, after which the connection is closed.
const TIMEOUT: Duration = Duration::from_secs(5);

enum Awaited {
    Records,
    Beginning(Key),
}

struct Connection {
    link: Link,
    /// The number of the leader's process at the other end.
    process: u64,
    awaited: Option<(Awaited, Instant)>,
    lost: Vec<Key>,
}

/// A leader, with its current reachability from a follower.
pub(super) struct Leader<'a> {
    pub(super) broker: &'a Arc<Broker>,
    pub(super) process: u64,
    /// Whether the leader's process is running and not frozen.
    pub(super) runs: bool,
    pub(super) is_heard: bool,
    pub(super) hears: bool,
}

pub(super) struct SimFetcher {
    fetcher: Fetcher,
    line: Option<Connection>,
    correlation_id: i32,
}

impl SimFetcher {
    pub(super) fn new(leader: BrokerId) -> SimFetcher {
        SimFetcher {
            fetcher: Fetcher::new(leader),
            line: None,
            correlation_id: 0,
        }
    }

    pub(super) fn disconnect(&mut self) {
        if self.line.take().is_some() {
            self.fetcher.reconnected();
        }
    }

    /// Sends the next request if one is due, and handles the response if it has arrived.
    pub(super) fn step(
        &mut self,
        me: &Arc<Broker>,
        leader: Option<Leader<'_>>,
        defect: Option<Defect>,
    ) -> Result<(), Violation> {
        let Some(leader) = leader else {
            self.disconnect();
            return Ok(());
        };
        let now = me.clock.now();
        if let Some(line) = &self.line {
            let asked_at = line.awaited.as_ref().map(|(_, at)| *at);
            let is_late = asked_at.is_some_and(|at| now.saturating_duration_since(at) > TIMEOUT);
            if line.process != leader.process || is_late {
                self.disconnect();
            }
        }
        if self.line.is_none() {
            if !(leader.runs && leader.hears && leader.is_heard) {
                return Ok(());
            }
            let number = FOLLOWERS_FROM + u16::try_from(me.node_id.0).unwrap_or_default();
            self.line = Some(Connection {
                link: Link::open(leader.broker, number, ListenerName::new("PLAINTEXT")),
                process: leader.process,
                awaited: None,
                lost: Vec::new(),
            });
        }
        self.ask(me, now, defect);
        let Some(line) = &mut self.line else {
            return Ok(());
        };
        if leader.runs {
            let bytes = if leader.hears { usize::MAX } else { 0 };
            if !line.link.deliver(bytes, leader.broker.clock.now()) {
                self.disconnect();
                return Ok(());
            }
        }
        if let Some(frame) = line.link.receive().filter(|_| leader.is_heard) {
            self.take(me, frame, defect)?;
        }
        Ok(())
    }

    fn ask(&mut self, me: &Arc<Broker>, now: Instant, defect: Option<Defect>) {
        let Some(line) = self.line.as_mut().filter(|line| line.awaited.is_none()) else {
            return;
        };
        self.correlation_id += 1;
        if let Some(key) = line.lost.pop() {
            if let Some(request) = self.fetcher.log_start_request(&key, me.node_id) {
                let frame = encode(self.correlation_id, LIST_OFFSETS_VERSION, &request);
                line.link.send(&frame);
                line.awaited = Some((Awaited::Beginning(key), now));
            }
            return;
        }
        let waits = !self.fetcher.unflushed().is_empty();
        if waits && defect != Some(Defect::FollowersDoNotWaitForTheirDisk) {
            return;
        }
        let Some(mut request) = self.fetcher.request(&me.replicas.fetcher_parts(), now) else {
            return;
        };
        if defect == Some(Defect::FetchesNameNoEpoch) {
            let topics = request.topics.iter_mut();
            for partition in topics.flat_map(|topic| &mut topic.partitions) {
                partition.last_fetched_epoch = -1;
            }
        }
        let frame = encode(self.correlation_id, FETCH_VERSION, &request);
        line.link.send(&frame);
        line.awaited = Some((Awaited::Records, now));
    }

    fn take(
        &mut self,
        me: &Arc<Broker>,
        frame: Bytes,
        defect: Option<Defect>,
    ) -> Result<(), Violation> {
        let Some(line) = &mut self.line else {
            return Ok(());
        };
        match line.awaited.take() {
            None => {
                return Err(Violation::Answer {
                    what: "a follower got an answer it had not asked for".into(),
                });
            }
            Some((Awaited::Records, _)) => {
                let (_, mut response) = decode::<FetchResponse>(frame, FETCH_VERSION)?;
                let times = me.clock.times();
                if let Some(defect) = defect {
                    corrupt(&mut response, defect, times.now_ms);
                }
                line.lost = self
                    .fetcher
                    .received(&me.replicas.fetcher_parts(), response, times);
            }
            Some((Awaited::Beginning(key), _)) => {
                let (_, response) = decode::<ListOffsetsResponse>(frame, LIST_OFFSETS_VERSION)?;
                self.fetcher
                    .on_log_start_response(&me.replicas.fetcher_parts(), key, response);
            }
        }
        Ok(())
    }
}

/// Applies the defect to the append-time metadata in a Fetch response.
fn corrupt(response: &mut FetchResponse, defect: Defect, now_ms: i64) {
    let partitions = response
        .responses
        .iter_mut()
        .flat_map(|topic| &mut topic.partitions);
    for bytes in partitions.filter_map(|one| one.unknown_tagged_fields.get_mut(&APPEND_TIMES_TAG)) {
        let mut append_metadata = AppendTimeMetadata::decode(bytes).unwrap_or_default();
        match defect {
            Defect::FollowersKeepTheirOwnTimes => append_metadata
                .spans
                .iter_mut()
                .for_each(|span| span.time_ms = now_ms),
            _ => return,
        }
        *bytes = append_metadata.encode();
    }
}
