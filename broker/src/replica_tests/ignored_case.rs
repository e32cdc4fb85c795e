//! Tests of topics whose names differ only in case, on a disk that ignores case. Most create the
//! second topic at the controller, as a request to a broker with another kind of disk does.

use ottla_controller::command::TopicRef;
use ottla_controller::decide::{BrokerReports, Limits, decide};
use ottla_controller::{Command, MetadataRecord};
use ottla_protocol::messages::create_topics_request::CreatableTopic;
use ottla_protocol::messages::metadata_request::MetadataRequestTopic;
use ottla_protocol::messages::{CreateTopicsRequest, MetadataRequest};
use ottla_protocol::private_tags::UNDELETE_TAG;
use ottla_protocol::types::TopicId;
use ottla_replica::testing;
use ottla_storage::disk::memory::Crash;
use ottla_storage::disk::write_file_atomically;
use ottla_storage::layout::FORMAT_STAMP;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::handlers::testing::TestBroker;
use crate::handlers::wire::wire_name;

fn started(disk_count: usize, ignores_case: bool) -> TestBroker {
    let disks = testing::disks(disk_count);
    for disk in &disks {
        disk.set_ignores_case(ignores_case);
        write_file_atomically(&**disk, FORMAT_STAMP, b"version=3\n").unwrap();
    }
    TestBroker::recovered(&disks, TestBroker::new().image())
}

fn restart(test: &TestBroker) -> TestBroker {
    for disk in &test.disks {
        disk.crash(Crash::Process);
    }
    TestBroker::recovered(&test.disks, test.image())
}

fn run(test: &TestBroker, command: &Command) {
    let mut rng = StdRng::seed_from_u64(0);
    let decision = decide(
        &test.image(),
        &Limits::default(),
        &BrokerReports::default(),
        command,
        0,
        &mut rng,
    );
    assert!(!decision.records.is_empty(), "{command:?}");
    test.apply_records(&decision.records);
}

fn hide(test: &TestBroker, name: &str) {
    let command = Command::HideTopics {
        topics: vec![TopicRef::Name(name.into())],
        retention_ms: 60_000,
    };
    run(test, &command);
}

fn purge(test: &TestBroker, name: &str) {
    let topic_id = TopicId(test.topic_id(name));
    test.apply_records(&[MetadataRecord::RemoveTopic { topic_id }]);
    test.settle();
}

/// Writes the topic's name to it.
fn write(test: &TestBroker, name: &str) {
    test.append(name, 0, &[name.as_bytes()]);
    test.sync(name, 0);
}

/// Checks that the topic has its record, now and after a restart. Returns the restarted broker.
fn check_intact(test: &TestBroker, name: &str) -> TestBroker {
    assert_eq!(test.values(name, 0), [name.as_bytes()]);
    let test = restart(test);
    assert_eq!(test.values(name, 0), [name.as_bytes()]);
    test.run_housekeeper();
    assert_eq!(test.replicas.strays.list().len(), 0);
    test
}

fn create(test: &TestBroker, names: &[&str]) -> Vec<i16> {
    let topics = names.iter().map(|name| {
        CreatableTopic::default()
            .with_name(wire_name(name))
            .with_num_partitions(1)
            .with_replication_factor(1)
    });
    let request = CreateTopicsRequest::default().with_topics(topics.collect());
    let response = test.call(7, request.with_timeout_ms(1_000));
    response.topics.iter().map(|it| it.error_code).collect()
}

#[test]
fn a_broker_refuses_the_second_name_only_if_its_disk_ignores_case() {
    for (ignores_case, error) in [(false, 0), (true, 17)] {
        let test = started(1, ignores_case);
        assert_eq!(create(&test, &["orders", "ORDERS"]), [0, error]);
        assert_eq!(create(&test, &["Orders", "orders"]), [error, 36]);
        let topic = MetadataRequestTopic::default().with_name(Some(wire_name("orderS")));
        test.call(
            12,
            MetadataRequest::default().with_topics(Some(vec![topic])),
        );
        let names = Vec::from_iter(test.image().topics.iter().map(|it| it.name.clone()));
        assert_eq!(names.len(), if ignores_case { 1 } else { 4 });
        for name in &names {
            write(&test, name);
        }
        for name in &names {
            assert_eq!(test.values(name, 0), [name.as_bytes()]);
        }
    }
}

#[test]
fn the_replica_of_the_second_topic_is_offline_and_its_deletion_spares_the_first() {
    for (is_written_first, delete) in [(true, hide as fn(&TestBroker, &str)), (false, purge)] {
        let test = started(1, true);
        test.create_topic("orders", 1);
        if is_written_first {
            write(&test, "orders");
        }
        test.create_topic("Orders", 2);
        assert!(test.try_append("Orders", 0, &[b"typo"]).is_err());
        test.append("Orders", 1, &[b"its folder is free"]);
        if !is_written_first {
            write(&test, "orders");
        }
        let test = check_intact(&test, "orders");
        assert!(test.partition("Orders", 0).is_known_offline());
        delete(&test, "Orders");
        check_intact(&test, "orders");
    }
}

#[test]
fn an_undeleted_topic_keeps_its_records_until_its_folder_name_is_free() {
    let test = started(1, true);
    test.create_topic("orders", 1);
    write(&test, "orders");
    hide(&test, "orders");
    test.create_topic("Orders", 1);
    write(&test, "Orders");
    let topic = CreatableTopic::default()
        .with_name(wire_name("orders"))
        .with_unknown_tagged_field(UNDELETE_TAG, vec![0; 16].into());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]);
    assert_eq!(test.call(7, request).topics[0].error_code, 17);
    let undelete = Command::UndeleteTopic {
        name: "orders".into(),
        topic_id: None,
        validate_only: false,
    };
    run(&test, &undelete);
    assert!(test.partition("orders", 0).is_known_offline());
    let test = check_intact(&test, "Orders");
    assert!(test.partition("orders", 0).is_known_offline());
    purge(&test, "Orders");
    check_intact(&restart(&test), "orders");
}

#[test]
fn a_partition_does_not_move_onto_the_folder_of_another_topic() {
    let test = started(2, true);
    for name in ["orders", "Orders"] {
        test.create_topic(name, 1);
        write(&test, name);
    }
    let to = test.partition("orders", 0).log_dir();
    let moving = test.partition("Orders", 0);
    test.replicas.mover.ask(&moving, &to).unwrap();
    test.run_mover();
    test.settle();
    assert!(!moving.is_in(&to) && to.disk.exists("orders-0").unwrap());
    check_intact(&check_intact(&test, "orders"), "Orders");
}
