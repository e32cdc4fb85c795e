//! Finds the timestamp of an unread record that only the remote tier has. A scrape never waits for
//! the store: it starts a search, and a later scrape gets the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::types::Offset;
use ottla_replica::partition::Partition;
use ottla_storage::log::ByTime;
use ottla_tier::{PartitionId, Searched, Tier, TierError};
use parking_lot::Mutex;

use super::{First, TIMES_MAX};

/// The most searches at a time, so that consumers keep most of the tier's memory.
const SEARCHES_MAX: usize = 16;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// The timestamps that were found. They do not expire, because tiered records never change.
#[derive(Default)]
pub(super) struct TieredTimes(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    times: BTreeMap<(PartitionId, Offset), First>,
    searching: BTreeSet<(PartitionId, Offset)>,
}

/// A record without a timestamp is not found, but it is still unread.
fn first_of(searched: Searched) -> First {
    let found = searched.found;
    found.map_or(First::Unknown, |found| First::At(found.timestamp))
}

impl TieredTimes {
    /// Returns `None` if the local log has the offset.
    pub(super) fn first(
        &self,
        tier: &Tier,
        partition: &Partition,
        offset: Offset,
        now: Instant,
    ) -> Option<First> {
        let view = tier.is_enabled().then(|| partition.tier_view())??;
        let mut view = Some(view).filter(|view| offset < view.local_start)?;
        view.marks.log_start_offset = view.marks.log_start_offset.max(offset);
        let of = partition.key();
        let by = ByTime::AtLeast(0);
        let place = (of, offset);
        let mut known = self.0.lock();
        if let Some(first) = known.times.get(&place) {
            return Some(*first);
        }
        if known.searching.len() >= SEARCHES_MAX || !known.searching.insert(place) {
            return Some(First::Unknown);
        }
        drop(known);
        let known = Arc::clone(&self.0);
        let done = move |searched: Result<Searched, TierError>| {
            let mut known = known.lock();
            known.searching.remove(&place);
            if known.times.len() >= TIMES_MAX {
                known.times.clear();
            }
            known.times.extend(searched.map(|it| (place, first_of(it))));
        };
        // The records of a group that is reading are usually in the cache.
        if let Ok(searched) = tier.wait_for(|| false, tier.find(of, &view, by)) {
            done(Ok(searched));
            return Some(first_of(searched));
        }
        tier.search(of, view, by, now + SEARCH_TIMEOUT, done);
        Some(First::Unknown)
    }
}
