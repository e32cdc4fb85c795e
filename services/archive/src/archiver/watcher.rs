//! Polls the archive. Each poll verifies the location, reports a new backup to the retention hold,
//! gives the copier its work, and advances the manifest writer if this broker runs it.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ottla_client::error::Outcome;
use ottla_platform::{elapsed, now};
use ottla_service::{Context, CopyKind, Failure, Job, JobHandle, Next, Reporter};
use ottla_store::Marker;
use ottla_store::owner::{Branch, Standing};

use super::assignment::CopyRequest;
use super::bulletin::BackupMarker;
use super::coverage::Coverage;
use super::lacks::Lacks;
use super::location::{ArchiveLocation, Initializer};
use super::manifest_writer::{ManifestWriter, Poll};
use super::receipt;
use super::status::Status;
use super::{POLL_INTERVAL_MIN, Shared, View, failure};
use crate::format::{Manifest, left_out};

/// The longest time between two reads of a bucket while no backup is due.
const QUIET_MAX: Duration = Duration::from_secs(30);

pub(super) struct Watcher {
    shared: Arc<Shared>,
    /// A weak reference, so that a poll that hangs does not keep the copier from being stopped.
    copier: Weak<JobHandle>,
    known: ArchiveState,
    poll_interval: Duration,
    /// `None` once the newest manifest has been reported, or the cluster is known to have none.
    first_check: Option<Reporter>,
}

/// What this broker has read from the archive that the cluster metadata names.
struct ArchiveState {
    archive_id: Option<String>,
    /// The last branch in which the cluster could write. Only its backups release records.
    branch: Option<Branch>,
    /// The verified location. `None` after a failure.
    location: Option<Arc<ArchiveLocation>>,
    read_at: Instant,
    /// The newest backup. Its losses include those of the cluster's earlier branches.
    backup: Manifest,
    has_earlier_losses: bool,
    marker: BackupMarker,
    /// It applies until a marker has another one.
    first_coverage: Coverage,
    initializer: Initializer,
    manifest_writer: Option<ManifestWriter>,
    status: Status,
    lacks: Lacks,
}

impl Watcher {
    pub(super) fn new(shared: &Arc<Shared>, copier: Weak<JobHandle>) -> Watcher {
        let board = &shared.board;
        Watcher {
            shared: Arc::clone(shared),
            copier,
            known: ArchiveState::new(shared),
            poll_interval: POLL_INTERVAL_MIN,
            first_check: Some(board.first_check(CopyKind::Backup, "reading the archive", "")),
        }
    }

    fn poll(&mut self, view: &View, context: &Context) -> Outcome<Next> {
        let known = &mut self.known;
        let Some(id) = &view.archive_id else {
            // The owner's job is finding out whether the location is another cluster's archive.
            if view.standing == Standing::Unknown {
                return Ok(Next::Idle(POLL_INTERVAL_MIN));
            }
            self.first_check = None;
            known.initializer.step(&self.shared, view)?;
            return Ok(Next::Idle(self.poll_interval));
        };
        let Some(branch) = view.standing.branch() else {
            // The newest backup may be that of another cluster.
            *self.shared.request.lock() = None;
            *self.shared.checks.newest.lock() = None;
            Marker::archive(id).check(&self.shared.store)?;
            if view.standing == Standing::Stranger {
                self.first_check = None;
            }
            return Ok(Next::Succeeded(self.poll_interval));
        };
        let location = known.read(&self.shared, view, id, branch)?;
        if let Some(first_check) = self.first_check.take() {
            known.report(view);
            drop(first_check);
        }
        let has_receipts = receipt::are_used(view, &location.catalog, known.marker.wanted.len());
        let lacks = known.backup.lacks.iter();
        *self.shared.request.lock() = Some(CopyRequest {
            location: Arc::clone(&location),
            wanted: known.marker.wanted.iter().copied().collect(),
            renewed: known.marker.renewed.iter().copied().collect(),
            backup_ms: known.backup.time_ms,
            continued: has_receipts.then(|| known.backup.partition_offsets()),
            left_out: lacks.map(|lack| left_out(lack).to_owned()).collect(),
        });
        let newest = (Arc::clone(&location), known.backup.topics.clone());
        *self.shared.checks.newest.lock() = Some(newest);
        if let Some(copier) = self.copier.upgrade() {
            copier.wake();
        }
        if view.is_manifest_writer() {
            let new = || ManifestWriter::new(&self.shared.board);
            let coverage = known.marker.coverage.as_ref();
            let poll = Poll {
                shared: &self.shared,
                view,
                location: &location,
                last: &known.backup,
                coverage: coverage.unwrap_or(&known.first_coverage),
            };
            let writer = known.manifest_writer.get_or_insert_with(new);
            writer.step(&poll, context);
        }
        Ok(Next::Succeeded(self.poll_interval))
    }
}

