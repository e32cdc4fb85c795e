//! The log of a partition. It hides each method of [`Log`] that gives up the start of a log behind
//! one that takes a [`Permit`] instead of an offset, and `clippy.toml` forbids the hidden methods.
#![expect(clippy::disallowed_methods, reason = "each call has a permit")]

use std::ops::{Deref, DerefMut};

use ottla_protocol::types::Offset;
use ottla_storage::log::{Log, LogError, TierBoundary};

use crate::deletion::{Guard, Permit, Rule};

pub struct GuardedLog {
    log: Log,
    /// The log start offset that retention or a restart at the leader's tier has requested, which
    /// takes effect once it is checkpointed. A truncation cancels it, because other records then
    /// get those offsets.
    pub(super) requested_start: Offset,
    /// Since when a hold that has released nothing has kept records that are due for removal.
    pub(super) held_back_since_ms: Option<i64>,
}

impl GuardedLog {
    pub(super) fn new(log: Log) -> Box<GuardedLog> {
        let requested_start = Offset::ZERO;
        Box::new(GuardedLog {
            log,
            requested_start,
            held_back_since_ms: None,
        })
    }

    pub fn advance_log_start_offset(&mut self, permit: &Permit) -> Result<(), LogError> {
        if permit.rule(Guard::StateWindow) == Rule::Overrides {
            self.log.forget_expired(permit.end());
        }
        self.log.advance_log_start_offset(permit.end())
    }

    pub fn advance_local_start(&mut self, permit: &Permit) {
        self.log.advance_local_start(permit.end());
    }

    pub fn truncate_fully_and_start_at(&mut self, permit: &Permit) -> Result<(), LogError> {
        self.requested_start = Offset::ZERO;
        self.log.truncate_fully_and_start_at(permit.end())
    }

    /// The permit is for the boundary's log start offset.
    pub fn restart_at_boundary(
        &mut self,
        mut boundary: TierBoundary,
        permit: &Permit,
    ) -> Result<(), LogError> {
        self.requested_start = Offset::ZERO;
        boundary.log_start = permit.end();
        self.log.restart_at_boundary(boundary)
    }

    /// Removes the end of the log, which needs no permit: replication decides that.
    pub fn truncate_to(&mut self, offset: Offset) -> Result<(), LogError> {
        self.requested_start = Offset::ZERO;
        self.log.truncate_to(offset)
    }
}

impl Deref for GuardedLog {
    type Target = Log;

    #[inline(always)]
    fn deref(&self) -> &Log {
        &self.log
    }
}

impl DerefMut for GuardedLog {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Log {
        &mut self.log
    }
}
