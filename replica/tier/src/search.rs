//! ListOffsets by timestamp in the tier. The index has the largest timestamp of each page and each
//! object, so a search usually reads one object.

use std::cmp::Reverse;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use ottla_protocol::types::Offset;
use ottla_replica::partition::TierView;
use ottla_storage::archive::batches;
use ottla_storage::log::{ByTime, TimestampOffset, search_batch};

use crate::index::Entry;
use crate::{PartitionId, Tier, TierError};

/// The result of a search in the tier.
#[derive(Clone, Copy, Debug)]
pub struct Searched {
    pub found: Option<TimestampOffset>,
    /// The search has covered the offsets below this one. The local log must have the rest.
    pub end: Offset,
}

struct Search<'a> {
    tier: &'a Tier,
    of: PartitionId,
    by: ByTime,
    offsets: Range<i64>,
    best: Option<TimestampOffset>,
}

impl Tier {
    /// Searches the records that only the tier has, and calls `done` on the read task, at the
    /// latest at `deadline`.
    pub fn search(
        &self,
        of: PartitionId,
        view: TierView,
        by: ByTime,
        deadline: Instant,
        done: impl FnOnce(Result<Searched, TierError>) + Send + 'static,
    ) {
        if !self.is_enabled() {
            return done(Err(TierError::Store(crate::store::TURNED_OFF.into())));
        }
        self.queue.push(move |tier: Arc<Tier>| async move {
            let mut search = pin!(tier.find(of, &view, by));
            let in_time = poll_fn(|context| match search.as_mut().poll(context) {
                Poll::Pending if tier.clock.now() >= deadline => Poll::Ready(Err(
                    TierError::Store("the search in the tier timed out".into()),
                )),
                other => other,
            });
            done(in_time.await);
        });
    }

    /// Searches the tier from the log start offset of `view` on.
    pub async fn find(
        &self,
        of: PartitionId,
        view: &TierView,
        by: ByTime,
    ) -> Result<Searched, TierError> {
        let state = view.state.clone().unwrap_or_default();
        let root = self.root(of, &state).await?;
        if root.end < view.local_start.0 {
            return Err(self.gap(of, root.end..view.local_start.0));
        }
        let mut search = Search {
            tier: self,
            of,
            by,
            offsets: view.marks.log_start_offset.0..root.end,
            best: None,
        };
        let recent_largest = root.recent.iter().map(|it| it.largest_timestamp).max();
        let pages = root.pages.iter().filter(|it| it.end > search.offsets.start);
        let pages = pages.map(|page| (page.largest_timestamp, (page.name.from, Some(page))));
        let recent = recent_largest.map(|largest| (largest, (root.recent[0].from, None)));
        for (largest, (from, page)) in search.in_order(pages.chain(recent)) {
            if !search.may_improve(largest, from) {
                continue;
            }
            match page {
                Some(page) => search.among(&self.page(of, page).await?.entries).await?,
                None => search.among(&root.recent).await?,
            }
        }
        Ok(Searched {
            found: search.best,
            end: Offset(root.end),
        })
    }
}

impl Search<'_> {
    /// Orders items, which come with their largest timestamp, so that the likeliest is first.
    fn in_order<T>(&self, items: impl Iterator<Item = (i64, T)>) -> Vec<(i64, T)> {
        let mut items = Vec::from_iter(items);
        if self.by == ByTime::Youngest {
            items.sort_by_key(|(largest, _)| Reverse(*largest));
        }
        items
    }

    /// Whether records from `offset` on, with this largest timestamp, may have a better result.
    fn may_improve(&self, largest: i64, offset: i64) -> bool {
        match (self.by, self.best) {
            (ByTime::AtLeast(timestamp), best) => best.is_none() && largest >= timestamp,
            (ByTime::Youngest, None) => largest >= 0,
            (ByTime::Youngest, Some(best)) => {
                (largest, Reverse(offset)) > (best.timestamp, Reverse(best.offset.0))
            }
        }
    }

    async fn among(&mut self, entries: &[Entry]) -> Result<(), TierError> {
        let live = entries.iter().filter(|it| it.end() > self.offsets.start);
        for (largest, entry) in self.in_order(live.map(|it| (it.largest_timestamp, it))) {
            if self.may_improve(largest, entry.from) {
                self.in_object(entry).await?;
            }
        }
        Ok(())
    }

    async fn in_object(&mut self, entry: &Entry) -> Result<(), TierError> {
        let tier = self.tier;
        let of = self.of;
        let from = Offset(entry.from.max(self.offsets.start));
        let limits = tier.config().record_limits;
        let timestamp = match self.by {
            ByTime::AtLeast(timestamp) => timestamp,
            ByTime::Youngest => 0,
        };
        let head = poll_fn(|context| tier.poll_head(of, entry, context.waker())).await?;
        for chunk in tier.chunks(&head).filter(|chunk| chunk.end() > from.0) {
            if !self.may_improve(entry.largest_timestamp, chunk.pieces()[0].offsets.start) {
                break;
            }
            let loaded = poll_fn(|context| tier.poll_chunk(of, entry, &chunk, context.waker()));
            let (bytes, _) = loaded.await?;
            for batch in batches(&bytes).filter(|batch| batch.last_offset() >= from) {
                let header = batch.header();
                if header.record_count == 0
                    || !self.may_improve(header.max_timestamp, header.base_offset.0)
                {
                    continue;
                }
                let read = || Ok(bytes.slice_ref(batch.bytes()));
                let found = search_batch(header, read, self.by, timestamp, from, limits);
                if let Ok(Some(found)) = found
                    && self.may_improve(found.timestamp, found.offset.0)
                {
                    self.best = Some(found);
                }
            }
        }
        Ok(())
    }
}
