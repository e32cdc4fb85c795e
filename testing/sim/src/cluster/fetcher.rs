//! Replicates from one leader over simulated connections. It drives the production `Fetcher`, and
//! replaces the threads and sockets of `server/src/tasks/replica_fetchers.rs`.

mod credits;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_broker::broker::Broker;
use ottla_config::ListenerName;
use ottla_protocol::messages::{FetchResponse, ListOffsetsResponse};
use ottla_protocol::private_tags::APPEND_TIMES_TAG;
use ottla_protocol::types::BrokerId;
use ottla_replica::fetcher::{FETCH_VERSION, Fetcher, LIST_OFFSETS_VERSION};
use ottla_replica::following::{FetcherId, Key};
use ottla_replica::purgatory::ConnectionSignal;
use ottla_storage::log::AppendTimeMetadata;

use super::Defect;
use crate::link::Link;
use crate::model::Violation;
use crate::producer::{decode, encode};
use credits::Credits;
pub use credits::StreamCounts;

/// The first connection number of the range reserved for followers.
const FOLLOWERS_FROM: u16 = 20_000;
/// The request timeout, after which the connection is closed.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The times that successive responses take to arrive, so that some are overtaken by events.
const DELAYS_MS: [u64; 7] = [0, 0, 0, 4, 0, 0, 15];

struct Connection {
    link: Link,
    /// The number of the leader's process at the other end.
    process: u64,
    /// The responses that are under way, each with the time of its arrival.
    arriving: VecDeque<(Instant, Bytes)>,
    lost: Vec<Key>,
    /// The second connection, with the partition whose log start offset it has asked for, and when.
    log_start: Option<(Link, Key, Instant)>,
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

impl Leader<'_> {
    /// Lets the leader read and process what it can. Returns false if it closes the connection.
    fn serve(&self, link: &mut Link) -> bool {
        let bytes = if self.hears { usize::MAX } else { 0 };
        !self.runs || link.deliver(bytes, self.broker.clock.now())
    }
}

/// All fetchers of a follower for one leader.
pub(super) struct SimFetcher {
    lanes: Vec<Lane>,
    credits: Credits,
}

/// One fetcher with its connection.
struct Lane {
    fetcher: Fetcher,
    number: u16,
    line: Option<Connection>,
    correlation_id: i32,
    responses: usize,
}

/// What a step of a lane works with.
struct Step<'a> {
    me: &'a Arc<Broker>,
    leader: &'a Leader<'a>,
    defect: Option<Defect>,
    credits: &'a mut Credits,
    counts: &'a mut StreamCounts,
}

impl SimFetcher {
    /// Returns the number of fetchers that this broker has for each leader.
    pub(super) fn per_leader(me: BrokerId) -> u32 {
        2 - me.0.unsigned_abs() % 2
    }

    pub(super) fn new(me: BrokerId, leader: BrokerId) -> SimFetcher {
        let lane = |index: u32| Lane {
            // No wakeup is needed: the simulation polls every fetcher.
            fetcher: Fetcher::new(FetcherId { leader, index }, ConnectionSignal::new(|| {})),
            number: FOLLOWERS_FROM + u16::try_from(me.0).unwrap_or_default() + 100 * index as u16,
            line: None,
            correlation_id: 0,
            responses: 0,
        };
        SimFetcher {
            lanes: (0..SimFetcher::per_leader(me)).map(lane).collect(),
            credits: Credits::default(),
        }
    }

    /// Sends the requests that are due, and handles the responses that have arrived.
    pub(super) fn step(
        &mut self,
        me: &Arc<Broker>,
        leader: Option<Leader<'_>>,
        defect: Option<Defect>,
        counts: &mut StreamCounts,
    ) -> Result<(), Violation> {
        self.credits.count_cut_windows(me, counts);
        let Some(leader) = leader else {
            self.lanes.iter_mut().for_each(Lane::disconnect);
            return Ok(());
        };
        let mut step = Step {
            me,
            leader: &leader,
            defect,
            credits: &mut self.credits,
            counts,
        };
        for lane in &mut self.lanes {
            if !lane.step(&mut step)? {
                lane.disconnect();
            }
        }
        Ok(())
    }
}

impl Lane {
    fn disconnect(&mut self) {
        if self.line.take().is_some() {
            self.fetcher.reconnected();
        }
    }

    fn open(&self, leader: &Leader<'_>) -> Link {
        Link::open(leader.broker, self.number, ListenerName::new("PLAINTEXT"))
    }

