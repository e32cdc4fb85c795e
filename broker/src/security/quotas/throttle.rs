//! Per-connection quota enforcement: charges the connection's requests, responses and processing
//! time, and mutes it while it is throttled.

use std::time::Instant;

use ottla_protocol::api::request_is_flexible;
use ottla_protocol::fetch_view::{FETCH_KEY, FetchRequest};
use ottla_protocol::frame::Piece;
use ottla_protocol::header::{RequestHeader, RequestHeaderView};
use ottla_protocol::messages::{
    AddPartitionsToTxnRequest, ApiVersionsRequest, InitializeShareGroupStateRequest,
    ReadShareGroupStateSummaryRequest, Request as _, ShareFetchRequest, WriteTxnMarkersRequest,
};
use ottla_protocol::produce_view::PRODUCE_KEY;
use ottla_security::quota::{Kind, Limit};

use super::mutations::refused_from;
use super::stamp::stamp;
use super::{is_service, refund_connection, spend};
use crate::api::{self, Caller};
use crate::broker::Broker;
use crate::request::reply::Answer;

/// The first AddPartitionsToTxn version that only brokers send.
const BETWEEN_BROKERS_FROM: i16 = 4;

#[derive(Default)]
pub(crate) struct Throttle {
    muted_until: Option<Instant>,
    /// The request time quota to which work on this connection is charged. It is the quota of the
    /// user and client id of the last request.
    time: Option<Box<Limit>>,
    /// Whether the connection no longer counts against the connection rate of its address.
    is_refunded: bool,
}

/// The quota accounting that remains to be done when a request is answered.
pub(crate) struct Meter {
    key: i16,
    version: i16,
    limit: Option<Limit>,
}

impl Throttle {
    /// Returns the time until which no request may be read or started.
    pub(crate) fn muted_until(&self) -> Option<Instant> {
        self.muted_until
    }

    pub(crate) fn unmute_if_due(&mut self, now: Instant) {
        self.muted_until.take_if(|until| *until <= now);
    }

    #[inline]
    pub(crate) fn begin(&mut self, caller: &Caller<'_>, frame: &[u8]) -> Option<Box<Meter>> {
        self.time = None;
        if !caller.broker.metadata.has_quotas() {
            return None;
        }
        self.meter(caller, frame)
    }

    fn meter(&mut self, caller: &Caller<'_>, frame: &[u8]) -> Option<Box<Meter>> {
        let broker = caller.broker;
        let client = caller.client;
        let now = caller.now;
        let (key, version, _) = RequestHeader::peek_key_version(frame).ok()?;
        api::find(key).filter(|api| api.serve.contains(version))?;
        let (header, body_start) =
            RequestHeaderView::parse(frame, request_is_flexible(key, version)).ok()?;
        if is_exempt(key, version, &frame[body_start..]) {
            return None;
        }
        if is_service(broker, client) {
            if !std::mem::replace(&mut self.is_refunded, true) {
                refund_connection(broker, client.peer.ip(), now);
            }
            return None;
        }
        let image = broker.metadata.image();
        let identity = client.identity();
        let user = identity.principal.name();
        let client_id = header.client_id.unwrap_or("");
        let of = |kind| image.quotas.of_client(kind, user, client_id);
        let time = of(Kind::RequestTime);
        self.charge(broker, time.as_ref(), 0, now);
        self.time = time.map(Box::new);
        let mut limit = None;
        match (key, refused_from(key)) {
            (PRODUCE_KEY, _) => self.charge(broker, of(Kind::Produce).as_ref(), frame.len(), now),
            (FETCH_KEY | ShareFetchRequest::KEY, _) => limit = of(Kind::Fetch),
            (_, Some(from)) if version < from => limit = of(Kind::Mutations),
            (_, Some(_)) => self.charge(broker, of(Kind::Mutations).as_ref(), 0, now),
            _ => {}
        }
        Some(Box::new(Meter {
            key,
            version,
            limit,
        }))
    }

    /// Charges the response to its quota and writes the remaining throttle time into it.
    pub(crate) fn answer(
        &mut self,
        broker: &Broker,
        meter: &Meter,
        answer: &mut Answer,
        now: Instant,
    ) {
        let bytes = match (meter.key, &*answer) {
            (FETCH_KEY, Answer::Pieces(pieces)) => pieces.iter().map(Piece::len).sum(),
            (ShareFetchRequest::KEY, Answer::Bytes(bytes)) => bytes.len(),
            _ => 0,
        };
        self.charge(broker, meter.limit.as_ref(), bytes, now);
        let head = match answer {
            Answer::Bytes(bytes) => bytes,
            Answer::Pieces(pieces) => match pieces.first_mut() {
                Some(Piece::Bytes(bytes)) => bytes,
                _ => return,
            },
            Answer::Close(_) => return,
        };
        if let Some(until) = self.muted_until {
            let pause_ms = until
                .saturating_duration_since(now)
                .as_micros()
                .div_ceil(1000);
            let pause_ms = i32::try_from(pause_ms).unwrap_or(i32::MAX);
            if let Some(stamped) = stamp(meter.key, meter.version, head, pause_ms) {
                *head = stamped;
            }
        }
    }

    /// Charges the network thread's time since `began` to the request time quota. Throttling starts
    /// with the next request, whose response can report it.
    #[inline]
    pub(crate) fn worked_since(&self, broker: &Broker, began: Instant) {
        if let Some(limit) = &self.time {
            let now = broker.clock.now();
            let percent_seconds = now.saturating_duration_since(began).as_secs_f64() * 100.0;
            spend(broker, limit, percent_seconds, now);
        }
    }

    fn charge(&mut self, broker: &Broker, limit: Option<&Limit>, amount: usize, now: Instant) {
        let Some(limit) = limit else { return };
        let pause = spend(broker, limit, amount as f64, now);
        if !pause.is_zero() {
            broker.metrics.throttled(limit.kind.key());
            self.muted_until = self.muted_until.max(Some(now + pause));
        }
    }
}

/// Whether a request is exempt from quotas: inter-broker requests and those that precede a login. A
/// client that falsely claims to be a broker gains only an unthrottled error response.
fn is_exempt(key: i16, version: i16, body: &[u8]) -> bool {
    match key {
        FETCH_KEY => FetchRequest::parse(body, version).is_ok_and(|fetch| fetch.replica_id.0 >= 0),
        AddPartitionsToTxnRequest::KEY => version >= BETWEEN_BROKERS_FROM,
        WriteTxnMarkersRequest::KEY | ApiVersionsRequest::KEY => true,
        InitializeShareGroupStateRequest::KEY..=ReadShareGroupStateSummaryRequest::KEY => true,
        _ => false,
    }
}
