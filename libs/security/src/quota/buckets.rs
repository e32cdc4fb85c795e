//! What clients have used of their quotas. A bucket fills with use and drains at the quota's rate;
//! an empty one is the same as none, so it can be forgotten.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{Entity, Kind, Limit, Part};

/// Beyond so many, new client ids of one user share a bucket, and so do new addresses. Users keep
/// their own: nobody can invent them.
pub const BUCKETS_MAX: usize = 20_000;
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The most that `throttle_time_ms` can say.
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
    /// Adds `amount`, and answers how long the bucket now takes to drain.
    pub fn spend(&mut self, limit: &Limit, amount: f64, now: Instant) -> Duration {
        let key = self.key(limit, now);
        let per_second = limit.rate.per_second();
        let empty = Bucket {
            level: 0.0,
            per_second,
            at: now,
        };
        let bucket = self.all.entry(key).or_insert(empty);
        // Threads come with times that are slightly out of order.
        let (level, at) = ((bucket.level(now) + amount).max(0.0), bucket.at.max(now));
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
        let mut key = (limit.kind, limit.shared_by.clone());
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
