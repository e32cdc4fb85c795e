//! Fetching from the partitions of a view, which presents a topic's state at a cut (a point in its
//! history) as a read-only topic. A fetch target is looked up as a view only if no topic matches
//! it. A view's records are always read on a thread that may block on the disk.

use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::partition::{Partition, ReadFrom, Watermarks};
use ottla_replica::purgatory::Waiter;

use super::Found;
use crate::broker::Logs;
use crate::errors::ToErrorCode;
use crate::handlers::records::hosted;
use crate::state::views::{NOT_YET, Page, View};

/// The minimum space left in a response for reading another view partition. Without it, every
/// remaining partition of a nearly full response would be read for nothing.
const PAGE_BYTES_MIN: u32 = 64 << 10;

/// The result of a non-blocking lookup in a view.
pub(in crate::handlers::records::fetch) enum Look {
    Found(Found),
    /// The result to return if the view does not change before the fetch times out.
    Pending(Found),
    ToRead(Arc<Partition>, Page),
}

/// Looks up a view partition without blocking. `available_bytes` is the space left in the whole
/// response.
pub(in crate::handlers::records::fetch) fn look(
    logs: &Logs<'_>,
    view: &Arc<View>,
    index: i32,
    from: &ReadFrom,
    available_bytes: u32,
    fetch_version: i16,
) -> Look {
    let (partition, marks) = match leader_partition(logs, view, index, from) {
        Ok(led) => led,
        Err(failed) => return Look::Found(*failed),
    };
    let views = &logs.broker.views;
    let now = logs.clock.now();
    if view.end(index).is_err() {
        views.check(view, now);
    }
    let end = match view.end(index) {
        Ok(end) if (Offset::ZERO..=end).contains(&from.offset) => end,
        Ok(_) => return Look::Found(Found::Failed(ErrorCode::OFFSET_OUT_OF_RANGE, None)),
        Err(NOT_YET) => return Look::Pending(Found::Failed(NOT_YET, None)),
        Err(error) => return Look::Found(Found::Failed(error, None)),
    };
    let marks = Watermarks {
        log_start_offset: Offset::ZERO,
        high_watermark: end,
        last_stable_offset: end,
        ..marks
    };
    let nothing = Found::Read(Page::nothing(marks, from.offset));
    if from.offset == end || (available_bytes < PAGE_BYTES_MIN && !from.at_least_one) {
        return Look::Found(nothing);
    }
    let Some(state) = views.state(view, now) else {
        return Look::Pending(nothing);
    };
    let page = Page {
        view: Arc::clone(view),
        state,
        partition: index,
        marks,
        available_bytes,
        fetch_version,
    };
    Look::ToRead(partition, page)
}

fn leader_partition(
    logs: &Logs<'_>,
    view: &View,
    index: i32,
    from: &ReadFrom,
) -> Result<(Arc<Partition>, Watermarks), Box<Found>> {
    let partition = hosted::behind(logs, view, index);
    let partition = partition.map_err(|(error, leader)| Found::Failed(error, leader))?;
    let marks = partition.offsets_at_epoch(from.current_leader_epoch);
    let marks = marks.map_err(|error| {
        let code = error.error_code();
        Found::Failed(code, hosted::leader_of(logs.broker, &partition, code))
    })?;
    Ok((partition, marks))
}

/// A requested view partition that is waiting until the view's cut is resolved or its state is
/// built.
pub(in crate::handlers::records::fetch) struct Awaited {
    pub(in crate::handlers::records::fetch) index: usize,
    pub(in crate::handlers::records::fetch) view: Arc<View>,
    /// The view's change counter before the lookup.
    pub(in crate::handlers::records::fetch) seen: u64,
}

impl Awaited {
    pub(in crate::handlers::records::fetch) fn has_changed(&self) -> bool {
        self.view.changes() != self.seen
    }

    pub(in crate::handlers::records::fetch) fn watch(&self, waiter: &Arc<Waiter>) {
        self.view.watch(waiter);
        if self.has_changed() {
            waiter.fire();
        }
    }
}
