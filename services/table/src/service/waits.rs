//! The job that reports a store that hangs. The jobs that wait for it learn that only at the
//! store's deadline, which may be minutes away.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::error::Reason;
use ottla_platform::{elapsed, now};
use ottla_service::{Context, Failure, FailureKind, Job, Next};

use super::Shared;

const INTERVAL: Duration = Duration::from_secs(1);
/// A request that waits for ten commit intervals is reported, within these limits.
const REPORTED_MIN: Duration = Duration::from_secs(10);
const REPORTED_MAX: Duration = Duration::from_secs(60);

pub(super) struct Waits {
    shared: Arc<Shared>,
    last_wait: Duration,
    hung_at: Option<Instant>,
}

impl Waits {
    pub(super) fn new(shared: Arc<Shared>) -> Waits {
        Waits {
            shared,
            last_wait: Duration::ZERO,
            hung_at: None,
        }
    }
}

impl Job for Waits {
    fn step(&mut self, _: &Context) -> Result<Next, Failure> {
        let of_check = self.shared.checked_tables.store.longest_wait();
        let wait = of_check.max(self.shared.tables.store.longest_wait());
        if std::mem::replace(&mut self.last_wait, wait).max(wait) < INTERVAL {
            return Ok(Next::Succeeded(INTERVAL));
        }
        let Some(interval) = *self.shared.shortest_interval.lock() else {
            return Ok(Next::Succeeded(INTERVAL));
        };
        let limit = (interval * 10).clamp(REPORTED_MIN, REPORTED_MAX);
        if wait < limit {
            // This request may have replaced one that timed out, and may hang as well.
            let may_hang = self.hung_at.is_some_and(|at| elapsed(at) < 2 * limit);
            return Ok(match may_hang {
                true => Next::Idle(INTERVAL),
                false => Next::Succeeded(INTERVAL),
            });
        }
        self.hung_at = Some(now());
        Err(Failure {
            // A committer may only be uploading a large file, which another broker would repeat.
            kind: match of_check >= limit {
                true => FailureKind::Store,
                false => FailureKind::Transient,
            },
            id: Reason::StoreFailed.id(),
            cause: format!("the store has not answered for {} s", wait.as_secs()),
            hint: Some("check the mount or the bucket that ottla.table.url names".to_owned()),
        })
    }

    fn retry_delay_max(&self) -> Duration {
        INTERVAL
    }
}
