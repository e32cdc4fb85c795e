//! The changes that a partition's leader makes to its tier. Each step writes its objects, then a
//! new root, and then commits the root's name to the metadata.
//!
//! The controller accepts a commit only from the current leader epoch, and only on top of the
//! version that the step began with. A step that fails, or whose answer is lost, therefore leaves
//! nothing but objects that no index lists. The sweep finds those.

mod copy;
mod expire;
mod generation;
mod lineage;
mod merge;
mod outcomes;
mod rebuild;
mod recover;
mod repair;
mod sweep;
mod truncate;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use ottla_controller::tier::{TierChange, TierIndex, TierState};
use ottla_controller::{Command, CommandReply};
use ottla_protocol::types::Offset;
use ottla_replica::deletion::{Permit, Reason};
use ottla_replica::partition::{Partition, TierView};
use ottla_storage::archive::{IndexName, Name, folder, index_folder};
use ottla_store::pending::Pending;

use crate::cache::Value;
use crate::garbage::{Garbage, Trash};
use crate::index::{self, Page, PageRef, Root};
use crate::{PartitionId, Tier, TierError};

pub(crate) use sweep::Sweep;

/// The minimum time for which the readers of the previous index can still use its objects.
const DELETE_DELAY_MIN: Duration = Duration::from_secs(5);
/// The number of entries that stay in the root, where they can be merged.
const RECENT_MIN: usize = 32;

/// The work of one leader epoch on a tier.
pub(crate) struct Leader<'a> {
    tier: &'a Tier,
    partition: &'a Arc<Partition>,
    of: PartitionId,
    /// The replica as of the last commit, or of the start of the work.
    view: TierView,
    state: Arc<TierState>,
    trash: &'a mut Trash,
    /// Whether objects may have been written since the last commit.
    pub(crate) has_written: bool,
    has_checked_mark: bool,
}

/// What earlier attempts to repair have found out, so that the whole tier is not read again.
#[derive(Default)]
pub(crate) struct Attempts {
    /// Identifies the objects that did not fill the gaps.
    tried: Option<u64>,
    /// The progress of a rebuild that has failed.
    scan: Option<rebuild::Scan>,
}

impl Attempts {
    pub(crate) fn read_to(&self) -> Option<i64> {
        self.scan.as_ref().map(|scan| scan.next)
    }
}

/// An index that is being changed, and the objects that its commit turns into garbage.
struct Edit {
    root: Root,
    garbage: Vec<Garbage>,
}

