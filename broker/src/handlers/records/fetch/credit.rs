//! The requests of a replication stream after its first. A *credit* allows the leader one response.
//! It waits for its turn, and is then a delayed fetch like any other, except that a newer request
//! of the stream makes it read again instead of ending it.

use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::fetch_stream::StreamRequest;
use ottla_protocol::fetch_view::FetchRequest;
use ottla_replica::clock::deadline_after_ms;
use ottla_replica::partition::Isolation;
use ottla_replica::purgatory::Waiter;

use super::answer::Writer;
use super::long_poll::LongPoll;
use super::pass::FetchState;
use super::throttle::FetchThrottle;
use super::{MAX_WAIT_MS_MAX, limit};
use crate::broker::Broker;
use crate::request::context::RequestContext;
use crate::request::fetch_session::{Asked, Stream};
use crate::request::reply::{Answer, CloseReason, Parked, Reply};

/// A connection starts no request while it has this many bytes to send.
const LARGE_RESPONSE_BYTES: usize = 1 << 20;

/// Applies the request to its stream. An error closes the connection, because its response would
/// have to wait behind the earlier credits.
pub(super) fn handle(
    ctx: &RequestContext<'_>,
    request: &FetchRequest,
    tag: &StreamRequest,
    asked: Asked,
    writer: Writer,
) -> Reply<Answer> {
    let logs = ctx.broker.logs();
    let (id, epoch) = (request.session_id, request.session_epoch);
    let continued = logs
        .sessions
        .continue_stream(id, epoch, asked, &tag.reports, ctx.now);
    let stream = match continued {
        Ok(stream) => stream,
        Err(error) => {
            tracing::debug!(peer = %ctx.peer, ?error, "a replication stream has no session");
            return Reply::Close(CloseReason::BadRequest);
        }
    };
    if !tag.is_credit {
        return Reply::NoReply;
    }
    let waiter = Waiter::new(ctx.signal);
    stream.enter(&waiter);
    let credit = Credit {
        broker: Arc::clone(ctx.broker),
        stream,
        waiter,
        max_bytes: limit(request.max_bytes).min(logs.config.fetch_max_bytes),
        max_wait_ms: request.max_wait_ms.clamp(0, MAX_WAIT_MS_MAX),
        writer: Some(writer),
        poll: None,
        turn_began_at: None,
    };
    Reply::now_or_parked(credit, ctx.now)
}

struct Credit {
    broker: Arc<Broker>,
    stream: Stream,
    waiter: Arc<Waiter>,
    max_bytes: u32,
    /// The wait counts from the start of the turn, so an idle stream has one response per wait.
    max_wait_ms: i32,
    /// The writer moves into `poll` when the turn begins.
    writer: Option<Writer>,
    poll: Option<LongPoll>,
    turn_began_at: Option<Instant>,
}

impl Credit {
    /// Prepares a read of the partitions that have changed.
    fn pass(&self, now: Instant) -> Option<FetchState> {
        let (mut plan, follower) = self.stream.plan();
        let follower = follower?;
        // Credits outlive their follower if its machine fails. They must then not overwrite what a
        // newer session has reported.
        if now > deadline_after_ms(follower.asked_at, self.max_wait_ms) {
            let streamed = plan
                .targets
                .iter_mut()
                .filter_map(|it| it.streamed.as_mut());
            streamed.for_each(|streamed| streamed.durable = None);
        }
        let mut pass = FetchState::new(plan, self.max_bytes, Isolation::Follower(follower));
        pass.throttle = FetchThrottle::new(&self.broker, follower.id);
        pass.reports_commits = self.broker.config.replication.is_rack_aware;
        Some(pass)
    }

    fn poll(&mut self, now: Instant) -> Option<Answer> {
        match &self.poll {
            None => {
                self.waiter.rearm();
                if !self.stream.has_turn(&self.waiter) {
                    return None;
                }
            }
            Some(poll) if poll.is_outdated() => {}
            Some(_) => return self.poll.as_mut()?.resume(now),
        }
        let Some(pass) = self.pass(now) else {
            return Some(Answer::Close(CloseReason::BadRequest));
        };
        // A stream without partitions returns its credits.
        let wait_ms = if self.stream.is_empty() {
            0
        } else {
            self.max_wait_ms
        };
        let deadline = deadline_after_ms(now, wait_ms);
        if let Some(writer) = self.writer.take() {
            writer.restart_trace(now);
            self.turn_began_at = Some(now);
            self.poll = Some(LongPoll::new(&self.waiter, writer, 1, deadline));
        }
        let poll = self.poll.as_mut()?;
        poll.restart(pass, deadline);
        poll.resume(now)
    }
}

impl Parked<Answer> for Credit {
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        self.poll.as_ref()?.deadline()
    }

    fn started_at(&self) -> Option<Instant> {
        self.turn_began_at
    }

    fn resume(&mut self, now: Instant) -> Option<Answer> {
        let answer = self.poll(now)?;
        // Otherwise the follower's reports would wait until the whole window is sent.
        if let Answer::Pieces(pieces) = &answer
            && pieces.iter().map(|piece| piece.len()).sum::<usize>() >= LARGE_RESPONSE_BYTES
        {
            self.stream.yield_once();
        }
        Some(answer)
    }
}

impl Drop for Credit {
    fn drop(&mut self) {
        self.poll = None;
        self.stream.leave(&self.waiter);
    }
}
