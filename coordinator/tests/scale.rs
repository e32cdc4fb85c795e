//! Bounds the CPU cost of large groups and of many groups.
//!
//! Each bound is about twice the number of instructions that the test executes.

use bytes::Bytes;
use ottla_coordinator::command::{
    Client, ConsumerHeartbeat, JoinGroup, JoinReply, LeaveGroup, LeavingMember, ListFilter,
    MemberRef, SyncGroup, TopicPartitions,
};
use ottla_coordinator::records::{GroupRecord, OffsetValue};
use ottla_coordinator::{
    Answer, CommandContext, GroupCoordinator, GroupLimits, PartitionWriter, Token, Topic, Topics,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use ottla_testkit::instructions::at_most;
use uuid::Uuid;

struct Nowhere;

impl PartitionWriter<GroupRecord> for Nowhere {
    fn append(&mut self, _: &[GroupRecord]) -> Result<(), ErrorCode> {
        Ok(())
    }
}

struct Host {
    coordinator: GroupCoordinator,
    limits: GroupLimits,
    ids: u128,
    now_ms: i64,
}

impl Host {
    fn execute(
        &mut self,
        body: impl FnOnce(&mut GroupCoordinator, &mut CommandContext<'_>),
    ) -> Vec<Answer> {
        let ids = &mut self.ids;
        let mut new_id = || {
            *ids += 1;
            Uuid::from_u128(*ids)
        };
        let mut writer = Nowhere;
        let context = CommandContext::new(self.now_ms, &self.limits, &mut writer, &mut new_id);
        let mut context = context.with_topics(&ManyTopics);
        body(&mut self.coordinator, &mut context);
        context
            .answers
            .into_iter()
            .map(|(_, answer)| answer)
            .collect()
    }

    fn join(&mut self, member_id: &str) -> Vec<JoinReply> {
        let request = JoinGroup {
            group: "g".to_owned(),
            member_id: member_id.to_owned(),
            instance_id: None,
            client: Client::default(),
            protocol_type: "consumer".to_owned(),
            protocols: vec![("range".to_owned(), Bytes::from_static(&[0; 100]))],
            session_timeout_ms: 45_000,
            rebalance_timeout_ms: 300_000,
            requires_known_member_id: false,
            supports_skipping_assignment: true,
            reason: None,
        };
        let answers = self.execute(|c, context| c.join(context, Token(0), request));
        answers.into_iter().map(joined).collect()
    }

    /// Syncs all members, the leader last. Returns the number of members that received an
    /// assignment.
    fn sync(&mut self, members: &[JoinReply]) -> usize {
        let leader = &members[0].leader;
        let (followers, leaders): (Vec<_>, Vec<_>) =
            members.iter().partition(|reply| &reply.member_id != leader);
        let mut assigned = 0;
        for reply in followers.into_iter().chain(leaders) {
            let assignments = reply.members.iter();
            let assignments = assignments.map(|m| (m.member_id.clone(), Bytes::from_static(b"t")));
            let request = SyncGroup {
                group: "g".to_owned(),
                member: MemberRef {
                    member_id: reply.member_id.clone(),
                    instance_id: None,
                    generation: reply.generation,
                },
                protocol_type: None,
                protocol_name: None,
                assignments: assignments.collect(),
            };
            let answers = self.execute(|c, context| c.sync(context, Token(0), request));
            assigned += answers
                .iter()
                .filter(|a| matches!(a, Answer::Sync(reply) if reply.error == ErrorCode::NONE))
                .count();
        }
        assigned
    }
}

fn joined(answer: Answer) -> JoinReply {
    match answer {
        Answer::Join(reply) => reply,
        Answer::Sync(reply) => panic!("{reply:?}"),
    }
}

fn host() -> Host {
    Host {
        coordinator: GroupCoordinator::new(),
        limits: GroupLimits::default(),
        ids: 0,
        now_ms: 0,
    }
}

#[test]
fn a_thousand_members_become_stable_and_again_when_a_hundred_leave() {
    at_most(120, a_large_classic_group);
}

fn a_large_classic_group() {
    let mut host = host();
    for _ in 0..1_000 {
        assert_eq!(host.join(""), Vec::new(), "all wait for the initial delay");
    }
    let mut members = Vec::new();
    while members.is_empty() {
        host.now_ms = host.coordinator.next_deadline_ms().unwrap();
        members = host
            .execute(GroupCoordinator::tick)
            .into_iter()
            .map(joined)
            .collect();
    }
    assert_eq!(members.len(), 1_000);
    assert_eq!(host.sync(&members), 1_000);
    for reply in members.drain(..100) {
        let leaving = LeavingMember {
            member_id: reply.member_id,
            ..LeavingMember::default()
        };
        let request = LeaveGroup {
            group: "g".to_owned(),
            members: vec![leaving],
        };
        host.execute(|c, context| c.leave(context, request).map(drop).unwrap());
    }
    let again: Vec<JoinReply> = members
        .iter()
        .flat_map(|reply| host.join(&reply.member_id))
        .collect();
    assert_eq!(again.len(), 900);
    assert_eq!(host.sync(&again), 900);
    host.coordinator.check_invariants();
    assert_eq!(host.coordinator.describe("g").unwrap().state, "Stable");
}

#[test]
fn a_hundred_thousand_groups_are_loaded_and_listed() {
    at_most(1_900, many_groups);
}

fn many_groups() {
    let mut host = host();
    for number in 0..100_000 {
        host.coordinator.replay(&GroupRecord::Offset {
            group: format!("group-{number}"),
            topic: "t".to_owned(),
            partition: 0,
            value: Some(OffsetValue {
                offset: Offset(number),
                leader_epoch: LeaderEpoch(0),
                metadata: String::new(),
                commit_timestamp_ms: 0,
                expire_timestamp_ms: None,
                topic_id: TopicId::ZERO,
            }),
        });
    }
    host.coordinator.finish_loading(0);
    assert_eq!(host.coordinator.list(&ListFilter::default()).len(), 100_000);
    host.now_ms = host.coordinator.next_deadline_ms().unwrap();
    host.execute(GroupCoordinator::tick);
    assert_eq!(host.coordinator.offset_count(), 100_000);
}

/// A hundred topics of ten partitions.
struct ManyTopics;

const TOPICS: [&str; 100] = {
    let mut names = [""; 100];
    let digits = "00010203040506070809101112131415161718192021222324252627282930313233343536373839\
                  40414243444546474849505152535455565758596061626364656667686970717273747576777879\
                  8081828384858687888990919293949596979899";
    let mut at = 0;
    while at < 100 {
        names[at] = digits.split_at(2 * at).1.split_at(2).0;
        at += 1;
    }
    names
};

fn topic(at: usize) -> Topic<'static> {
    Topic {
        id: TopicId(Uuid::from_u128(1 + at as u128)),
        name: TOPICS[at].into(),
        partitions: 10,
    }
}

impl Topics for ManyTopics {
    fn version(&self) -> u64 {
        1
    }

    fn by_name(&self, name: &str) -> Option<Topic<'_>> {
        name.parse().ok().filter(|at| *at < 100).map(topic)
    }

    fn by_id(&self, id: TopicId) -> Option<Topic<'_>> {
        let at = usize::try_from(id.0.as_u128()).ok()?.checked_sub(1)?;
        (at < 100).then(|| topic(at))
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(TOPICS.into_iter())
    }
}

