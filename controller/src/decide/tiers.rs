//! Changes to the remote tier of a partition; see [`crate::tier`].

use ottla_protocol::types::Offset;

use super::Decision;
use crate::command::CommandReply;
use crate::image::MetadataImage;
use crate::record::MetadataRecord;
use crate::tier::{TierChange, TierChangeError, TierIndex, TierState};

pub(super) fn alter(image: &MetadataImage, change: &TierChange) -> Decision {
    let changed = changed(image, change);
    let record = changed.as_ref().ok().map(|state| MetadataRecord::Tier {
        topic_id: change.topic_id,
        partition: change.partition,
        state: state.clone(),
    });
    Decision {
        records: Vec::from_iter(record),
        reply: CommandReply::TierAltered(changed),
    }
}

fn changed(image: &MetadataImage, change: &TierChange) -> Result<TierState, TierChangeError> {
    let partition = image.topics.partition(change.topic_id, change.partition);
    let partition = partition.ok_or(TierChangeError::UnknownPartition)?;
    if partition.leader_epoch != change.leader_epoch {
        return Err(TierChangeError::FencedLeaderEpoch);
    }
    let mut state = partition.tier.as_deref().cloned().unwrap_or_default();
    state.start = state.start.max(change.start);
    let truncation = partition.truncation().filter(|it| it.is_pending_in(&state));
    if let Some(truncation) = truncation {
        let is_truncated = |(_, index): &(u64, TierIndex)| index.end <= truncation.offset;
        if !change.index.as_ref().is_some_and(is_truncated) {
            return Err(TierChangeError::StaleVersion);
        }
        state.start = state.start.min(truncation.offset);
        state.index.end = Offset::ZERO;
    }
    if let Some((known_version, index)) = &change.index {
        if *known_version != state.index.version {
            return Err(TierChangeError::StaleVersion);
        }
        // Only a truncation, and turning tiering off, which records the former end, move it back.
        let reached = index.end.max(index.dropped_to);
        if index.version <= state.index.version || reached < state.index.end {
            return Err(TierChangeError::GoesBack);
        }
        state.index = index.clone();
        if let Some(truncation) = truncation {
            state.index.dropped_to = index.dropped_to.min(truncation.offset);
        }
    }
    Ok(state)
}
