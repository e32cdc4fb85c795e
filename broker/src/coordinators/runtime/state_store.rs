//! The state store of a coordinator. For each partition it holds the last value of every key and
//! the offset up to which the log is applied, so that loading replays only the tail of the log.
//!
//! Commands do not write to the store; they only mark it as changed. Shortly afterwards, a
//! background task reads the committed records from the log and writes them, a megabyte at a time,
//! each time atomically with the offset. The store is therefore never ahead of the high watermark,
//! many commands share one write, and nothing queues up in memory. A slow or broken store makes the
//! next start slower and never delays a commit.
//!
//! The stored state of a partition (its image) is trusted only if it matches the log ([`stamp`]),
//! and is rebuilt otherwise. A corrupt store is deleted as a whole. The lock in this file is held
//! across reads of the log and writes to the store. No shard is locked under it, and requests never
//! take it.
//!
//! The store is optional: without a [`StateStoreHome`], this type does nothing.

mod stamp;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_protocol::types::Offset;
use ottla_replica::clock::Times;
use ottla_replica::partition::{Isolation, Partition, PartitionError, Watermarks};
use ottla_replica::task::Notifier;
use ottla_storage::image::{Change, Image, ImageError, StateStore, StateStoreHome};
use ottla_storage::log::ReadError;
use parking_lot::Mutex;

use super::replay::{Entry, OnDamage, ReplayError, next_records};
use stamp::Stamp;

/// How long changes accumulate before they are written.
const APPLY_EVERY: Duration = Duration::from_secs(1);
/// The backoff after a failure of the store.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The prefix of every record's key in the store, which distinguishes the records from the stamp
/// that identifies the log.
const RECORD: u8 = 1;

pub(super) struct StoreUpdater {
    home: Option<Arc<dyn StateStoreHome>>,
    inner: Mutex<Inner>,
    /// Whether a log has grown since the store was last updated.
    changed: AtomicBool,
    notifier: Arc<Notifier>,
    /// The applied offset of each partition, readable without waiting for the store.
    applied: Mutex<BTreeMap<i32, Offset>>,
    failures: AtomicU64,
}

#[derive(Default)]
struct Inner {
    store: Option<Arc<dyn StateStore>>,
    held: BTreeMap<i32, OpenImage>,
    due: Option<Instant>,
    retry_at: Option<Instant>,
}

struct OpenImage {
    partition: Arc<Partition>,
    image: Box<dyn Image>,
}

/// Why the state of a partition could not be updated.
enum UpdateError {
    Store(ImageError),
    Log(ReplayError),
    /// The next records to apply have been deleted from the log.
    RecordsDeleted,
}

impl From<ImageError> for UpdateError {
    fn from(error: ImageError) -> UpdateError {
        UpdateError::Store(error)
    }
}

impl From<ReplayError> for UpdateError {
    fn from(error: ReplayError) -> UpdateError {
        match error {
            ReplayError::Partition(PartitionError::Read(ReadError::OffsetOutOfRange {
                ..
            })) => UpdateError::RecordsDeleted,
            error => UpdateError::Log(error),
        }
    }
}

impl StoreUpdater {
    pub(super) fn new(home: Option<Arc<dyn StateStoreHome>>) -> StoreUpdater {
        StoreUpdater {
            home,
            inner: Mutex::default(),
            changed: AtomicBool::new(false),
            notifier: Arc::default(),
            applied: Mutex::default(),
            failures: AtomicU64::new(0),
        }
    }

    /// Marks the store as out of date because a log has grown. Costs one atomic load if it is
    /// already marked.
    pub(super) fn changed(&self) {
        if self.home.is_none() || self.changed.load(Ordering::Acquire) {
            return;
        }
        if !self.changed.swap(true, Ordering::AcqRel) {
            self.notifier.notify();
        }
    }

    /// Marks the store as changed if a partition has committed records that are not applied.
    fn check_for_records(&self, partitions: &[Arc<Partition>]) {
        let has_more = |partition: &Arc<Partition>| {
            let applied = self.applied.lock().get(&partition.index).copied();
            let marks = partition.marks();
            marks
                .is_ok_and(|marks| marks.high_watermark > applied.unwrap_or(marks.log_start_offset))
        };
        if partitions.iter().any(has_more) {
            self.changed();
        }
    }

