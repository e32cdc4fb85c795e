//! The memory cache of roots, pages, object heads and chunks of records, shared by all readers.
//!
//! A value that nobody has read yet is not evicted for a while. Otherwise many readers with a small
//! budget would evict each other's downloads, and none would advance.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_protocol::types::TopicId;
use ottla_storage::archive::PieceLayout;

use crate::TierError;
use crate::index::{Page, Root};
use crate::memory::{Memory, Purpose, Reservation};

/// How long a value that nobody has read is protected from eviction.
const UNREAD_KEPT: Duration = Duration::from_secs(5);
/// A value that has not been used for this long gives its memory back.
const IDLE_KEPT: Duration = Duration::from_secs(60);
/// How long a failed download is not repeated.
const FAILURE_KEPT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) topic_id: TopicId,
    /// The checksum in the object's name.
    pub(crate) checksum: u64,
    /// The number of a chunk's first piece, from 1 on. It is 0 for a head, a root or a page.
    pub(crate) position: u64,
}

#[derive(Clone)]
pub(crate) enum Value {
    Root(Arc<Root>),
    Page(Arc<Page>),
    Head(Arc<[PieceLayout]>),
    Chunk(Bytes),
}

struct Cached {
    value: Value,
    /// A chunk carries its reservation itself.
    _reservation: Option<Reservation>,
    used_at: (Instant, u64),
    /// The value's size until it is first read, and then 0.
    unread_bytes: u64,
    /// Whether its reader is probably reading on: it was loaded ahead, or has been read before.
    is_sequential: bool,
}

struct Loading {
    wakers: Vec<Waker>,
    size_bytes: u64,
    is_ahead: bool,
}

#[derive(Default)]
pub(crate) struct Cache {
    values: BTreeMap<Key, Cached>,
    /// The keys of `values`, least recently used first.
    order: BTreeMap<(Instant, u64), Key>,
    uses: u64,
    loading: BTreeMap<Key, Loading>,
    failures: BTreeMap<Key, (TierError, Instant)>,
    /// The size of the chunks that are being loaded or have not been read yet.
    unread_bytes: u64,
    /// The readers that wait for memory, for the quota, or for a retry.
    waiting: Vec<Waker>,
}

fn add(wakers: &mut Vec<Waker>, waker: &Waker) {
    if !wakers.iter().any(|known| known.will_wake(waker)) {
        wakers.push(waker.clone());
    }
}

impl Cache {
    /// Returns the value and whether it is read sequentially, or `None` if it must be loaded.
    pub(crate) fn poll(
        &mut self,
        key: &Key,
        waker: &Waker,
        now: Instant,
    ) -> Option<Poll<Result<(Value, bool), TierError>>> {
        if let Some(cached) = self.values.get_mut(key) {
            self.uses += 1;
            self.order.remove(&cached.used_at);
            cached.used_at = (now, self.uses);
            self.order.insert(cached.used_at, *key);
            self.unread_bytes -= std::mem::take(&mut cached.unread_bytes);
            let is_sequential = std::mem::replace(&mut cached.is_sequential, true);
            return Some(Poll::Ready(Ok((cached.value.clone(), is_sequential))));
        }
        if let Some(loading) = self.loading.get_mut(key) {
            add(&mut loading.wakers, waker);
            return Some(Poll::Pending);
        }
        let failure = self.failures.get(key).filter(|(_, until)| now < *until)?;
        Some(Poll::Ready(Err(failure.0.clone())))
    }

    /// Whether the value is cached, is being loaded, or has just failed.
    pub(crate) fn knows(&self, key: &Key) -> bool {
        self.is_busy_with(key) || self.failures.contains_key(key)
    }

    /// Whether the value is cached or is being loaded.
    pub(crate) fn is_busy_with(&self, key: &Key) -> bool {
        self.values.contains_key(key) || self.loading.contains_key(key)
    }

    pub(crate) fn loads(&self) -> usize {
        self.loading.len()
    }

