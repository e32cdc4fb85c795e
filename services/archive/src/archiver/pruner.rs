//! Prunes the archive periodically, on the broker that writes manifests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::error::{Outcome, Reason};
use ottla_platform::{elapsed, now, wall_ms};
use ottla_service::{Context, Failure, FailureKind, Job, Next};

use super::location::ArchiveLocation;
use super::{POLL_INTERVAL_MAX, Shared, View, failure, is_left_to_watcher};
use crate::prune::prune;

/// The number of prunes per retention period. It is limited because a prune lists every partition.
pub(crate) const PRUNES_PER_RETENTION_PERIOD: u32 = 30;

pub(super) struct Pruner {
    shared: Arc<Shared>,
    /// When the last successful prune began.
    last: Option<Instant>,
    retry_delay_max: Duration,
}

impl Job for Pruner {
    fn step(&mut self, _: &Context) -> Result<Next, Failure> {
        let Some(view) = self.shared.host.view() else {
            return Ok(Next::Idle(POLL_INTERVAL_MAX));
        };
        let period = |keep: Duration| view.interval.max(keep / PRUNES_PER_RETENTION_PERIOD);
        if let Some(keep) = view.keep.filter(|_| view.is_manifest_writer())
            && view.standing.may_delete()
            && self.last.is_none_or(|at| elapsed(at) >= period(keep))
        {
            let began = now();
            self.retry_delay_max = view.interval;
            let pruned = self.prune(&view, keep);
            if pruned.as_ref().is_err_and(is_left_to_watcher) {
                return Ok(Next::Idle(view.poll_interval()));
            }
            // A broker that may not delete can still write backups, so it keeps its work.
            pruned.map_err(|error| Failure {
                kind: FailureKind::Transient,
                ..failure(error, &self.shared.store, &view)
            })?;
            self.last = Some(began);
        }
        Ok(Next::Succeeded(view.poll_interval()))
    }

    fn retry_delay_max(&self) -> Duration {
        self.retry_delay_max
    }
}

impl Pruner {
    pub(super) fn new(shared: &Arc<Shared>) -> Pruner {
        Pruner {
            shared: Arc::clone(shared),
            last: None,
            retry_delay_max: POLL_INTERVAL_MAX,
        }
    }

    fn prune(&self, view: &View, keep: Duration) -> Outcome {
        let Some(id) = &view.archive_id else {
            return Ok(());
        };
        let Some(branch) = view.standing.branch() else {
            return Ok(());
        };
        let location = ArchiveLocation::open(&self.shared.store, &view.cluster_id, id)?;
        let location = location.on_branch(branch);
        let keep_ms = i64::try_from(keep.as_millis()).unwrap_or(i64::MAX);
        let from_ms = wall_ms().saturating_sub(keep_ms).max(0);
        let report = match prune(&location.catalog, from_ms, false) {
            Err(error) if error.reason == Reason::NoArchive => return Ok(()),
            report => report?,
        };
        if report.objects > 0 {
            let backups = report.backups;
            let objects = report.objects;
            let size_bytes = report.size_bytes;
            tracing::info!(backups, objects, size_bytes, "pruned the archive");
        }
        Ok(())
    }
}
