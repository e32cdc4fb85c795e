//! The history of a log whose first records only the tier has: their append times, and the bounds
//! of the state window. A replica drops its own times when it releases a segment, and a new replica
//! never had them. The index has the last append time of each object, and an object's head has all.

use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::Context;

use ottla_protocol::types::Offset;
use ottla_replica::partition::{Isolation, Partition, TierView};
use ottla_storage::archive::PieceLayout;
use ottla_storage::log::{AppendTimeMetadata, ByTime, Reached, Span};

use crate::index::{Entry, Root};
use crate::{PartitionId, Tier, TierError};

/// The number of attempts of a lookup during which the replica keeps releasing segments.
const ATTEMPTS_MAX: usize = 8;

/// The part of a log that only the tier has.
struct Tiered<'a> {
    tier: &'a Tier,
    of: PartitionId,
    view: TierView,
    root: Arc<Root>,
    offsets: Range<Offset>,
}

fn metadata_of(piece: &PieceLayout) -> AppendTimeMetadata {
    let bytes = piece.append_metadata.as_deref();
    bytes
        .and_then(AppendTimeMetadata::decode)
        .unwrap_or_default()
}

/// Returns the last item with a time up to `time_ms`, and the first with a later one. An unknown
/// time is negative.
fn around<T>(items: &[T], time_ms: i64, time_of: fn(&T) -> i64) -> (Option<&T>, Option<&T>) {
    let later = items.iter().position(|it| time_of(it) > time_ms.max(-1));
    let (before, after) = items.split_at(later.unwrap_or(items.len()));
    (before.iter().rfind(|it| time_of(it) >= 0), after.first())
}

/// Runs a lookup with the offsets that only the tier has, and again if they have changed meanwhile,
/// because the replica may then have dropped times that the lookup has used.
async fn consistently<T>(
    partition: &Partition,
    look_up: impl AsyncFn(Option<Range<Offset>>) -> Result<T, TierError>,
) -> Result<T, TierError> {
    for _ in 0..ATTEMPTS_MAX {
        let offsets = partition.tiered_offsets(Isolation::State)?;
        let result = look_up(offsets.clone()).await;
        if partition.tiered_offsets(Isolation::State)? == offsets {
            return result;
        }
    }
    Err(TierError::superseded("the local log start keeps moving"))
}

impl Tier {
    /// Blocks the thread until `work` is done. Whenever it has to wait for the store, it fails
    /// unless `should_continue` returns true.
    pub fn wait_for<T>(
        &self,
        should_continue: impl Fn() -> bool,
        work: impl Future<Output = Result<T, TierError>>,
    ) -> Result<T, TierError> {
        let mut work = pin!(work);
        self.block_on(should_continue, |waker| {
            work.as_mut().poll(&mut Context::from_waker(waker))
        })
    }

    /// Like [`Partition::offset_at`], for the whole log. Blocks on the disk.
    pub async fn offset_at(
        &self,
        partition: &Partition,
        time_ms: i64,
    ) -> Result<(Offset, bool), TierError> {
        let look_up = async |offsets: Option<Range<Offset>>| {
            let Some(offsets) = offsets else {
                return Ok(partition.offset_at(time_ms)?);
            };
            let mut bounds = match partition.reached_from(offsets.start, time_ms)? {
                Reached::Exactly(offset) => offset..offset,
                Reached::Within(unknown) => unknown,
            };
            if bounds.start >= offsets.end {
                return Ok(partition.offset_at(time_ms)?);
            }
            // Below the local start, the replica's own times give only a lower bound.
            bounds.end = bounds.end.max(offsets.end);
            let tiered = self.tiered(partition, offsets).await?;
            tiered.narrow(&mut bounds, time_ms).await?;
            if bounds.is_empty() {
                return Ok(partition.offset_from(Reached::Exactly(bounds.end), time_ms)?);
            }
            match tiered.first_younger(bounds.start, time_ms).await? {
                Some(offset) if offset < bounds.end => Ok((offset, true)),
                _ => Ok(partition.offset_from(Reached::Within(bounds), time_ms)?),
            }
        };
        consistently(partition, look_up).await
    }

    /// Like [`Partition::append_times`], for the whole log. Blocks on the disk.
    pub async fn append_times(
        &self,
        partition: &Partition,
        wanted: &[Offset],
    ) -> Result<Vec<Option<i64>>, TierError> {
        let look_up = async |offsets: Option<Range<Offset>>| {
            let mut times = partition.append_times(wanted)?;
            let offsets = offsets.unwrap_or_default();
            let position = |offset| wanted.partition_point(|it| *it < offset);
            let within = position(offsets.start)..position(offsets.end);
            if !within.is_empty() {
                let tiered = self.tiered(partition, offsets).await?;
                let found = tiered.append_times(&wanted[within.clone()]).await?;
                times[within].copy_from_slice(&found);
            }
            Ok(times)
        };
        consistently(partition, look_up).await
    }

