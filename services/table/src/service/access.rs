//! The job that finds out whether this broker can use the store. While it fails, the cluster gives
//! the commits to other brokers. It goes on when they have moved, so the failure stays reported.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_client::error::Outcome;
use ottla_platform::now;
use ottla_service::{Context, Failure, Job, Next};
use ottla_store::owner::Standing;

use super::Shared;

const INTERVAL: Duration = Duration::from_secs(5);
/// The report of a missing marker proposes new tables, so it must not outlast its cause.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);
/// This file is beside the marker, and outside of every topic's folder.
const TEST_FILE: &str = ".ottla/write-test";

pub(super) struct Access(pub(super) Arc<Shared>);

impl Access {
    pub(super) fn check(&self) -> Outcome {
        let shared = &self.0;
        let tables = &shared.checked_tables;
        let marker = shared.host.marker();
        if let Some(marker) = &marker {
            let began = now();
            tables.check_marker(marker)?;
            *shared.marker_found_at.lock() = Some(began);
        } else if shared.host.standing() == Standing::Unknown {
            // No commit runs yet, so only this request shows `Waits` that the store hangs. The
            // owner's job reports errors.
            drop(tables.store.get(TEST_FILE, 1));
        }
        if shared.doubts_writes.load(Ordering::Relaxed) {
            if marker.is_none() {
                tables.store.prepare()?;
            }
            tables.store.put(TEST_FILE, vec!["test".into()])?;
            tables.store.delete(TEST_FILE)?;
            shared.doubts_writes.store(false, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Job for Access {
    fn step(&mut self, _: &Context) -> Result<Next, Failure> {
        let has_tables = self.0.shortest_interval.lock().is_some();
        if has_tables {
            self.check()?;
        }
        Ok(Next::Succeeded(INTERVAL))
    }

    fn retry_delay_max(&self) -> Duration {
        RETRY_DELAY_MAX
    }
}
