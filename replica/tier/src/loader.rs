//! Fills the cache. A reader only polls: if a value is missing, it queues a load, and is woken when
//! the load has ended. A load outlives the request that started it.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_controller::tier::TierState;
use ottla_replica::task::{Executor, Notifier, Task};
use ottla_storage::archive::{IndexName, PieceLayout, decode_layout, folder, index_folder};
use parking_lot::Mutex;

use crate::cache::{Key, Value};
use crate::index::{Entry, ObjectName, Page, PageRef, Root, after};
use crate::jobs::{Job, Jobs, TICK};
use crate::memory::{Purpose, Reservation};
use crate::store::TURNED_OFF;
use crate::{PartitionId, Tier, TierError};

/// The interval at which an idle read task expires cached values.
const IDLE_TICK: Duration = Duration::from_secs(1);

pub(crate) type Polled<T> = Poll<Result<T, TierError>>;

/// Builds a job. The queue holds builders, because a job would keep its own `Tier` alive.
type Builder = Box<dyn FnOnce(Arc<Tier>) -> Job<()> + Send>;

/// The work that the read task has not started yet.
#[derive(Default)]
pub(crate) struct Queue {
    builders: Mutex<Vec<Builder>>,
    notifier: Arc<Notifier>,
}

impl Queue {
    pub(crate) fn push<F: Future<Output = ()> + Send + 'static>(
        &self,
        build: impl FnOnce(Arc<Tier>) -> F + Send + 'static,
    ) {
        let builder: Builder = Box::new(|tier| Box::pin(build(tier)));
        self.builders.lock().push(builder);
        self.notifier.notify();
    }
}

/// The pieces of an object that one ranged request reads.
#[derive(Clone)]
pub(crate) struct Chunk {
    head: Arc<[PieceLayout]>,
    pieces: Range<usize>,
}

impl Chunk {
    pub(crate) fn pieces(&self) -> &[PieceLayout] {
        &self.head[self.pieces.clone()]
    }

    pub(crate) fn bytes(&self) -> Range<u64> {
        self.head[self.pieces.start].bytes.start..self.head[self.pieces.end - 1].bytes.end
    }

    pub(crate) fn end(&self) -> i64 {
        self.head[self.pieces.end - 1].offsets.end
    }

    /// Returns the batches of one of the chunk's pieces, given the chunk's bytes.
    pub(crate) fn batches_of(&self, piece: &PieceLayout, bytes: &Bytes) -> Bytes {
        let start = self.bytes().start;
        bytes.slice((piece.bytes.start - start) as usize..(piece.bytes.end - start) as usize)
    }

    fn verify(&self, bytes: &Bytes) -> Result<(), String> {
        let mut pieces = self.pieces().iter();
        pieces.try_for_each(|piece| piece.verify(&self.batches_of(piece, bytes)))
    }
}

/// A value that the cache can load.
#[derive(Clone)]
pub(crate) enum Wanted {
    Index(IndexName),
    Head(ObjectName),
    Chunk(ObjectName, Chunk),
}

impl Wanted {
    fn key(&self, (topic_id, _): PartitionId) -> Key {
        let (checksum, position) = match self {
            Wanted::Index(name) => (name.checksum, 0),
            Wanted::Head(name) => (name.seal.checksum, 0),
            Wanted::Chunk(name, chunk) => (name.seal.checksum, 1 + chunk.pieces.start as u64),
        };
        Key {
            topic_id,
            checksum,
            position,
        }
    }

    fn bytes(&self) -> Range<u64> {
        match self {
            Wanted::Index(name) => 0..name.size_bytes,
            Wanted::Head(name) => 0..name.seal.head_bytes,
            Wanted::Chunk(_, chunk) => chunk.bytes(),
        }
    }

    fn purpose(&self) -> Purpose {
        match self {
            Wanted::Index(name) if name.is_root => Purpose::Root,
            Wanted::Index(_) => Purpose::Page,
            Wanted::Head(_) => Purpose::Head,
            Wanted::Chunk(..) => Purpose::Chunk,
        }
    }

    fn path(&self, of: PartitionId) -> String {
        match self {
            Wanted::Index(name) => format!("{}/{name}", index_folder(of)),
            Wanted::Head(name) | Wanted::Chunk(name, _) => format!("{}/{}", folder(of), name.name),
        }
    }
}

