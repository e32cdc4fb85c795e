//! Tests that fetch sessions and the ISR check visit only the partitions that have changed, and
//! that they still notice everything that concerns an idle partition.

use ottla_controller::command::{AlterPartitions, TopicRef};
use ottla_controller::record::{BrokerEpoch, SecurityRecord};
use ottla_controller::{Command, MetadataRecord};
use ottla_protocol::messages::fetch_request::ReplicaState;
use ottla_protocol::types::BrokerId as NodeId;
use ottla_security::Principal;
use ottla_security::acl::{self, Acl};

use super::second_broker::{FOLLOWER, LEADER, create_replicated, register_follower};
use super::*;

mod events;
mod implicit;
mod leases;

const VERSION: i16 = 17;
/// The time between two requests. Five such steps make a follower silent, and fifteen lag.
const STEP_MS: u64 = 400;

/// What a response says about a partition: its index, error code and high watermark, and whether it
/// has records.
type Said = (i32, i16, i64, bool);

/// A client with a fetch session for all partitions of the topic `s`.
struct Fetching {
    wire: Wire,
    topic_id: uuid::Uuid,
    replica: ReplicaState,
    session_id: i32,
    session_epoch: i32,
}

fn submit(world: &TestBroker, command: Command) {
    world.broker.controller.submit(command, Box::new(drop));
}

fn epoch_of(world: &TestBroker, id: NodeId) -> BrokerEpoch {
    world.image().brokers.get(id).unwrap().epoch
}

fn consumer(partitions: i32, config: &[(&str, &str)]) -> Fetching {
    let wire = wire_with(&[&[("ottla.durability", "memory")], config].concat());
    wire.world.create_topic("s", partitions);
    Fetching::begin(wire, ReplicaState::default(), partitions)
}

/// Connects to a broker that leads partitions whose other replica is on broker 2.
fn replicated(partitions: i32) -> Wire {
    let wire = wire_with(&[
        ("ottla.durability", "memory"),
        ("min.insync.replicas", "1"),
        ("replica.fetch.wait.max.ms", "500"),
        ("replica.lag.time.max.ms", "6000"),
    ]);
    submit(&wire.world, register_follower(&wire.world));
    submit(&wire.world, create_replicated("s", partitions));
    wire
}

/// Returns broker 2 as the follower of partitions that the test's broker leads.
fn follower(partitions: i32) -> Fetching {
    let wire = replicated(partitions);
    let replica = ReplicaState::default()
        .with_replica_id(FOLLOWER.0.into())
        .with_replica_epoch(epoch_of(&wire.world, FOLLOWER).0);
    Fetching::begin(wire, replica, partitions)
}

impl Fetching {
    /// Opens the session, and runs the ISR check that every new partition gets.
    fn begin(wire: Wire, replica: ReplicaState, partitions: i32) -> Fetching {
        let mut client = Fetching {
            topic_id: wire.world.topic_id("s"),
            wire,
            replica,
            session_id: 0,
            session_epoch: 0,
        };
        let all = Vec::from_iter((0..partitions).map(|partition| (partition, 0)));
        assert_eq!(client.fetch(&all).len(), all.len());
        assert!(client.check_isr().is_empty());
        client
    }

    /// Builds the session's next request, which lists these partitions with their offsets.
    fn request(&mut self, listed: &[(i32, i64)]) -> FetchRequest {
        let partitions = listed.iter().map(|&(at, offset)| fetch_at(at, offset));
        let topic = FetchTopic::default()
            .with_topic_id(self.topic_id)
            .with_partitions(partitions.collect());
        self.session_epoch += 1;
        FetchRequest::default()
            .with_replica_state(self.replica.clone())
            .with_max_bytes(1 << 24)
            .with_min_bytes(1)
            .with_session_id(self.session_id)
            .with_session_epoch(self.session_epoch - 1)
            .with_topics(Vec::from_iter((!listed.is_empty()).then_some(topic)))
    }

