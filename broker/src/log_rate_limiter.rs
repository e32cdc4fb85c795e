//! A rate limiter for log lines that clients could trigger without limit. It allows one line every
//! ten seconds, and that line reports how many were suppressed before it.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub const INTERVAL: Duration = Duration::from_secs(10);

/// The rate limiter for one kind of log line.
#[derive(Debug, Default)]
pub struct LogRateLimiter(Mutex<LimiterState>);

#[derive(Debug, Default)]
struct LimiterState {
    last: Option<Instant>,
    left_out: u64,
}

impl LogRateLimiter {
    /// Returns the number of lines suppressed since the last one if this line may be written, or
    /// `None` if it must be suppressed.
    pub fn admit(&self, now: Instant) -> Option<u64> {
        let mut said = self.0.lock();
        let lately = |last: Instant| now.saturating_duration_since(last) < INTERVAL;
        if said.last.is_some_and(lately) {
            said.left_out += 1;
            return None;
        }
        said.last = Some(now);
        Some(std::mem::take(&mut said.left_out))
    }
}
