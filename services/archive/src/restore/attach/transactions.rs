//! Finds the offset below which every transaction has its outcome within the restored log.
//!
//! The lost index has the outcomes of the lost log. A transaction that ended after the cut is
//! aborted by the restore, so its records must be copied, for the new leader to see it as open.

use std::collections::BTreeSet;

use ottla_client::error::Outcome;

use super::lost_tier::parts_within;
use crate::catalog::{Catalog, Part, within};
use crate::format::{Topic, batches};
use crate::restore::source::Log;

/// `earlier` precedes the parts of `log`. The backup's last stable offset covers the transactions
/// that were open at its end. The others have markers between the cut and that end, and are
/// followed back to their first records.
pub(super) fn settled_end(
    catalog: &Catalog,
    topic: &Topic,
    partition: i32,
    log: &Log,
    earlier: &[Part],
) -> Outcome<i64> {
    let marks = topic.offsets(partition);
    let changed = log.torn.first().into_iter().chain(log.plain_end);
    let unchanged_to = changed.fold(log.offsets.end, i64::min);
    let beyond = log.offsets.end..marks.end;
    let later = parts_within(
        catalog,
        (topic.id, partition),
        marks.generation,
        beyond.clone(),
    )?;
    let later = within(later.into_iter(), &beyond);
    let mut end = unchanged_to.min(marks.last_stable);
    let mut unsettled = BTreeSet::new();
    for part in earlier.iter().chain(&log.parts).chain(&later).rev() {
        if part.offsets().end <= unchanged_to && unsettled.is_empty() {
            break;
        }
        let pieces = match part {
            Part::Object(object) => catalog.read_intact(object)?,
            Part::Hole(_) => Vec::new(),
        };
        if pieces.is_empty() {
            // The lost records may have had the marker of any earlier transaction.
            return Ok(log.offsets.start);
        }
        let all = pieces.iter().flat_map(|piece| batches(&piece.batches));
        let headers = Vec::from_iter(all.map(|batch| *batch.header()));
        for header in headers.iter().rev().filter(|it| it.is_transactional()) {
            let (producer_id, offset) = (header.producer_id.0, header.base_offset.0);
            if header.is_control() && (offset >= log.offsets.end || log.torn.contains(offset)) {
                unsettled.insert(producer_id);
            } else if header.is_control() {
                unsettled.remove(&producer_id);
            } else if unsettled.contains(&producer_id) {
                end = end.min(offset);
                if header.base_sequence == 0 {
                    unsettled.remove(&producer_id);
                }
            }
        }
    }
    Ok(end)
}
