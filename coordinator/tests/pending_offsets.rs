//! Randomized tests of transactional offset commits. A fetch must return the last record of each
//! key that is not part of an open or aborted transaction, as in a compacted log.

use std::collections::BTreeMap;

use ottla_coordinator::command::{
    CommitOffsets, CommittedOffset, FetchOffsets, MemberRef, TopicPartitionId,
};
use ottla_coordinator::records::GroupRecord;
use ottla_coordinator::transactions::Producer;
use ottla_coordinator::{CommandContext, GroupCoordinator, GroupLimits, NoTopics, PartitionWriter};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a log of a few dozen")]
enum Entry {
    Record(Option<i64>, GroupRecord),
    End(i64, bool),
}

#[derive(Default)]
struct Log(Vec<Entry>);

impl PartitionWriter<GroupRecord> for Log {
    fn append(&mut self, records: &[GroupRecord]) -> Result<(), ErrorCode> {
        let records = records.iter().cloned();
        self.0
            .extend(records.map(|record| Entry::Record(None, record)));
        Ok(())
    }

    fn append_in(&mut self, producer: Producer, records: &[GroupRecord]) -> Result<(), ErrorCode> {
        let within = Some(producer.id.0);
        let records = records.iter().cloned();
        self.0
            .extend(records.map(|record| Entry::Record(within, record)));
        Ok(())
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// A commit in this producer's transaction, or a non-transactional commit for `None`.
    Commit(Option<i64>, i32),
    End(i64, bool),
    DeleteGroup,
    /// Another broker takes over by replaying the log.
    Load,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (prop::option::weighted(0.7, 0i64..3), 0i32..2)
            .prop_map(|(producer, at)| Step::Commit(producer, at)),
        4 => (0i64..3, any::<bool>()).prop_map(|(producer, commit)| Step::End(producer, commit)),
        1 => Just(Step::DeleteGroup),
        2 => Just(Step::Load),
    ]
}

fn commit(partition: i32, offset: i64) -> CommitOffsets {
    let at = TopicPartitionId {
        topic: "t".to_owned(),
        topic_id: TopicId::ZERO,
        partition,
    };
    let committed = CommittedOffset {
        offset: Offset(offset),
        leader_epoch: LeaderEpoch::NONE,
        metadata: String::new(),
    };
    CommitOffsets {
        group: "g".to_owned(),
        member: MemberRef {
            generation: -1,
            ..MemberRef::default()
        },
        knows_member_epochs: true,
        retention_ms: None,
        offsets: vec![(at, committed)],
    }
}

fn execute<T>(
    machine: &mut GroupCoordinator,
    log: &mut Log,
    command: impl FnOnce(&mut GroupCoordinator, &mut CommandContext<'_>) -> T,
) -> T {
    let limits = GroupLimits::default();
    let mut new_id = Uuid::nil;
    command(
        machine,
        &mut CommandContext::new(0, &limits, log, &mut new_id),
    )
}

fn loaded(log: &Log) -> GroupCoordinator {
    let mut machine = GroupCoordinator::new();
    for entry in &log.0 {
        match entry {
            Entry::Record(None, record) => machine.replay(record),
            Entry::Record(Some(producer), record) => {
                machine.replay_in(ProducerId(*producer), record);
            }
            Entry::End(producer, committed) => {
                machine.replay_end(ProducerId(*producer), *committed);
            }
        }
    }
    machine.finish_loading(0);
    machine
}

/// Returns, by partition, the visible offset and whether an open transaction may change it.
fn expected(log: &Log) -> BTreeMap<i32, (i64, bool)> {
    let mut all = BTreeMap::from([(0, (-1, false)), (1, (-1, false))]);
    for (at, entry) in log.0.iter().enumerate() {
        let Entry::Record(
            within,
            GroupRecord::Offset {
                partition, value, ..
            },
        ) = entry
        else {
            continue;
        };
        let end = within.and_then(|producer| {
            log.0[at..].iter().find_map(|later| match later {
                Entry::End(ended, committed) if *ended == producer => Some(*committed),
                _ => None,
            })
        });
        let known = all.get_mut(partition).unwrap();
        match (within, end) {
            (None, _) | (Some(_), Some(true)) => {
                let offset = value.as_ref().map_or(-1, |value| value.offset.0);
                *known = (offset, false);
            }
            (Some(_), None) => known.1 = true,
            (Some(_), Some(false)) => {}
        }
    }
    all
}

fn seen(machine: &GroupCoordinator) -> BTreeMap<i32, (i64, bool)> {
    let asked = FetchOffsets {
        group: "g".to_owned(),
        member_epoch: -1,
        only_stable: true,
        partitions: Some(vec![("t".to_owned(), 0), ("t".to_owned(), 1)]),
        ..FetchOffsets::default()
    };
    let fetched = machine.fetch_offsets(&NoTopics, &asked).unwrap();
    let fetched = fetched.into_iter().map(|one| {
        let offset = one.committed.map_or(-1, |committed| committed.offset.0);
        (one.partition, (offset, one.unstable))
    });
    fetched.collect()
}

proptest! {
    #[test]
    fn the_last_record_counts_that_no_open_or_aborted_transaction_holds(
        steps in prop::collection::vec(step(), 1..40),
    ) {
        let (mut machine, mut log) = (GroupCoordinator::new(), Log::default());
        for (offset, step) in (0i64..).zip(steps) {
            match step {
                Step::Commit(None, at) => {
                    let request = commit(at, offset);
                    let done = execute(&mut machine, &mut log, |m, t| m.commit(t, request));
                    prop_assert_eq!(done, Ok(vec![ErrorCode::NONE]));
                }
                Step::Commit(Some(producer), at) => {
                    let producer = Producer { id: ProducerId(producer), epoch: 0 };
                    let done = execute(&mut machine, &mut log, |m, t| {
                        m.commit_in_transaction(t, producer, commit(at, offset))
                    });
                    prop_assert_eq!(done, Ok(vec![ErrorCode::NONE]));
                }
                Step::End(producer, committed) => {
                    log.0.push(Entry::End(producer, committed));
                    machine.replay_end(ProducerId(producer), committed);
                }
                Step::DeleteGroup => {
                    execute(&mut machine, &mut log, |m, t| m.delete_group(t, "g"));
                }
                Step::Load => machine = loaded(&log),
            }
            prop_assert_eq!(seen(&machine), expected(&log));
            prop_assert_eq!(loaded(&log).snapshot(), machine.snapshot());
        }
    }
}
