//! The replica fetcher: replicates partitions from one leader over one connection, in one
//! incremental fetch session. It does no work for a partition that has not changed.
//!
//! It is a state machine without sockets or threads: the caller sends what [`Fetcher::requests`]
//! returns, and passes the responses back in order.
//!
//! From feature level 2, a session is a *stream* if the leader confirms it
//! (`docs/contributing/adr/0041-replication-is-a-stream.md`). The fetcher then keeps several
//! requests outstanding as *credits*, the leader continues each partition where its last response
//! ended, and the fetcher reports durable offsets as its syncs finish. Any other session has one
//! request at a time, which waits until the fetched records are durable.
//!
//! Invariants: every offset that a request lists or reports is durable, and records are appended
//! only if the leader has read them from the end of this replica's log.

mod apply;
mod followed;
mod log_start;
mod requests;
mod responses;
mod session;
mod syncs;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::types::BrokerId;

use crate::clock::Clock;
use crate::flusher::FlushQueue;
use crate::following::{FetcherId, FetcherState, Following};
use crate::live_config::LiveConfig;
use crate::log_starts::LogStarts;
use crate::metadata::MetadataCache;
use crate::purgatory::ConnectionSignal;
use crate::throttle::Throttles;
use followed::Partitions;
pub use session::Outgoing;
use session::{Mode, Session};
use syncs::Syncs;

/// The Fetch version that followers use. It has topic ids and the follower's broker epoch.
pub const FETCH_VERSION: i16 = 17;
/// The ListOffsets version with which followers ask for the leader's log start offset.
pub const LIST_OFFSETS_VERSION: i16 = 7;
/// How long a partition is left out of requests after an error.
const BACKOFF: Duration = Duration::from_millis(100);
/// A leader does not compact past a follower that has made progress within this time.
const COPY_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The parts of the broker that a replica fetcher works on.
#[derive(Clone)]
pub struct FetcherParts {
    pub node_id: BrokerId,
    pub live_config: Arc<LiveConfig>,
    pub clock: Arc<dyn Clock>,
    pub following: Arc<Following>,
    pub(crate) metadata: Arc<MetadataCache>,
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) log_starts: Arc<LogStarts>,
    pub(crate) throttles: Arc<Throttles>,
}

/// The outstanding requests are of no use. The caller must close the connection and call
/// [`Fetcher::reconnected`].
#[derive(Debug, PartialEq, Eq)]
pub struct Reconnect;

/// One replica fetcher; see the module documentation.
pub struct Fetcher {
    id: FetcherId,
    partitions: Partitions,
    session: Session,
    syncs: Syncs,
    /// The time at which a stream replaces its used credits, unless a report does so earlier.
    credits_due_at: Option<Instant>,
    /// Whether the leader has answered without an error on the current connection.
    is_answered: bool,
    /// The state that the metrics show.
    published: Option<FetcherState>,
}

impl Fetcher {
    /// Creates a fetcher. `synced` is raised when a sync that it waits for has finished.
    pub fn new(id: FetcherId, synced: Arc<ConnectionSignal>) -> Fetcher {
        Fetcher {
            id,
            partitions: Partitions::default(),
            session: Session::default(),
            syncs: Syncs::new(synced),
            credits_due_at: None,
            is_answered: false,
            published: None,
        }
    }

    /// Discards the window and the pending reports after the connection was closed.
    pub fn reconnected(&mut self) {
        self.start_session();
        self.session.mode = Mode::Fetches;
        self.is_answered = false;
        for followed in self.partitions.all.values_mut() {
            followed.lost_at = None;
        }
    }

    /// Checkpoints the log start offsets that this fetcher has changed, of which the next fetcher
    /// of its partitions would not know. Blocks on disk I/O.
    pub fn close(&mut self, parts: &FetcherParts) {
        self.partitions.save_log_starts(parts, parts.clock.now());
    }

    fn publish_state(&mut self, parts: &FetcherParts) {
        let state = match self.session.mode {
            Mode::Stream => FetcherState::Streaming,
            _ if self.is_answered => FetcherState::Fetching,
            _ => FetcherState::Connecting,
        };
        if self.published.replace(state) != Some(state) {
            parts.following.set_state(self.id, state);
        }
    }

    /// Makes the next request start a new fetch session, and the leader close the old one.
    fn start_session(&mut self) {
        let is_declined = self.session.mode == Mode::Declined;
        self.session = Session {
            id: self.session.id,
            mode: if is_declined {
                Mode::Declined
            } else {
                Mode::Fetches
            },
            ..Session::default()
        };
        self.credits_due_at = None;
        for (key, followed) in &mut self.partitions.all {
            followed.cursor = None;
            self.partitions.moved.insert(*key);
        }
    }

    /// Returns the latest time at which [`Fetcher::requests`] must be called again.
    pub fn deadline(&self) -> Option<Instant> {
        let resume_at = self.partitions.next_resume();
        let all = [resume_at, self.syncs.deadline(), self.credits_due_at];
        all.into_iter().flatten().min()
    }

    /// Returns the time since which the leader has owed a response without sending one.
    pub fn waiting_since(&self) -> Option<Instant> {
        self.session.waiting_since
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