    /// Tells a replica that has begun above the start of the log what it has not seen: whether the
    /// earlier records were compacted, and the skew of their transaction markers. It must happen
    /// before the replica releases a segment, because it then looks like any other. Blocks on the
    /// disk.
    pub async fn complete_window(&self, partition: &Partition) -> Result<(), TierError> {
        let Some(offsets) = partition.tiered_offsets(Isolation::State)? else {
            return Ok(());
        };
        let first = offsets.start;
        let last = Offset(offsets.end.0 - 1);
        if partition.append_times(&[last])? != [None] {
            return Ok(());
        }
        let tiered = self.tiered(partition, offsets).await?;
        let mut window = AppendTimeMetadata::default();
        for offset in [first, last] {
            let head = tiered.head(&tiered.entry_at(offset).await?).await?;
            for metadata in head.iter().map(metadata_of) {
                window.compaction = window.compaction.max(metadata.compaction);
                window.marker_skew_ms = window.marker_skew_ms.max(metadata.marker_skew_ms);
            }
        }
        Ok(partition.inherit_window(&window)?)
    }

    /// Like [`Tier::complete_window`], for work that a damaged object must not stop. The reader of
    /// the object has reported the damage.
    pub(crate) async fn complete_window_unless_damaged(
        &self,
        partition: &Partition,
    ) -> Result<(), TierError> {
        match self.complete_window(partition).await {
            Err(TierError::Damaged(_)) => Ok(()),
            other => other,
        }
    }

    async fn tiered(
        &self,
        partition: &Partition,
        offsets: Range<Offset>,
    ) -> Result<Tiered<'_>, TierError> {
        let unknown =
            || TierError::superseded("this broker does not know the partition's tier yet");
        let view = partition.tier_view().ok_or_else(unknown)?;
        let state = view.state.clone();
        let state = state.filter(|it| it.covered_to() >= view.local_start);
        let of = partition.key();
        Ok(Tiered {
            tier: self,
            of,
            root: self.root(of, &*state.ok_or_else(unknown)?).await?,
            view,
            offsets,
        })
    }
}

impl Tiered<'_> {
    async fn head(&self, entry: &Entry) -> Result<Arc<[PieceLayout]>, TierError> {
        poll_fn(|context| self.tier.poll_head(self.of, entry, context.waker())).await
    }

    async fn entry_at(&self, Offset(offset): Offset) -> Result<Entry, TierError> {
        let entry = poll_fn(|it| {
            (self.tier).poll_entry(self.of, &self.root, offset, it.waker(), Entry::clone)
        });
        match entry.await? {
            Some(entry) if entry.from <= offset => Ok(entry),
            next => {
                let end = next.map_or(self.offsets.end.0, |it| it.from);
                Err(self.tier.gap(self.of, offset..end))
            }
        }
    }

    /// Narrows the bounds of the log end offset at `time_ms`.
    async fn narrow(&self, bounds: &mut Range<Offset>, time_ms: i64) -> Result<(), TierError> {
        let (earlier, later) = around(&self.root.pages, time_ms, |page| page.appended_ms);
        let mut entries = Vec::new();
        for page in earlier.into_iter().chain(later) {
            entries.extend_from_slice(&self.tier.page(self.of, page).await?.entries);
        }
        if later.is_none() {
            entries.extend_from_slice(&self.root.recent);
        }
        let (earlier, later) = around(&entries, time_ms, |entry| entry.appended_ms);
        if let Some(later) = later {
            bounds.end = bounds.end.min(Offset(later.end()));
        }
        for entry in later.into_iter().chain(earlier) {
            // This also leaves out the expired objects that the first page still lists.
            if entry.end() <= bounds.start.0 || entry.from >= bounds.end.0 {
                continue;
            }
            let head = self.head(entry).await?;
            for span in head.iter().flat_map(|piece| metadata_of(piece).spans) {
                if span.time_ms <= time_ms {
                    bounds.start = bounds.start.max(span.end);
                } else {
                    bounds.end = bounds.end.min(span.from);
                }
            }
        }
        bounds.end = bounds.end.max(self.offsets.start);
        Ok(())
    }

    /// Returns the tier's first record from `from` on whose timestamp is after `time_ms`.
    async fn first_younger(&self, from: Offset, time_ms: i64) -> Result<Option<Offset>, TierError> {
        if from >= self.offsets.end {
            return Ok(None);
        }
        let mut view = self.view.clone();
        view.marks.log_start_offset = from;
        let by = ByTime::AtLeast(time_ms.saturating_add(1));
        let searched = self.tier.find(self.of, &view, by).await?;
        Ok(searched.found.map(|found| found.offset))
    }

    async fn append_times(&self, wanted: &[Offset]) -> Result<Vec<Option<i64>>, TierError> {
        let mut times = Vec::with_capacity(wanted.len());
        while let Some(next) = wanted.get(times.len()) {
            for piece in self.head(&self.entry_at(*next).await?).await?.iter() {
                let rest = &wanted[times.len()..];
                let count = rest.partition_point(|offset| offset.0 < piece.offsets.end);
                if count > 0 {
                    let spans = metadata_of(piece).spans;
                    times.extend(rest[..count].iter().map(|it| time_in(&spans, *it)));
                }
            }
        }
        Ok(times)
    }
}

fn time_in(spans: &[Span], offset: Offset) -> Option<i64> {
    let span = spans.get(spans.partition_point(|span| span.end <= offset))?;
    (span.from <= offset).then_some(span.time_ms)
}