impl<'a> Leader<'a> {
    pub(crate) fn new(
        tier: &'a Tier,
        partition: &'a Arc<Partition>,
        view: TierView,
        trash: &'a mut Trash,
    ) -> Leader<'a> {
        Leader {
            tier,
            partition,
            of: partition.key(),
            state: view.state.clone().unwrap_or_default(),
            view,
            trash,
            has_written: false,
            has_checked_mark: false,
        }
    }

    pub(crate) fn state(&self) -> &Arc<TierState> {
        &self.state
    }

    pub(crate) fn trash_len(&self) -> usize {
        self.trash.len()
    }

    /// Whether the topic's configuration asks for the deletion of a tier that still exists.
    pub(crate) fn must_drop(view: &TierView) -> bool {
        let tiering = &view.config.tiering;
        let has_index = view
            .state
            .as_ref()
            .is_some_and(|it| it.index.root.is_some());
        has_index && !tiering.is_requested && tiering.deletes_on_disable
    }

    /// Deletes the tier, for example after tiering has been turned off. Each replica's log then
    /// starts at its first local record. It needs no request to the store.
    pub(crate) async fn drop_tier(&mut self) -> Result<(), TierError> {
        let old = &self.state.index;
        let index = TierIndex {
            version: old.version + 1,
            dropped_to: old.dropped_to.max(old.end),
            swept_to: old.swept_to.max(old.end),
            ..TierIndex::default()
        };
        self.commit(Some(index), None, Vec::new()).await
    }

    /// Whether the metadata lacks a log start offset that the leader's log has reached.
    pub(crate) fn has_new_start(view: &TierView) -> bool {
        let is_new = |state: &Arc<TierState>| {
            state.index.root.is_some() && view.marks.log_start_offset > state.start
        };
        view.state.as_ref().is_some_and(is_new)
    }

    pub(crate) async fn commit_start(&mut self) -> Result<(), TierError> {
        self.commit(None, None, Vec::new()).await
    }

    /// Writes an empty index. It precedes every records object, so that the objects of a deleted
    /// topic are known to be those of a tier.
    pub(crate) async fn create_index(&mut self) -> Result<(), TierError> {
        self.check_mark().await?;
        let own = self.generations()?;
        let mut generation = own.start;
        loop {
            let cursor = Name::behind(generation, i64::MAX);
            let later = self.tier.list(&folder(self.of), Some((&cursor, 1))).await?;
            match later.first().and_then(|name| Name::parse(name)) {
                Some(name) if (generation + 1..own.end).contains(&name.generation) => {
                    generation = name.generation;
                }
                _ => break,
            }
        }
        if self.state.index.version == 0 {
            // Only a partition with a version is swept. Without one, the root of a failed attempt
            // would stay if tiering were turned off before the next attempt.
            self.commit_same_index(Vec::new()).await?;
        }
        let start = self.view.marks.log_start_offset.0;
        let root = Root {
            generation,
            start,
            complete_from: start,
            ..Root::default()
        };
        self.note_fork(0).await?;
        let garbage = Vec::new();
        self.save(Edit { root, garbage }).await
    }

    async fn check_mark(&mut self) -> Result<(), TierError> {
        if !self.has_checked_mark {
            self.tier.check_mark().await?;
            self.has_checked_mark = true;
        }
        Ok(())
    }

    async fn edit(&mut self) -> Result<Edit, TierError> {
        self.check_mark().await?;
        let mut root = Root::clone(&*self.tier.root(self.of, &self.state).await?);
        if !self.generations()?.contains(&root.generation) {
            self.note_fork(root.end).await?;
        }
        self.enter_branch(&mut root)?;
        Ok(Edit {
            root,
            garbage: Vec::new(),
        })
    }

    /// Moves the entries that end after `from` out of their pages, so that they can be changed.
    async fn dissolve_pages(&self, edit: &mut Edit, from: i64) -> Result<(), TierError> {
        while let Some(page) = edit.root.pages.pop_if(|page| page.end > from) {
            let entries = &self.tier.page(self.of, &page).await?.entries;
            let live = index::after(entries, edit.root.start).iter().cloned();
            edit.root.recent.splice(..0, live);
            edit.garbage.push(Garbage::Index(page.name));
        }
        Ok(())
    }

    /// Reads the last byte of an object that the store has acknowledged.
    ///
    /// If a mount was gone during the write, the object is in the directory below it. The marker is
    /// missing while the mount stays away, and the object is missing once it is back. The marker is
    /// therefore checked between the write and the read.
    async fn confirm(&self, path: &str, size_bytes: u64) -> Result<(), TierError> {
        self.tier.check_mark().await?;
        match self.tier.get(path, size_bytes - 1..size_bytes).await {
            Err(TierError::Damaged(why)) => Err(TierError::Store(
                format!("the store has acknowledged a write, but {why}").into(),
            )),
            other => other.map(drop),
        }?;
        let counters = &self.tier.status.counters;
        counters.copied_bytes.fetch_add(size_bytes, Relaxed);
        Ok(())
    }

    async fn put_index(
        &mut self,
        (name, bytes): (IndexName, Bytes),
    ) -> Result<IndexName, TierError> {
        let path = format!("{}/{name}", index_folder(self.of));
        self.has_written = true;
        self.tier.put(&path, vec![bytes]).result().await?;
        self.confirm(&path, name.size_bytes).await?;
        Ok(name)
    }

    /// Writes the edited index and commits it.
    async fn save(
        &mut self,
        Edit {
            mut root,
            mut garbage,
        }: Edit,
    ) -> Result<(), TierError> {
        let version = self.state.index.version + 1;
        let page_bytes = self.tier.config().tier.object_bytes / 256;
        while let Some(entries) = root.take_page(page_bytes, RECENT_MIN) {
            let largest = |of: fn(&index::Entry) -> i64| entries.iter().map(of).fold(-1, i64::max);
            let largest_timestamp = largest(|entry| entry.largest_timestamp);
            let appended_ms = largest(|entry| entry.appended_ms);
            let from = entries[0].from;
            let end = largest(index::Entry::end);
            let nonce = self.tier.nonce();
            let encoded = index::encode(&Page { nonce, entries }, version, from, false);
            root.pages.push(PageRef {
                name: self.put_index(encoded).await?,
                end,
                largest_timestamp,
                appended_ms,
            });
        }
        let mut epochs = root.epoch_history();
        epochs.truncate_from_start(Offset(root.start));
        root.set_epoch_history(&epochs);
        root.nonce = self.tier.nonce();
        let encoded = index::encode(&root, version, root.start, true);
        let name = self.put_index(encoded).await?;
        let mut index = self.summary(name, &root).await?;
        // A prune that has not seen the first root may be deleting a topic that has no backup left.
        let log_end = self.view.marks.log_end_offset;
        let is_first = self.state.index.root.is_none() && log_end > Offset::ZERO;
        if is_first && !self.tier.has_backup(self.of.0).await? {
            index.swept_to = index.swept_to.max(log_end);
        }
        let replaced = self.state.index.root.as_deref().and_then(IndexName::parse);
        garbage.extend(replaced.map(Garbage::Index));
        // The requests to the store may have taken long, so the guards are read again.
        let start = Offset(root.start);
        let permit = self.partition.permit(Reason::TierRetention, start)?;
        if permit.end() < start {
            return Err(TierError::superseded(
                "a hold now keeps the expired records",
            ));
        }
        self.tier.remember(self.of, name, Value::Root(root.into()));
        self.commit(Some(index), Some(permit), garbage).await?;
        if let Some(replaced) = replaced {
            self.tier.forget(self.of, replaced);
        }
        Ok(())
    }

    /// Returns the part of an index that the metadata has.
    async fn summary(&self, name: IndexName, root: &Root) -> Result<TierIndex, TierError> {
        let first = self.tier.entries(self.of, root, 0..i64::MAX, 1).await?;
        let last_epoch = root.epoch_history().epoch_of(Offset(root.end - 1));
        Ok(TierIndex {
            version: name.version,
            root: Some(name.to_string().into()),
            end: Offset(root.end),
            last_epoch,
            size_bytes: root.size_bytes,
            objects: root.objects,
            oldest_ms: first.first().map_or(0, |entry| entry.youngest_ms),
            oldest_bytes: first.first().map_or(0, index::Entry::size_bytes),
            ..self.state.index.clone()
        })
    }

    /// Commits the next version of the index without a change. Its success proves that this broker
    /// has been the only writer until now.
    async fn commit_same_index(&mut self, garbage: Vec<Garbage>) -> Result<(), TierError> {
        let index = TierIndex {
            version: self.state.index.version + 1,
            ..self.state.index.clone()
        };
        self.commit(Some(index), None, garbage).await
    }

    /// Commits an index, and the log start offset of the log or of the permit, whichever is higher.
    /// On success the garbage is scheduled for deletion.
    async fn commit(
        &mut self,
        mut index: Option<TierIndex>,
        permit: Option<Permit>,
        garbage: Vec<Garbage>,
    ) -> Result<(), TierError> {
        for one in &garbage {
            if let (Some(index), Garbage::Duplicate(name) | Garbage::Unused(name)) =
                (&mut index, one)
            {
                index.swept_to = index.swept_to.max(Offset(name.offsets.end));
            }
        }
        let leader_epoch = self.view.marks.leader_epoch;
        let own_start = match self.view.is_behind {
            true => Offset::ZERO,
            false => self.view.marks.log_start_offset,
        };
        let change = TierChange {
            topic_id: self.of.0,
            partition: self.of.1,
            leader_epoch,
            start: permit.map_or(own_start, |permit| permit.end().max(own_start)),
            index: index.map(|index| (self.state.index.version, index)),
        };
        let reply = Pending::<Result<CommandReply, String>>::default();
        let done = reply.completion();
        let on_reply = Box::new(|reply| done.complete(Ok(reply)));
        (self.tier.submit)(Command::AlterTier(change), on_reply);
        let call = self
            .tier
            .call("change the metadata".to_owned(), Box::pin(reply));
        self.state = match call.result().await.map_err(TierError::superseded)? {
            CommandReply::TierAltered(state) => state.map_err(TierError::superseded)?.into(),
            CommandReply::Refused(refusal) => return Err(TierError::superseded(refusal)),
            _ => {
                return Err(TierError::superseded(
                    "the controller's reply is unexpected",
                ));
            }
        };
        self.has_written = false;
        let delay = Duration::from_millis(self.view.config.file_delete_delay_ms.unsigned_abs());
        let at = self
            .tier
            .clock
            .now()
            .checked_add(delay.max(DELETE_DELAY_MIN));
        if let Some(at) = at {
            self.trash.add(garbage, at);
        }
        self.partition.set_tier(Arc::clone(&self.state))?;
        self.refresh()
    }

    /// Reads the replica's offsets again. Fails if it is no longer the leader of this epoch.
    fn refresh(&mut self) -> Result<(), TierError> {
        let epoch = self.view.marks.leader_epoch;
        let view = self.partition.tier_view();
        let view = view.filter(|view| view.is_leader && view.marks.leader_epoch == epoch);
        self.view = view.ok_or_else(|| TierError::superseded("the partition has a new leader"))?;
        Ok(())
    }
}
