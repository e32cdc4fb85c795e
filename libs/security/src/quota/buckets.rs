//! Tracks quota usage with leaky buckets. A bucket fills with usage and drains at the quota's rate.
//! An empty bucket is equivalent to no bucket, so it can be dropped.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{Entity, Kind, Limit, Part};

/// Above this many buckets, a user's new client ids share one bucket, and so do new addresses.
/// Users always keep their own buckets, because clients cannot make up user names.
pub const BUCKETS_MAX: usize = 20_000;
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The largest value that fits in `throttle_time_ms`.
const PAUSE_MAX: Duration = Duration::from_millis(i32::MAX as u64);

struct Bucket {
    level: f64,
    per_second: f64,
    at: Instant,
}

impl Bucket {
    fn level(&self, now: Instant) -> f64 {
        let drained = now.saturating_duration_since(self.at).as_secs_f64() * self.per_second;
        (self.level - drained).max(0.0)
    }
}

#[derive(Default)]
pub struct Buckets {
    all: BTreeMap<(Kind, Entity), Bucket>,
    next_sweep: Option<Instant>,
}

impl Buckets {
    /// Adds `amount` to the bucket, and returns how long the bucket now takes to drain.
    pub fn spend(&mut self, limit: &Limit, amount: f64, now: Instant) -> Duration {
        let key = self.key(limit, now);
        let per_second = limit.rate.per_second();
        let empty = Bucket {
            level: 0.0,
            per_second,
            at: now,
        };
        let bucket = self.all.entry(key).or_insert(empty);
        // Different threads may pass times that are slightly out of order.
        let level = (bucket.level(now) + amount).max(0.0);
        let at = bucket.at.max(now);
        *bucket = Bucket {
            level,
            per_second,
            at,
        };
        Duration::try_from_secs_f64(level / per_second).map_or(PAUSE_MAX, |all| all.min(PAUSE_MAX))
    }

    fn key(&mut self, limit: &Limit, now: Instant) -> (Kind, Entity) {
        if self.all.len() >= BUCKETS_MAX && self.next_sweep.is_none_or(|at| at <= now) {
            self.all.retain(|_, bucket| bucket.level(now) > 0.0);
            self.next_sweep = Some(now + SWEEP_INTERVAL);
        }
        let mut key = (limit.kind, limit.bucket_entity.clone());
        if self.all.len() >= BUCKETS_MAX && !self.all.contains_key(&key) {
            for part in [&mut key.1.client_id, &mut key.1.ip] {
                if *part != Part::Absent {
                    *part = Part::Default;
                }
            }
        }
        key
    }
}
