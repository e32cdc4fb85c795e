//! Tests which problem each status of a copy becomes, and the acknowledgement of losses.
#![allow(clippy::unwrap_used)]

use std::ops::Range;
use std::time::Duration;

use ottla_controller::record::MetadataRecord;
use ottla_controller::services::{BrokerServices, ServiceState};
use ottla_controller::version::OTTLA_VERSION;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::health::losses::RESOURCE_TYPE;
use ottla_protocol::loss::Loss;
use ottla_protocol::messages as api;
use ottla_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ottla_protocol::messages::describe_configs_request::DescribeConfigsResource;
use ottla_protocol::types::{BrokerId, TopicId};
use ottla_service::Pause;

use super::*;
use crate::handlers::testing::TestBroker;
use crate::handlers::wire::text;

const GROUP: i8 = 32;

fn later(test: &TestBroker) -> Vec<Problem> {
    let now = test.now + Duration::from_secs(7);
    problems(&test.broker, &test.image(), now)
}

/// Returns each problem's id and names.
fn found(test: &TestBroker) -> Vec<String> {
    let all = later(test).into_iter();
    Vec::from_iter(all.map(|problem| format!("{}: {}", problem.id, problem.names(9))))
}

fn stopped(id: &'static str, cause: &str) -> Failure {
    Failure {
        kind: FailureKind::Permanent,
        id,
        cause: cause.to_owned(),
        hint: None,
    }
}

fn loss(topic_id: TopicId, offsets: Range<i64>) -> Loss {
    Loss::new("t", topic_id, 0, offsets)
}

/// Replaces the keys of a config resource, and returns the error code.
fn replace(test: &TestBroker, kind: i8, name: &str, keys: &[&str]) -> ErrorCode {
    let config = |key: &&str| AlterableConfig::default().with_name(text(key));
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(keys.iter().map(config).collect());
    let request = api::AlterConfigsRequest::default().with_resources(vec![resource]);
    ErrorCode(test.call(2, request).responses[0].error_code)
}

fn described(test: &TestBroker, name: &str) -> Vec<String> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(RESOURCE_TYPE)
        .with_resource_name(text(name));
    let request = api::DescribeConfigsRequest::default().with_resources(vec![resource]);
    let rows = test.call(4, request).results.remove(0).configs;
    Vec::from_iter(rows.iter().map(|row| row.name.to_string()))
}

#[test]
fn every_copy_that_fails_is_overdue_or_has_missed_records_makes_the_broker_unhealthy() {
    for (copy, prefix, overdue) in [
        (CopyKind::Backup, "archive", "overdue"),
        (CopyKind::Link, "link", "overdue"),
        (CopyKind::Table, "tables", "overdue"),
        (CopyKind::Tier, "tier", "upload_stalled"),
    ] {
        let test = TestBroker::new();
        let [failing, late] = ["a", "b"].map(|it| test.broker.copies.reporter(copy, "copying", it));
        assert_eq!(found(&test), [""; 0]);
        failing.failed(stopped("E1", "it is broken"), test.now);
        late.set_deadline(Some(test.now));
        late.set_losses(vec![loss(TopicId::ZERO, 5..9)]);
        let expected = [
            format!("{prefix}_failing: a: copying: it is broken"),
            format!("{prefix}_{overdue}: b: copying is overdue by 7 s"),
            format!("{prefix}_missed_records: t-0 at offsets 5-8"),
        ];
        assert_eq!(found(&test), expected);
        let is_problem = |it: &Problem| it.is_about_copies() && !it.is_remark();
        assert!(later(&test).iter().all(is_problem));
    }
}

#[test]
fn a_topic_counts_once_and_the_hint_of_its_failure_comes_first() {
    let test = TestBroker::new();
    let reporter = |duty| test.broker.copies.reporter(CopyKind::Table, duty, "t");
    let (committing, publishing) = (reporter("committing"), reporter("publishing"));
    let hinted = Failure {
        hint: Some("mount the store".to_owned()),
        ..stopped("E1", "no store")
    };
    committing.failed(hinted, test.now);
    publishing.failed(stopped("E2", "no catalog"), test.now);
    let problem = later(&test).remove(0);
    let name = "t: committing: no store; publishing: no catalog";
    assert_eq!((problem.count, problem.names(9).as_str()), (1, name));
    let next = format!("mount the store; {}", health::TABLES_FAILING.next);
    assert_eq!(problem.next, next);
}

