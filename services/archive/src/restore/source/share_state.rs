//! Replays the archived `__share_group_state` up to a point in time, to find the start offsets of
//! share groups.
//!
//! The topic is a log of snapshots and updates, not a table, so it cannot be read as a state. After
//! a hole only later snapshots count, because the hole may have contained a reset.

use std::collections::{BTreeMap, VecDeque};

use ottla_client::error::{Error, Outcome};
use ottla_coordinator::share_state::{ShareCoordinator, SharePartitionKey, ShareRecord};
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::Offset;

use super::{Log, read_together};
use crate::as_of::Archived;
use crate::catalog::{Catalog, Part};
use crate::format::{Piece, Topic, batches};
use crate::parallel::{in_parallel, on_threads};

#[derive(Default)]
pub(super) struct Replayed {
    /// The start offset of each share partition, or `None` if its state was deleted.
    pub(super) starts: BTreeMap<SharePartitionKey, Option<Offset>>,
    /// Whether the archive had all records of that time.
    pub(super) is_exact: bool,
}

/// Replays as much of the topic as the archive has. Fails only if the store is unavailable.
pub(super) fn replay(
    archived: &Archived,
    catalog: &Catalog,
    topic: Option<&Topic>,
    time_ms: i64,
) -> Outcome<Replayed> {
    if let Some(topic) = topic {
        archived.preload(topic, time_ms, false)?;
    }
    let cut = topic.map(|topic| archived.cut(topic.id, time_ms).map_err(Error::from));
    let cut = match cut {
        Some(Ok(cut)) => cut,
        Some(Err(error)) if error.is_unavailable() => return Err(error),
        _ => return Ok(Replayed::default()),
    };
    let mut bases = Vec::from_iter((0..).zip(&cut.bases));
    bases.retain(|(_, basis)| basis.start < basis.end);
    let partitions = in_parallel(&bases, |&(partition, basis)| {
        let log = Log::new(basis, catalog.parts(&cut.topic, partition)?, false);
        replay_partition(catalog, &log)
    })?;
    Ok(Replayed {
        is_exact: cut.flaws.is_empty() && partitions.iter().all(|one| one.is_exact),
        starts: partitions.into_iter().flat_map(|one| one.starts).collect(),
    })
}

fn replay_partition(catalog: &Catalog, log: &Log) -> Outcome<Replayed> {
    let mut coordinator = ShareCoordinator::default();
    let mut starts = BTreeMap::new();
    let mut is_exact = true;
    let read_part = |_: &mut (), part: &Part| match part {
        Part::Object(object) => catalog.read_intact(object),
        Part::Hole(_) => Ok(Vec::new()),
    };
    let mut ahead = VecDeque::<Vec<Piece>>::new();
    for at in 0..log.parts.len() {
        if ahead.is_empty() {
            let next = read_together(&log.parts[at..]);
            ahead.extend(on_threads(next, next.len(), || Ok(()), read_part)?);
        }
        let pieces = ahead.pop_front().unwrap_or_default();
        let read = for_each_record(&pieces, log, |record| {
            if let ShareRecord::Snapshot(key, None) = &record {
                starts.insert(key.clone(), None);
            }
            coordinator.replay(record);
        });
        if pieces.is_empty() || read.is_none() {
            coordinator = ShareCoordinator::default();
            starts.clear();
            is_exact = false;
        }
    }
    let states = coordinator.states().iter();
    starts.extend(states.map(|(key, state)| (key.clone(), Some(state.start_offset))));
    Ok(Replayed { starts, is_exact })
}

/// Visits the records within the log's offsets. Returns `None` at a record that cannot be decoded.
fn for_each_record(pieces: &[Piece], log: &Log, mut visit: impl FnMut(ShareRecord)) -> Option<()> {
    let all = pieces.iter().flat_map(|piece| batches(&piece.batches));
    for batch in all.filter(|batch| !batch.is_control()) {
        for record in Records::open(batch, RecordLimits::default()).ok()? {
            let record = record.ok()?;
            if log.offsets.contains(&record.offset.0)
                && let Some(record) =
                    ShareRecord::decode(&record.key?, record.value.as_deref()).ok()?
            {
                visit(record);
            }
        }
    }
    Some(())
}