/// A consumer group member that applies each assignment immediately.
struct Consumer {
    id: String,
    epoch: i32,
    told: Vec<TopicPartitions>,
    reads: Vec<String>,
}

impl Host {
    fn live(&mut self, consumer: &mut Consumer) {
        let joins = consumer.epoch == 0;
        let request = ConsumerHeartbeat {
            group: "k".to_owned(),
            member_id: consumer.id.clone(),
            member_epoch: consumer.epoch,
            rebalance_timeout_ms: if joins { 300_000 } else { -1 },
            subscribed_topic_names: joins.then(|| consumer.reads.clone()),
            owned: Some(consumer.told.clone()),
            makes_own_id: true,
            ..ConsumerHeartbeat::default()
        };
        let mut reply = None;
        self.execute(|c, context| reply = Some(c.consumer_heartbeat(context, request)));
        let reply = reply.unwrap();
        assert_eq!(reply.error, ErrorCode::NONE, "{reply:?}");
        consumer.epoch = reply.member_epoch;
        if let Some(assignment) = reply.assignment {
            consumer.told = assignment;
        }
    }

    fn is_stable(&self) -> bool {
        let described = self
            .coordinator
            .describe_consumer(&ManyTopics, &self.limits, "k");
        described.unwrap().state == "Stable"
    }

    /// Sends heartbeats for all members every five seconds until the group is stable.
    fn until_stable(&mut self, consumers: &mut [Consumer]) {
        for round in 1.. {
            self.now_ms += 5_000;
            consumers
                .iter_mut()
                .for_each(|consumer| self.live(consumer));
            if self.is_stable() {
                return;
            }
            assert!(round < 10, "it does not become stable");
        }
    }
}

/// 1,000 members join and the group becomes stable. It becomes stable again after 100 members leave
/// at once.
fn a_large_group(reads: impl Fn(usize) -> Vec<String>, interval_ms: i32) {
    let mut host = host();
    host.limits.consumer.assignment_interval_ms = interval_ms;
    host.now_ms = 1_000;
    let consumers = (0..1_000).map(|at| Consumer {
        id: format!("m{at}"),
        epoch: 0,
        told: Vec::new(),
        reads: reads(at),
    });
    let mut consumers: Vec<Consumer> = consumers.collect();
    consumers
        .iter_mut()
        .for_each(|consumer| host.live(consumer));
    host.until_stable(&mut consumers);
    for mut consumer in consumers.drain(..100) {
        consumer.epoch = -1;
        host.live(&mut consumer);
    }
    host.until_stable(&mut consumers);
    host.coordinator.check_invariants();
    let owned = consumers.iter().flat_map(|consumer| &consumer.told);
    let owned: usize = owned.map(|topic| topic.partitions.len()).sum();
    assert_eq!(owned, 1_000);
}

#[test]
fn a_consumer_group_of_a_thousand_is_stable_soon_and_again_when_a_hundred_leave() {
    at_most(4_400, || {
        a_large_group(|_| TOPICS.map(str::to_owned).to_vec(), 1_000)
    });
}

#[test]
fn a_consumer_group_of_a_thousand_is_assigned_anew_for_each_of_them() {
    let work = || a_large_group(|_| TOPICS.map(str::to_owned).to_vec(), 0);
    // Counting the instructions takes a minute.
    match ottla_testkit::tier::quick_or_long(None, Some(44_000)) {
        Some(millions) => at_most(millions, work),
        None => work(),
    }
}

#[test]
fn a_thousand_members_that_read_different_topics_are_stable_soon() {
    let reads = |at: usize| match at % 3 {
        0 => TOPICS.map(str::to_owned).to_vec(),
        1 => TOPICS[..50].iter().map(|name| (*name).to_owned()).collect(),
        _ => TOPICS[50..].iter().map(|name| (*name).to_owned()).collect(),
    };
    at_most(3_800, || a_large_group(reads, 1_000));
}