#[test]
fn the_check_of_the_store_is_listed_but_is_no_topic() {
    let test = TestBroker::new();
    let _reporters = ["", "a", "b"].map(|name| {
        let reporter = test
            .broker
            .copies
            .reporter(CopyKind::Table, "writing", name);
        reporter.failed(stopped("E1", "no store"), test.now);
        reporter
    });
    let problem = later(&test).remove(0);
    assert_eq!(problem.cause, "The tables of 2 topics make no progress");
    assert_eq!(problem.of.len(), 3);
}

#[test]
fn each_damaged_object_counts_once() {
    let test = TestBroker::new();
    let _reporters =
        [("reading", "a"), ("checking", "a"), ("reading", "b")].map(|(duty, cause)| {
            let reporter = test.broker.copies.reporter(CopyKind::Tier, duty, "t-0");
            reporter.failed(stopped(health::TIER_OBJECTS_DAMAGED.id, cause), test.now);
            reporter
        });
    assert_eq!(found(&test), ["tier_objects_damaged: t-0: a, t-0: b"]);
}

#[test]
fn an_unchecked_copy_is_a_problem_unless_a_failure_of_such_a_copy_is_reported() {
    let test = TestBroker::new();
    let board = &test.broker.copies;
    let check = board.first_check(CopyKind::Link, "checking", "l");
    assert_eq!(found(&test), ["copies_unchecked: l: checking"]);
    let problem = later(&test).remove(0);
    assert!(problem.is_about_copies() && !problem.is_remark());

    let link = board.reporter(CopyKind::Link, "copying", "l");
    link.failed(stopped("E1", "it is broken"), test.now);
    assert_eq!(found(&test), ["link_failing: l: copying: it is broken"]);
    drop((link, check));
    assert_eq!(found(&test), [""; 0]);
}

#[test]
fn a_paused_link_is_a_remark() {
    let test = TestBroker::new();
    let link = test.broker.copies.reporter(CopyKind::Link, "copying", "l");
    link.set_deadline(Some(test.now));
    link.set_pause(Some(Pause::default()));
    assert_eq!(found(&test), ["link_paused: l: copying is paused"]);
    let stopped_topics = vec!["a".to_owned(), "b".to_owned()];
    link.set_pause(Some(Pause { stopped_topics }));
    let named = "link_paused: l: copying is paused, and topics have stopped: a, b";
    assert_eq!(found(&test), [named]);
    assert!(later(&test)[0].is_remark());
}

#[test]
fn a_broker_reports_the_stores_that_only_its_peers_have() {
    let test = TestBroker::with_config(&[("ottla.table.url", "file:///tables")]);
    test.create_topic("plain", 1);
    test.create_topic("tiered", 1);
    test.configure("tiered", "remote.storage.enable", "true");
    assert_eq!(found(&test), [""; 0]);
    test.apply_records(&[MetadataRecord::Services {
        broker_id: BrokerId(7),
        services: BrokerServices {
            archive: ServiceState::On,
            tables: ServiceState::On,
            tier: ServiceState::On,
            ..BrokerServices::default()
        },
    }]);
    let expected = [
        "tier_failing: tiered-0: copying to the tier: tiered storage is off on this broker",
        "store_not_configured: ottla.archive.url, remote.log.storage.system.enable",
    ];
    assert_eq!(found(&test), expected);
}