    pub(crate) fn unread_bytes(&self) -> u64 {
        self.unread_bytes
    }

    /// Notes that a load has started. Without a waker it is a read-ahead. `size_bytes` is 0 for
    /// anything but a chunk.
    pub(crate) fn begin(&mut self, key: Key, size_bytes: u64, waker: Option<&Waker>) {
        self.failures.remove(&key);
        self.unread_bytes += size_bytes;
        let loading = Loading {
            wakers: Vec::from_iter(waker.cloned()),
            size_bytes,
            is_ahead: waker.is_none(),
        };
        self.loading.insert(key, loading);
    }

    /// Stores the result of a load, and returns the wakers of its readers.
    pub(crate) fn finish(
        &mut self,
        key: Key,
        result: Result<(Value, Option<Reservation>), TierError>,
        now: Instant,
    ) -> Vec<Waker> {
        let Some(loading) = self.loading.remove(&key) else {
            return Vec::new();
        };
        match result {
            Ok((value, reservation)) => {
                self.uses += 1;
                let cached = Cached {
                    value,
                    _reservation: reservation,
                    used_at: (now, self.uses),
                    unread_bytes: loading.size_bytes,
                    is_sequential: loading.is_ahead,
                };
                self.order.insert(cached.used_at, key);
                self.values.insert(key, cached);
            }
            Err(error) => {
                self.unread_bytes -= loading.size_bytes;
                self.failures.insert(key, (error, now + FAILURE_KEPT));
            }
        }
        loading.wakers
    }

    /// Evicts values until `size_bytes` more fit, and reserves them.
    pub(crate) fn reserve(
        &mut self,
        memory: &Arc<Memory>,
        purpose: Purpose,
        size_bytes: u64,
        now: Instant,
    ) -> Option<Reservation> {
        let mut evictable = None;
        while !memory.has_capacity(purpose, size_bytes) {
            let key = evictable.get_or_insert_with(|| self.evictable(now)).pop()?;
            // The eviction of a chunk makes no room in the share of the index.
            if key.position == 0 || memory.has_index_capacity(purpose, size_bytes) {
                self.evict(&key);
            }
        }
        Some(memory.reserve(purpose, size_bytes))
    }

    /// Returns the keys that may be evicted, the first one last. A chunk may go once it has been
    /// read. The small values that every read needs stay while they are in use.
    fn evictable(&self, now: Instant) -> Vec<Key> {
        let may_go = |key: &&Key| {
            let cached = &self.values[*key];
            let is_read_chunk = key.position > 0 && cached.unread_bytes == 0;
            is_read_chunk || now >= cached.used_at.0 + UNREAD_KEPT
        };
        self.order.values().rev().filter(may_go).copied().collect()
    }

    pub(crate) fn evict(&mut self, key: &Key) {
        if let Some(cached) = self.values.remove(key) {
            self.order.remove(&cached.used_at);
            self.unread_bytes -= cached.unread_bytes;
        }
    }

    /// Wakes `waker` at the next tick.
    pub(crate) fn wait(&mut self, waker: &Waker) {
        add(&mut self.waiting, waker);
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_empty() && self.failures.is_empty()
    }

    /// Drops what has expired, and returns the wakers of the waiting readers.
    pub(crate) fn tick(&mut self, now: Instant) -> Vec<Waker> {
        self.failures.retain(|_, (_, until)| now < *until);
        let older = |age| {
            let order = self.order.iter();
            let old = order.take_while(move |((used_at, _), _)| now >= *used_at + age);
            old.map(|(_, key)| *key)
        };
        let is_unread = |key: &Key| self.values[key].unread_bytes > 0;
        let unwanted = Vec::from_iter(older(IDLE_KEPT).chain(older(UNREAD_KEPT).filter(is_unread)));
        unwanted.iter().for_each(|key| self.evict(key));
        std::mem::take(&mut self.waiting)
    }
}
