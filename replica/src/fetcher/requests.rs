//! Decides which requests a replica fetcher sends next, and keeps a stream within its window.

use std::time::{Duration, Instant};

use ottla_config::Replication;
use ottla_config::memory::Budget;
use ottla_controller::version::Level;

use super::session::{Changes, Limits, Mode, Outgoing};
use super::syncs::{LOOK_AGAIN, Unsynced};
use super::{BACKOFF, Fetcher, FetcherParts, Reconnect};
use crate::following::Key;

/// The number of credits in a stream's window.
const CREDITS: u64 = 16;
/// The number of credits that together allow `replica.fetch.response.max.bytes`.
const CREDITS_PER_RESPONSE_MAX: u64 = 4;

/// Returns the bytes that one fetcher may have under way. The fetchers divide one memory budget,
/// which holds at least the one window that `replica.fetch.response.max.bytes` asks for.
fn window_bytes(parts: &FetcherParts) -> u64 {
    let config = parts.live_config.get();
    let full = config.replication.fetch_response_max_bytes * (CREDITS / CREDITS_PER_RESPONSE_MAX);
    let budget = config.memory.bytes_for(Budget::REPLICA_WINDOWS) as u64;
    full.min(budget.max(full) / parts.following.active_fetchers().max(1))
}

impl Fetcher {
    /// Returns the requests to send now, in order. Call it after each response, when the fetcher's
    /// signal was raised or its partitions have changed, and at [`Fetcher::deadline`].
    pub fn requests(
        &mut self,
        parts: &FetcherParts,
        now: Instant,
    ) -> Result<Vec<Outgoing>, Reconnect> {
        let config = parts.live_config.get();
        let config = &config.replication;
        self.publish_state(parts);
        let has_news = self.partitions.take_changes(parts, self.id);
        self.partitions.resume(now);
        let partitions = &mut self.partitions;
        self.syncs.take_finished(now, |key, is_overdue| {
            partitions.moved.insert(key);
            if let Some(followed) = partitions.all.get_mut(&key) {
                followed.is_stalled |= is_overdue;
            }
        });
        match self.session.mode {
            Mode::Stream => self.continue_stream(parts, config, now),
            _ if self.session.in_flight == 0 => Ok(Vec::from_iter(self.fetch(parts, config, now))),
            // Producers wait for the new partition, and nothing else ends a parked fetch.
            _ if has_news && self.session.may_be_parked => Err(Reconnect),
            _ => Ok(Vec::new()),
        }
    }

    /// Builds the only outstanding request of a session that is no stream, or not yet.
    fn fetch(
        &mut self,
        parts: &FetcherParts,
        config: &Replication,
        now: Instant,
    ) -> Option<Outgoing> {
        if self.syncs.is_empty() {
            self.watch_unsynced(now);
        }
        if !self.syncs.is_empty() {
            return None;
        }
        let may_stream = Level::of(&parts.metadata.image()) >= Level::STREAMS;
        if may_stream && self.session.mode == Mode::Fetches && self.session.epoch != 0 {
            self.start_session();
        }
        let changes = self.changes(parts, config, now);
        // The leader would answer an empty request immediately.
        if changes.is_empty() && self.session.listed.is_empty() {
            return None;
        }
        let resumes_in = self.partitions.next_resume().map(|at| at - now);
        let resumes_in_ms = resumes_in.map_or(u64::MAX, |left| left.as_millis() as u64);
        let mut limits = Limits {
            max_wait_ms: config.fetch_wait_max_ms.min(resumes_in_ms),
            max_bytes: config.fetch_response_max_bytes.min(window_bytes(parts)),
            partition_max_bytes: config.fetch_max_bytes,
        };
        if may_stream && self.session.epoch == 0 {
            // The stream starts sooner if the offer is not parked. A leader without room for a
            // session gets one offer after the other, and must park those.
            if self.session.mode == Mode::Fetches {
                limits.max_wait_ms = 0;
            }
            self.session.mode = Mode::Offered;
        }
        let me = (parts.node_id, parts.metadata.broker_epoch(parts.node_id));
        Some(self.session.request(me, changes, limits, true, now))
    }

