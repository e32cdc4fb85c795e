//! Tests of hidden topics: the renames of their logs with a crash at every disk operation, and
//! their purge.
#![allow(clippy::unwrap_used)]

use ottla_controller::record::MetadataRecord;
use ottla_protocol::messages::create_acls_request::AclCreation;
use ottla_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use std::sync::Arc;

use ottla_controller::command::TopicRef;
use ottla_controller::decide::{BrokerReports, Limits, decide};
use ottla_controller::{Command, MetadataImage};
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use ottla_protocol::messages::{
    CreateAclsRequest, DeleteRecordsRequest, ListOffsetsRequest, StrBytes, TopicName,
};
use ottla_protocol::topic_name::hidden_name;
use ottla_protocol::types::TopicId;
use ottla_replica::testing::run_at;
use ottla_storage::disk::Disk as _;
use ottla_storage::disk::memory::Crash;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::cluster::purger::Purger;
use crate::handlers::testing::TestBroker;

const DAY_MS: i64 = 86_400_000;

fn hide(retention_ms: i64) -> Command {
    let topics = vec![TopicRef::Name("t".into())];
    Command::HideTopics {
        topics,
        retention_ms,
    }
}

fn undelete(id: TopicId) -> Command {
    Command::UndeleteTopic {
        name: "t".into(),
        topic_id: Some(id),
        validate_only: false,
    }
}

fn records_of(image: &MetadataImage, command: &Command) -> Vec<MetadataRecord> {
    let mut rng = StdRng::seed_from_u64(0);
    let records = decide(
        image,
        &Limits::default(),
        &BrokerReports::default(),
        command,
        0,
        &mut rng,
    )
    .records;
    assert!(!records.is_empty(), "{command:?}");
    records
}

fn run(test: &TestBroker, command: &Command) {
    test.apply_records(&records_of(&test.image(), command));
}

/// Creates topic `t` with these records. Its second partition stays empty.
fn create(test: &TestBroker, values: &[&[u8]]) -> TopicId {
    test.create_topic("t", 2);
    for value in values {
        test.append("t", 0, &[value]);
    }
    test.sync("t", 0);
    TopicId(test.topic_id("t"))
}

/// Returns a broker with a hidden topic whose first record was deleted, and a newer topic `t`.
fn with_two_topics() -> (TestBroker, TopicId, TopicId) {
    let test = TestBroker::new();
    let old = create(&test, &[b"trimmed", b"old"]);
    let topic = DeleteRecordsTopic::default()
        .with_name(TopicName(StrBytes::from_static_str("t")))
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(1)]);
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]);
    let trimmed = test.call(2, request.with_timeout_ms(1_000));
    assert_eq!(trimmed.topics[0].partitions[0].low_watermark, 1);
    run(&test, &hide(DAY_MS));
    let new = create(&test, &[b"new 1", b"new 2", b"new 3"]);
    test.write_checkpoints();
    test.append("t", 0, &[b"new 4"]);
    test.sync("t", 0);
    (test, old, new)
}

/// Returns the metadata after the two topics have changed places.
fn swapped(test: &TestBroker, old: TopicId) -> Arc<MetadataImage> {
    let mut image = MetadataImage::clone(&test.image());
    for command in [hide(DAY_MS), undelete(old)] {
        for record in records_of(&image, &command) {
            image.apply(&record);
        }
    }
    Arc::new(image)
}

fn check_swapped(test: &TestBroker, new: TopicId) {
    assert_eq!(test.values("t", 0), [b"old"]);
    assert_eq!(
        test.values(&hidden_name(new), 0),
        [b"new 1", b"new 2", b"new 3", b"new 4"]
    );
    for (index, end) in [(0, 3), (1, 1)] {
        test.append("t", index, &[b"more"]);
        assert_eq!(
            test.partition("t", index).marks().unwrap().log_end_offset.0,
            end
        );
    }
    assert_eq!(test.replicas.incidents(), []);
    assert_eq!(test.replicas.strays.list().len(), 0);
}

