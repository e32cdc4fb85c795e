//! A rate limiter for log lines that clients could trigger without limit. It allows one line every
//! ten seconds, and that line reports how many were suppressed before it.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub const INTERVAL: Duration = Duration::from_secs(10);

/// The rate limiter for one kind of log line.
#[derive(Debug, Default)]
pub struct LogRateLimiter(Mutex<Window>);

impl LogRateLimiter {
    /// Returns the number of lines suppressed since the last one if this line may be written, or
    /// `None` if it must be suppressed.
    pub fn admit(&self, now: Instant) -> Option<u64> {
        let mut window = self.0.lock();
        window.admit(now, 1).then(|| window.take_suppressed())
    }
}

/// Counts the written and suppressed lines of one kind during one [`INTERVAL`].
#[derive(Debug, Default)]
pub(crate) struct Window {
    end: Option<Instant>,
    written: u32,
    suppressed: u64,
    /// Lines suppressed in earlier windows that have not been reported yet.
    unreported: u64,
}

impl Window {
    /// Whether a line may be written now, if each window allows `lines_max` lines.
    pub(crate) fn admit(&mut self, now: Instant, lines_max: u32) -> bool {
        if self.end.is_none_or(|end| now >= end) {
            self.end = Some(now + INTERVAL);
            self.written = 0;
            self.unreported += std::mem::take(&mut self.suppressed);
        }
        if self.written < lines_max {
            self.written += 1;
            return true;
        }
        self.suppressed += 1;
        false
    }

    /// Returns and resets the number of lines that earlier windows have suppressed.
    pub(crate) fn take_suppressed(&mut self) -> u64 {
        std::mem::take(&mut self.unreported)
    }
}
