//! The transport of `ottla_broker::cluster::inter_broker` over simulated connections. It replaces
//! `server/src/inter_broker.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_broker::broker::Broker;
use ottla_broker::cluster::inter_broker::{Call, Channel};
use ottla_config::ListenerName;
use ottla_coordinator::share_state::DeliveryState;
use ottla_protocol::messages::{
    ReadShareGroupStateRequest, Request, WriteShareGroupStateRequest, WriteTxnMarkersRequest,
    decode_request,
};
use ottla_protocol::types::BrokerId;

use super::Defect;
use super::fetcher::Leader;
use crate::link::Link;
use crate::model::Violation;
use crate::producer::encode;

type Connection = (BrokerId, Channel);

const SENDERS_FROM: u16 = 25_000;
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// The delay after which a request on an abandoned connection may still be read.
const LATE: Duration = Duration::from_millis(100);
/// One in this many requests is duplicated, so that the receiver handles it twice.
const TWICE_EVERY: u64 = 5;

struct Running {
    link: Link,
    process: u64,
    call: Call,
    asked_at: Instant,
}

/// One broker's in-flight requests, by destination and request kind.
#[derive(Default)]
pub(super) struct SimTxnSender {
    running: BTreeMap<Connection, Running>,
    /// Abandoned connections with a request that the destination has yet to read.
    abandoned: Vec<(Connection, Link, u64, Instant)>,
    sent: u64,
}

impl SimTxnSender {
    /// Runs one step for one destination and request kind, given the destination's current
    /// reachability.
    pub(super) fn step(
        &mut self,
        me: &Arc<Broker>,
        line: Connection,
        other: Option<Leader<'_>>,
        defect: Option<Defect>,
    ) -> Result<(), Violation> {
        let now = me.clock.now();
        let Some(other) = other else {
            // Dropping the in-flight batch and the queued batch completes both as lost.
            self.running.remove(&line);
            drop(me.inter_broker.take(|to, channel| (to, channel) == line));
            return Ok(());
        };
        self.read_abandoned_connections(line, &other, now);
        let is_over = |one: &mut Running| {
            one.process != other.process || now.saturating_duration_since(one.asked_at) > TIMEOUT
        };
        if self.running.get_mut(&line).is_some_and(is_over)
            && let Some(given_up) = self.running.remove(&line)
            && given_up.link.outstanding_bytes() > 0
        {
            let link = given_up.link;
            let process = given_up.process;
            self.abandoned.push((line, link, process, now + LATE));
        }
        if !self.running.contains_key(&line) && other.runs && other.hears && other.is_heard {
            self.sent += 1;
            let is_twice = self.sent.is_multiple_of(TWICE_EVERY);
            if let Some((running, again)) = send(me, line, &other, defect) {
                self.running.insert(line, running);
                let again = is_twice.then_some(again);
                let again = again.map(|link| (line, link, other.process, now + LATE));
                self.abandoned.extend(again);
            }
        }
        let Some(running) = self.running.get_mut(&line) else {
            return Ok(());
        };
        if other.runs {
            let bytes = if other.hears { usize::MAX } else { 0 };
            running.link.deliver(bytes, other.broker.clock.now());
        }
        let Some(frame) = running.link.receive().filter(|_| other.is_heard) else {
            return Ok(());
        };
        if let Some(running) = self.running.remove(&line) {
            running.call.complete(Ok(frame));
        }
        Ok(())
    }

    fn read_abandoned_connections(&mut self, line: Connection, other: &Leader<'_>, now: Instant) {
        self.abandoned.retain_mut(|(of, link, process, due)| {
            if *of != line || (*process == other.process && !(other.runs && now >= *due)) {
                return true;
            }
            if *process == other.process {
                link.deliver(usize::MAX, other.broker.clock.now());
            }
            false
        });
    }
}

/// Sends the next batch queued for another broker. Also returns a second connection that carries a
/// duplicate of the request.
fn send(
    me: &Arc<Broker>,
    line: Connection,
    other: &Leader<'_>,
    defect: Option<Defect>,
) -> Option<(Running, Link)> {
    let call = me.inter_broker.take(|to, channel| (to, channel) == line)?;
    let number = SENDERS_FROM + u16::try_from(me.node_id.0).unwrap_or_default();
    let open = || Link::open(other.broker, number, ListenerName::new("PLAINTEXT"));
    let mut link = open();
    let mut again = open();
    let frame = match (call.channel, defect) {
        (Channel::Markers, Some(defect)) => edited(&call.frame, |it| corrupt_markers(it, defect)),
        (Channel::ShareState, Some(Defect::SharesAreNotRewound)) => {
            edited(&call.frame, remove_leader_epochs)
        }
        (Channel::ShareState, Some(defect)) => edited(&call.frame, |it| remove_ranges(it, defect)),
        _ => call.frame.clone(),
    };
    link.send(&frame);
    again.send(&frame);
    let running = Running {
        link,
        process: other.process,
        call,
        asked_at: me.clock.now(),
    };
    Some((running, again))
}

/// Returns the frame with its request changed, if it is a request of type `R`.
fn edited<R: Request>(frame: &Bytes, edit: impl FnOnce(&mut R)) -> Bytes {
    if frame[4..6] != R::KEY.to_be_bytes() {
        return frame.clone();
    }
    let header = ottla_protocol::header::RequestHeaderView::parse(&frame[4..], true);
    let (_, body_start) = header.expect("the broker has encoded this header");
    let version = i16::from_be_bytes([frame[6], frame[7]]);
    let request = decode_request::<R>(frame.slice(4 + body_start..), version);
    let mut request = request.expect("the broker has encoded this request");
    edit(&mut request);
    encode(1, version, &request)
}

/// Removes private tags from the markers of a request, if the defect asks for that.
fn corrupt_markers(request: &mut WriteTxnMarkersRequest, defect: Defect) {
    for marker in &mut request.markers {
        match defect {
            Defect::MarkersHaveNoGeneration => marker.unknown_tagged_fields.clear(),
            Defect::MarkersHaveNoStamp => drop(marker.unknown_tagged_fields.pop_last()),
            _ => {}
        }
    }
}

/// Removes ranges from a write of share state, if the defect asks for that.
fn remove_ranges(request: &mut WriteShareGroupStateRequest, defect: Defect) {
    for partition in request.topics.iter_mut().flat_map(|it| &mut it.partitions) {
        partition.state_batches.retain(|range| {
            let is_available = range.delivery_state == DeliveryState::Available as i8;
            match defect {
                Defect::FinishedRangesAreNotStored => is_available,
                Defect::ReleasesAreNotStored => !is_available,
                _ => true,
            }
        });
    }
}

fn remove_leader_epochs(request: &mut ReadShareGroupStateRequest) {
    for partition in request.topics.iter_mut().flat_map(|it| &mut it.partitions) {
        partition.unknown_tagged_fields.clear();
    }
}
