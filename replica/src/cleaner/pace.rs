//! I/O throttling for compaction, scrubbing and moves between log directories: a token bucket that
//! refills over time and is overdrawn by at most one buffer. Also the policy by which these threads
//! yield the CPU.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::clock::Clock;
use crate::task::Executor;

/// The maximum unused time that the throttle accumulates while idle.
const SAVED_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Throttle {
    bytes_per_second: f64,
    /// The time at which the rate limit covers all bytes transferred so far.
    allowed_until: Instant,
}

impl Throttle {
    pub(crate) fn new(bytes_per_second: f64, now: Instant) -> Throttle {
        Throttle {
            bytes_per_second: bytes_per_second.max(1.0),
            allowed_until: now,
        }
    }

    /// Accounts for `bytes` about to be read or written, and returns how long to wait first.
    pub(crate) fn passed(&mut self, bytes: u64, now: Instant) -> Duration {
        let earliest = now.checked_sub(SAVED_MAX).unwrap_or(now);
        let from = self.allowed_until.max(earliest);
        let takes = bytes as f64 / self.bytes_per_second;
        // An unlimited rate takes no time; no step takes longer than an hour.
        let takes = Duration::from_secs_f64(takes.min(3_600.0));
        self.allowed_until = from + takes;
        self.allowed_until.saturating_duration_since(now)
    }

    /// Accounts for `bytes` and sleeps as long as the rate requires. Returns false if the broker is
    /// shutting down.
    pub(crate) fn wait(&mut self, bytes: u64, clock: &dyn Clock, executor: &dyn Executor) -> bool {
        let wait = self.passed(bytes, clock.now());
        (wait.is_zero() || executor.sleep(wait)) && !executor.is_stopping()
    }
}

/// The yield policy for long background work. With only a low priority, a produce request would
/// still wait for the end of the background thread's time slice, so that thread yields between
/// steps. But each yield gives up a slice, and with all cores busy compaction would get a fifth of
/// its share. After a yield, the thread therefore works for half as long as it had to wait.
#[derive(Default)]
pub struct YieldPolicy {
    works_until: Cell<Option<Instant>>,
}

impl YieldPolicy {
    pub fn let_others_run(&self, clock: &dyn Clock) {
        self.step(|| clock.now(), std::thread::yield_now);
    }

    fn step(&self, now: impl Fn() -> Instant, yield_core: impl FnOnce()) {
        let before = now();
        if self.works_until.get().is_none_or(|until| until <= before) {
            yield_core();
            let after = now();
            self.works_until.set(Some(after + (after - before) / 2));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_yields_unless_that_took_long() {
        let yields_of_100_steps = |waits_us| {
            let (now, courtesy, mut yields) =
                (Cell::new(Instant::now()), YieldPolicy::default(), 0);
            let pass = |us| now.set(now.get() + Duration::from_micros(us));
            for _ in 0..100 {
                let yield_core = || {
                    yields += 1;
                    pass(waits_us);
                };
                courtesy.step(|| now.get(), yield_core);
                pass(100);
            }
            yields
        };
        assert_eq!(yields_of_100_steps(50), 100, "one request");
        assert_eq!(yields_of_100_steps(10_000), 2, "all cores are busy");
    }

    #[test]
    fn a_rate_is_kept_over_time_and_a_little_is_saved_up() {
        let start = Instant::now();
        let mut throttle = Throttle::new(1_000.0, start);
        let mut now = start;
        for _ in 0..100 {
            now += throttle.passed(500, now);
        }
        assert_eq!(now - start, Duration::from_secs(50));
        now += Duration::from_secs(60);
        assert_eq!(throttle.passed(500, now), Duration::ZERO);
        assert_eq!(throttle.passed(500, now), Duration::from_millis(500));
    }

    #[test]
    fn kafkas_default_rate_never_waits() {
        let now = Instant::now();
        let mut throttle = Throttle::new(f64::MAX, now);
        for _ in 0..10 {
            assert_eq!(throttle.passed(u64::MAX, now), Duration::ZERO);
        }
    }
}
