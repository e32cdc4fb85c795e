//! The state machine of one client connection: it consumes request bytes and produces responses in
//! request order.
//!
//! It splits the input into frames, dispatches them and parks requests that must wait. It limits
//! the requests in flight (it stops reading at the limit), the work per call (it asks to be called
//! again), the frame size, and how long a client may stall. It owns no socket and no clock, so the
//! tokio network code and the simulator drive the same state machine.
//!
//! The driver fills `read_buffer` and calls `note_received`. It calls `process` when bytes have
//! arrived, the signal was raised or `next_deadline` has passed. It sends the data from
//! `take_output` and reports the result with `note_sent`. When `close_reason` returns a reason, the
//! driver sends the output already taken and then closes the connection.

mod authenticator;
mod in_flight;
mod input;
mod timeouts;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use ottla_config::ListenerName;
use ottla_protocol::frame::{FRAME_LEN_BYTES, FrameError, Piece};
use ottla_protocol::messages::ApiKey;
use ottla_replica::flusher::Submission;
use ottla_replica::purgatory::ConnectionSignal;
use ottla_security::{Identity, Principal};
use ottla_storage::disk::RecordData;

use crate::api::{self, Api, Caller};
use crate::broker::Broker;
use crate::handlers::records::produce::coalescer::ProduceCoalescer;
use crate::observe::clients::Client;
use crate::request::memory_budget::UNCOUNTED_RESPONSE_BYTES;
use crate::request::protocol_mismatch::ProtocolMismatch;
use crate::request::reply::{Answer, CloseReason};
use crate::security::quotas::Throttle;
use authenticator::SaslAuthenticator;
use in_flight::{InFlight, InFlightQueue, Pending};
use input::Input;
use timeouts::{Activity, Timeouts};

/// The maximum number of in-flight requests (started but not yet answered) per connection.
const IN_FLIGHT_MAX: usize = 64;
/// The weight of one request towards the in-flight limit. A small Produce request weighs only a
/// fraction of this, because librdkafka sends one per partition and 64 of them per fsync are too
/// few on a slow disk.
const REQUEST_WEIGHT: usize = 16;
const PRODUCE_BYTES_PER_WEIGHT: usize = 16 << 10;
/// Limits on the work done in one `process` call, so that one connection cannot starve others.
const FRAMES_PER_CALL: usize = 128;
const BYTES_PER_CALL: usize = 1024 * 1024;
/// The retry interval for a connection that is waiting for request memory.
const STARVED_RETRY: Duration = Duration::from_millis(20);
/// Once this many bytes are waiting to be sent, the connection neither starts nor reads further
/// requests.
pub const OUTPUT_BYTES_MAX: usize = 1024 * 1024;
/// An unsent file range keeps a descriptor open, so it counts as this many more bytes towards
/// [`OUTPUT_BYTES_MAX`].
pub const FILE_WEIGHT_BYTES: usize = OUTPUT_BYTES_MAX / 64;

pub struct Connection {
    broker: Arc<Broker>,
    client: Arc<Client>,
    signal: Arc<ConnectionSignal>,
    input: Input,
    /// The SASL authenticator. Present only on a SASL listener.
    authenticator: Option<Box<SaslAuthenticator>>,
    in_flight: InFlightQueue,
    coalescer: ProduceCoalescer,
    throttle: Throttle,
    /// The time at which a parked request must be checked or a memory allocation retried.
    work_deadline: Option<Instant>,
    timeouts: Timeouts,
    /// Response bytes that the driver has taken but not yet written to the socket.
    unsent_bytes: usize,
    output: Vec<Piece<RecordData>>,
    output_bytes: usize,
    close: Option<CloseReason>,
}

impl Connection {
    pub fn new(
        broker: Arc<Broker>,
        peer: SocketAddr,
        listener: ListenerName,
        signal: Arc<ConnectionSignal>,
    ) -> Connection {
        let memory = Arc::clone(&broker.request_memory);
        let mut input = Input::new(broker.config.socket_request_max_bytes, memory);
        let authenticator = broker.config.sasl.offer(&listener).map(|offer| {
            input.bound(broker.config.sasl.receive_bytes_max, &broker.logins.memory);
            Box::new(SaslAuthenticator::new(
                Arc::clone(offer),
                broker.clock.now(),
            ))
        });
        let timeouts = Timeouts::new(&broker.config, broker.clock.now());
        Connection {
            client: broker.clients.enter(peer, listener, broker.clock.wall_ms()),
            broker,
            signal,
            input,
            authenticator,
            in_flight: InFlightQueue::default(),
            coalescer: ProduceCoalescer::default(),
            throttle: Throttle::default(),
            work_deadline: None,
            timeouts,
            unsent_bytes: 0,
            output: Vec::new(),
            output_bytes: 0,
            close: None,
        }
    }

