//! [`ShareCoordinator`]: the stored state of the share partitions in one partition of
//! `__share_group_state`.
//!
//! A share partition is a topic partition as one share group sees it. Its leader hands out the
//! records (`share_partition.rs`) and stores here which of them are finished. Merging a write never
//! undoes an earlier one, so a write may be repeated or arrive late.
//!
//! The exception is a log that has lost its tail, in an unclean election or a power cut. New
//! records then take offsets that the state has as finished. A leader therefore reads the state
//! with the leader epochs of its log, and the state is rewound to where the logs diverged.
//!
//! The topic is not compacted. Once enough records have accumulated, the coordinator writes a
//! snapshot of every share partition, and the log before these snapshots can be deleted.

mod batches;
mod record;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};

use crate::writer::PartitionWriter;
pub use batches::{DeliveryState, StateBatch};
pub use record::{ShareRecord, ShareState, ShareUpdate};

/// The topic whose partitions are the share coordinators' logs.
pub const SHARE_STATE_TOPIC: &str = "__share_group_state";

/// The start offset of a share partition that begins where `share.auto.offset.reset` says.
pub const UNKNOWN_START: Offset = Offset(-1);

/// The number of records after which a checkpoint is due, unless there are many share partitions.
const CHECKPOINT_RECORDS: usize = 10_000;

/// Identifies a share partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharePartitionKey {
    pub group: Arc<str>,
    pub topic_id: TopicId,
    pub partition: i32,
}

/// Writes Kafka's coordinator key, whose hash selects the partition of the state topic.
impl fmt::Display for SharePartitionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.group, self.topic_id, self.partition)
    }
}

/// An operation on the stored state of one share partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateRequest {
    /// Creates the state with this start offset. An existing state is left as it is.
    Create(Offset),
    /// Replaces any state with this start offset, and fences the leader's copy of the old state.
    Reset(Offset),
    /// Reads the state for a leader, and fences earlier leaders.
    Read(StateRead),
    Write(StateWrite),
    Delete,
    /// Reads the state without its batches.
    Summary,
}

/// The leader that reads a state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateRead {
    pub leader_epoch: LeaderEpoch,
    /// The leader epochs of its log with their start offsets, oldest first. It is empty if the
    /// state is not to be compared with the log.
    pub epoch_starts: Vec<(LeaderEpoch, Offset)>,
}

impl StateRead {
    /// Returns the first offset that the state covers although the reader's log has it from another
    /// leader than the log that the state describes.
    pub fn divergence(&self, state: &ShareState) -> Option<Offset> {
        let log_epoch = state.log_epoch?;
        let (_, log_start) = self.epoch_starts.first()?;
        // After a reset under a later leader, the stored epochs describe another log.
        let is_current = (state.epoch_starts.last()).is_some_and(|(last, _)| *last == log_epoch);
        let stored = if is_current {
            &state.epoch_starts[..]
        } else {
            &[]
        };
        let has = |epoch: &LeaderEpoch| self.epoch_starts.iter().any(|(own, _)| own == epoch);
        let last_shared = match stored {
            [] => Some(log_epoch),
            _ => stored.iter().map(|(epoch, _)| *epoch).rfind(has),
        };
        let end_of_shared = |starts: &[(LeaderEpoch, Offset)]| {
            let later = starts.iter().find(|(epoch, _)| Some(*epoch) > last_shared);
            later.map(|(_, start)| *start)
        };
        let ends = [end_of_shared(stored), end_of_shared(&self.epoch_starts)];
        let start = ends.into_iter().flatten().min()?.max(*log_start);
        let last = state.batches.last();
        let end = last.map_or(state.start_offset, |last| last.last_offset.next());
        (Offset::ZERO..end).contains(&start).then_some(start)
    }

    fn latest_epochs(&self) -> &[(LeaderEpoch, Offset)] {
        &self.epoch_starts[self.epoch_starts.len().saturating_sub(STORED_EPOCHS_MAX)..]
    }
}

/// How many leader epochs of its log a state keeps. If a later log has none of them, the state is
/// rewound to the start of that log.
const STORED_EPOCHS_MAX: usize = 16;

/// The changes that a leader stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateWrite {
    pub state_epoch: i32,
    pub leader_epoch: LeaderEpoch,
    pub start_offset: Offset,
    pub batches: Vec<StateBatch>,
}

/// The result of a [`StateRequest`]. Only `Read` and `Summary` fill it in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateReply {
    pub state_epoch: i32,
    pub leader_epoch: LeaderEpoch,
    /// [`UNKNOWN_START`] if there is no state, or if nothing was fetched yet.
    pub start_offset: Offset,
    /// The number of finished records above the start offset, or -1 if the start is unknown.
    pub delivery_complete_count: i32,
    pub batches: Vec<StateBatch>,
}