    fn answer(&mut self, correlation_id: i32) -> Vec<Said> {
        self.wire.work();
        let response: FetchResponse = self.wire.answer(correlation_id, VERSION);
        assert_eq!(response.error_code, 0);
        self.session_id = response.session_id;
        let partitions = response.responses.iter().flat_map(|it| &it.partitions);
        let said = partitions.map(|it| {
            let has_records = it.records.as_ref().is_some_and(|bytes| !bytes.is_empty());
            (
                it.partition_index,
                it.error_code,
                it.high_watermark,
                has_records,
            )
        });
        said.collect()
    }

    fn call(&mut self, request: &FetchRequest) -> Vec<Said> {
        let id = self.wire.send(VERSION, request);
        self.answer(id)
    }

    fn fetch(&mut self, listed: &[(i32, i64)]) -> Vec<Said> {
        let request = self.request(listed);
        self.call(&request)
    }

    /// Sends a request that waits for records.
    fn park(&mut self, listed: &[(i32, i64)]) -> i32 {
        let request = self.request(listed).with_max_wait_ms(500);
        let id = self.wire.send(VERSION, &request);
        self.wire.work();
        assert!(self.wire.frame().is_none());
        id
    }

    fn append(&self, partition: i32) {
        self.wire.world.append("s", partition, &[b"a"]);
    }

    /// Runs the periodic ISR check and has the controller decide. Returns the partitions for which
    /// it proposed a change, each with the size of the proposed ISR.
    fn check_isr(&self) -> Vec<(i32, usize)> {
        let world = &self.wire.world;
        let isr_changes = &world.broker.replicas.isr_changes;
        assert!(isr_changes.doubted().is_empty());
        let check = isr_changes.check_at(self.wire.now);
        let changes = isr_changes.take(true, &check).into_iter();
        let partitions = Vec::from_iter(changes.map(|(_, change)| change));
        let proposed = Vec::from_iter(partitions.iter().map(|it| (it.partition, it.isr.len())));
        if !partitions.is_empty() {
            let alter = AlterPartitions {
                broker_id: LEADER,
                broker_epoch: epoch_of(world, LEADER),
                partitions,
            };
            submit(world, Command::AlterPartitions(alter));
        }
        proposed
    }

    /// Lets time pass in steps, each with a fetch and an ISR check. Returns all proposals.
    fn keep_fetching(&mut self, steps: usize) -> Vec<(i32, usize)> {
        let mut proposed = Vec::new();
        for _ in 0..steps {
            self.wire.sleep(STEP_MS);
            self.fetch(&[]);
            proposed.extend(self.check_isr());
        }
        proposed
    }

    /// Returns how often partitions are locked while `work` runs.
    fn visits(&mut self, work: impl FnOnce(&mut Fetching)) -> u64 {
        let before = self.wire.world.partition_visits();
        work(self);
        self.wire.world.partition_visits() - before
    }

    /// Reads one batch of partition 1 through a waiting fetch, and runs the ISR check after it.
    fn read_one_batch(&mut self) {
        let id = self.park(&[]);
        self.append(1);
        assert!(matches!(self.answer(id)[..], [(1, 0, _, true)]));
        let id = self.park(&[(1, 1)]);
        self.wire.sleep(500);
        assert!(self.answer(id).len() <= 1);
        self.fetch(&[]);
        assert!(self.check_isr().is_empty());
        assert_eq!(
            self.wire
                .world
                .partition("s", 1)
                .marks()
                .unwrap()
                .high_watermark,
            Offset(1)
        );
    }

    fn stay_idle(&mut self) {
        assert!(self.keep_fetching(20).is_empty());
    }
}

#[test]
fn a_consumer_and_the_isr_check_visit_no_idle_partition() {
    let alone = consumer(2, &[]).visits(Fetching::read_one_batch);
    let mut client = consumer(3_000, &[]);
    assert_eq!(client.visits(Fetching::read_one_batch), alone);
    assert_eq!(client.visits(Fetching::stay_idle), 0);
}

