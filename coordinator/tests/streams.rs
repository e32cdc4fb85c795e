//! Scenarios for streams groups. After every command the coordinator's invariants must hold, and a
//! replay of its encoded log must give the same state.

mod random;
mod topologies;

use ottla_coordinator::command::{
    CommitOffsets, CommittedOffset, DescribedStreamsGroup, Endpoint, FetchOffsets, GroupType,
    InternalTopic, JoinGroup, MemberRef, Refusal, StatusCode, StreamsHeartbeat,
    StreamsHeartbeatReply, Subtopology, TaskSet, Tasks, TopicPartitionId, Topology,
};
use ottla_coordinator::{Answer, CommandContext, GroupCoordinator, GroupLimits, Token};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use uuid::Uuid;

use crate::harness::{Cluster, Log};

const GROUP: &str = "app";
const REBALANCE_TIMEOUT_MS: i32 = 20_000;

type Heard = Result<StreamsHeartbeatReply, Refusal>;

struct World {
    coordinator: GroupCoordinator,
    log: Log,
    cluster: Cluster,
    limits: GroupLimits,
    now_ms: i64,
}

impl World {
    /// Returns a coordinator that assigns without delay, in a cluster with these topics.
    fn new(topics: &[(&'static str, i32)]) -> World {
        let mut world = World {
            coordinator: GroupCoordinator::new(),
            log: Log::default(),
            cluster: Cluster::default(),
            limits: GroupLimits::default(),
            now_ms: 1_000_000,
        };
        for (name, partitions) in topics {
            world.cluster.change(name, *partitions);
        }
        world.limits.streams.defaults.initial_delay_ms = 0;
        world.limits.streams.defaults.timing.assignment_interval_ms = 0;
        world.coordinator.finish_loading(world.now_ms);
        world
    }

    /// Returns a world in which the topics of [`stateful`] have `partitions` partitions.
    fn with_standbys(partitions: i32, standby_replicas: usize) -> World {
        let mut world = World::new(&[("in", partitions), ("log", partitions)]);
        world.limits.streams.defaults.standby_replicas = standby_replicas;
        world
    }

    fn run<T>(
        &mut self,
        it: impl FnOnce(&mut GroupCoordinator, &mut CommandContext<'_>) -> T,
    ) -> T {
        let mut new_id = Uuid::nil;
        let mut context =
            CommandContext::new(self.now_ms, &self.limits, &mut self.log, &mut new_id)
                .with_topics(&self.cluster);
        let result = it(&mut self.coordinator, &mut context);
        self.coordinator.check_invariants();
        assert_eq!(self.coordinator.snapshot(), self.log.replica.snapshot());
        result
    }

    fn send(&mut self, request: &StreamsHeartbeat) -> Heard {
        self.run(|machine, context| machine.streams_heartbeat(context, request))
    }

    fn error(&mut self, request: &StreamsHeartbeat) -> ErrorCode {
        self.send(request).unwrap_err().error
    }

    /// Returns the reply's epoch and, if it has any, its tasks.
    fn show(&mut self, request: &StreamsHeartbeat) -> String {
        let reply = self.send(request).unwrap();
        let tasks = reply.tasks.as_ref().map(|it| format!(": {}", shown(it)));
        let shown = format!("{}{}", reply.member_epoch, tasks.unwrap_or_default());
        shown.trim_end().to_owned()
    }

    fn statuses(&mut self, request: &StreamsHeartbeat) -> Vec<StatusCode> {
        let statuses = self.send(request).unwrap().statuses;
        statuses.iter().map(|status| status.code).collect()
    }

    fn pass(&mut self, ms: i64) {
        self.now_ms += ms;
        self.run(|machine, context| machine.tick(context));
    }

    /// Replaces the coordinator with one that loads the live records in key order.
    fn fail_over(&mut self) {
        self.coordinator = self.log.by_key();
        self.coordinator.finish_loading(self.now_ms);
        self.pass(0);
    }

    fn described(&self) -> DescribedStreamsGroup {
        self.coordinator.describe_streams(GROUP).unwrap()
    }

    fn member_ids(&self) -> Vec<String> {
        let members = self.described().members.into_iter();
        members.map(|member| member.member_id).collect()
    }

    fn commit(&mut self, member: &str, epoch: i32, partition: i32) -> Result<(), ErrorCode> {
        let key = TopicPartitionId {
            topic: "in".to_owned(),
            topic_id: TopicId::ZERO,
            partition,
        };
        let offset = CommittedOffset {
            offset: Offset(7),
            leader_epoch: LeaderEpoch::NONE,
            metadata: String::new(),
        };
        let request = CommitOffsets {
            group: GROUP.to_owned(),
            member: MemberRef {
                member_id: member.to_owned(),
                instance_id: None,
                generation: epoch,
            },
            knows_member_epochs: true,
            retention_ms: None,
            offsets: vec![(key, offset)],
        };
        let errors = self.run(|machine, context| machine.commit(context, request))?;
        assert_eq!(errors, [ErrorCode::NONE]);
        Ok(())
    }
}

fn internal(name: &str, partitions: i32) -> InternalTopic {
    InternalTopic {
        name: name.to_owned(),
        partitions,
        ..InternalTopic::default()
    }
}

/// Returns one subtopology that reads `in` and has the changelog `log`.
fn stateful() -> Vec<Subtopology> {
    vec![Subtopology {
        id: "0".to_owned(),
        source_topics: vec!["in".to_owned()],
        changelog_topics: vec![internal("log", 0)],
        ..Subtopology::default()
    }]
}

/// Parses tasks of the subtopology `0`: `a1` is an active task, and `s1` a standby task.
fn tasks(text: &str) -> Tasks {
    let of = |role: char| -> TaskSet {
        let words = text.split_whitespace();
        let partitions = words.filter_map(|word| word.strip_prefix(role));
        partitions.map(|it| ("0", it.parse().unwrap())).collect()
    };
    Tasks {
        active: of('a'),
        standby: of('s'),
        ..Tasks::default()
    }
}

fn shown(tasks: &Tasks) -> String {
    let active = tasks.active.iter().map(|(_, it)| format!("a{it}"));
    let standby = tasks.standby.iter().map(|(_, it)| format!("s{it}"));
    Vec::from_iter(active.chain(standby)).join(" ")
}

fn beat(member: &str, epoch: i32) -> StreamsHeartbeat {
    StreamsHeartbeat {
        group: GROUP.to_owned(),
        member_id: member.to_owned(),
        member_epoch: epoch,
        rebalance_timeout_ms: -1,
        ..StreamsHeartbeat::default()
    }
}

fn owning(member: &str, epoch: i32, owned: &str) -> StreamsHeartbeat {
    StreamsHeartbeat {
        owned: Some(tasks(owned)),
        ..beat(member, epoch)
    }
}

/// The first letter of a member's id names its process.
fn join_with(member: &str, subtopologies: Vec<Subtopology>) -> StreamsHeartbeat {
    StreamsHeartbeat {
        rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
        topology: Some(Topology {
            epoch: 0,
            subtopologies,
        }),
        process_id: Some(member[..1].to_owned()),
        ..owning(member, 0, "")
    }
}

fn join(member: &str) -> StreamsHeartbeat {
    join_with(member, stateful())
}

fn as_static(request: StreamsHeartbeat) -> StreamsHeartbeat {
    StreamsHeartbeat {
        instance_id: Some("instance".to_owned()),
        ..request
    }
}

#[test]
fn a_task_moves_only_after_its_owner_has_given_it_up() {
    let mut world = World::with_standbys(2, 1);
    assert_eq!(world.show(&join("a")), "2: a0 a1");
    assert_eq!(world.show(&join("b")), "3: s0");
    // The member keeps the state of the task that it loses, as a standby task.
    assert_eq!(world.show(&beat("a", 2)), "2: a0 s1");
    assert_eq!(world.show(&owning("a", 2, "a0 a1")), "2");
    assert_eq!(world.show(&beat("b", 3)), "3");
    assert_eq!(world.described().state, "Reconciling");
    assert_eq!(world.show(&owning("a", 2, "a0 s1")), "3");
    assert_eq!(world.show(&beat("b", 3)), "3: a1 s0");
    assert_eq!(world.described().state, "Stable");
    // The standby task becomes active without being taken away first.
    assert_eq!(world.show(&beat("a", -1)), "-1");
    assert_eq!(world.show(&beat("b", 3)), "4: a0 a1");
}

#[test]
fn two_threads_of_one_process_never_have_the_same_task() {
    let mut world = World::with_standbys(2, 1);
    assert_eq!(world.show(&join("a1")), "2: a0 a1");
    assert_eq!(world.show(&join("a2")), "3:");
    assert_eq!(world.show(&beat("a1", 2)), "2: a0");
    assert_eq!(world.show(&owning("a1", 2, "a0")), "3");
    assert_eq!(world.show(&beat("a2", 3)), "3: a1");
}

#[test]
fn a_restarted_process_gets_the_tasks_whose_state_it_has_on_disk() {
    let mut world = World::with_standbys(2, 0);
    world.limits.streams.defaults.initial_delay_ms = 3_000;
    for (member, partition) in [("a", 1), ("b", 0)] {
        let mut request = join(member);
        let offsets = [(partition, 500), (99, 1)].into();
        request.task_offsets = Some([("0".to_owned(), offsets)].into());
        assert_eq!(world.statuses(&request), [StatusCode::AssignmentDelayed]);
    }
    world.pass(2_999);
    assert_eq!(world.show(&beat("a", 1)), "1");
    world.pass(1);
    assert_eq!(world.show(&beat("a", 1)), "3: a1");
    assert_eq!(world.show(&beat("b", 1)), "3: a0");
    assert_eq!(world.described().members[0].task_offsets["0"].len(), 1);
}

#[test]
fn a_member_with_a_wrong_epoch_is_fenced_unless_it_only_missed_a_response() {
    let mut world = World::with_standbys(2, 0);
    world.show(&join("a"));
    world.show(&join("b"));
    world.show(&beat("a", 2));
    assert_eq!(world.show(&owning("a", 2, "a0")), "3");
    assert_eq!(world.show(&owning("a", 2, "a0")), "3");
    for request in [
        beat("a", 4),
        beat("a", 2),
        owning("a", 2, "a0 a1"),
        owning("a", 1, ""),
    ] {
        assert_eq!(world.error(&request), ErrorCode::FENCED_MEMBER_EPOCH);
    }
    assert_eq!(world.error(&beat("c", 3)), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(
        world.error(&owning("a", 3, "a2")),
        ErrorCode::INVALID_REQUEST
    );
}

#[test]
fn members_are_removed_at_both_timeouts_also_after_a_failover_and_a_failed_write() {
    let mut world = World::with_standbys(2, 0);
    world.show(&join("a"));
    world.show(&join("b"));
    assert_eq!(world.show(&beat("a", 2)), "2: a0");
    world.fail_over();
    world.pass(i64::from(REBALANCE_TIMEOUT_MS) - 1);
    world.show(&owning("a", 2, "a0 a1"));
    world.log.fails = true;
    world.pass(1);
    world.log.fails = false;
    assert_eq!(world.member_ids(), ["a", "b"]);
    world.pass(500);
    assert_eq!(world.show(&beat("b", 3)), "4: a0 a1");
    world.pass(44_999);
    assert_eq!(world.member_ids(), ["b"]);
    world.pass(1);
    assert_eq!(world.described().state, "Empty");
}

#[test]
fn a_static_member_returns_to_its_tasks_without_a_rebalance() {
    let mut world = World::with_standbys(2, 0);
    assert_eq!(world.show(&as_static(join("a1"))), "2: a0 a1");
    let error = world.error(&as_static(join("a2")));
    assert_eq!(error, ErrorCode::UNRELEASED_INSTANCE_ID);
    assert_eq!(world.show(&as_static(beat("a1", -2))), "-2");
    world.fail_over();
    assert_eq!(world.show(&as_static(join("a2"))), "2: a0 a1");
    assert_eq!(world.member_ids(), ["a2"]);
    let error = world.error(&as_static(beat("a1", 2)));
    assert_eq!(error, ErrorCode::FENCED_INSTANCE_ID);
}

#[test]
fn a_shutdown_request_reaches_every_member_until_the_group_is_empty() {
    let mut world = World::with_standbys(2, 0);
    world.show(&join("a"));
    world.show(&join("b"));
    let mut leave = beat("a", -1);
    leave.shutdown_application = true;
    world.show(&leave);
    assert_eq!(
        world.statuses(&beat("b", 3)),
        [StatusCode::ShutdownApplication]
    );
    world.show(&beat("b", -1));
    assert_eq!(world.statuses(&join("c")), []);
}

#[test]
fn members_learn_which_endpoint_serves_which_partitions() {
    let mut world = World::with_standbys(2, 0);
    let mut first = join("a");
    first.endpoint = Some(Endpoint {
        host: "a.example".to_owned(),
        port: 65_535,
    });
    world.show(&first);
    let reply = world.send(&join("b")).unwrap();
    let endpoints = reply.endpoints.unwrap();
    assert_eq!(Some(&endpoints[0].endpoint), first.endpoint.as_ref());
    assert_eq!(endpoints[0].active, [("in".to_owned(), vec![0, 1])]);
    let mut informed = beat("b", 3);
    informed.endpoint_epoch = reply.endpoint_epoch;
    assert_eq!(world.send(&informed).unwrap().endpoints, None);
    world.show(&beat("a", -1));
    assert_eq!(world.send(&informed).unwrap().endpoints, Some(Vec::new()));
}

#[test]
fn changed_settings_start_an_epoch_and_a_full_group_refuses_new_members() {
    let mut world = World::with_standbys(1, 0);
    world.limits.streams.max_size = 2;
    world.show(&join("a"));
    assert_eq!(world.show(&join("b")), "3:");
    assert_eq!(world.error(&join("c")), ErrorCode::GROUP_MAX_SIZE_REACHED);
    world.limits.streams.defaults.standby_replicas = 2;
    assert_eq!(world.show(&beat("b", 3)), "4: s0");
    world.limits.streams.defaults.rack_aware_tags = vec!["zone".to_owned()];
    assert_eq!(
        world.statuses(&beat("b", 4)),
        [StatusCode::MissingClientTags]
    );
}

#[test]
fn an_old_epoch_may_commit_only_for_tasks_that_the_member_had_then() {
    let mut world = World::with_standbys(2, 0);
    world.show(&join("a"));
    world.show(&join("b"));
    world.show(&beat("a", 2));
    assert_eq!(world.commit("a", 2, 1), Ok(()));
    world.show(&owning("a", 2, "a0"));
    assert_eq!(world.commit("a", 2, 1), Err(ErrorCode::STALE_MEMBER_EPOCH));
    world.show(&beat("b", -1));
    assert_eq!(world.show(&beat("a", 3)), "4: a0 a1");
    world.fail_over();
    assert_eq!(world.commit("a", 2, 0), Ok(()));
    assert_eq!(world.commit("a", 3, 1), Err(ErrorCode::STALE_MEMBER_EPOCH));
    assert_eq!(world.commit("a", 5, 0), Err(ErrorCode::STALE_MEMBER_EPOCH));
    assert_eq!(world.commit("", -1, 0), Err(ErrorCode::UNKNOWN_MEMBER_ID));
}

#[test]
fn offsets_expire_only_while_the_group_is_empty_and_take_the_group_with_them() {
    let mut world = World::with_standbys(1, 0);
    world.limits.offsets_retention_ms = 1_000;
    world.limits.streams.defaults.timing.session_timeout_ms = 3_600_000;
    world.show(&join("a"));
    world.commit("a", 2, 0).unwrap();
    world.pass(600_000);
    assert_eq!(world.coordinator.offset_count(), 1);
    world.show(&beat("a", -1));
    world.pass(600_000);
    assert_eq!(world.coordinator.group_count(), 0);
    assert_eq!(world.log.by_key().snapshot(), []);
}

#[test]
fn an_empty_group_changes_between_the_protocols_and_keeps_its_offsets() {
    let mut world = World::with_standbys(1, 0);
    let classic = JoinGroup {
        group: GROUP.to_owned(),
        member_id: String::new(),
        instance_id: None,
        client: Default::default(),
        protocol_type: "consumer".to_owned(),
        protocols: vec![("stream".to_owned(), Default::default())],
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        requires_known_member_id: false,
        supports_skipping_assignment: false,
        reason: None,
    };
    let join_classic = |world: &mut World| {
        world.run(|machine, context| {
            machine.join(context, Token(1), classic.clone());
            context.answers.pop()
        })
    };
    world.commit("", -1, 0).unwrap();
    for _ in 0..2 {
        assert_eq!(world.show(&join("a")), "2: a0");
        let Some((_, Answer::Join(refused))) = join_classic(&mut world) else {
            panic!("the classic member was not refused");
        };
        assert_eq!(refused.error, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        world.show(&beat("a", -1));
        join_classic(&mut world);
        assert_eq!(world.coordinator.type_of(GROUP), Some(GroupType::Classic));
        assert_eq!(world.error(&join("a")), ErrorCode::GROUP_ID_NOT_FOUND);
        // The classic member joins, and is removed because it never syncs.
        (0..3).for_each(|_| world.pass(10_000));
    }
    world.show(&join("a"));
    world.fail_over();
    let request = FetchOffsets {
        group: GROUP.to_owned(),
        member_id: Some("a".to_owned()),
        member_epoch: 2,
        only_stable: false,
        partitions: Some(vec![("in".to_owned(), 0)]),
    };
    let fetched = world.coordinator.fetch_offsets(&world.cluster, &request);
    assert_eq!(
        fetched.unwrap()[0].committed.as_ref().unwrap().offset,
        Offset(7)
    );
}

#[test]
fn a_member_from_another_cluster_rejoins_a_group_that_has_only_offsets() {
    let mut world = World::with_standbys(1, 0);
    assert_eq!(world.error(&beat("a", 7)), ErrorCode::GROUP_ID_NOT_FOUND);
    world.commit("", -1, 0).unwrap();
    assert_eq!(world.error(&beat("a", 7)), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(world.commit("a", 7, 0), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(world.show(&join("a")), "2: a0");
}
