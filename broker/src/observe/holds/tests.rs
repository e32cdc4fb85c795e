//! Tests that health names a hold which no broker serves, and that the named command ends it.
#![allow(clippy::unwrap_used)]

use ottla_controller::MetadataRecord;
use ottla_controller::services::{BrokerServices, ServiceState};
use ottla_protocol::types::BrokerId;

use super::*;
use crate::handlers::testing::TestBroker;

fn set(test: &TestBroker, key: &str, value: Option<&str>) {
    test.apply_records(&[MetadataRecord::Config {
        resource: ConfigResource::BrokerDefault,
        name: key.into(),
        value: value.map(Arc::from),
    }]);
}

fn next_step(test: &TestBroker) -> Option<String> {
    unserved(&test.broker, &test.image()).map(|problem| problem.next)
}

fn guards(test: &TestBroker) -> Guards {
    test.partition("t", 0).guards().unwrap()
}

#[test]
fn the_holds_of_removed_urls_end_with_the_commands_that_health_names() {
    let test = TestBroker::new();
    test.create_topic("t", 1);
    assert_eq!(next_step(&test), None);
    set(&test, ID_KEY, Some("1-1"));
    test.configure("t", TABLE_KEY, "log");
    let problem = unserved(&test.broker, &test.image()).unwrap();
    assert_eq!(problem.of, ["the archive", "the table of t"]);
    let commands = "with `ottla cluster config --reset ottla.archive.id` and `ottla topic config \
                    NAME --set ottla.table=none`";
    assert!(problem.next.ends_with(commands), "{}", problem.next);
    assert_eq!(guards(&test).archive, Some(Offset::ZERO));
    assert_eq!(guards(&test).table, Some(Offset::ZERO));

    set(&test, ID_KEY, None);
    assert_eq!(guards(&test).archive, None);
    assert!(!next_step(&test).unwrap().contains(ID_KEY));
    test.configure("t", TABLE_KEY, "none");
    assert_eq!(guards(&test).table, None);
    assert_eq!(next_step(&test), None);
}

#[test]
fn the_hold_of_a_stopped_broker_ends_when_all_topics_are_excluded() {
    let test = TestBroker::with_config(&[(EXCLUDE_KEY, "t")]);
    test.create_topic("t", 1);
    test.apply_records(&[MetadataRecord::Services {
        broker_id: BrokerId(2),
        services: BrokerServices {
            archive: ServiceState::On,
            ..BrokerServices::default()
        },
    }]);
    assert_eq!(guards(&test).archive, Some(Offset::ZERO));
    let next = next_step(&test).unwrap();
    let command = "`ottla cluster config --set 'ottla.archive.topics.exclude=.*'`";
    assert!(next.ends_with(command), "{next}");

    set(&test, EXCLUDE_KEY, Some(".*"));
    assert_eq!(guards(&test).archive, None);
    assert_eq!(next_step(&test), None);
}

#[test]
fn a_broker_that_has_the_urls_holds_before_it_has_reported_them_and_serves_its_holds() {
    let urls = [("ottla.archive.url", "/a"), ("ottla.table.url", "/t")];
    let test = TestBroker::with_config(&urls);
    test.create_topic("t", 1);
    test.configure("t", TABLE_KEY, "log");
    assert_eq!(guards(&test).archive, Some(Offset::ZERO));
    assert_eq!(next_step(&test), None);
}