impl Default for StateReply {
    fn default() -> StateReply {
        StateReply {
            state_epoch: 0,
            leader_epoch: LeaderEpoch(0),
            start_offset: UNKNOWN_START,
            delivery_complete_count: -1,
            batches: Vec::new(),
        }
    }
}

/// Looks up the current leader epoch of a share partition's log.
pub type LeaderEpochOf<'a> = dyn Fn(&SharePartitionKey) -> Option<LeaderEpoch> + 'a;

/// The inputs and outputs of one command.
pub struct ShareContext<'a> {
    pub wall_ms: i64,
    /// Returns a partition's leader epoch in the metadata. It is `None` while the feature level
    /// does not allow [`ShareState::log_epoch`] in a snapshot.
    pub leader_epoch_of: Option<&'a LeaderEpochOf<'a>>,
    pub writer: &'a mut dyn PartitionWriter<ShareRecord>,
}

/// The coordinator of one partition of `__share_group_state`; see the module documentation.
#[derive(Debug, Default)]
pub struct ShareCoordinator {
    states: BTreeMap<SharePartitionKey, ShareState>,
    /// The highest state epoch in the log. Every new state gets a higher one, so that a state which
    /// was deleted and created again differs from its predecessor.
    last_state_epoch: i32,
    records_since_checkpoint: usize,
}

impl ShareCoordinator {
    /// Applies one record of the log.
    pub fn replay(&mut self, record: ShareRecord) {
        self.records_since_checkpoint += 1;
        match record {
            ShareRecord::Snapshot(key, Some(mut state)) => {
                self.last_state_epoch = self.last_state_epoch.max(state.state_epoch);
                state.batches = batches::combine(&state.batches, &[], state.start_offset);
                self.states.insert(key, state);
            }
            ShareRecord::Snapshot(key, None) => {
                self.states.remove(&key);
            }
            // If the snapshot before an update was deleted, a later snapshot contains the update.
            ShareRecord::Update(key, update) => {
                if let Some(state) = self.states.get_mut(&key) {
                    state.leader_epoch = state.leader_epoch.max(update.leader_epoch);
                    if update.leader_epoch != LeaderEpoch::NONE {
                        state.log_epoch = state.log_epoch.max(Some(update.leader_epoch));
                    }
                    state.start_offset = state.start_offset.max(update.start_offset);
                    state.batches =
                        batches::combine(&state.batches, &update.batches, state.start_offset);
                }
            }
        }
    }

    pub fn states(&self) -> &BTreeMap<SharePartitionKey, ShareState> {
        &self.states
    }

    pub fn execute(
        &mut self,
        context: &mut ShareContext<'_>,
        key: &SharePartitionKey,
        request: &StateRequest,
    ) -> Result<StateReply, ErrorCode> {
        if key.partition < 0 || !(1..=i16::MAX as usize).contains(&key.group.len()) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let state = self.states.get(key);
        match request {
            StateRequest::Summary => return Ok(state.map(summary).unwrap_or_default()),
            StateRequest::Read(read) => return self.read(context, key, read),
            StateRequest::Write(write) => self.update(context, key, write)?,
            StateRequest::Create(_) if state.is_some() => {}
            StateRequest::Create(start) | StateRequest::Reset(start) => {
                let leader_epoch = state.map_or(LeaderEpoch::NONE, |old| old.leader_epoch);
                let current = context.leader_epoch_of.and_then(|epoch_of| epoch_of(key));
                let state = ShareState {
                    snapshot_epoch: state.map_or(0, |old| old.snapshot_epoch.wrapping_add(1)),
                    state_epoch: self.last_state_epoch.saturating_add(1),
                    leader_epoch,
                    log_epoch: current.map(|current| current.max(leader_epoch)),
                    epoch_starts: state
                        .map(|old| old.epoch_starts.clone())
                        .unwrap_or_default(),
                    start_offset: UNKNOWN_START.max(*start),
                    create_timestamp_ms: context.wall_ms,
                    write_timestamp_ms: context.wall_ms,
                    batches: Vec::new(),
                };
                self.write(context, ShareRecord::Snapshot(key.clone(), Some(state)))?;
            }
            StateRequest::Delete if state.is_none() => {}
            StateRequest::Delete => {
                self.write(context, ShareRecord::Snapshot(key.clone(), None))?;
            }
        }
        Ok(StateReply::default())
    }