    /// Returns false if the connection must be closed.
    fn step(&mut self, step: &mut Step<'_>) -> Result<bool, Violation> {
        let (leader, now) = (step.leader, step.me.clock.now());
        if let Some(line) = &self.line {
            let asked_at = line.log_start.as_ref().map(|(.., at)| *at);
            let mut waits = self.fetcher.waiting_since().into_iter().chain(asked_at);
            let is_late = waits.any(|at| now.saturating_duration_since(at) > TIMEOUT);
            if line.process != leader.process || is_late {
                self.disconnect();
            }
        }
        let mut line = match self.line.take() {
            Some(line) => line,
            None if leader.runs && leader.hears && leader.is_heard => Connection {
                link: self.open(leader),
                process: leader.process,
                arriving: VecDeque::new(),
                lost: Vec::new(),
                log_start: None,
            },
            None => return Ok(true),
        };
        let is_open = self.restart_lost(&mut line, step, now)?
            && self.ask(&mut line, step, now)
            && self.exchange(&mut line, step, now)?;
        self.line = Some(line);
        Ok(is_open)
    }

    fn ask(&mut self, line: &mut Connection, step: &mut Step<'_>, now: Instant) -> bool {
        let parts = step.me.replicas.fetcher_parts();
        let Ok(requests) = self.fetcher.requests(&parts, now) else {
            return false;
        };
        if !requests.is_empty() {
            step.credits.sample(step.me, step.leader.broker);
        }
        for outgoing in requests {
            let mut request = outgoing.request;
            match step.defect {
                Some(Defect::FetchesNameNoEpoch) => {
                    let topics = request.topics.iter_mut();
                    for partition in topics.flat_map(|topic| &mut topic.partitions) {
                        partition.last_fetched_epoch = -1;
                    }
                }
                Some(Defect::FollowersDoNotWaitForTheirDisk) => {
                    step.credits.report_received(step.me, &mut request);
                }
                _ => {}
            }
            step.credits.note_request(&request, step.counts);
            self.correlation_id += 1;
            let frame = encode(self.correlation_id, FETCH_VERSION, &request);
            line.link.send(&frame);
        }
        true
    }

    /// Lets the leader work, and takes the responses that have arrived.
    fn exchange(
        &mut self,
        line: &mut Connection,
        step: &mut Step<'_>,
        now: Instant,
    ) -> Result<bool, Violation> {
        let me = step.me;
        let mut has_worked = line.link.outstanding_bytes() > 0;
        if !step.leader.serve(&mut line.link) {
            return Ok(false);
        }
        while let Some(frame) = line.link.receive() {
            has_worked = true;
            self.responses += 1;
            let delay = Duration::from_millis(DELAYS_MS[self.responses % DELAYS_MS.len()]);
            line.arriving.push_back((now + delay, frame));
        }
        if has_worked {
            step.credits.check(me.node_id, step.leader.broker)?;
        }
        let is_heard = step.leader.is_heard;
        while let Some((_, frame)) = line.arriving.pop_front_if(|(at, _)| is_heard && *at <= now) {
            if self.fetcher.waiting_since().is_none() {
                return Err(Violation::Answer {
                    what: "a follower got an answer it had not asked for".into(),
                });
            }
            let (_, mut response) = decode::<FetchResponse>(frame, FETCH_VERSION)?;
            let times = me.clock.times();
            if let Some(defect) = step.defect {
                corrupt(&mut response, defect, times.now_ms);
            }
            step.credits.note_response(me, &response, step.counts);
            let parts = me.replicas.fetcher_parts();
            match self.fetcher.received(&parts, response, times) {
                Ok(lost) => line.lost.extend(lost),
                Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Asks for the leader's log start offset of one lost partition at a time.
    fn restart_lost(
        &mut self,
        line: &mut Connection,
        step: &Step<'_>,
        now: Instant,
    ) -> Result<bool, Violation> {
        if line.log_start.is_none()
            && let Some(key) = line.lost.pop()
            && let Some(request) = self.fetcher.log_start_request(&key, step.me.node_id)
        {
            let mut link = self.open(step.leader);
            link.send(&encode(1, LIST_OFFSETS_VERSION, &request));
            line.log_start = Some((link, key, now));
        }
        let Some((link, key, _)) = &mut line.log_start else {
            return Ok(true);
        };
        if !step.leader.serve(link) {
            return Ok(false);
        }
        if step.leader.is_heard
            && let Some(frame) = link.receive()
        {
            let (_, response) = decode::<ListOffsetsResponse>(frame, LIST_OFFSETS_VERSION)?;
            let parts = step.me.replicas.fetcher_parts();
            self.fetcher.on_log_start_response(&parts, *key, response);
            line.log_start = None;
        }
        Ok(true)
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
