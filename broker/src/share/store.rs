//! Stores the changes of one share partition, one write at a time. The changes that are made while
//! a write is in progress share the next one.
//!
//! A write is repeated until the share coordinator stores or refuses it. Nothing is undone, so an
//! acknowledgement whose request timed out may still take effect.

use std::sync::{Arc, Weak};
use std::time::Instant;

use ottla_coordinator::share_partition::InFlight;
use ottla_coordinator::share_state::{SharePartitionKey, StateRequest, StateWrite};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::purgatory::Waiter;

use super::persister::{Persister, StateCall};

/// The number of a write of one share partition, counted from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WriteNumber(u64);

pub(super) struct Store {
    key: SharePartitionKey,
    pub(super) state_epoch: i32,
    pub(super) leader_epoch: LeaderEpoch,
    /// The write in progress, with its start offset.
    call: Option<(StateCall, Offset)>,
    sent: u64,
    stored: u64,
    /// Whether a write is wanted even without changes.
    is_requested: bool,
    pub(super) stored_start: Offset,
    waiting: Vec<(WriteNumber, Weak<Waiter>)>,
}

impl Store {
    pub(super) fn new(key: &SharePartitionKey, leader_epoch: LeaderEpoch) -> Store {
        Store {
            key: key.clone(),
            state_epoch: 0,
            leader_epoch,
            call: None,
            sent: 0,
            stored: 0,
            is_requested: false,
            stored_start: Offset::ZERO,
            waiting: Vec::new(),
        }
    }

    /// Returns the write after which every change so far is stored.
    pub(super) fn covering(&self, in_flight: &InFlight) -> WriteNumber {
        WriteNumber(self.sent + u64::from(in_flight.has_changes()))
    }

    /// Asks for a write even if nothing has changed. Its success shows that the stored state has
    /// not been reset or deleted, and that no other broker has taken over.
    pub(super) fn request(&mut self) -> WriteNumber {
        self.is_requested = true;
        WriteNumber(self.sent + 1)
    }

    pub(super) fn is_stored(&self, write: WriteNumber) -> bool {
        write.0 <= self.stored
    }

    pub(super) fn is_idle(&self) -> bool {
        self.call.is_none()
    }

    /// Makes `waiter` fire when `write` is stored.
    pub(super) fn watch(&mut self, write: WriteNumber, waiter: &Arc<Waiter>) {
        self.waiting.push((write, Arc::downgrade(waiter)));
    }

    /// Wakes every request that waits for a write, because none will be stored.
    pub(super) fn abandon(&mut self) {
        self.call = None;
        let waiters = self.waiting.drain(..).filter_map(|(_, it)| it.upgrade());
        waiters.for_each(|waiter| waiter.fire());
    }

    /// Completes the write in progress if it can, and begins the next one. `waiter` fires when
    /// there is more to do. An error means that the coordinator has refused a write.
    pub(super) fn advance(
        &mut self,
        in_flight: &mut InFlight,
        persister: &Arc<Persister>,
        waiter: &Arc<Waiter>,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        loop {
            if let Some((call, start)) = &mut self.call {
                let Some(result) = call.poll(persister, waiter, now) else {
                    return Ok(());
                };
                result?;
                self.stored = self.sent;
                self.stored_start = *start;
                self.call = None;
                let done = self.waiting.extract_if(.., |(it, _)| it.0 <= self.stored);
                let done = done.filter_map(|(_, waiter)| waiter.upgrade());
                done.for_each(|waiter| waiter.fire());
            }
            if !std::mem::take(&mut self.is_requested) && !in_flight.has_changes() {
                return Ok(());
            }
            let write = StateWrite {
                state_epoch: self.state_epoch,
                leader_epoch: self.leader_epoch,
                batches: in_flight.take_changes(),
                start_offset: in_flight.start_offset(),
            };
            let start = write.start_offset;
            let call = StateCall::new(self.key.clone(), StateRequest::Write(write), now);
            self.call = Some((call, start));
            self.sent += 1;
        }
    }

    /// Forgets the requests that have ended while their write was in progress.
    pub(super) fn forget_ended_requests(&mut self) {
        self.waiting.retain(|(_, waiter)| waiter.strong_count() > 0);
    }
}