    /// Sets the client's principal from its TLS certificate.
    pub fn certified(&mut self, principal: Principal) {
        self.client
            .set_identity(Identity::new(principal, self.client.peer.ip()));
    }

    /// Returns the buffer that the driver reads from the socket into. The buffer always has spare
    /// capacity.
    pub fn read_buffer(&mut self) -> &mut BytesMut {
        self.input.buffer()
    }

    /// Records that bytes were received.
    pub fn note_received(&mut self, now: Instant) {
        self.timeouts.note_received(now);
    }

    /// Records the result of a write: whether any bytes were sent, how many remain unsent, and
    /// whether the socket would block.
    pub fn note_sent(&mut self, now: Instant, progressed: bool, unsent: usize, blocked: bool) {
        self.unsent_bytes = unsent;
        self.timeouts.note_sent(now, progressed, blocked);
    }

    /// Whether the driver should read. False while too many requests are in flight or too many
    /// response bytes are waiting to be sent.
    pub fn wants_read(&self) -> bool {
        self.close.is_none()
            && self.has_capacity()
            && !self.input.is_starved()
            && !self.is_held_back()
    }

    /// Whether the next request must not start yet: the previous request has to make progress
    /// first, the connection is throttled, or the authenticator is closing it.
    fn is_held_back(&self) -> bool {
        self.is_unfinished()
            || self.throttle.muted_until().is_some()
            || self.auth_close_reason().is_some()
    }

    /// Whether the last request has not finished with its partitions, and may still hold its frame.
    fn is_unfinished(&self) -> bool {
        self.in_flight.holds_back()
    }

    fn auth_close_reason(&self) -> Option<CloseReason> {
        self.authenticator.as_ref()?.auth_close_reason()
    }

    fn login_deadline(&self) -> Option<Instant> {
        self.authenticator.as_ref()?.deadline()
    }

    fn revocation_deadline(&self) -> Option<Instant> {
        self.authenticator.as_ref()?.revocation_deadline()
    }

    fn awaits_bare_message(&self) -> bool {
        self.authenticator.as_ref().is_some_and(|it| it.is_bare())
    }

    /// Whether the in-flight limit is reached. Nothing is read until an in-flight request
    /// completes.
    pub fn is_full(&self) -> bool {
        self.in_flight.weight() >= IN_FLIGHT_MAX * REQUEST_WEIGHT
    }

    fn has_capacity(&self) -> bool {
        let to_send = self.output_bytes + self.unsent_bytes;
        !self.is_full() && to_send < OUTPUT_BYTES_MAX
    }

    /// Processes received requests and collects completed responses. Returns true if it stopped
    /// early, to yield to other connections or to let its output be taken. The caller should then
    /// take the output and call again without waiting.
    pub fn process(&mut self, now: Instant) -> bool {
        if self.close.is_some() {
            return false;
        }
        self.throttle.unmute_if_due(now);
        let submission = Submission::begin();
        self.in_flight.resume(&self.signal, now);
        // Collecting completed responses frees in-flight capacity for requests that are already
        // buffered.
        self.collect(now);
        let more = self.begin_requests(now);
        self.append_coalesced();
        drop(submission);
        self.collect(now);
        if !self.is_unfinished() {
            self.input.release_last_frame();
        }
        self.check_timeouts(now);
        self.work_deadline = self.earliest_work(now);
        self.throttle.worked_since(&self.broker, now);
        more && self.close.is_none()
    }