#[test]
fn a_broker_without_its_peers_archive_is_degraded_once_it_has_long_kept_expired_records() {
    let test = TestBroker::new();
    let topics = ["expired", "just-expired", "kept"];
    for topic in topics {
        test.create_topic(topic, 1);
        test.configure(topic, "retention.ms", "-1");
        test.append(topic, 0, &[b"a"]);
        test.sync(topic, 0);
    }
    test.apply_records(&[MetadataRecord::Services {
        broker_id: BrokerId(7),
        services: BrokerServices {
            archive: ServiceState::On,
            ..BrokerServices::default()
        },
    }]);
    let check_retention = |now_ms| {
        for topic in topics {
            let check = test.partition(topic, 0).expire(None, now_ms).unwrap();
            assert!(check.expired.is_none(), "{topic}");
        }
    };
    let now_ms = test.broker.clock.wall_ms();
    test.configure("expired", "retention.bytes", "0");
    check_retention(now_ms - HELD_BACK_MAX_MS - 1);
    test.configure("just-expired", "retention.bytes", "0");
    check_retention(now_ms);
    let remark = "store_not_configured: ottla.archive.url";
    assert_eq!(found(&test), ["holds_unreleased: expired", remark]);
    let problem = &later(&test)[0];
    assert!(!problem.is_remark() && problem.is(health::HOLDS_UNRELEASED));

    test.configure("expired", "retention.bytes", "-1");
    check_retention(now_ms);
    assert_eq!(found(&test), [remark]);
}

#[test]
fn a_broker_without_a_url_names_the_topics_that_have_tables() {
    let test = TestBroker::new();
    test.create_topic("plain", 1);
    test.create_topic("t", 2);
    test.configure("t", "ottla.table", "log");
    assert_eq!(found(&test), ["tables_without_url: t"]);
}

#[test]
fn an_acknowledgement_covers_only_its_copy_its_topic_and_its_offsets() {
    let test = TestBroker::new();
    test.create_topic("t", 1);
    let id = TopicId(test.topic_id("t"));
    let reporter = |copy| test.broker.copies.reporter(copy, "copying", "");
    let (backup, table) = (reporter(CopyKind::Backup), reporter(CopyKind::Table));
    backup.set_losses(vec![loss(id, 5..9)]);
    let name = missed_records(&test.broker)[0].resource_name();
    assert_eq!(replace(&test, RESOURCE_TYPE, &name, &["5-8"]).0, 0);
    assert_eq!(described(&test, &name), ["5-8"]);
    let remark = "losses_acknowledged: archive_missed_records: t-0 at offsets 5-8";
    assert_eq!(found(&test), [remark]);
    assert!(later(&test)[0].is_remark());

    table.set_losses(vec![loss(id, 5..9)]);
    let of_table = "tables_missed_records: t-0 at offsets 5-8";
    assert_eq!(found(&test), [of_table, remark]);
    drop(table);
    for (other, offsets) in [(loss(id, 5..10), "5-9"), (loss(TopicId::ZERO, 5..9), "5-8")] {
        backup.set_losses(vec![other]);
        let expected = format!("archive_missed_records: t-0 at offsets {offsets}");
        assert_eq!(found(&test), [expected]);
    }
}

#[test]
fn acknowledgements_are_no_groups() {
    let test = TestBroker::new();
    let name = format!("link_missed_records/{}/0", TopicId::ZERO);
    assert_eq!(replace(&test, RESOURCE_TYPE, &name, &["0-0"]).0, 0);
    let groups = api::ListConfigResourcesRequest::default().with_resource_types(vec![GROUP]);
    assert!(test.call(1, groups).config_resources.is_empty());
    let as_group = replace(&test, GROUP, &format!("\0losses/{name}"), &[]);
    assert_eq!(as_group, ErrorCode::INVALID_REQUEST);
    assert_eq!(described(&test, &name), ["0-0"]);
}

#[test]
fn an_acknowledgement_must_be_well_formed_and_needs_level_2() {
    let test = TestBroker::new();
    let name = format!("link_missed_records/{}/0", TopicId::ZERO);
    let is_refused = |name: &str, key: &str| {
        replace(&test, RESOURCE_TYPE, name, &[key]) == ErrorCode::INVALID_REQUEST
    };
    assert!(is_refused("t-0", "5-8") && is_refused(&name, "all"));
    assert!(!is_refused(&name, "5-8"));
    test.apply_records(&[MetadataRecord::Feature {
        name: OTTLA_VERSION.into(),
        level: 1,
        epoch: 100,
    }]);
    assert!(is_refused(&name, "5-8"));
}