    fn continue_stream(
        &mut self,
        parts: &FetcherParts,
        config: &Replication,
        now: Instant,
    ) -> Result<Vec<Outgoing>, Reconnect> {
        let me = (parts.node_id, parts.metadata.broker_epoch(parts.node_id));
        // What was reported in an earlier broker epoch does not admit this replica to an ISR.
        if self.session.broker_epoch != Some(me.1) {
            return Err(Reconnect);
        }
        let mut changes = self.changes(parts, config, now);
        let credit_bytes = (window_bytes(parts) / CREDITS).max(1);
        let window = if self.syncs.is_dirty_budget_spent() {
            CREDITS_PER_RESPONSE_MAX
        } else {
            CREDITS
        };
        let mut allowed = window.saturating_sub(self.syncs.bytes() / credit_bytes);
        if self.session.listed.is_empty() {
            allowed = 0;
        } else if config.follower_rate.is_some() {
            // Records that are under way when a throttled replica is paused would be sent twice.
            allowed = allowed.min(1);
        }
        // A used credit is usually replaced by the request that reports its records, so a lone
        // write costs one request and one response. The leader must still hear from its follower.
        let in_flight = self.session.in_flight;
        let quiet_max = Duration::from_millis(config.fetch_wait_max_ms) / 2;
        let due_at = self.session.asked_at.map_or(now, |at| at + quiet_max);
        let is_due = !changes.is_empty() || in_flight <= allowed / 2 || due_at <= now;
        let missing = allowed.saturating_sub(in_flight);
        self.credits_due_at = (missing > 0 && !is_due).then_some(due_at);
        let count = match missing {
            0 => u64::from(!changes.is_empty()),
            _ if is_due => missing,
            _ => 0,
        };
        let limits = Limits {
            max_wait_ms: config.fetch_wait_max_ms,
            max_bytes: credit_bytes,
            partition_max_bytes: config.fetch_max_bytes,
        };
        let request = |_| {
            let changes = std::mem::take(&mut changes);
            self.session.request(me, changes, limits, missing > 0, now)
        };
        Ok((0..count).map(request).collect())
    }

    /// Waits for the syncs of the changed partitions whose logs are not durable, as after a change
    /// of leader.
    fn watch_unsynced(&mut self, now: Instant) {
        let unsynced = |key: &Key| {
            let followed = self.partitions.all.get(key)?;
            let positions = followed.partition.follow_positions()?;
            (!followed.is_stalled && positions.durable != positions.received).then(|| Unsynced {
                partition: followed.partition.clone(),
                end: positions.received.offset,
                bytes: 0,
            })
        };
        let unsynced = self.partitions.moved.iter().filter_map(unsynced).collect();
        self.syncs.watch(unsynced, now);
    }

    /// Compares the changed partitions with what the leader knows of them.
    fn changes(&mut self, parts: &FetcherParts, config: &Replication, now: Instant) -> Changes {
        self.partitions.save_log_starts(parts, now);
        if let Some(rate) = config.follower_rate {
            self.partitions.pause_throttled(parts, rate, now);
        }
        let mut changes = Changes::default();
        let mut unsynced = Vec::new();
        while let Some(key) = self.partitions.moved.pop_first() {
            let followed = self.partitions.all.get_mut(&key);
            let Some(followed) = followed.filter(|followed| !followed.is_left_out()) else {
                self.session.forget(key, &mut changes);
                continue;
            };
            let Some(positions) = followed.positions() else {
                self.partitions.pause(key, now + BACKOFF);
                continue;
            };
            let is_durable = positions.durable == positions.received;
            followed.is_stalled &= !is_durable;
            if followed.is_stalled {
                self.partitions.pause(key, now + LOOK_AGAIN);
                continue;
            }
            if !is_durable && !self.syncs.contains(&key) {
                unsynced.push(Unsynced {
                    partition: followed.partition.clone(),
                    end: positions.received.offset,
                    bytes: 0,
                });
            }
            self.session.update(followed, positions, &mut changes, now);
        }
        self.syncs.watch(unsynced, now);
        changes
    }
}
