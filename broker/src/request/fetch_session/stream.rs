//! The leader's side of a fetch session that is a replication stream.
//!
//! A request changes the session as soon as it arrives. If it is a *credit*, it then waits for its
//! turn to read and to be answered, so only one request of the stream reads at a time. Each
//! response moves the offsets of its entries past the records that it has sent. The follower is
//! credited only with offsets that it has listed or reported, never with those.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::fetch_stream::{DurableOffset, StreamPosition};
use ottla_protocol::types::Offset;
use ottla_replica::partition::Follower;
use ottla_replica::purgatory::Waiter;

use super::{Asked, CacheEntry, FetchSessions, Plan, Target};

/// What a stream knows of a partition, besides the offset from which it reads next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Streamed {
    /// The session epoch of the request that last listed the partition.
    pub listed_in: i32,
    /// The last offset that the follower has listed or reported. It is `None` in a target whose
    /// partition has since been listed again or removed.
    pub durable: Option<Offset>,
}

/// The credits of a stream that are not answered yet.
#[derive(Default)]
pub(super) struct Turns {
    waiting: VecDeque<Arc<Waiter>>,
    /// Whether the next credit first lets the connection take the follower's newer requests.
    must_yield: bool,
}

/// A request's handle on its stream.
pub struct Stream {
    id: i32,
    entry: Arc<CacheEntry>,
}

impl FetchSessions {
    /// Applies a request of the stream with this session id, other than its first.
    pub fn continue_stream(
        &self,
        id: i32,
        epoch: i32,
        asked: Asked,
        reports: &[DurableOffset],
        now: Instant,
    ) -> Result<Stream, ErrorCode> {
        let entry = self.get(id).ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        let mut session = entry.session.lock();
        if !session.is_stream_of(&asked.reader) || epoch != session.next_epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        session.apply(asked);
        for report in reports {
            session.note_durable(report);
        }
        let size = session.size();
        drop(session);
        let mut usage = entry.usage.lock();
        usage.last_used = now;
        usage.size = size;
        drop(usage);
        Ok(Stream { id, entry })
    }
}

impl Stream {
    /// Queues a credit. Its waiter is fired when its turn comes, unless it is the first.
    pub fn enter(&self, waiter: &Arc<Waiter>) {
        let mut turns = self.entry.turns.lock();
        turns.waiting.push_back(Arc::clone(waiter));
    }

    /// Removes a credit from the queue, and wakes the next one.
    pub fn leave(&self, waiter: &Arc<Waiter>) {
        let mut turns = self.entry.turns.lock();
        turns.waiting.retain(|other| !Arc::ptr_eq(other, waiter));
        let next = turns.waiting.front().cloned();
        drop(turns);
        if let Some(next) = next {
            next.fire();
        }
    }

    /// Whether this credit may read now. If not, its waiter will be fired.
    pub fn has_turn(&self, waiter: &Arc<Waiter>) -> bool {
        let mut turns = self.entry.turns.lock();
        let first = turns.waiting.front();
        if !first.is_some_and(|first| Arc::ptr_eq(first, waiter)) {
            return false;
        }
        let yields = std::mem::take(&mut turns.must_yield);
        drop(turns);
        if yields {
            waiter.fire();
        }
        !yields
    }

    /// Makes the next credit wait for one more round of its connection.
    pub fn yield_once(&self) {
        self.entry.turns.lock().must_yield = true;
    }

    pub fn is_empty(&self) -> bool {
        self.entry.session.lock().size() == 0
    }

    /// Returns the partitions that the credit whose turn it is must read, and the follower as of
    /// the stream's latest request.
    pub fn plan(&self) -> (Plan, Option<Follower>) {
        let mut session = self.entry.session.lock();
        let (request, targets) = session.begin_turn();
        let plan = Plan {
            targets,
            session_id: self.id,
            incremental: true,
            listed_topics: Vec::new(),
            session: Some(Arc::clone(&self.entry)),
            request,
        };
        (plan, session.follower())
    }
}

impl Plan {
    /// Whether the session has received another request since this plan was made.
    pub fn is_outdated(&self) -> bool {
        let session = self.session.as_ref();
        session.is_some_and(|entry| !entry.session.lock().is_latest(self.request))
    }

    /// Brings the durable offsets of a stream's targets up to date, after a read has waited for the
    /// disk. Returns the follower as of the latest request, or `None` if this is no stream.
    pub fn refresh_durable(&mut self) -> Option<Follower> {
        self.targets.first()?.streamed?;
        let session = self.session.as_ref()?.session.lock();
        for target in &mut self.targets {
            let durable = session.durable_of(target);
            if let Some(streamed) = &mut target.streamed {
                streamed.durable = durable;
            }
        }
        session.follower()
    }

    /// Makes a stream continue the target's partition at `next`, where the response's records end.
    pub fn advance(&self, target: &Target, next: Offset) {
        if let (Some(entry), Some(_)) = (&self.session, target.streamed) {
            entry.session.lock().advance(target, next);
        }
    }
}

impl Target {
    /// Whether both are for the same partition and, in a stream, from the same listing.
    pub(super) fn is_same_entry(&self, other: &Target) -> bool {
        let listed_in = |target: &Target| target.streamed.map(|it| it.listed_in);
        self.partition == other.partition
            && self.topic == other.topic
            && listed_in(self) == listed_in(other)
    }

    /// Returns where a response for this target belongs in its stream.
    pub fn stream_position(&self) -> Option<StreamPosition> {
        self.streamed.map(|streamed| StreamPosition {
            listed_in: streamed.listed_in,
            offset: self.offset,
        })
    }
}
