//! The deletion of objects that the index no longer lists.
//!
//! An object becomes garbage through a commit, and is never added to an index again. It may
//! therefore be deleted at any later time, by a broker that no longer leads, and twice. The
//! deletion waits for the readers of the previous index. Garbage that a crash has left is found by
//! the next leader's sweep.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use ottla_storage::archive::{IndexName, Name, folder, index_folder};
use ottla_store::owner::Branch;

use crate::other_branches::OtherBranches;
use crate::{PartitionId, Tier, TierError};

/// The number of objects that one step deletes, and how many of them at a time.
const STEP_OBJECTS: usize = 256;
const PARALLEL: usize = 8;

#[derive(Clone, Debug)]
pub(crate) enum Garbage {
    Index(IndexName),
    /// The index has these records in other objects, which backups can use too.
    Duplicate(Name),
    /// The log no longer needs these records. If the topic has backups, a prune deletes them.
    Unused(Name),
}

impl Garbage {
    pub(crate) fn is_needed_by(&self, others: &OtherBranches) -> bool {
        match self {
            Garbage::Index(name) => others.need_index(&name.to_string()),
            Garbage::Duplicate(name) | Garbage::Unused(name) => others.need_records(name),
        }
    }
}

/// A partition's garbage, with the time at which each object may be deleted.
#[derive(Default)]
pub(crate) struct Trash {
    queue: VecDeque<(Instant, Garbage)>,
    /// The cluster's branch when the whole queue was last compared with the other branches.
    checked_in: Option<Branch>,
}

impl Trash {
    pub(crate) fn add(&mut self, garbage: Vec<Garbage>, at: Instant) {
        self.queue.extend(garbage.into_iter().map(|one| (at, one)));
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.queue.front().is_some_and(|(at, _)| now >= *at)
    }
}

impl Tier {
    /// Deletes some of the garbage that is due, in the order in which it was added.
    /// `is_archived` tells whether the brokers back the topic up.
    pub(crate) async fn empty_trash(
        &self,
        of: PartitionId,
        trash: &mut Trash,
        is_archived: bool,
    ) -> Result<(), TierError> {
        let own = self.standing().branch();
        // A sweep may have collected a rival's objects before the cluster knew of that rival.
        if trash.checked_in != own {
            let others = self.other_branches(of).await?;
            trash.queue.retain(|(_, one)| !one.is_needed_by(&others));
            trash.checked_in = own;
        }
        let now = self.clock.now();
        let due = trash.queue.iter().take_while(|(at, _)| now >= *at);
        let due = Vec::from_iter(due.take(STEP_OBJECTS).map(|(_, garbage)| garbage));
        let has_unused = due.iter().any(|one| matches!(one, Garbage::Unused(_)));
        let is_backed_up = is_archived || has_unused && self.has_backup(of.0).await?;
        if due.iter().any(|one| !matches!(one, Garbage::Index(_))) {
            // A mount that is gone would show no backups, and would acknowledge every deletion.
            self.check_mark().await?;
        }
        // A replaced root is this log's, and the sweep has checked the other roots.
        let may_be_needed = |garbage: &&Garbage| match garbage {
            Garbage::Index(name) => !name.is_root,
            Garbage::Unused(_) if is_backed_up => false,
            Garbage::Duplicate(name) | Garbage::Unused(name) => {
                Some(Branch::of_generation(name.generation)) != own
            }
        };
        let must_check = due.iter().any(may_be_needed);
        let others = match must_check {
            true => self.other_branches(of).await?,
            false => OtherBranches::default(),
        };
        let path = |garbage: &&Garbage| match garbage {
            _ if garbage.is_needed_by(&others) => None,
            Garbage::Index(name) => Some(format!("{}/{name}", index_folder(of))),
            Garbage::Unused(_) if is_backed_up => None,
            Garbage::Duplicate(name) | Garbage::Unused(name) => {
                Some(format!("{}/{name}", folder(of)))
            }
        };
        let paths = Vec::from_iter(due.iter().filter_map(path));
        self.delete_all(&paths).await?;
        trash.queue.drain(..due.len());
        Ok(())
    }

    pub(crate) async fn delete_all(&self, paths: &[String]) -> Result<(), TierError> {
        for paths in paths.chunks(PARALLEL) {
            if !self.standing().may_delete() {
                return Err(TierError::superseded("this cluster may not delete now"));
            }
            for call in Vec::from_iter(paths.iter().map(|path| self.delete(path))) {
                call.result().await?;
                self.status.counters.deleted_objects.fetch_add(1, Relaxed);
            }
        }
        Ok(())
    }
}
