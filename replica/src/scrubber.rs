//! The scrubber slowly rereads all sealed segments, so that silent corruption is found before a
//! client needs the data.
//!
//! Each log directory has one low-priority [`ScrubberTask`], so a stalled disk does not delay the
//! others. A pass reads every sealed segment of the directory and is spread over most of
//! `ottla.scrub.interval.ms`. The tasks share `ottla.scrub.max.bytes.per.second` equally. A pass
//! starts at a random log, so a broker that restarts often still covers all logs. Corruption is
//! logged once with its file and position, counted, and shown by `/health`; reads skip the corrupt
//! range (`ottla_storage::log`). If a client's read meets corruption, that log is scrubbed out of
//! turn.
//!
//! The scrubber repairs nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_metrics::ScrubSample;
use ottla_protocol::types::{Offset, TopicId};
use ottla_storage::log::{DamagedRange, ScrubWork, Scrubbed};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::cleaner::Throttle;
use crate::clock::Clock;
use crate::live_config::LiveConfig;
use crate::partition::Partition;
use crate::partition::map::PartitionMap;
use crate::scope::ScopedLogs;
use crate::task::{Executor, Task};

/// The fraction of `ottla.scrub.interval.ms` that a pass over all segments takes. The rest allows
/// for data written in the meantime.
const PASS_SHARE: f64 = 0.8;
/// The minimum read rate, however little data there is.
const SLOWEST_BYTES_PER_SECOND: f64 = 64.0 * 1024.0;
/// The delay before the first pass, to keep it out of the broker's startup.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(60);
/// How often the scrubber checks for logs in which a client found corruption, and whether it is
/// enabled.
const LOOK_AGAIN: Duration = Duration::from_secs(10);

/// The state of the scrub in one broker.
#[derive(Default)]
pub struct Scrubber {
    counters: Mutex<ScrubSample>,
    /// The corrupt ranges by log, reported by `/health` until the log's files are replaced.
    damaged: Mutex<BTreeMap<(TopicId, i32), Vec<DamagedRange>>>,
}

impl Scrubber {
    /// Scrubs every sealed segment of one log. Returns false if `pace` aborted it.
    fn scrub(&self, partition: &Arc<Partition>, pace: &mut dyn FnMut(u64) -> bool) -> bool {
        let mut from = Offset::ZERO;
        loop {
            let work = match partition.with_log(|log| log.scrub_work(from)) {
                Some(Ok(Some(work))) => work,
                Some(Ok(None)) | None => return true,
                Some(Err(error)) => {
                    self.counters.lock().errors += 1;
                    tracing::error!(?partition, %error, "could not open a segment to scrub it");
                    return true;
                }
            };
            match work.run(pace) {
                Ok(found) if !found.finished => return false,
                Ok(found) => self.note(partition, &work, &found),
                // The partition was deleted or moved away meanwhile, with its files.
                Err(_) if !partition.is_hosted() => return true,
                Err(error) => {
                    self.counters.lock().errors += 1;
                    tracing::error!(?partition, %error, "a segment could not be scrubbed");
                }
            }
            from = work.end();
        }
    }

    fn note(&self, partition: &Arc<Partition>, work: &ScrubWork, found: &Scrubbed) {
        let noted =
            partition.with_log(|log| (log.note_scrubbed(work, found), log.damaged().to_vec()));
        let (new, all) = noted.unwrap_or_default();
        for place in &new {
            tracing::error!(
                ?partition,
                path = place.path,
                position = place.bytes.0,
                until = place.bytes.1,
                first_offset = %place.offsets.0,
                until_offset = %place.offsets.1,
                fault = %place.fault,
                "scrub: these bytes are damaged; `ottla storage repair` removes them"
            );
        }
        let mut damaged = self.damaged.lock();
        if all.is_empty() {
            damaged.remove(&partition.key());
        } else {
            damaged.insert(partition.key(), all);
        }
        let mut counters = self.counters.lock();
        counters.bytes += found.bytes;
        counters.errors += new.len() as u64;
        counters.damaged = damaged.values().map(|places| places.len() as u64).sum();
    }

