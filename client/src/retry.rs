//! Retries with exponential backoff and jitter, up to a deadline.

use std::time::{Duration, Instant};

use crate::error::{Error, Outcome};

const FIRST_DELAY: Duration = Duration::from_millis(10);
/// The longest delay between two attempts. It bounds how long a recovered broker goes unnoticed.
const MAX_DELAY: Duration = Duration::from_millis(500);

/// The delays between the attempts of one operation.
#[derive(Debug, Clone)]
pub struct Backoff {
    delay: Duration,
    deadline: Option<Instant>,
}

impl Backoff {
    /// Allows retries for `timeout` from now.
    pub fn within(timeout: Duration) -> Self {
        Self {
            delay: FIRST_DELAY,
            deadline: ottla_platform::now().checked_add(timeout),
        }
    }

    pub fn endless() -> Self {
        Self::within(Duration::MAX)
    }

    pub fn is_expired(&self) -> bool {
        self.remaining().is_zero()
    }

    /// Sleeps until the next attempt is due. Returns false at once if the deadline has passed.
    pub fn wait(&mut self) -> bool {
        if self.is_expired() {
            return false;
        }
        ottla_platform::sleep(self.next_delay());
        true
    }

    /// Repeats `attempt` while it fails with an error that `is_retriable` accepts. After the
    /// deadline it returns the last error.
    pub fn retry<T>(
        mut self,
        is_retriable: impl Fn(&Error) -> bool,
        mut attempt: impl FnMut() -> Outcome<T>,
    ) -> Outcome<T> {
        loop {
            match attempt() {
                Err(error) if is_retriable(&error) && self.wait() => {}
                outcome => return outcome,
            }
        }
    }

    fn remaining(&self) -> Duration {
        let until = |deadline: Instant| deadline.saturating_duration_since(ottla_platform::now());
        self.deadline.map_or(Duration::MAX, until)
    }

    /// Returns the next delay. Random jitter shortens it by up to half, so that clients that failed
    /// together do not retry together.
    pub(crate) fn next_delay(&mut self) -> Duration {
        let percent = 50 + u32::from_le_bytes(ottla_platform::random_bytes()) % 51;
        let delay = self.delay * percent / 100;
        self.delay = (self.delay * 2).min(MAX_DELAY);
        delay.min(self.remaining())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_vary() {
        let mut backoff = Backoff::endless();
        let delays = Vec::from_iter((0..40).map(|_| backoff.next_delay()));
        for (attempt, delay) in delays.iter().enumerate() {
            let full = (FIRST_DELAY * (1 << attempt.min(10))).min(MAX_DELAY);
            assert!((full / 2..=full).contains(delay), "{attempt}: {delay:?}");
        }
        assert!(delays[10..].iter().any(|delay| *delay != delays[10]));
    }

    #[test]
    fn retries_end_at_the_deadline_or_at_an_error_that_is_not_retriable() {
        let attempts = |backoff: Backoff, is_retriable: bool| {
            let mut count = 0;
            let outcome = backoff.retry(
                |_| is_retriable,
                || {
                    count += 1;
                    if count < 3 {
                        Err(Error::invalid_input(""))
                    } else {
                        Ok(())
                    }
                },
            );
            (count, outcome.is_ok())
        };
        assert_eq!(attempts(Backoff::endless(), true), (3, true));
        assert_eq!(attempts(Backoff::endless(), false), (1, false));
        assert_eq!(attempts(Backoff::within(Duration::ZERO), true), (1, false));
    }
}
