//! Tests of the share coordinator: its fences, its rule for merging, and its log.

use bytes::Bytes;
use proptest::prelude::*;
use uuid::Uuid;

use super::*;

#[derive(Default)]
struct Log(Vec<(Bytes, Option<Bytes>)>);

impl PartitionWriter<ShareRecord> for Log {
    fn append(&mut self, records: &[ShareRecord]) -> Result<(), ErrorCode> {
        self.0.extend(records.iter().map(ShareRecord::encode));
        Ok(())
    }
}

#[derive(Default)]
struct Shard {
    machine: ShareCoordinator,
    log: Log,
}

fn key(partition: i32) -> SharePartitionKey {
    SharePartitionKey {
        group: Arc::from("a:b"),
        topic_id: TopicId(Uuid::from_u128(1)),
        partition,
    }
}

fn batch(first: i64, last: i64, state: DeliveryState, delivery_count: i16) -> StateBatch {
    StateBatch {
        first_offset: Offset(first),
        last_offset: Offset(last),
        state,
        delivery_count,
    }
}

fn write(state_epoch: i32, leader_epoch: i32, start: i64, batches: &[StateBatch]) -> StateRequest {
    StateRequest::Write(StateWrite {
        state_epoch,
        leader_epoch: LeaderEpoch(leader_epoch),
        start_offset: Offset(start),
        batches: batches.to_vec(),
    })
}

impl Shard {
    fn run(&mut self, partition: i32, request: StateRequest) -> Result<StateReply, ErrorCode> {
        let mut context = ShareContext {
            wall_ms: 1,
            writer: &mut self.log,
        };
        self.machine
            .execute(&mut context, &key(partition), &request)
    }

    fn read(&mut self, leader_epoch: i32) -> Result<StateReply, ErrorCode> {
        self.run(0, StateRequest::Read(LeaderEpoch(leader_epoch)))
    }

    fn replayed(&self, from: usize) -> ShareCoordinator {
        let mut machine = ShareCoordinator::default();
        for (key, value) in &self.log.0[from..] {
            machine.replay(ShareRecord::decode(key, value.as_deref()).unwrap().unwrap());
        }
        machine
    }
}

#[test]
fn a_read_fences_the_previous_leader() {
    let mut shard = Shard::default();
    assert_eq!(shard.read(0), Err(ErrorCode::INVALID_REQUEST));
    shard.run(0, StateRequest::Create(UNKNOWN_START)).unwrap();
    let epoch = shard.read(3).unwrap().state_epoch;
    shard.run(0, write(epoch, 3, 10, &[])).unwrap();
    assert_eq!(shard.read(4).unwrap().start_offset, Offset(10));
    let late = shard.run(0, write(epoch, 3, 20, &[]));
    assert_eq!(late, Err(ErrorCode::FENCED_LEADER_EPOCH));
    assert_eq!(shard.read(3), Err(ErrorCode::FENCED_LEADER_EPOCH));
    assert_eq!(shard.replayed(0).states(), shard.machine.states());
}

#[test]
fn a_reset_or_a_deletion_fences_the_leader_and_a_repeated_creation_does_not() {
    let mut shard = Shard::default();
    shard.run(0, StateRequest::Create(Offset(0))).unwrap();
    let first = shard.read(0).unwrap().state_epoch;
    shard.run(0, write(first, 0, 10, &[])).unwrap();
    shard.run(0, StateRequest::Create(Offset(0))).unwrap();
    assert_eq!(shard.read(0).unwrap().start_offset, Offset(10));

    let fenced = Err(ErrorCode::FENCED_STATE_EPOCH);
    shard.run(0, StateRequest::Reset(Offset(2))).unwrap();
    assert_eq!(shard.run(0, write(first, 0, 20, &[])), fenced);
    let second = shard.read(0).unwrap();
    assert_eq!(second.start_offset, Offset(2));

    shard.run(0, StateRequest::Delete).unwrap();
    assert_eq!(shard.run(0, write(second.state_epoch, 0, 20, &[])), fenced);
    shard.run(0, StateRequest::Create(Offset(0))).unwrap();
    for epoch in [first, second.state_epoch] {
        assert_eq!(shard.run(0, write(epoch, 0, 20, &[])), fenced);
    }
}