    fn begin_requests(&mut self, now: Instant) -> bool {
        let mut frames = 0;
        let mut bytes = 0;
        while self.close.is_none() && !self.is_full() {
            if self.output_bytes >= OUTPUT_BYTES_MAX {
                return !self.input.is_empty();
            }
            if self.is_held_back() {
                return false;
            }
            if frames >= FRAMES_PER_CALL || bytes >= BYTES_PER_CALL {
                return true;
            }
            match self.input.next_frame() {
                Ok(Some(frame)) => {
                    frames += 1;
                    self.timeouts.note_frame();
                    bytes += frame.len();
                    self.broker
                        .metrics
                        .received_bytes(frame.len() + FRAME_LEN_BYTES);
                    self.begin(frame, now);
                    if self.is_full() {
                        self.append_coalesced();
                        self.collect(now);
                    }
                }
                Ok(None) => return false,
                Err(FrameError::NotPositive { len: 0 }) if self.awaits_bare_message() => {
                    self.input.skip_empty_frame();
                    self.begin(BytesMut::new(), now);
                }
                Err(error) => {
                    let peer = self.client.peer;
                    tracing::debug!(%peer, %error, "closing the connection: invalid frame length");
                    if let Some(mismatch) = ProtocolMismatch::at_kafka(self.input.head()) {
                        self.broker.protocol_mismatch.note(mismatch, &peer, now);
                    }
                    self.close = Some(CloseReason::BadFrameLength);
                }
            }
        }
        false
    }

    /// Closes the connection if the client has exceeded a timeout. `process` does this too; call
    /// this method when nothing can be processed because the client is not reading its responses.
    pub fn check_timeouts(&mut self, now: Instant) {
        if let Some(authenticator) = &mut self.authenticator {
            authenticator.check_credential(&*self.broker.clock, now);
            if authenticator
                .revocation_deadline()
                .is_some_and(|at| at <= now)
            {
                self.close.get_or_insert(CloseReason::Revoked);
            }
        }
        let reason = self.timeouts.check(now, self.activity());
        let auth_close_reason = self
            .auth_close_reason()
            .filter(|_| self.in_flight.is_empty());
        let late = self.login_deadline().filter(|at| *at <= now);
        self.close = self
            .close
            .or(auth_close_reason)
            .or(reason)
            .or_else(|| late.map(|_| CloseReason::NoLogin));
    }

    fn activity(&self) -> Activity {
        Activity {
            nothing: self.in_flight.is_empty() && !self.has_output() && self.unsent_bytes == 0,
            full: self.is_full(),
            receiving: self.input.partial_len().filter(|_| self.wants_read()),
        }
    }

    fn begin(&mut self, frame: BytesMut, now: Instant) {
        let frame_bytes = frame.len();
        let number = self.client.note_request(frame_bytes + FRAME_LEN_BYTES);
        let id = self.broker.traces.request(self.client.connection, number);
        let _entered = id.enter();
        let caller = Caller {
            broker: &self.broker,
            client: &self.client,
            signal: &self.signal,
            now,
        };
        let taken = match &mut self.authenticator {
            Some(authenticator) => authenticator.pass(&caller, frame, &mut self.input),
            None => Err(frame),
        };
        // Unauthenticated clients must not consume a quota that would then throttle other clients'
        // logins.
        let is_user = self.login_deadline().is_none();
        let ordinary = taken.as_ref().err().filter(|_| is_user);
        let meter = ordinary.and_then(|frame| self.throttle.begin(&caller, frame));
        let (api, reply) = match taken {
            Ok((api, reply)) => (api, Some(reply)),
            Err(frame) => api::dispatch(&caller, frame, Some(&mut self.coalescer)),
        };
        let answer = match reply.map(Pending::of) {
            None => Pending::Coalesced,
            Some(Ok(answer)) => answer,
            Some(Err(reason)) => {
                self.close = Some(reason);
                return;
            }
        };
        // A follower's reports must not pile up behind its parked fetches.
        let key = ApiKey::Fetch as i16;
        if matches!(answer, Pending::Silent) && api.is_some_and(|api| api.key == key) {
            self.broker.metrics.request(key, Duration::ZERO);
            return;
        }
        self.in_flight.push(InFlight {
            id,
            api,
            started: now,
            weight: weight(api, frame_bytes),
            meter,
            answer,
        });
        self.settle_coalesced();
    }

    /// Appends the coalesced Produce requests.
    fn append_coalesced(&mut self) {
        if !self.coalescer.is_empty() {
            self.coalescer.append(&self.signal);
            self.settle_coalesced();
        }
    }

    /// Assigns the replies of coalesced Produce requests to their entries in the in-flight queue.
    fn settle_coalesced(&mut self) {
        for reply in self.coalescer.take_done() {
            self.in_flight.settle_coalesced(reply);
        }
    }

