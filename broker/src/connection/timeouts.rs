//! Connection timeouts: how long a client may take to start a request, to finish sending one, and
//! to read its responses. Each timeout closes the connection with its own close reason.
//!
//! Only delays caused by the client count. A connection with requests in flight is not idle, unless
//! they are so old that the client cannot still be waiting for them. The send timeout does not
//! apply while the broker is not reading.

use std::time::{Duration, Instant};

use ottla_config::Config;

use crate::request::reply::CloseReason;

/// Large requests get extra time to arrive, assuming this minimum rate in bytes per second.
const FRAME_BYTES_PER_SECOND_MIN: usize = 16 * 1024;

/// A client that is at the in-flight limit and from which nothing is received for this long is
/// assumed to have given up; clients do so after two minutes. Without this limit, unread data in
/// the socket could hide the disconnect for as long as a disk is stalled.
const UNANSWERED_MAX: Duration = Duration::from_secs(10 * 60);

/// What a connection is currently doing, which determines the timeouts that apply to it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Activity {
    /// No request is in flight and no response is waiting to be sent.
    pub nothing: bool,
    /// The in-flight limit is reached, so nothing is read until a request completes.
    pub full: bool,
    /// The length of the request being received, if there is one and the broker is reading.
    pub receiving: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Timeouts {
    /// `connections.max.idle.ms`, or `None` for no limit.
    idle: Option<Duration>,
    sender: Duration,
    reader: Duration,
    received: Instant,
    /// The time since which the socket has accepted no bytes although output is pending.
    blocked: Option<Instant>,
    /// The deadline for receiving the rest of the current request.
    frame: Option<Instant>,
}

impl Timeouts {
    pub(super) fn new(config: &Config, now: Instant) -> Timeouts {
        Timeouts {
            idle: config.connections_max_idle_ms.map(Duration::from_millis),
            sender: Duration::from_millis(config.slow_sender_timeout_ms),
            reader: Duration::from_millis(config.slow_reader_timeout_ms),
            received: now,
            blocked: None,
            frame: None,
        }
    }

    pub(super) fn note_received(&mut self, now: Instant) {
        self.received = now;
    }

    pub(super) fn note_sent(&mut self, now: Instant, progressed: bool, blocked: bool) {
        self.blocked = match self.blocked {
            Some(since) if blocked && !progressed => Some(since),
            _ => blocked.then_some(now),
        };
    }

    pub(super) fn note_frame(&mut self) {
        self.frame = None;
    }

    /// Returns the time at which bytes were last received.
    pub(super) fn last_received(&self) -> Instant {
        self.received
    }

    /// Returns the reason to close the connection if a timeout has expired.
    pub(super) fn check(&mut self, now: Instant, activity: Activity) -> Option<CloseReason> {
        self.frame = activity.receiving.map(|len| {
            let more = Duration::from_secs((len / FRAME_BYTES_PER_SECOND_MIN) as u64);
            self.frame.unwrap_or(now + self.sender + more)
        });
        let late = |at: Option<Instant>| at.is_some_and(|at| now >= at);
        if late(self.frame) {
            Some(CloseReason::SlowSender)
        } else if late(self.blocked.map(|since| since + self.reader)) {
            Some(CloseReason::SlowReader)
        } else if late(self.idle_deadline(activity)) {
            Some(CloseReason::Idle)
        } else {
            None
        }
    }

    /// Returns the time at which [`Timeouts::check`] must be called again.
    pub(super) fn deadline(&self, activity: Activity) -> Option<Instant> {
        let reader = self.blocked.map(|since| since + self.reader);
        [self.frame, reader, self.idle_deadline(activity)]
            .into_iter()
            .flatten()
            .min()
    }

    fn idle_deadline(&self, activity: Activity) -> Option<Instant> {
        let limit = if activity.full {
            Some(UNANSWERED_MAX)
        } else {
            self.idle.filter(|_| activity.nothing)
        };
        Some(self.received + limit?)
    }
}
