//! One attempt of a fetch to acquire records of a share partition.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use ottla_coordinator::share_partition::{AcquireMode, AcquiredRange, Acquisition, ShareLimits};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::partition::Isolation;
use ottla_replica::purgatory::Waiter;

use super::{Phase, SharePartition, State};
use crate::errors::ToErrorCode;

/// No records are handed out while the stored start offset lags by this many times the lock limit.
/// This bounds the work that is repeated if the share coordinator is away and the leader fails.
const UNSTORED_LIMITS_MAX: i64 = 8;
/// The most ranges without records that one attempt archives, so that it ends soon.
const SKIPS_MAX: usize = 64;

/// What a fetch still wants. Each share partition subtracts what it has handed out.
pub(crate) struct Demand {
    pub(crate) member: Arc<str>,
    pub(crate) mode: AcquireMode,
    pub(crate) records: i64,
    pub(crate) bytes: usize,
    /// A partition with fewer readable bytes hands out nothing.
    pub(crate) min_bytes: usize,
    /// Whether nothing has been acquired yet. The first batch may exceed `bytes`.
    pub(crate) is_empty: bool,
    /// Whether a partition has handed out nothing because of a disk read that this fetch started.
    pub(crate) awaits_read: bool,
}

/// Whole batches, and the offsets in them that the member has acquired.
#[derive(Default)]
pub(crate) struct Fetched {
    pub(crate) batches: Vec<Bytes>,
    pub(crate) acquired: Vec<AcquiredRange>,
}

impl SharePartition {
    /// Acquires records. If there are none, `waiter` fires when another attempt may find some, and
    /// the caller must call [`SharePartition::stop_waiting`] in the end.
    pub(crate) fn fetch(
        &self,
        demand: &mut Demand,
        waiter: &Arc<Waiter>,
        now: Instant,
    ) -> Result<Option<Fetched>, ErrorCode> {
        let state = &mut *self.state.lock();
        self.refresh(state, now);
        if let Phase::Closed(error) = state.phase {
            return Err(error);
        }
        // A member is missing if its session was closed while this fetch waited.
        let Some(joined) = state.members.get(&demand.member) else {
            return Ok(None);
        };
        let needed = state.first_write.max(*joined);
        if !state.store.is_stored(needed) {
            state.store.watch(needed, waiter);
            return Ok(None);
        }
        let fetched = self.acquire(state, demand, waiter, now);
        self.store_changes(state, now);
        if matches!(fetched, Ok(None)) {
            self.fetchers.enter(waiter);
            if self.fetchers.has_log_changed() && first_available(state).is_some() {
                self.fetchers.wake_one();
            }
        } else {
            self.fetchers.leave(waiter);
            self.wake_if_available(state);
        }
        fetched
    }

    /// Removes a waiting fetch. If it was woken and did not look, the next fetch is woken instead.
    pub(crate) fn stop_waiting(&self, waiter: &Arc<Waiter>) {
        if !self.fetchers.leave(waiter) {
            self.wake_if_available(&self.state.lock());
        }
    }

    pub(super) fn wake_if_available(&self, state: &State) {
        let may_exist = |offset| offset < state.readable_end || self.fetchers.has_log_changed();
        if first_available(state).is_some_and(may_exist) {
            self.fetchers.wake_one();
        }
    }

    fn acquire(
        &self,
        state: &mut State,
        demand: &mut Demand,
        waiter: &Arc<Waiter>,
        now: Instant,
    ) -> Result<Option<Fetched>, ErrorCode> {
        if first_available(state).is_some() {
            self.fetchers.watch_log();
        }
        let Phase::Active(in_flight) = &mut state.phase else {
            return Ok(None);
        };
        // A deposed leader would hand out records that its successor has finished.
        if self.log.may_be_stale_leader(now) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let marks = self.log.offsets_at_epoch(state.store.leader_epoch);
        let marks = marks.map_err(|error| error.error_code())?;
        let isolation = if state.config.is_read_committed {
            Isolation::ReadCommitted
        } else {
            Isolation::ReadUncommitted
        };
        state.readable_end = marks.upper(isolation);
        in_flight.advance_to_log_start(marks.log_start_offset);
        let limits = &state.config.limits;
        if is_store_behind(in_flight.start_offset(), state.store.stored_start, limits) {
            return Ok(None);
        }
        if demand.min_bytes > 1 {
            state.reader.forget_if_outdated(state.readable_end);
        }
        let now_ms = self.context.time.ms(now);
        let mut acquisition = Acquisition::new(&demand.member, demand.mode, demand.records);
        let mut batches = Vec::new();
        let mut skips = 0;
        while let Some(offset) = in_flight.next_offset(&acquisition, limits)
            && offset < state.readable_end
        {
            let chunk = match state.reader.chunk_at(
                &self.context,
                &self.log,
                offset,
                isolation,
                &self.waiter,
                waiter,
            ) {
                Ok(Some(chunk)) => chunk,
                Ok(None) => {
                    demand.awaits_read |= batches.is_empty() && state.reader.is_reading_for(waiter);
                    break;
                }
                // Retention has just removed the offset, and the next attempt moves on.
                Err(ErrorCode::OFFSET_OUT_OF_RANGE) => break,
                Err(error) if batches.is_empty() => return Err(error),
                Err(_) => break,
            };
            let next = chunk.from(offset).first();
            let Some(batch) = next.filter(|batch| batch.offsets.start <= offset) else {
                in_flight.skip(offset..next.map_or(chunk.offsets.end, |it| it.offsets.start));
                skips += 1;
                if skips == SKIPS_MAX {
                    waiter.fire();
                    break;
                }
                continue;
            };
            let fits = if demand.is_empty {
                demand.min_bytes <= 1 || chunk.has_bytes(offset, demand.min_bytes)
            } else {
                batch.bytes.len() <= demand.bytes
            };
            if !fits {
                break;
            }
            if in_flight.acquire(&mut acquisition, batch.offsets.clone(), limits, now_ms) {
                demand.is_empty = false;
                demand.bytes = demand.bytes.saturating_sub(batch.bytes.len());
                batches.push(batch.bytes.clone());
            }
        }
        let acquired = in_flight.finish(acquisition);
        let sizes = acquired.iter().map(|it| it.offsets.end - it.offsets.start);
        let records: i64 = sizes.sum();
        demand.records -= records;
        if records == 0 {
            return Ok(None);
        }
        let bytes: usize = batches.iter().map(Bytes::len).sum();
        self.log.counters.fetched(records as u64, bytes as u64);
        Ok(Some(Fetched { batches, acquired }))
    }
}

fn is_store_behind(start: Offset, stored_start: Offset, limits: &ShareLimits) -> bool {
    start - stored_start > UNSTORED_LIMITS_MAX * i64::from(limits.max_record_locks)
}

/// Returns the lowest offset that a fetch could acquire if the log has it.
fn first_available(state: &State) -> Option<Offset> {
    let Phase::Active(in_flight) = &state.phase else {
        return None;
    };
    let limits = &state.config.limits;
    let is_behind = is_store_behind(in_flight.start_offset(), state.store.stored_start, limits);
    in_flight.first_available(limits).filter(|_| !is_behind)
}
