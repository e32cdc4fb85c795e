//! This broker's knowledge of one view: its cut or its rejection, its state while it is being read,
//! and the requests waiting for either.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ottla_controller::image::TopicImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{Offset, TopicId};
use ottla_replica::purgatory::Waiter;
use ottla_state::topic::State;
use ottla_state::{At, Cut, Refusal, StateError};
use parking_lot::Mutex;

/// The error for a rejected view, which clients pass on to the application. On OFFSET_OUT_OF_RANGE
/// they would reset their offset instead, and a partial state would look complete.
pub const REFUSED: ErrorCode = ErrorCode::INVALID_TOPIC_EXCEPTION;
/// The error while the cut is unknown. It is the only error that every client retries.
pub const NOT_YET: ErrorCode = ErrorCode::NOT_LEADER_OR_FOLLOWER;
/// How long the result of checking a view's cut stays valid. Checks are repeated because a cut in
/// the future becomes valid, and a valid cut eventually falls out of the state window.
const CHECK_AGAIN: Duration = Duration::from_secs(1);

pub struct View {
    pub name: Arc<str>,
    pub id: TopicId,
    pub topic: Arc<str>,
    pub topic_id: TopicId,
    pub at: At,
    /// The approximate memory size of the view, excluding its state.
    pub(super) size_bytes: usize,
    inner: Mutex<ViewState>,
}

#[derive(Default, PartialEq)]
enum CutStatus {
    #[default]
    Unknown,
    Cut(Cut),
    Refused,
}

#[derive(Default)]
struct ViewState {
    status: CutStatus,
    is_checking: bool,
    checked_at: Option<Instant>,
    state: Option<Arc<State>>,
    is_kept: bool,
    asked_at: Option<Instant>,
    changes: u64,
    waiters: Vec<Weak<Waiter>>,
}

impl View {
    pub(super) fn new(name: &str, id: TopicId, topic: &TopicImage, at: At) -> Arc<View> {
        Arc::new(View {
            name: Arc::from(name),
            id,
            topic: Arc::clone(&topic.name),
            topic_id: topic.id,
            at,
            size_bytes: size_of::<View>() + 3 * name.len() + 8 * topic.partitions.len(),
            inner: Mutex::default(),
        })
    }

    /// Returns a partition's end offset, or [`NOT_YET`] or [`REFUSED`]. A partition that was
    /// created after the cut is empty.
    pub fn end(&self, partition: i32) -> Result<Offset, ErrorCode> {
        match &self.inner.lock().status {
            CutStatus::Unknown => Err(NOT_YET),
            CutStatus::Refused => Err(REFUSED),
            CutStatus::Cut(cut) => {
                let end = usize::try_from(partition).ok().and_then(|at| cut.0.get(at));
                Ok(Offset(end.copied().unwrap_or(0)))
            }
        }
    }

    pub fn is_refused(&self) -> bool {
        self.inner.lock().status == CutStatus::Refused
    }

    pub(super) fn is_undecided(&self) -> bool {
        let inner = self.inner.lock();
        inner.is_checking && inner.status == CutStatus::Unknown
    }

    /// Returns the counter of changes that matter to waiting requests.
    pub fn changes(&self) -> u64 {
        self.inner.lock().changes
    }

    /// Fires `waiter` on every change until it is dropped.
    pub fn watch(&self, waiter: &Arc<Waiter>) {
        let waiter = Arc::downgrade(waiter);
        let waiters = &mut self.inner.lock().waiters;
        waiters.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&waiter));
        waiters.push(waiter);
    }

    fn change(&self, change: impl FnOnce(&mut ViewState)) {
        let mut inner = self.inner.lock();
        change(&mut inner);
        inner.changes += 1;
        let waiters: Vec<_> = inner.waiters.iter().filter_map(Weak::upgrade).collect();
        drop(inner);
        for waiter in waiters {
            waiter.fire();
        }
    }

    /// Marks a check as started. Returns false if none is due.
    pub(super) fn begin_check(&self, now: Instant) -> bool {
        let mut inner = self.inner.lock();
        if inner.is_checking || inner.checked_at.is_some_and(|at| now < at + CHECK_AGAIN) {
            return false;
        }
        if inner.status == CutStatus::Refused {
            inner.status = CutStatus::Unknown;
        }
        inner.is_checking = true;
        true
    }

    pub fn end_check(&self, found: Result<Cut, StateError>, now: Instant) {
        let cut = found.map_err(|error| self.fail(&error, now));
        self.change(|inner| {
            inner.is_checking = false;
            inner.checked_at = Some(now);
            if let Ok(cut) = cut {
                inner.status = CutStatus::Cut(cut);
            }
        });
    }

    /// Handles a failure and returns the error code for clients. The cause is logged, because
    /// Kafka's responses have no field for it.
    pub fn fail(&self, error: &StateError, now: Instant) -> ErrorCode {
        if let StateError::GivenUp
        | StateError::Unreachable(_)
        | StateError::Refused {
            refusal: Refusal::NotNow(_),
            ..
        } = error
        {
            tracing::debug!(view = %self.name, %error, "a view is temporarily unavailable");
            return NOT_YET;
        }
        tracing::warn!(view = %self.name, %error, "rejected a view");
        self.change(|inner| {
            inner.status = CutStatus::Refused;
            inner.checked_at = Some(now);
            inner.state = None;
        });
        REFUSED
    }

    pub(super) fn ask_for_state(&self, now: Instant) -> Option<Arc<State>> {
        let mut inner = self.inner.lock();
        inner.asked_at = Some(now);
        inner.state.clone()
    }

    /// Whether a request is waiting, or the state was requested within the last `within`.
    pub fn is_wanted(&self, within: Duration, now: Instant) -> bool {
        let inner = self.inner.lock();
        let mut waiters = inner.waiters.iter();
        inner.asked_at.is_some_and(|at| now < at + within)
            || waiters.any(|waiter| waiter.strong_count() > 0)
    }

    /// Claims the job of building and keeping the state. Returns false if another thread already
    /// has it.
    pub(super) fn begin_keeping(&self) -> bool {
        !std::mem::replace(&mut self.inner.lock().is_kept, true)
    }

    pub fn built(&self, state: State) {
        self.change(|inner| inner.state = Some(Arc::new(state)));
    }

    /// Drops the state. A later request rebuilds it.
    pub(super) fn forget_state(&self) {
        self.inner.lock().state = None;
    }

    pub fn has_state(&self) -> bool {
        self.inner.lock().state.is_some()
    }

    /// Drops the state without waking any waiter, so that a failed build is retried on the next
    /// request rather than immediately.
    pub(super) fn end_keeping(&self) {
        let mut inner = self.inner.lock();
        inner.is_kept = false;
        inner.state = None;
    }
}