#[test]
fn a_follower_stays_in_the_isr_of_idle_partitions_without_a_visit() {
    let alone = follower(2).visits(Fetching::read_one_batch);
    let mut client = follower(2_000);
    assert_eq!(client.visits(Fetching::read_one_batch), alone);
    assert_eq!(client.visits(Fetching::stay_idle), 0);
    // The first append after a long idle time does not make the follower look late.
    client.append(0);
    assert!(client.check_isr().is_empty());
}

#[test]
fn a_follower_is_told_of_a_high_watermark_that_its_own_fetch_has_moved() {
    let mut client = follower(2);
    client.append(0);
    assert_eq!(client.fetch(&[]), [(0, 0, 0, true)]);
    assert_eq!(client.fetch(&[(0, 1)]), [(0, 0, 1, false)]);
    assert!(client.fetch(&[]).is_empty());
}

#[test]
fn a_silent_follower_leaves_the_isr_of_idle_partitions_and_returns() {
    let mut client = follower(2);
    client.stay_idle();
    client.wire.sleep(5_999);
    assert!(client.check_isr().is_empty());
    client.wire.sleep(1);
    assert_eq!(client.check_isr(), [(0, 1), (1, 1)]);
    assert!(client.check_isr().is_empty());
    assert_eq!(client.visits(|client| drop(client.check_isr())), 0);
    assert_eq!(client.keep_fetching(3), [(0, 2), (1, 2)]);
    assert_eq!(client.visits(Fetching::stay_idle), 0);
    client.wire.sleep(6_000);
    assert_eq!(client.check_isr(), [(0, 1), (1, 1)]);
}

#[test]
fn a_follower_leaves_the_isr_of_a_partition_that_its_new_session_lacks() {
    let mut client = follower(2);
    client.session_epoch = 0;
    client.fetch(&[(0, 0)]);
    assert!(client.keep_fetching(14).is_empty());
    assert_eq!(client.keep_fetching(1), [(1, 1)]);
}

#[test]
fn a_follower_that_forgets_a_partition_leaves_its_isr_two_seconds_after_the_last_fetch() {
    let mut client = follower(2);
    client.wire.sleep(STEP_MS);
    let forgotten = ForgottenTopic::default()
        .with_topic_id(client.topic_id)
        .with_partitions(vec![1]);
    let request = client
        .request(&[])
        .with_forgotten_topics_data(vec![forgotten]);
    client.call(&request);
    client.append(1);
    assert!(client.keep_fetching(3).is_empty());
    assert_eq!(client.keep_fetching(1), [(1, 1)]);
}

#[test]
fn a_follower_that_fetches_is_caught_up_only_at_the_log_end() {
    let mut client = follower(2);
    client.append(1);
    assert!(client.keep_fetching(14).is_empty());
    assert_eq!(client.keep_fetching(1), [(1, 1)]);
}

#[test]
fn an_unfenced_follower_joins_the_isr_of_idle_partitions() {
    let mut client = follower(2);
    let broker_id = FOLLOWER;
    let broker_epoch = epoch_of(&client.wire.world, broker_id);
    submit(
        &client.wire.world,
        Command::FenceBroker {
            broker_id,
            broker_epoch,
        },
    );
    assert!(client.keep_fetching(3).is_empty());
    submit(
        &client.wire.world,
        Command::UnfenceBroker {
            broker_id,
            broker_epoch,
        },
    );
    assert_eq!(client.keep_fetching(1), [(0, 2), (1, 2)]);
}