#[test]
fn a_crash_at_every_operation_of_a_deletion_and_an_undeletion_loses_nothing() {
    let swap = |test: &TestBroker, old| {
        run(test, &hide(DAY_MS));
        run(test, &undelete(old));
    };
    let (test, old, new) = with_two_topics();
    let before = test.disk.operations();
    swap(&test, old);
    let operations = test.disk.operations() - before;
    check_swapped(&test, new);
    for point in 0..=operations {
        for crash in [
            Crash::Process,
            Crash::PowerLossOfAllUnsynced,
            Crash::PowerLoss { seed: point },
        ] {
            let (test, old, new) = with_two_topics();
            test.disk.halt_after(point);
            swap(&test, old);
            test.disk.crash(crash);
            check_swapped(&TestBroker::recovered(&test.disks, test.image()), new);
        }
    }
}

#[test]
fn a_broker_that_was_down_renames_the_folders_at_startup_whenever_that_is_interrupted() {
    for point in 0.. {
        let (test, old, new) = with_two_topics();
        let image = swapped(&test, old);
        test.disk.crash(Crash::PowerLossOfAllUnsynced);
        test.disk.halt_after(point);
        let has_begun = TestBroker::try_starting(&test.disks, Arc::clone(&image)).is_ok();
        test.disk.crash(Crash::PowerLoss { seed: point });
        check_swapped(&TestBroker::recovered(&test.disks, image), new);
        if has_begun {
            return assert!(point > 10, "the startup is too short: {point}");
        }
    }
}

#[test]
fn a_hidden_topic_is_purged_when_its_time_is_over_or_the_disk_is_short_and_not_before() {
    let (test, old, new) = with_two_topics();
    run(&test, &hide(0));
    let live = create(&test, &[b"live"]);
    let existing = || {
        run_at(&mut Purger::new(&test.broker), test.now);
        test.settle();
        [old, new, live].map(|id| test.image().topics.by_id(id).is_some())
    };
    assert_eq!(existing(), [true, false, true]);
    assert_eq!(existing(), [true, false, true]);
    test.disk.set_capacity_bytes(Some(u64::MAX));
    let used = u64::MAX - test.disk.free_bytes().unwrap();
    test.disk.set_capacity_bytes(Some(used + used / 20));
    test.run_housekeeper();
    assert_eq!(existing(), [false, false, true]);
    let folders = test
        .disk
        .list("")
        .unwrap()
        .into_iter()
        .filter(|it| it.is_dir);
    assert_eq!(Vec::from_iter(folders.map(|it| it.name)), ["t-0"]);
}

#[test]
fn only_a_follower_with_the_rights_of_a_broker_gets_the_offsets_of_a_hidden_topic() {
    let test = TestBroker::with_config(&[
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("allow.everyone.if.no.acl.found", "true"),
    ]);
    let id = create(&test, &[b"secret"]);
    run(&test, &hide(DAY_MS));
    let error_for = |replica_id: i32| {
        let topic = ListOffsetsTopic::default()
            .with_name(TopicName(StrBytes::from_string(hidden_name(id))))
            .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(-1)]);
        let request = ListOffsetsRequest::default().with_replica_id(replica_id.into());
        test.call(7, request.with_topics(vec![topic])).topics[0].partitions[0].error_code
    };
    assert_eq!([error_for(-1), error_for(2)], [3, 0]);
    // With an ACL for somebody else on the cluster, this user is no longer allowed everything.
    let acl = AclCreation::default()
        .with_resource_type(4)
        .with_resource_name("kafka-cluster".into())
        .with_resource_pattern_type(3)
        .with_principal("User:broker".into())
        .with_host("*".into())
        .with_operation(2)
        .with_permission_type(3);
    let created = test.call(3, CreateAclsRequest::default().with_creations(vec![acl]));
    assert_eq!(created.results[0].error_code, 0);
    assert_eq!([error_for(-1), error_for(2)], [3, 3]);
}
