//! The first step of a lookup by timestamp in tiered partitions: the search among the records that
//! only the remote tier has. It holds no thread, so a slow store delays no other read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::messages::ListOffsetsRequest;
use ottla_replica::metadata::TopicKey;
use ottla_replica::partition::Partition;
use ottla_replica::purgatory::{ConnectionSignal, Waiter};
use ottla_tier::{PartitionId, Searched, TierError};
use parking_lot::Mutex;

use super::search_for;
use crate::broker::Logs;
use crate::handlers::records::hosted;
use crate::request::reply::Reply;

/// The first version in which the request has a timeout.
const TIMEOUT_FROM: i16 = 10;

/// The result for each partition that was searched. `None` means that the search has timed out.
pub(super) type TierResults = BTreeMap<PartitionId, Option<Result<Searched, TierError>>>;

/// Returns the partition that a lookup in this topic or view reads.
fn partition_of(logs: &Logs<'_>, name: &str, index: i32) -> Option<Arc<Partition>> {
    match hosted::view(logs, &TopicKey::Name(name.into())) {
        Some(view) => hosted::behind(logs, &view, index).ok(),
        None => logs.partitions.get(name, index),
    }
}

pub(super) fn search(
    logs: &Logs<'_>,
    signal: &Arc<ConnectionSignal>,
    version: i16,
    request: &ListOffsetsRequest,
    now: Instant,
) -> Reply<TierResults> {
    let mut searches = BTreeMap::new();
    for topic in &request.topics {
        for asked in &topic.partitions {
            if let Some(by) = search_for(asked.timestamp)
                && let Some(partition) = partition_of(logs, &topic.name.0, asked.partition_index)
                && let Some(view) = partition.tier_view()
                && view.is_leader
                && view.marks.log_start_offset < view.local_start
            {
                searches.insert(partition.key(), (view, by));
            }
        }
    }
    if searches.is_empty() {
        return Reply::Now(TierResults::new());
    }
    let timeout = match u64::try_from(request.timeout_ms) {
        Ok(ms @ 1..) if version >= TIMEOUT_FROM => Duration::from_millis(ms),
        _ => logs.broker.live_config().tier.list_offsets_timeout,
    };
    let waiter = Waiter::new(signal);
    let results = TierResults::from_iter(searches.keys().map(|id| (*id, None)));
    let results = Arc::new(Mutex::new(results));
    for (id, (view, by)) in searches {
        let results = Arc::clone(&results);
        let waiter = Arc::clone(&waiter);
        let done = move |result| {
            results.lock().insert(id, Some(result));
            waiter.fire();
        };
        logs.broker.tier.search(id, view, by, now + timeout, done);
    }
    Reply::when(waiter, now + timeout, move |is_late| {
        let mut results = results.lock();
        (is_late || results.values().all(Option::is_some)).then(|| std::mem::take(&mut *results))
    })
}