#[test]
fn the_log_before_a_checkpoint_is_not_needed() {
    let mut shard = Shard::default();
    for partition in 0..3 {
        shard
            .run(partition, StateRequest::Create(Offset(5)))
            .unwrap();
    }
    shard.run(2, StateRequest::Delete).unwrap();
    let epoch = shard.read(0).unwrap().state_epoch;
    let mut start = 5;
    while !shard.machine.is_checkpoint_due() {
        start += 1;
        let ahead = batch(start + 2, start + 2, DeliveryState::Acknowledged, 1);
        shard.run(0, write(epoch, 0, start, &[ahead])).unwrap();
    }
    let first = shard.log.0.len();
    assert_eq!(first, CHECKPOINT_RECORDS);
    let mut context = ShareContext {
        wall_ms: 2,
        writer: &mut shard.log,
    };
    shard.machine.checkpoint(&mut context).unwrap();
    assert!(!shard.machine.is_checkpoint_due());
    shard.run(0, write(epoch, 0, start + 1, &[])).unwrap();
    // The log start may lag behind the checkpoint.
    for from in [first - 7, first] {
        assert_eq!(shard.replayed(from).states(), shard.machine.states());
    }
    assert_eq!(shard.machine.states().len(), 2);
}

fn any_batch() -> impl Strategy<Value = StateBatch> {
    (0..40i64, 0..12i64, 0..5i8, 0..4i16).prop_map(|(first, more, state, count)| {
        batch(
            first,
            first + more,
            DeliveryState::from_code(state).unwrap(),
            count,
        )
    })
}

proptest! {
    #[test]
    fn each_offset_keeps_its_highest_count_and_state_in_any_order_of_writes(
        writes in prop::collection::vec((0..20i64, prop::collection::vec(any_batch(), 0..4)), 1..8),
    ) {
        let mut shard = Shard::default();
        shard.run(0, StateRequest::Create(Offset(0))).unwrap();
        let epoch = shard.read(0).unwrap().state_epoch;
        for (start, batches) in &writes {
            shard.run(0, write(epoch, 0, *start, batches)).unwrap();
        }
        let stored = shard.read(0).unwrap();
        let start = writes.iter().map(|(start, _)| *start).max().unwrap();
        prop_assert_eq!(stored.start_offset, Offset(start));
        let ranks = |batches: &[StateBatch], offset| {
            let covers = |it: &&StateBatch| (it.first_offset..=it.last_offset).contains(&offset);
            Vec::from_iter(batches.iter().filter(covers).map(|it| (it.delivery_count, it.state)))
        };
        let all = Vec::from_iter(writes.into_iter().flat_map(|(_, batches)| batches));
        let mut finished = 0;
        for offset in (0..60).map(Offset) {
            let highest = ranks(&all, offset).into_iter().max().filter(|_| offset.0 >= start);
            finished += i32::from(highest.is_some_and(|(_, state)| state.is_final()));
            prop_assert_eq!(ranks(&stored.batches, offset), Vec::from_iter(highest));
        }
        prop_assert_eq!(stored.delivery_complete_count, finished);
        let replayed = shard.replayed(0);
        prop_assert_eq!(replayed.states(), shard.machine.states());
    }

    #[test]
    fn a_damaged_record_is_refused_or_leaves_a_valid_state(
        batches in prop::collection::vec(any_batch(), 0..4),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
    ) {
        let state = ShareState {
            snapshot_epoch: 0,
            state_epoch: 1,
            leader_epoch: LeaderEpoch(0),
            start_offset: Offset(0),
            create_timestamp_ms: 0,
            write_timestamp_ms: 0,
            batches,
        };
        let (key, value) = ShareRecord::Snapshot(key(0), Some(state)).encode();
        let mut value = value.unwrap().to_vec();
        for (index, byte) in damage {
            *index.get_mut(&mut value) = byte;
        }
        let mut machine = ShareCoordinator::default();
        if let Ok(Some(record)) = ShareRecord::decode(&key, Some(&value)) {
            machine.replay(record);
        }
        for state in machine.states().values() {
            prop_assert!(state.delivery_complete_count() >= -1);
            prop_assert!(state.batches.iter().all(StateBatch::is_valid));
            prop_assert!(state.batches.is_sorted_by(|a, b| a.last_offset < b.first_offset));
        }
    }
}