    /// Moves completed responses from the front of the in-flight queue to the output.
    fn collect(&mut self, now: Instant) {
        while let Some(mut request) = self.in_flight.pop_settled() {
            if let Some(api) = request.api {
                self.broker
                    .metrics
                    .request(api.key, now.saturating_duration_since(request.started));
            }
            if let (Some(meter), Pending::Ready(answer)) = (&request.meter, &mut request.answer) {
                self.throttle.answer(&self.broker, meter, answer, now);
            }
            match request.answer {
                Pending::Ready(Answer::Bytes(bytes)) => self.send(Piece::Bytes(bytes)),
                Pending::Ready(Answer::Pieces(pieces)) => {
                    for piece in pieces {
                        self.send(piece);
                    }
                }
                Pending::Ready(Answer::Close(reason)) => {
                    self.close = Some(reason);
                    return;
                }
                Pending::Silent | Pending::Parked { .. } | Pending::Coalesced => {}
            }
        }
    }

    fn send(&mut self, mut piece: Piece<RecordData>) {
        if let Piece::Bytes(bytes) | Piece::Body(RecordData::Bytes(bytes)) = &mut piece
            && bytes.len() > UNCOUNTED_RESPONSE_BYTES
        {
            *bytes = self.broker.response_memory.count(std::mem::take(bytes));
        }
        self.broker.metrics.sent_bytes(piece.len());
        self.client.note_sent(piece.len());
        self.output_bytes += piece.len();
        if matches!(piece, Piece::Body(RecordData::File(_))) {
            self.output_bytes += FILE_WEIGHT_BYTES;
        }
        self.output.push(piece);
    }

    /// Appends all pending output to `into`.
    pub fn take_output(&mut self, into: &mut Vec<Piece<RecordData>>) {
        self.output_bytes = 0;
        into.append(&mut self.output);
    }

    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    fn earliest_work(&self, now: Instant) -> Option<Instant> {
        let retry = self.input.is_starved().then(|| now + STARVED_RETRY);
        self.in_flight.deadline().into_iter().chain(retry).min()
    }

    /// Returns the latest time at which `process` must be called.
    pub fn next_deadline(&self) -> Option<Instant> {
        let client = self.timeouts.deadline(self.activity());
        // Nothing is processed while the connection is at its limits, so an expired throttle
        // deadline would cause a busy loop.
        let unmuted = self.throttle.muted_until().filter(|_| self.has_capacity());
        self.work_deadline
            .into_iter()
            .chain(client)
            .chain(unmuted)
            .chain(self.login_deadline().or_else(|| self.revocation_deadline()))
            .min()
    }

    /// Returns the time at which bytes were last received.
    pub fn last_received(&self) -> Instant {
        self.timeouts.last_received()
    }

    /// Returns the number of requests that have started and have not been answered.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// True between requests: none is in flight and none is partially received.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.input.is_empty() && self.output.is_empty()
    }

    /// Whether bytes have been received that no request has taken yet.
    pub fn has_input(&self) -> bool {
        !self.input.is_empty()
    }

    /// Releases empty buffers. Called when nothing has been received for a while.
    pub fn release_buffers(&mut self) {
        self.input.release();
        self.in_flight.shrink_to(IN_FLIGHT_MAX);
    }

    /// Whether [`Connection::release_buffers`] would free any memory.
    pub fn holds_buffers(&self) -> bool {
        self.input.is_releasable()
    }

    pub fn close_reason(&self) -> Option<CloseReason> {
        self.close
    }
}

fn weight(api: Option<&Api>, frame_bytes: usize) -> usize {
    if api.is_some_and(|api| api.key == ApiKey::Produce as i16) {
        frame_bytes
            .div_ceil(PRODUCE_BYTES_PER_WEIGHT)
            .min(REQUEST_WEIGHT)
    } else {
        REQUEST_WEIGHT
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Waiting fetches end first, so that they are not woken for the released records.
        self.in_flight = InFlightQueue::default();
        let sessions = &self.broker.shares.sessions;
        sessions.disconnected(self.client.connection, self.broker.clock.now());
        self.broker.sessions.disconnected(self.client.connection);
        self.broker.clients.leave(&self.client);
    }
}

#[cfg(test)]
mod tests;