    fn read(
        &mut self,
        context: &mut ShareContext<'_>,
        key: &SharePartitionKey,
        read: &StateRead,
    ) -> Result<StateReply, ErrorCode> {
        let leader_epoch = read.leader_epoch;
        let state = self.states.get(key).ok_or(ErrorCode::INVALID_REQUEST)?;
        if leader_epoch != LeaderEpoch::NONE && leader_epoch < state.leader_epoch {
            return Err(ErrorCode::FENCED_LEADER_EPOCH);
        }
        let divergence = read.divergence(state);
        let epochs = read.latest_epochs();
        if divergence.is_some() || (!epochs.is_empty() && epochs != state.epoch_starts) {
            let end = divergence.unwrap_or(Offset(i64::MAX));
            let rewound = ShareState {
                epoch_starts: epochs.to_vec(),
                snapshot_epoch: state.snapshot_epoch.wrapping_add(1),
                leader_epoch: leader_epoch.max(state.leader_epoch),
                log_epoch: state.log_epoch.max(Some(leader_epoch)),
                start_offset: state.start_offset.min(end),
                write_timestamp_ms: context.wall_ms,
                batches: batches::below(&state.batches, end),
                ..*state
            };
            self.write(context, ShareRecord::Snapshot(key.clone(), Some(rewound)))?;
        }
        let state = &self.states[key];
        let reply = StateReply {
            batches: state.batches.clone(),
            ..summary(state)
        };
        let fence = StateWrite {
            state_epoch: state.state_epoch,
            leader_epoch: leader_epoch.max(state.leader_epoch),
            start_offset: state.start_offset,
            batches: Vec::new(),
        };
        self.update(context, key, &fence)?;
        Ok(reply)
    }

    fn update(
        &mut self,
        context: &mut ShareContext<'_>,
        key: &SharePartitionKey,
        write: &StateWrite,
    ) -> Result<(), ErrorCode> {
        let state = self.states.get(key).ok_or(ErrorCode::FENCED_STATE_EPOCH)?;
        if write.leader_epoch < state.leader_epoch {
            return Err(ErrorCode::FENCED_LEADER_EPOCH);
        }
        if write.state_epoch != state.state_epoch {
            return Err(ErrorCode::FENCED_STATE_EPOCH);
        }
        if !write.batches.iter().all(StateBatch::is_valid) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let lacks_log_epoch = context.leader_epoch_of.is_some()
            && state.log_epoch.is_none()
            && write.leader_epoch != LeaderEpoch::NONE;
        let is_unchanged = write.batches.is_empty()
            && !lacks_log_epoch
            && write.leader_epoch == state.leader_epoch
            && write.start_offset <= state.start_offset;
        if is_unchanged {
            return Ok(());
        }
        let update = ShareUpdate {
            snapshot_epoch: state.snapshot_epoch,
            leader_epoch: write.leader_epoch,
            start_offset: write.start_offset.max(state.start_offset),
            batches: write.batches.clone(),
        };
        self.write(context, ShareRecord::Update(key.clone(), update))
    }

    /// Deletes the share partitions of topics that no longer exist.
    pub fn topics_deleted(&mut self, context: &mut ShareContext<'_>, topics: &[TopicId]) {
        let keys = self.states.keys();
        let keys = Vec::from_iter(keys.filter(|key| topics.contains(&key.topic_id)).cloned());
        for key in keys {
            // If the write fails, the state is removed together with its group.
            let _ = self.write(context, ShareRecord::Snapshot(key, None));
        }
    }

    /// Whether the log has grown much longer than the state that it describes.
    pub fn is_checkpoint_due(&self) -> bool {
        self.records_since_checkpoint >= CHECKPOINT_RECORDS.max(4 * self.states.len())
    }

    /// Writes a snapshot of every share partition. Once they are committed, the records before them
    /// are no longer needed.
    pub fn checkpoint(&mut self, context: &mut ShareContext<'_>) -> Result<(), ErrorCode> {
        // A checkpoint that fails is not repeated until as many records have accumulated again.
        self.records_since_checkpoint = 0;
        for (key, state) in &mut self.states {
            let snapshot = ShareState {
                snapshot_epoch: state.snapshot_epoch.wrapping_add(1),
                write_timestamp_ms: context.wall_ms,
                log_epoch: context.leader_epoch_of.and(state.log_epoch),
                ..state.clone()
            };
            let record = ShareRecord::Snapshot(key.clone(), Some(snapshot.clone()));
            context.writer.append(&[record])?;
            *state = snapshot;
        }
        Ok(())
    }

    fn write(
        &mut self,
        context: &mut ShareContext<'_>,
        record: ShareRecord,
    ) -> Result<(), ErrorCode> {
        context.writer.append(std::slice::from_ref(&record))?;
        self.replay(record);
        Ok(())
    }
}

fn summary(state: &ShareState) -> StateReply {
    StateReply {
        state_epoch: state.state_epoch,
        leader_epoch: state.leader_epoch,
        start_offset: state.start_offset,
        delivery_complete_count: state.delivery_complete_count(),
        batches: Vec::new(),
    }
}

#[cfg(test)]
mod tests;