fn wrong_kind() -> TierError {
    TierError::Damaged("two objects of the tier have the same checksum".into())
}

impl Tier {
    /// Divides an object into chunks. The division is the same for every reader.
    pub(crate) fn chunks(&self, head: &Arc<[PieceLayout]>) -> impl Iterator<Item = Chunk> + use<> {
        let chunk_bytes = self.config().tier.object_bytes / 4;
        let head = Arc::clone(head);
        let mut next = 0;
        std::iter::from_fn(move || {
            let first = next;
            let start = head.get(next)?.bytes.start;
            let fits = |piece: &&PieceLayout| piece.bytes.end - start <= chunk_bytes;
            next += head[first..].iter().take_while(fits).count().max(1);
            Some(Chunk {
                head: Arc::clone(&head),
                pieces: first..next,
            })
        })
    }

    /// Returns the root of a state. A state without an index has an empty root.
    pub(crate) fn poll_root(
        &self,
        of: PartitionId,
        state: &TierState,
        waker: &Waker,
    ) -> Polled<Arc<Root>> {
        let Some(text) = &state.index.root else {
            return Poll::Ready(Ok(Arc::default()));
        };
        let name = IndexName::parse(text);
        let name = name.ok_or_else(|| TierError::damaged(text, "has an invalid name"))?;
        Poll::Ready(match ready!(self.poll(of, Wanted::Index(name), waker))?.0 {
            Value::Root(root) => Ok(root),
            _ => Err(wrong_kind()),
        })
    }

    pub(crate) fn poll_page(
        &self,
        of: PartitionId,
        page: &PageRef,
        waker: &Waker,
    ) -> Polled<Arc<Page>> {
        let (value, _) = ready!(self.poll(of, Wanted::Index(page.name), waker))?;
        Poll::Ready(match value {
            Value::Page(page) => Ok(page),
            _ => Err(wrong_kind()),
        })
    }

    /// Calls `read` with the first entry that ends after `offset`, if there is one.
    pub(crate) fn poll_entry<T>(
        &self,
        of: PartitionId,
        root: &Root,
        offset: i64,
        waker: &Waker,
        read: impl FnOnce(&Entry) -> T,
    ) -> Polled<Option<T>> {
        Poll::Ready(Ok(match root.page_after(offset) {
            None => after(&root.recent, offset).first().map(read),
            Some(page) => {
                let page = ready!(self.poll_page(of, page, waker))?;
                after(&page.entries, offset).first().map(read)
            }
        }))
    }

    pub(crate) fn poll_head(
        &self,
        of: PartitionId,
        entry: &Entry,
        waker: &Waker,
    ) -> Polled<Arc<[PieceLayout]>> {
        let (value, _) = ready!(self.poll(of, Wanted::Head(entry.name.clone()), waker))?;
        Poll::Ready(match value {
            Value::Head(head) => Ok(head),
            _ => Err(wrong_kind()),
        })
    }

    /// Returns a chunk's verified bytes, and whether they are read sequentially.
    pub(crate) fn poll_chunk(
        &self,
        of: PartitionId,
        entry: &Entry,
        chunk: &Chunk,
        waker: &Waker,
    ) -> Polled<(Bytes, bool)> {
        let wanted = Wanted::Chunk(entry.name.clone(), chunk.clone());
        Poll::Ready(match ready!(self.poll(of, wanted, waker))? {
            (Value::Chunk(bytes), is_sequential) => Ok((bytes, is_sequential)),
            _ => Err(wrong_kind()),
        })
    }

    pub(crate) async fn root(
        &self,
        of: PartitionId,
        state: &TierState,
    ) -> Result<Arc<Root>, TierError> {
        poll_fn(|context| self.poll_root(of, state, context.waker())).await
    }

    pub(crate) async fn page(
        &self,
        of: PartitionId,
        page: &PageRef,
    ) -> Result<Arc<Page>, TierError> {
        poll_fn(|context| self.poll_page(of, page, context.waker())).await
    }