#[test]
fn a_revoked_right_ends_the_reading_of_idle_and_active_partitions() {
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let config = [
        ("authorizer.class.name", authorizer),
        ("allow.everyone.if.no.acl.found", "true"),
    ];
    let mut client = consumer(2, &config);
    assert_eq!(client.visits(Fetching::stay_idle), 0);
    client.append(1);
    assert_eq!(client.fetch(&[]), [(1, 0, 1, true)]);
    let denial = Acl {
        resource_type: acl::ResourceType::Topic,
        pattern_type: acl::PatternType::Literal,
        name: Arc::from("s"),
        principal: Principal::anonymous(),
        host: Arc::from("*"),
        operation: acl::Operation::Read,
        permission: acl::Permission::Deny,
    };
    let world = Arc::clone(&client.wire.world);
    world.apply_records(&[MetadataRecord::Security(SecurityRecord::Acl(
        denial.clone(),
    ))]);
    for _ in 0..2 {
        assert_eq!(client.fetch(&[]), [(0, 29, -1, false), (1, 29, -1, false)]);
    }
    client.append(0);
    world.apply_records(&[MetadataRecord::Security(SecurityRecord::RemoveAcl(denial))]);
    assert_eq!(client.fetch(&[]), [(0, 0, 1, true), (1, 0, 1, true)]);
}

#[test]
fn partitions_that_a_byte_limit_left_out_are_served_in_turn() {
    let mut client = consumer(3, &[]);
    for partition in [2, 1, 0] {
        client.append(partition);
    }
    for expected in [0, 1, 2, 0] {
        let request = client.request(&[]).with_max_bytes(1);
        let said = client.call(&request);
        let served = said.iter().filter(|said| said.3).map(|said| said.0);
        assert_eq!(Vec::from_iter(served), [expected]);
    }
}

#[test]
fn idle_partitions_count_together_towards_min_bytes() {
    let mut client = consumer(3, &[]);
    let one = client.wire.world.append("s", 0, &[b"a"]) as i32;
    let request = client
        .request(&[])
        .with_max_wait_ms(500)
        .with_min_bytes(3 * one);
    let id = client.wire.send(VERSION, &request);
    client.append(2);
    client.wire.work();
    assert!(client.wire.frame().is_none());
    client.append(1);
    let mut said = client.answer(id);
    said.sort_unstable();
    assert_eq!(said, [(0, 0, 1, true), (1, 0, 1, true), (2, 0, 1, true)]);
}

#[test]
fn an_idle_partition_reports_its_failure_and_its_deletion() {
    let mut client = consumer(2, &[]);
    let id = client.park(&[]);
    client.wire.world.partition("s", 1).take_offline();
    assert_eq!(client.answer(id), [(1, 56, -1, false)]);
    assert_eq!(client.fetch(&[]), [(1, 56, -1, false)]);
    let topics = vec![TopicRef::Id(TopicId(client.topic_id))];
    submit(&client.wire.world, Command::DeleteTopics { topics });
    assert_eq!(
        client.fetch(&[]),
        [(0, 100, -1, false), (1, 100, -1, false)]
    );
}

#[test]
fn a_session_that_pauses_or_loses_a_response_misses_nothing() {
    let mut client = consumer(2, &[]);
    (0..300).for_each(|_| client.append(0));
    assert!(!client.wire.world.partition("s", 0).is_watched());
    assert_eq!(client.fetch(&[(0, 300)]), [(0, 0, 300, false)]);
    client.append(0);
    let request = client
        .request(&[])
        .with_max_wait_ms(500)
        .with_min_bytes(1 << 20);
    client.wire.send(VERSION, &request);
    client.wire.connection = connect(&client.wire.world);
    assert_eq!(client.fetch(&[]), [(0, 0, 301, true)]);
}

#[test]
fn a_second_request_ends_the_wait_of_the_first_and_waits_in_its_place() {
    let mut client = consumer(2, &[]);
    let first = client.park(&[]);
    let request = client.request(&[]).with_max_wait_ms(500);
    let second = client.wire.send(VERSION, &request);
    assert!(client.answer(first).is_empty());
    client.append(1);
    assert_eq!(client.answer(second), [(1, 0, 1, true)]);
}

#[test]
fn a_closed_session_leaves_nothing_in_its_partitions() {
    let mut client = consumer(1, &[]);
    let partition = client.wire.world.partition("s", 0);
    assert!(partition.is_watched());
    client.session_epoch = -1;
    client.fetch(&[]);
    assert!(!partition.is_watched());
}