    fn forget_deleted_logs(&self, partitions: &PartitionMap) {
        let mut damaged = self.damaged.lock();
        damaged.retain(|id, _| partitions.get_by_id(*id).is_some());
        self.counters.lock().damaged = damaged.values().map(|places| places.len() as u64).sum();
    }

    /// Returns a short description of each corrupt range.
    pub fn damage_summaries(&self) -> Vec<String> {
        let damaged = self.damaged.lock();
        let places = damaged.values().flatten();
        places
            .map(|place| {
                let (from, until) = place.offsets;
                format!(
                    "{} is damaged at {}, offsets {from} to {until}",
                    place.path, place.bytes.0
                )
            })
            .collect()
    }

    pub fn sample(&self) -> ScrubSample {
        *self.counters.lock()
    }
}

/// Scrubs the logs in its scope.
pub struct ScrubberTask {
    /// The start time of the next pass over all segments, or `None` before the task's first run.
    pub(crate) next_pass: Option<Instant>,
    pub(crate) logs: ScopedLogs,
    pub(crate) scrubber: Arc<Scrubber>,
    pub(crate) live_config: Arc<LiveConfig>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<Mutex<StdRng>>,
}

impl Task for ScrubberTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let now = executor.now();
        self.scrub_reported_logs(executor);
        let Some(interval) = self.live_config.get().scrub_interval else {
            return Some(now + LOOK_AGAIN);
        };
        let due = *self
            .next_pass
            .get_or_insert_with(|| now + FIRST_PASS_AFTER.min(interval));
        if due > now {
            return Some(due.min(now + LOOK_AGAIN));
        }
        if self.pass(interval, executor) {
            self.scrubber.counters.lock().passes += 1;
            self.next_pass = Some(now + interval);
        }
        Some(now + Duration::from_secs(1))
    }
}

impl ScrubberTask {
    /// Scrubs the logs in which a client found corruption. Reads can skip a corrupt range once its
    /// end is known.
    fn scrub_reported_logs(&self, executor: &dyn Executor) {
        if !self.logs.take(|dir| &dir.found_corruption) {
            return;
        }
        let mut throttle = Throttle::new(self.rate_max(), self.clock.now());
        for partition in self.logs.partitions() {
            if partition.take_suspicion() {
                let mut pace = |bytes| throttle.wait(bytes, &*self.clock, executor);
                self.scrubber.scrub(&partition, &mut pace);
            }
        }
    }

    /// Reads all sealed segments. Returns false if the pass was aborted.
    fn pass(&self, interval: Duration, executor: &dyn Executor) -> bool {
        self.scrubber.forget_deleted_logs(&self.logs.all_partitions);
        let mut partitions = self.logs.partitions();
        let mut bytes = 0;
        partitions.retain(|partition| {
            let sealed = partition.sealed_bytes();
            bytes += sealed;
            sealed > 0
        });
        if partitions.is_empty() {
            return true;
        }
        let first = self.rng.lock().random_range(0..partitions.len());
        partitions.rotate_left(first);
        let spread = bytes as f64 / (interval.as_secs_f64() * PASS_SHARE).max(1.0);
        let rate = spread.max(SLOWEST_BYTES_PER_SECOND).min(self.rate_max());
        let mut throttle = Throttle::new(rate, self.clock.now());
        let mut pace = |bytes| {
            throttle.wait(bytes, &*self.clock, executor)
                && self.live_config.get().scrub_interval.is_some()
        };
        partitions
            .iter()
            .all(|partition| self.scrubber.scrub(partition, &mut pace))
    }

    /// One directory's share of the configured rate.
    fn rate_max(&self) -> f64 {
        let dirs = self.logs.all_dirs.iter().len();
        self.live_config.get().scrub_max_bytes_per_second / dirs as f64
    }
}

#[cfg(test)]
mod tests;