    /// Visits the stored keys and values of a partition and returns its applied offset. Returns
    /// `None` if there is no usable state; the caller must then discard the entries it has
    /// received.
    pub(super) fn read(
        &self,
        partition: &Arc<Partition>,
        times: Times,
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Option<Offset> {
        let home = self.home.as_deref()?;
        let marks = partition.marks().ok()?;
        if marks.log_start_offset == marks.log_end_offset {
            return None;
        }
        let mut inner = self.inner.lock();
        match inner.read(home, partition, times.now_ms, visit) {
            Ok(applied_to) => applied_to,
            Err(error) => {
                self.failed(&mut inner, error, times.now);
                None
            }
        }
    }

    /// Applies new records of `partitions` to the store if an update is due, and returns the latest
    /// time at which to run again. Blocks on the store.
    fn run(&self, partitions: &[Arc<Partition>], times: Times) -> Option<Instant> {
        if !self.changed.load(Ordering::Acquire) {
            return None;
        }
        let mut inner = self.inner.lock();
        let batched = *inner.due.get_or_insert(times.now + APPLY_EVERY);
        let due = inner.retry_at.map_or(batched, |retry| retry.max(batched));
        if times.now < due {
            return Some(due);
        }
        inner.due = None;
        inner.retry_at = None;
        self.changed.store(false, Ordering::Release);
        if self.catch_up(&mut inner, partitions, times) {
            return None;
        }
        self.changed.store(true, Ordering::Release);
        inner.due = Some(times.now + APPLY_EVERY);
        inner.retry_at.max(inner.due)
    }

    /// Applies all committed records and closes the store, at a clean shutdown.
    fn finish(&self, partitions: &[Arc<Partition>], times: Times) {
        let mut inner = self.inner.lock();
        if self.changed.swap(false, Ordering::AcqRel) {
            self.catch_up(&mut inner, partitions, times);
        }
        if let Some(store) = &inner.store
            && let Err(error) = store.sync()
        {
            self.failed(&mut inner, error, times.now);
        }
        inner.close();
    }

    /// Applies the committed records of all `partitions`. Returns true if the store has reached the
    /// end of every log.
    fn catch_up(&self, inner: &mut Inner, partitions: &[Arc<Partition>], times: Times) -> bool {
        let Some(home) = self.home.as_deref() else {
            return true;
        };
        let mut done = true;
        if let Err(error) = self.remove_obsolete(inner, partitions) {
            self.failed(inner, error, times.now);
            return false;
        }
        for partition in partitions {
            match self.apply(inner, home, partition, times.now_ms) {
                Ok(all) => done &= all,
                Err(UpdateError::Store(error)) => {
                    self.failed(inner, error, times.now);
                    return false;
                }
                Err(UpdateError::Log(error)) => {
                    tracing::debug!(?partition, %error, "could not read a log for the state store");
                }
                Err(UpdateError::RecordsDeleted) => {
                    done = false;
                    if let Err(error) = inner.forget(partition) {
                        self.failed(inner, error, times.now);
                        return false;
                    }
                }
            }
        }
        done
    }

    /// Applies the committed records of a partition. Returns true if that reaches the log end.
    fn apply(
        &self,
        inner: &mut Inner,
        home: &dyn StateStoreHome,
        partition: &Arc<Partition>,
        now_ms: i64,
    ) -> Result<bool, UpdateError> {
        let marks = partition.marks().map_err(ReplayError::from)?;
        if marks.log_end_offset == marks.log_start_offset {
            return Ok(true);
        }
        let held = inner.hold(home, partition, now_ms)?;
        loop {
            let marks = partition.marks().map_err(ReplayError::from)?;
            let more = held.apply_next(&marks, now_ms)?;
            if let Some(applied_to) = held.image.applied_to() {
                self.applied.lock().insert(partition.index, applied_to);
            }
            if !more {
                return Ok(marks.last_stable_offset == marks.log_end_offset);
            }
        }
    }

    /// Deletes the state of partitions that were removed or replaced.
    fn remove_obsolete(
        &self,
        inner: &mut Inner,
        partitions: &[Arc<Partition>],
    ) -> Result<(), ImageError> {
        let is_current =
            |held: &OpenImage| partitions.iter().any(|p| Arc::ptr_eq(p, &held.partition));
        let others: Vec<_> = inner
            .held
            .values()
            .filter(|held| !is_current(held))
            .collect();
        let others: Vec<_> = others.iter().map(|h| Arc::clone(&h.partition)).collect();
        for partition in others {
            self.applied.lock().remove(&partition.index);
            inner.forget(&partition)?;
        }
        Ok(())
    }

    /// Closes the store after an error. A corrupt store is deleted, so that it is rebuilt.
    fn failed(&self, inner: &mut Inner, error: ImageError, now: Instant) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        inner.close();
        inner.retry_at = Some(now + RETRY_AFTER);
        if !matches!(error, ImageError::Damaged(_)) {
            tracing::warn!(
                %error,
                "the coordinator state store failed; the next startup will be slower"
            );
            return;
        }
        tracing::warn!(%error, "rebuilding the coordinator state store from the logs");
        match self.home.as_deref().map(StateStoreHome::destroy) {
            Some(Err(error)) => tracing::warn!(%error, "could not delete the corrupt state store"),
            _ => inner.retry_at = None,
        }
    }

