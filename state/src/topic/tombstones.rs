//! Finds the tombstones that must be kept beyond their retention time: those whose key has a record
//! in another partition, as happens after partitions are added. Without the tombstone, that record
//! would become visible again.

use std::collections::BTreeMap;

use super::cutter::Cutter;
use super::{RecordPosition, ResolvedCut};
use crate::query::{Basis, CutPoint};
use crate::{At, Brokers, Offsets, StateError};

/// The tombstones of one partition that no state needs.
pub struct Expendable {
    /// The tombstones that compaction may expire. A tombstone that is followed by a later record of
    /// its key is not included: states before that record may need it, and compaction removes it in
    /// due course.
    pub offsets: Offsets,
    /// No tombstone below this offset hides a value in another partition.
    pub cleared_to: i64,
}

#[derive(Default)]
struct Key {
    may_have_value: bool,
    has_hidden_value: bool,
    tombstones: Vec<RecordPosition>,
}

/// Returns the expendable tombstones of each partition.
pub fn expendable_tombstones(
    brokers: &mut dyn Brokers,
    topic: &str,
) -> Result<Vec<Expendable>, StateError> {
    let positions = Cutter::new(brokers, topic)?.positions(|_| CutPoint::Latest)?;
    let state = ResolvedCut::at(brokers, topic, &At::Latest)?.state(brokers, &[])?;
    let mut keys = BTreeMap::<u128, Key>::new();
    state.scattered().visit(brokers, |place, record| {
        let key = crate::digest::fingerprint(record.key().unwrap_or_default());
        let key = keys.entry(key).or_default();
        // Until its partition is compacted, a tombstone may be preceded by older values of its key.
        let compacted_to = positions
            .get(place.partition as usize)
            .map_or(0, |one| one.bounds.compacted_to);
        let is_value = record.value().is_some();
        key.may_have_value |= is_value || place.offset >= compacted_to;
        key.has_hidden_value |= is_value && !state.has(place);
        key.tombstones.extend((!is_value).then_some(place));
    })?;
    let mut needed = vec![Offsets::default(); state.tombstones.len()];
    let mut cleared_to = Vec::from_iter(state.cut.bases.iter().map(Basis::whole_to));
    for (cleared_to, undecided) in cleared_to.iter_mut().zip(state.resume().0) {
        *cleared_to = undecided.min(*cleared_to);
    }
    for key in keys.into_values().filter(|key| key.may_have_value) {
        for RecordPosition { partition, offset } in key.tombstones {
            let at = partition as usize;
            needed[at].insert(offset);
            if key.has_hidden_value {
                cleared_to[at] = cleared_to[at].min(offset);
            }
        }
    }
    let all = state.tombstones.iter().zip(&needed).zip(cleared_to);
    let expendable = all.map(|((tombstones, needed), cleared_to)| Expendable {
        offsets: tombstones - needed,
        cleared_to,
    });
    Ok(expendable.collect())
}
