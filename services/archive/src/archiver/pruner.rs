//! Prunes the archive periodically, on the broker that writes manifests.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use ottla_client::error::{Outcome, Reason};
use ottla_client::values::epoch_ms;

use super::failure_log::FailureLog;
use super::location::ArchiveLocation;
use super::{POLL_INTERVAL_MAX, Shared, View};
use crate::prune::prune;

/// The number of prunes per retention period. It is limited because a prune lists every partition.
const PRUNES_PER_RETENTION_PERIOD: u32 = 30;

pub(super) fn run(shared: &Shared) {
    let mut failure_log = FailureLog::new("pruning the archive");
    let mut last = None::<Instant>;
    while shared.is_running() {
        let view = shared.host.view();
        if let Some(view) = view
            .as_ref()
            .filter(|view| view.manifest_writer == view.node_id)
            && let Some(keep) = view.keep
            && last.is_none_or(|at| {
                at.elapsed() >= view.interval.max(keep / PRUNES_PER_RETENTION_PERIOD)
            })
        {
            last = Some(Instant::now());
            failure_log.note(shared, step(shared, view, keep));
        }
        thread::sleep(view.map_or(POLL_INTERVAL_MAX, |view| view.poll_interval()));
    }
}

fn step(shared: &Shared, view: &View, keep: Duration) -> Outcome<Option<()>> {
    let Some(id) = &view.archive_id else {
        return Ok(None);
    };
    let location = ArchiveLocation::open(&shared.store, &view.cluster_id, id)?;
    let from_ms = SystemTime::now().checked_sub(keep).map_or(0, epoch_ms);
    let report = match prune(&location.catalog, from_ms, false) {
        Err(error) if error.reason == Reason::NoArchive => return Ok(None),
        report => report?,
    };
    if report.objects > 0 {
        let backups = report.backups;
        let objects = report.objects;
        let size_bytes = report.size_bytes;
        tracing::info!(backups, objects, size_bytes, "pruned the archive");
    }
    Ok(Some(()))
}
