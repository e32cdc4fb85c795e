//! The fake store of the tier's simulation.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_protocol::types::TopicId;
use ottla_store::fake::{Fake, Faults};
use ottla_store::{Marker, Store};
use ottla_tier::store::Answer;

use super::{ARCHIVE_ID, ARCHIVE_URL, Defect};
use crate::clock::SimClock;
use crate::cluster::defects::apply_to_store;

/// The value of `ottla.tier.request.timeout.ms`. A request takes effect within twice this time.
pub(super) const TIMEOUT_MS: u64 = 3_000;

/// Returns a store that has the archive's marker.
pub(super) fn new(clock: &Arc<SimClock>, seed: u64, defect: Option<Defect>) -> Fake {
    let clock = Arc::clone(clock);
    let timeout = Duration::from_millis(TIMEOUT_MS);
    let fake = Fake::new(ARCHIVE_URL, seed, timeout, move || clock.elapsed());
    let mut state = fake.lock();
    let marker = Marker::archive(ARCHIVE_ID).path();
    state.objects.insert(marker, Bytes::from_static(b"mark"));
    state.faults = no_faults();
    state.apply = Box::new(move |objects, request| apply_to_store(defect, objects, request));
    drop(state);
    fake
}

pub(super) fn no_faults() -> Faults {
    Faults {
        delay_ms: 1..=10,
        ..Faults::default()
    }
}

/// No backup is made in this simulation, but the search for one takes time and may fail.
pub(super) fn has_backup(store: &Store, _: TopicId) -> Answer<bool> {
    let days = store.start_list("manifests", None, usize::MAX);
    Box::pin(async move { days.await.map(|_| false).map_err(|it| it.to_string()) })
}
