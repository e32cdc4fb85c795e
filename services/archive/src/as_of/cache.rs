//! A size-bounded cache of recently read archive data. Objects never change. Listings do, so they
//! are dropped after they have led to a failure.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use ottla_client::error::Outcome;
use ottla_protocol::types::TopicId;
use ottla_storage::log::{Span, WindowBound};
use parking_lot::Mutex;

use crate::catalog::{Catalog, Object, Part, unless_damaged};
use crate::format::{PartitionOffsets, Piece};

/// The size of the cache outside a broker.
pub(super) const CACHE_BYTES: usize = 128 << 20;
/// The approximate overhead of an entry, in addition to its value.
const ENTRY_BYTES: usize = 400;

pub(super) struct ObjectCache {
    pub(super) catalog: Catalog,
    objects: BoundedCache<Vec<Piece>>,
    summaries: BoundedCache<Summary>,
    listings: BoundedCache<Vec<Part>>,
}

/// The first append time and the compacted ranges of an object. For most objects this is all that
/// is needed to find and check a cut.
#[derive(Default)]
pub(super) struct Summary {
    pub(super) first: Option<Span>,
    /// The offset ranges that had already been compacted when they were copied, each with the
    /// oldest cut that was still exact after that compaction.
    pub(super) compacted: Vec<(Range<i64>, WindowBound)>,
    /// Those of the compacted ranges that stand for lost records which a repair has skipped.
    pub(super) skipped: Vec<Range<i64>>,
}

impl ObjectCache {
    pub(super) fn new(catalog: Catalog, size_bytes: usize) -> ObjectCache {
        ObjectCache {
            catalog,
            objects: BoundedCache::new(size_bytes / 8 * 6),
            summaries: BoundedCache::new(size_bytes / 8),
            listings: BoundedCache::new(size_bytes / 8),
        }
    }

    /// Returns parts that cover every offset from the catalog's floor to the end in `marks`.
    pub(super) fn parts(
        &self,
        of: (TopicId, i32),
        marks: &PartitionOffsets,
    ) -> Outcome<Arc<Vec<Part>>> {
        let PartitionOffsets {
            generation, end, ..
        } = *marks;
        self.listings.get(format!("{of:?} {generation} {end}"), || {
            let mut parts = if end > 0 {
                self.catalog.arranged(of, generation, end)?
            } else {
                Vec::new()
            };
            parts.retain(|part| part.offsets().start < end);
            parts.shrink_to_fit();
            Ok((size_of_val(&parts[..]), parts))
        })
    }

    pub(super) fn forget_listings(&self) {
        *self.listings.entries.lock() = Entries::default();
    }

    pub(super) fn pieces(&self, object: &Object) -> Outcome<Arc<Vec<Piece>>> {
        self.objects.get(key(object), || {
            let mut pieces = self.catalog.read(object)?;
            pieces
                .iter_mut()
                .for_each(|piece| piece.append_metadata = None);
            Ok((object.size_bytes as usize, pieces))
        })
    }

    pub(super) fn spans(&self, object: &Object) -> Outcome<Vec<Span>> {
        let pieces = self.catalog.outline(object)?;
        Ok(pieces.into_iter().flat_map(own_spans).collect())
    }

    /// Returns the object's summary, or `None` if its head is damaged.
    pub(super) fn summary(&self, object: &Object) -> Outcome<Option<Arc<Summary>>> {
        let read = self.summaries.get(key(object), || {
            let mut summary = Summary::default();
            for piece in self.catalog.outline(object)? {
                let bound = piece
                    .append_metadata
                    .as_ref()
                    .map(|one| one.compaction)
                    .unwrap_or_default();
                let offsets = piece.offsets.start..piece.offsets.end.min(bound.below.0);
                if !offsets.is_empty() {
                    // The filler of a skip has no append times, and a bound at its own end.
                    let times = piece.append_metadata.as_ref();
                    if times.is_some_and(|it| it.spans.is_empty())
                        && bound.time_ms.is_some()
                        && [bound.below.0, bound.cut.0] == [piece.offsets.end; 2]
                    {
                        summary.skipped.push(offsets.clone());
                    }
                    summary.compacted.push((offsets, bound));
                }
                summary.first = summary.first.or_else(|| own_spans(piece).first().copied());
            }
            let size = size_of_val(&summary.compacted[..]) + size_of_val(&summary.skipped[..]);
            Ok((size, summary))
        });
        unless_damaged(read)
    }
}

/// Returns the append times of this piece only. A broker may also send those of adjacent batches.
fn own_spans(mut piece: Piece) -> Vec<Span> {
    piece.trim(&piece.offsets.clone());
    piece
        .append_metadata
        .map(|append_metadata| append_metadata.spans)
        .unwrap_or_default()
}

fn key(object: &Object) -> String {
    format!("{} {:?}", object.path(), object.offsets)
}

/// A cache that evicts its oldest entries first. The newest entry is always kept, whatever its
/// size.
struct BoundedCache<T> {
    max_bytes: usize,
    entries: Mutex<Entries<T>>,
}

#[derive(Default)]
struct Entries<T> {
    by_key: BTreeMap<String, Arc<T>>,
    /// The keys with their sizes, oldest first.
    by_age: VecDeque<(String, usize)>,
    size_bytes: usize,
}

impl<T: Default> BoundedCache<T> {
    fn new(max_bytes: usize) -> BoundedCache<T> {
        BoundedCache {
            max_bytes,
            entries: Mutex::default(),
        }
    }

    /// Returns the cached value, or loads it with `read`, which runs without the lock and returns
    /// the size along with the value.
    fn get(&self, key: String, read: impl FnOnce() -> Outcome<(usize, T)>) -> Outcome<Arc<T>> {
        if let Some(known) = self.entries.lock().by_key.get(&key) {
            return Ok(Arc::clone(known));
        }
        let (size_bytes, value) = read()?;
        let size_bytes = size_bytes + ENTRY_BYTES;
        let value = Arc::new(value);
        let mut entries = self.entries.lock();
        while entries.size_bytes + size_bytes > self.max_bytes
            && let Some((oldest, its_bytes)) = entries.by_age.pop_front()
        {
            entries.by_key.remove(&oldest);
            entries.size_bytes -= its_bytes;
        }
        if entries
            .by_key
            .insert(key.clone(), Arc::clone(&value))
            .is_none()
        {
            entries.by_age.push_back((key, size_bytes));
            entries.size_bytes += size_bytes;
        }
        Ok(value)
    }
}