impl Job for Watcher {
    fn step(&mut self, context: &Context) -> Result<Next, Failure> {
        let Some(view) = self.shared.host.view() else {
            self.known.status.suspend();
            return Ok(Next::Idle(POLL_INTERVAL_MIN));
        };
        self.poll_interval = view.poll_interval();
        let branch = view.standing.branch().or(self.known.branch);
        if self.known.archive_id.is_some() && self.known.archive_id != view.archive_id
            || self.known.branch.is_some() && self.known.branch != branch
        {
            self.shared.host.release(&[]);
            *self.shared.request.lock() = None;
            self.known = ArchiveState::new(&self.shared);
        }
        self.known.archive_id.clone_from(&view.archive_id);
        self.known.branch = branch;
        if !view.is_manifest_writer() {
            self.known.manifest_writer = None;
        }
        // The deadline is set first, because the poll may hang.
        self.known.report(&view);
        let polled = self.poll(&view, context);
        self.known.report(&view);
        if polled.is_err() {
            *self.shared.request.lock() = None;
        }
        polled.map_err(|error| failure(error, &self.shared.store, &view))
    }

    fn retry_delay_max(&self) -> Duration {
        self.poll_interval
    }
}

impl ArchiveState {
    fn new(shared: &Shared) -> ArchiveState {
        ArchiveState {
            archive_id: None,
            branch: None,
            location: None,
            read_at: now(),
            backup: Manifest::default(),
            has_earlier_losses: false,
            marker: BackupMarker::default(),
            first_coverage: Coverage::from_now(),
            initializer: Initializer::default(),
            manifest_writer: None,
            status: Status::new(&shared.board),
            lacks: Lacks::new(&shared.board),
        }
    }

    fn read(
        &mut self,
        shared: &Shared,
        view: &View,
        id: &str,
        branch: Branch,
    ) -> Outcome<Arc<ArchiveLocation>> {
        if let Some(location) = &self.location
            && ottla_store::is_bucket(shared.store.url())
            && may_skip_read(view, &self.marker, elapsed(self.read_at))
        {
            return Ok(Arc::clone(location));
        }
        self.read_at = now();
        let is_new = self.location.is_none();
        let location = match self.location.take() {
            Some(location) => location.check().map(|()| location)?,
            None => {
                let location = ArchiveLocation::open(&shared.store, &view.cluster_id, id)?;
                Arc::new(location.on_branch(branch))
            }
        };
        let fresh = view.interval.saturating_mul(2);
        self.marker = location.bulletin.read(&location.catalog, fresh)?;
        if is_new || self.marker.backup_ms > self.backup.time_ms {
            let mut backup = location.catalog.last_intact(i64::MAX)?;
            // Such losses are read again only because a prune may have ended them.
            let earlier = match is_new || self.has_earlier_losses {
                true => location.catalog.earlier_losses()?,
                false => Vec::new(),
            };
            // A manifest below a lost mount must not release any records.
            location.check()?;
            self.has_earlier_losses = !earlier.is_empty();
            backup.missed.extend(earlier);
            self.backup = backup;
            self.lacks.update(&self.backup);
            shared.host.release(&self.backup.topics);
        }
        self.location = Some(Arc::clone(&location));
        Ok(location)
    }

    fn report(&mut self, view: &View) {
        self.status
            .update(view, &self.backup, self.marker.first_copy_ms);
    }
}

/// A bucket bills each poll, so it is read less often until the next backup is due. No write
/// depends on this: each is followed by its own check of the marker.
fn may_skip_read(view: &View, marker: &BackupMarker, since_read: Duration) -> bool {
    let age_ms = view.time_ms.saturating_sub(marker.backup_ms);
    let age = Duration::from_millis(age_ms.unsigned_abs());
    marker.wanted.is_empty()
        && age + view.poll_interval() < view.interval
        && since_read < QUIET_MAX.min(view.interval / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_is_read_at_every_poll_only_around_a_backup() {
        let may_skip = |age_s: i64, since_read_s: u64, wanted: usize| {
            let view = View {
                time_ms: age_s * 1000,
                interval: Duration::from_secs(300),
                ..View::default()
            };
            let marker = BackupMarker {
                wanted: vec![Default::default(); wanted],
                ..BackupMarker::default()
            };
            may_skip_read(&view, &marker, Duration::from_secs(since_read_s))
        };
        assert!(may_skip(100, 25, 0));
        assert!(!may_skip(100, 30, 0));
        assert!(!may_skip(100, 5, 1));
        assert!(!may_skip(296, 5, 0));
    }
}
