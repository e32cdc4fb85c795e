//! Which snapshots a replica has, which one serves a cut, and when they go.
//!
//! Each is a directory below `state-snapshots/` in its partition's, named by the offset where it
//! ends. It gets that name when all of it is synced. Nothing else refers to it: it may be deleted
//! at any time.

mod files;
mod read;
mod write;

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use ottla_state::Refusal;
use ottla_state::question::{Basis, SnapshotInfo};
use parking_lot::Mutex;

use super::footing::Footing;
use super::table::HashKey;
use super::{Desk, Replica};
use files::{CONTENTS, Contents, Folder, SUMMARY, Summary};
pub(super) use read::Snapshot;

const UNFINISHED: &str = "unfinished";
/// Of the contents that stay in memory between questions.
const OPEN_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Copy, Debug)]
pub struct Expiry {
    pub count_max: usize,
    pub age_max_ms: i64,
}

/// What the snapshots of one broker share.
#[derive(Default)]
pub struct Snapshots {
    /// One is written at a time.
    writing: Mutex<()>,
    /// By the hash key, which no two have in common; with their size. The oldest first.
    open: Mutex<VecDeque<(HashKey, Arc<Contents>, usize)>>,
}

impl Snapshots {
    /// Of all that is stable now; `None` where nothing is.
    pub fn take(
        &self,
        desk: &Desk<'_>,
        partition_count: i32,
    ) -> Result<Option<SnapshotInfo>, Refusal> {
        let replica = desk.replica;
        let writing = loop {
            match self.writing.try_lock_for(Duration::from_millis(100)) {
                Some(writing) => break writing,
                None => replica.reached(0)?,
            }
        };
        let footing = Footing::now(replica)?;
        let newest = self.expire(replica, desk.expiry)?.pop();
        if footing.end
            <= newest
                .as_ref()
                .map_or(footing.start, |newest| newest.offset)
        {
            return Ok(newest);
        }
        let all = Folder::of(replica);
        let unfinished = all.below(UNFINISHED);
        unfinished.remove()?;
        all.create()?;
        let taken =
            write::snapshot(desk, &unfinished, footing, partition_count).and_then(|summary| {
                unfinished
                    .rename(&all.numbered(footing.end))
                    .map(|()| summary)
            });
        drop(writing);
        self.expire(replica, desk.expiry)?;
        Ok(Some(taken?.info()))
    }

    /// Removes those that are too old, too many or of no use; the others, oldest first.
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

    /// Gives back the memory of those that were read.
    pub fn close_all(&self) {
        self.open.lock().clear();
    }

    /// `work` with the newest one before the cut. One that turns out damaged is removed.
    pub(super) fn with_nearest<T>(
        &self,
        replica: &dyn Replica,
        basis: &Basis,
        work: impl FnOnce(&Snapshot<'_>) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        for folder in newest_first(replica).unwrap_or_default() {
            let summary = fitting(replica, &folder)?.filter(|_| !folder.path.ends_with(UNFINISHED));
            let Some(summary) = summary.filter(|summary| summary.footing.is_before(basis)) else {
                continue;
            };
            let done = self
                .contents(&folder, &summary)
                .and_then(|contents| work(&Snapshot::new(replica, &folder, &summary, &contents)));
            // It may have expired meanwhile, or compaction may have passed it.
            if fitting(replica, &folder)?.is_none_or(|now| now.hash_key != summary.hash_key) {
                break;
            }
            if let Err(error @ Refusal::BadSnapshot(_)) = &done {
                let is_removed = folder.remove().is_ok();
                tracing::warn!(path = folder.path, %error, is_removed, "a snapshot is given up");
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
            && open.iter().map(|one| one.2).sum::<usize>() + size_bytes > OPEN_BYTES_MAX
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

/// Its summary, if that can be read and belongs to this log.
fn fitting(replica: &dyn Replica, folder: &Folder) -> Result<Option<Summary>, Refusal> {
    let Ok((summary, _)) = folder.load::<Summary>(SUMMARY) else {
        return Ok(None);
    };
    let fits = summary.of == replica.id() && summary.footing.fits(replica, &replica.bounds()?)?;
    Ok(fits.then_some(summary))
}