    /// Counts the committed records that are not applied.
    fn lag_records(&self, partitions: &[Arc<Partition>]) -> u64 {
        if self.home.is_none() {
            return 0;
        }
        let applied = self.applied.lock().clone();
        let marks = partitions
            .iter()
            .filter_map(|p| Some((p.index, p.marks().ok()?)));
        let lag = marks.map(|(index, marks)| {
            let from = applied
                .get(&index)
                .copied()
                .unwrap_or(marks.log_start_offset);
            u64::try_from(marks.high_watermark - from).unwrap_or(0)
        });
        lag.sum()
    }
}

impl Inner {
    fn close(&mut self) {
        self.held.clear();
        self.store = None;
    }

    fn store(&mut self, home: &dyn StateStoreHome) -> Result<Arc<dyn StateStore>, ImageError> {
        if let Some(store) = &self.store {
            return Ok(Arc::clone(store));
        }
        let (store, damage) = home.open_or_replace()?;
        if let Some(error) = damage {
            tracing::warn!(%error, "rebuilding the coordinator state store from the logs");
        }
        self.store = Some(Arc::clone(&store));
        Ok(store)
    }

    fn read(
        &mut self,
        home: &dyn StateStoreHome,
        partition: &Arc<Partition>,
        now_ms: i64,
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<Option<Offset>, ImageError> {
        let image = &self.hold(home, partition, now_ms)?.image;
        let Some(applied_to) = image.applied_to() else {
            return Ok(None);
        };
        image.scan(&[RECORD], &mut |key, value| {
            visit(key.get(1..).unwrap_or_default(), value);
            std::ops::ControlFlow::Continue(())
        })?;
        Ok(Some(applied_to))
    }

    /// Returns the stored state of a partition, and opens it if necessary.
    fn hold(
        &mut self,
        home: &dyn StateStoreHome,
        partition: &Arc<Partition>,
        now_ms: i64,
    ) -> Result<&mut OpenImage, ImageError> {
        let index = partition.index;
        let known = self.held.get(&index);
        if !known.is_some_and(|held| Arc::ptr_eq(&held.partition, partition)) {
            self.held.remove(&index);
            let image = open(&*self.store(home)?, partition, now_ms)?;
            let partition = Arc::clone(partition);
            self.held.insert(index, OpenImage { partition, image });
        }
        let held = self.held.get_mut(&index);
        Ok(held.expect("the image was found or has just been inserted"))
    }

    fn forget(&mut self, partition: &Partition) -> Result<(), ImageError> {
        self.held.remove(&partition.index);
        match &self.store {
            Some(store) => store.remove(&name(partition)),
            None => Ok(()),
        }
    }
}

impl OpenImage {
    /// Applies the next committed records. Returns false if there were none.
    fn apply_next(&mut self, marks: &Watermarks, now_ms: i64) -> Result<bool, UpdateError> {
        let from = self.image.applied_to().unwrap_or(marks.log_start_offset);
        // Records of an open transaction may still be aborted.
        if from >= marks.last_stable_offset {
            return Ok(false);
        }
        let mut values: BTreeMap<Bytes, Option<Bytes>> = BTreeMap::new();
        let next = next_records(
            &self.partition,
            from,
            // This isolation also reads on a follower.
            Isolation::StableCopy,
            // The store stays before a damaged batch, so that every load finds and reports it.
            OnDamage::Fail,
            &mut |entry| {
                let Entry::Record { key, value, .. } = entry else {
                    return;
                };
                let value = value.map(Bytes::copy_from_slice);
                match values.get_mut(key) {
                    Some(known) => *known = value,
                    None => drop(values.insert(Bytes::copy_from_slice(key), value)),
                }
            },
        )?;
        if next <= from {
            return Ok(false);
        }
        let stamp = Stamp::of(&self.partition, next, now_ms).map_err(ReplayError::from)?;
        let mut changes = Vec::with_capacity(values.len() + 1);
        changes.push(stamp.change());
        changes.extend(values.into_iter().map(|(key, value)| {
            let key = [&[RECORD], &key[..]].concat().into();
            Change { key, value }
        }));
        self.image.write(&changes, next)?;
        Ok(true)
    }
}

/// Opens the stored state of a partition, and empties it if it does not match the log.
fn open(
    store: &dyn StateStore,
    partition: &Partition,
    now_ms: i64,
) -> Result<Box<dyn Image>, ImageError> {
    let name = name(partition);
    let image = store.image(&name)?;
    let Some(why) = stamp::find_mismatch(&*image, partition, now_ms)? else {
        return Ok(image);
    };
    tracing::warn!(image = name, %why, "rebuilding stored coordinator state from its log");
    drop(image);
    store.remove(&name)?;
    store.image(&name)
}

fn name(partition: &Partition) -> String {
    format!("{}-{}", partition.topic, partition.index)
}

#[cfg(test)]
mod tests;