    /// Returns the entries that have offsets in the range, up to the page in which their number
    /// reaches `limit`.
    pub(crate) async fn entries(
        &self,
        of: PartitionId,
        root: &Root,
        offsets: Range<i64>,
        limit: usize,
    ) -> Result<Vec<Entry>, TierError> {
        let mut next = offsets.start.max(root.start);
        let mut found = Vec::new();
        let mut add = |entries: &[Entry], from: i64| {
            let entries = after(entries, from).iter();
            found.extend(entries.take_while(|it| it.from < offsets.end).cloned());
            found.len() >= limit
        };
        while let Some(page) = root.page_after(next).filter(|_| next < offsets.end) {
            if add(&self.page(of, page).await?.entries, next) {
                return Ok(found);
            }
            next = page.end;
        }
        add(&root.recent, next);
        Ok(found)
    }

    /// Puts an index object that this broker has written into the cache.
    pub(crate) fn remember(&self, of: PartitionId, name: IndexName, value: Value) {
        let wanted = Wanted::Index(name);
        let key = wanted.key(of);
        let now = self.clock.now();
        let mut cache = self.cache.lock();
        if !cache.knows(&key)
            && let Some(reservation) =
                cache.reserve(&self.memory, wanted.purpose(), name.size_bytes, now)
        {
            cache.begin(key, 0, None);
            cache.finish(key, Ok((value, Some(reservation))), now);
            self.queue.notifier.notify();
        }
    }

    /// Frees the memory of a root that has been replaced.
    pub(crate) fn forget(&self, of: PartitionId, name: IndexName) {
        self.cache.lock().evict(&Wanted::Index(name).key(of));
    }

    fn poll(&self, of: PartitionId, wanted: Wanted, waker: &Waker) -> Polled<(Value, bool)> {
        if !self.is_enabled() {
            return Poll::Ready(Err(TierError::Store(TURNED_OFF.into())));
        }
        let now = self.clock.now();
        let known = self.cache.lock().poll(&wanted.key(of), waker, now);
        known.unwrap_or_else(|| {
            if !self.start_load(of, wanted, Some(waker)) {
                self.wake_soon(waker);
            }
            Poll::Pending
        })
    }

    /// Wakes `waker` at the read task's next tick.
    pub(crate) fn wake_soon(&self, waker: &Waker) {
        let mut cache = self.cache.lock();
        if !cache.has_waiting() {
            self.queue.notifier.notify();
        }
        cache.wait(waker);
    }

    /// Loads a chunk ahead of its reader. Returns false if the limits allow no more read-ahead.
    pub(crate) fn load_ahead(&self, of: PartitionId, entry: &Entry, chunk: Chunk) -> bool {
        let wanted = Wanted::Chunk(entry.name.clone(), chunk);
        let is_known = self.cache.lock().knows(&wanted.key(of));
        is_known || self.start_load(of, wanted, None)
    }

    /// Queues a load. Returns false if the memory budget, the quota or the limit on pending reads
    /// allows none now, or if another thread has just started it.
    fn start_load(&self, of: PartitionId, wanted: Wanted, waker: Option<&Waker>) -> bool {
        let config = &self.config().tier;
        let key = wanted.key(of);
        let now = self.clock.now();
        let size_bytes = wanted.bytes().end - wanted.bytes().start;
        let is_chunk = matches!(wanted, Wanted::Chunk(..));
        let rate = config.fetch_bytes_per_second.filter(|_| is_chunk);
        let mut cache = self.cache.lock();
        // Read-ahead leaves half of the limits to the reads that somebody is waiting for.
        let (loads_max, unread_bytes_max) = match waker {
            Some(_) => (config.pending_reads_max, u64::MAX),
            None => (config.pending_reads_max / 2, self.memory.limit_bytes() / 2),
        };
        if cache.is_busy_with(&key)
            || cache.loads() >= loads_max
            || cache.unread_bytes() + size_bytes > unread_bytes_max
            || rate.is_some_and(|rate| self.fetch_quota.wait(rate, 0, now).is_some())
        {
            return false;
        }
        let Some(reservation) = cache.reserve(&self.memory, wanted.purpose(), size_bytes, now)
        else {
            return false;
        };
        if let Some(rate) = rate {
            self.fetch_quota.spend(rate, size_bytes, now);
        }
        cache.begin(key, if is_chunk { size_bytes } else { 0 }, waker);
        drop(cache);
        let load = move |tier: Arc<Tier>| async move { tier.load(of, wanted, reservation).await };
        self.queue.push(load);
        true
    }

