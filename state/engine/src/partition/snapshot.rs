//! Manages a replica's state snapshots: lists them, selects one for a cut, and expires them.
//!
//! Each snapshot is a directory under `state-snapshots/` in the partition's directory, named after
//! its end offset. It gets that name only when it is completely synced. Nothing else refers to a
//! snapshot, so it may be deleted at any time.

mod files;
mod read;
mod write;

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use ottla_state::Refusal;
use ottla_state::query::{Basis, SnapshotInfo};
use parking_lot::Mutex;

use super::covered_range::CoveredRange;
use super::table::HashKey;
use super::{QueryContext, Replica};
use files::{CONTENTS, Contents, Folder, SUMMARY, Summary};
pub(super) use read::Snapshot;

const UNFINISHED: &str = "unfinished";
/// The default size limit of the snapshot contents that are cached between queries.
const OPEN_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Copy, Debug)]
pub struct Expiry {
    pub count_max: usize,
    pub age_max_ms: i64,
}

/// The state that all snapshots of one broker share.
pub struct Snapshots {
    open_bytes_max: usize,
    /// Ensures that only one snapshot is written at a time.
    writing: Mutex<()>,
    /// The cached contents and their sizes, oldest first, identified by each snapshot's unique hash
    /// key.
    open: Mutex<VecDeque<(HashKey, Arc<Contents>, usize)>>,
}

impl Default for Snapshots {
    fn default() -> Snapshots {
        Snapshots::within(OPEN_BYTES_MAX)
    }
}

impl Snapshots {
    /// Caches at most `open_bytes_max` of snapshot contents.
    pub fn within(open_bytes_max: usize) -> Snapshots {
        Snapshots {
            open_bytes_max,
            writing: Mutex::default(),
            open: Mutex::default(),
        }
    }

    /// Takes a snapshot of all stable records. Returns `None` if there are none.
    pub fn take(
        &self,
        context: &QueryContext<'_>,
        partition_count: i32,
    ) -> Result<Option<SnapshotInfo>, Refusal> {
        let replica = context.replica;
        let writing = loop {
            match self.writing.try_lock_for(Duration::from_millis(100)) {
                Some(writing) => break writing,
                None => replica.reached(0)?,
            }
        };
        let covered_range = CoveredRange::now(replica)?;
        let newest = self.expire(replica, context.expiry)?.pop();
        if covered_range.end
            <= newest
                .as_ref()
                .map_or(covered_range.start, |newest| newest.offset)
        {
            return Ok(newest);
        }
        let all = Folder::of(replica);
        let unfinished = all.below(UNFINISHED);
        unfinished.remove()?;
        all.create()?;
        let taken = write::snapshot(context, &unfinished, covered_range, partition_count).and_then(
            |summary| {
                unfinished
                    .rename(&all.numbered(covered_range.end))
                    .map(|()| summary)
            },
        );
        drop(writing);
        self.expire(replica, context.expiry)?;
        Ok(Some(taken?.info()))
    }

    /// Removes the snapshots that are too old, too many or unusable. Returns the remaining ones,
    /// oldest first.
    pub fn expire(
        &self,
        replica: &dyn Replica,
        expiry: Expiry,
    ) -> Result<Vec<SnapshotInfo>, Refusal> {
        let mut kept = Vec::new();
        for folder in newest_first(replica)? {
            if folder.path.ends_with(UNFINISHED) {
                if let Some(_nobody_writes) = self.writing.try_lock() {
                    folder.remove()?;
                }
                continue;
            }
            let oldest_ms = replica.bounds()?.now_ms.saturating_sub(expiry.age_max_ms);
            match fitting(replica, &folder)? {
                Some(summary) if kept.len() < expiry.count_max && summary.taken_ms >= oldest_ms => {
                    kept.insert(0, summary.info());
                }
                _ => folder.remove()?,
            }
        }
        Ok(kept)
    }

    pub(super) fn delete(&self, replica: &dyn Replica) -> Result<Vec<SnapshotInfo>, Refusal> {
        let keeping = |count_max| Expiry {
            count_max,
            age_max_ms: i64::MAX,
        };
        let all = self.expire(replica, keeping(usize::MAX))?;
        self.expire(replica, keeping(0))?;
        Ok(all)
    }

    /// Clears the cache of snapshot contents.
    pub fn close_all(&self) {
        self.open.lock().clear();
    }

    /// Runs `work` with the newest snapshot before the cut. A snapshot that turns out to be damaged
    /// is removed.
    pub(super) fn with_nearest<T>(
        &self,
        replica: &dyn Replica,
        basis: &Basis,
        work: impl FnOnce(&Snapshot<'_>) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        for folder in newest_first(replica).unwrap_or_default() {
            let summary = fitting(replica, &folder)?.filter(|_| !folder.path.ends_with(UNFINISHED));
            let Some(summary) = summary.filter(|summary| summary.covered_range.is_before(basis))
            else {
                continue;
            };
            let done = self
                .contents(&folder, &summary)
                .and_then(|contents| work(&Snapshot::new(replica, &folder, &summary, &contents)));
            // The snapshot may have expired meanwhile, or compaction may have passed its end.
            if fitting(replica, &folder)?.is_none_or(|now| now.hash_key != summary.hash_key) {
                break;
            }
            if let Err(error @ Refusal::BadSnapshot(_)) = &done {
                let is_removed = folder.remove().is_ok();
                tracing::warn!(
                    path = folder.path,
                    %error,
                    is_removed,
                    "discarding a damaged state snapshot"
                );
            }
            return done;
        }
        Err(Refusal::NoShortcut)
    }

    fn contents(&self, folder: &Folder, summary: &Summary) -> Result<Arc<Contents>, Refusal> {
        if let Some((_, contents, _)) = self
            .open
            .lock()
            .iter()
            .find(|one| one.0 == summary.hash_key)
        {
            return Ok(Arc::clone(contents));
        }
        let (contents, size_bytes) = folder.load::<Contents>(CONTENTS)?;
        let contents = Arc::new(contents);
        let mut open = self.open.lock();
        while !open.is_empty()
            && open.iter().map(|one| one.2).sum::<usize>() + size_bytes > self.open_bytes_max
        {
            open.pop_front();
        }
        open.push_back((summary.hash_key, Arc::clone(&contents), size_bytes));
        Ok(contents)
    }
}

fn newest_first(replica: &dyn Replica) -> Result<Vec<Folder>, Refusal> {
    let all = Folder::of(replica);
    let entries = match all.disk.list(&all.path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(|error| all.failed(&error))?,
    };
    let folders = entries.iter().rev().filter(|entry| entry.is_dir);
    Ok(folders.map(|entry| all.below(&entry.name)).collect())
}

/// Returns the snapshot's summary, if it is readable and matches this log.
fn fitting(replica: &dyn Replica, folder: &Folder) -> Result<Option<Summary>, Refusal> {
    let Ok((summary, _)) = folder.load::<Summary>(SUMMARY) else {
        return Ok(None);
    };
    let fits =
        summary.of == replica.id() && summary.covered_range.fits(replica, &replica.bounds()?)?;
    Ok(fits.then_some(summary))
}