    async fn load(&self, of: PartitionId, wanted: Wanted, reservation: Reservation) {
        let key = wanted.key(of);
        let cached = match &wanted {
            Wanted::Chunk(_, chunk) => self.disk_cache.read(&key).filter(|bytes| {
                let size_bytes = chunk.bytes().end - chunk.bytes().start;
                bytes.len() as u64 == size_bytes && chunk.verify(bytes).is_ok()
            }),
            Wanted::Index(_) | Wanted::Head(_) => None,
        };
        let is_download = cached.is_none();
        let result = match cached {
            Some(bytes) => Ok(Value::Chunk(bytes)),
            None => self.download(of, &wanted).await,
        };
        let mut downloaded = None;
        let result = result.map(|value| match value {
            Value::Chunk(bytes) => {
                let bytes = reservation.attach(bytes);
                self.status.count_chunk(of, bytes.len() as u64, is_download);
                downloaded = is_download.then(|| bytes.clone());
                (Value::Chunk(bytes), None)
            }
            other => (other, Some(reservation)),
        });
        let now = self.clock.now();
        if is_download {
            let error = result.as_ref().err();
            self.status.note_read(of, (&wanted).into(), error, now);
        }
        let wakers = self.cache.lock().finish(key, result, now);
        wakers.into_iter().for_each(Waker::wake);
        if let Some(bytes) = downloaded {
            let limit_bytes = self.config().tier.cache_bytes;
            self.disk_cache.write(key, &bytes, limit_bytes, now);
        }
    }

    pub(crate) async fn download(
        &self,
        of: PartitionId,
        wanted: &Wanted,
    ) -> Result<Value, TierError> {
        let path = wanted.path(of);
        let bytes = match wanted.bytes() {
            // Compaction has emptied these pieces.
            range if range.is_empty() => Bytes::new(),
            range => self.get(&path, range).await?,
        };
        self.status.counters.count_download(bytes.len() as u64);
        let value = match wanted {
            Wanted::Index(name) if name.is_root => Root::decode(name, &bytes)
                .map(|root| Value::Root(root.into()))
                .map_err(String::from),
            Wanted::Index(name) => Page::decode(name, &bytes)
                .map(|page| Value::Page(page.into()))
                .map_err(String::from),
            Wanted::Head(name) => {
                decode_layout(of, &name.name, &bytes).map(|head| Value::Head(head.into()))
            }
            Wanted::Chunk(_, chunk) => chunk.verify(&bytes).map(|()| Value::Chunk(bytes)),
        };
        value.map_err(|flaw| TierError::damaged(&path, &flaw))
    }
}

/// The task that runs the loads and the searches.
pub struct ReadTask {
    tier: Arc<Tier>,
    jobs: Jobs<()>,
    /// `None` before the first run.
    next_tick: Option<Instant>,
}

impl ReadTask {
    pub fn new(tier: &Arc<Tier>) -> ReadTask {
        ReadTask {
            tier: Arc::clone(tier),
            jobs: Jobs::new(&tier.queue.notifier),
            next_tick: None,
        }
    }
}

impl Task for ReadTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let tier = &self.tier;
        let now = executor.now();
        if self.next_tick.is_none() {
            tier.disk_cache.remove_leftovers();
        }
        if self.next_tick.is_none_or(|at| now >= at) {
            self.next_tick = Some(now + TICK);
            let wakers = tier.cache.lock().tick(now);
            wakers.into_iter().for_each(Waker::wake);
            tier.disk_cache.apply_limit(tier.config().tier.cache_bytes);
        }
        for build in std::mem::take(&mut *tier.queue.builders.lock()) {
            self.jobs.push(build(Arc::clone(tier)));
        }
        self.jobs.poll();
        let cache = tier.cache.lock();
        if self.jobs.len() > 0 || cache.has_waiting() {
            return self.next_tick;
        }
        let is_empty = cache.is_empty() && tier.disk_cache.size_bytes() == 0;
        (!is_empty).then(|| now + IDLE_TICK)
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.tier.queue.notifier))
    }
}
