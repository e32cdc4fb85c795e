//! Tests when a broker reports its services, and how long a failure of a store lasts.
#![allow(clippy::unwrap_used)]

use ottla_controller::version::OTTLA_VERSION;
use ottla_controller::{MetadataRecord, Service};
use ottla_replica::testing::run_at;
use ottla_service::{Failure, FailureKind};

use super::*;
use crate::handlers::testing::TestBroker;

const ARCHIVE: (&str, &str) = ("ottla.archive.url", "/archive");

fn reported(test: &TestBroker) -> Option<BrokerServices> {
    test.image().services.of(test.broker.node_id).cloned()
}

fn finalize(test: &TestBroker, level: Level) {
    test.apply_records(&[MetadataRecord::Feature {
        name: OTTLA_VERSION.into(),
        level: level.0,
        epoch: 9,
    }]);
}

fn archive_of(broker_id: BrokerId) -> MetadataRecord {
    let services = BrokerServices {
        archive: ServiceState::On,
        ..BrokerServices::default()
    };
    MetadataRecord::Services {
        broker_id,
        services,
    }
}

#[test]
fn a_broker_reports_its_file_once_and_only_from_level_2() {
    let test = TestBroker::with_config(&[ARCHIVE, (EXCLUDE_KEY, "scratch")]);
    let mut task = ServiceReporter::new(&test.broker);
    finalize(&test, Level::TIERS);
    run_at(&mut task, test.now);
    assert_eq!(reported(&test), None);

    finalize(&test, Level::SERVICES);
    run_at(&mut task, test.now);
    let metadata = &test.broker.metadata;
    assert!(metadata.is_archived("orders") && !metadata.is_archived("scratch"));
    assert!(test.image().able_brokers(Service::Tables).is_empty());
    let applied = metadata.applied();
    run_at(&mut task, test.now + INTERVAL * 2);
    assert_eq!(metadata.applied(), applied);
}

#[test]
fn a_broker_without_services_reports_only_once_another_has() {
    let test = TestBroker::with_config(&[(TOPICS_KEY, "orders")]);
    let mut task = ServiceReporter::new(&test.broker);
    assert_eq!(run_at(&mut task, test.now), None);
    assert_eq!(reported(&test), None);
    test.apply_records(&[archive_of(BrokerId(7))]);
    assert!(task.notifier.take());
    run_at(&mut task, test.now);
    assert_eq!(reported(&test), Some(BrokerServices::default()));
}

#[test]
fn a_broker_that_restarts_without_a_service_withdraws_its_report() {
    let test = TestBroker::new();
    test.apply_records(&[archive_of(test.broker.node_id)]);
    assert!(test.broker.metadata.is_archived("orders"));
    run_at(&mut ServiceReporter::new(&test.broker), test.now);
    assert!(!test.broker.metadata.is_archived("orders"));
}

#[test]
fn a_report_that_the_metadata_does_not_show_is_due_again() {
    let test = TestBroker::new();
    test.apply_records(&[archive_of(BrokerId(7))]);
    test.silence_controller();
    let mut task = ServiceReporter::new(&test.broker);
    let due = test.now + INTERVAL;
    assert_eq!(run_at(&mut task, test.now), Some(due));
    assert_eq!(run_at(&mut task, test.now + INTERVAL / 2), Some(due));
    assert_eq!(run_at(&mut task, due), Some(due + INTERVAL));
}

#[test]
fn a_failure_outlasts_the_work_that_met_it_and_lasts_longer_when_it_returns() {
    let test = TestBroker::with_config(&[ARCHIVE]);
    let mut task = ServiceReporter::new(&test.broker);
    // The store fails, and the work then moves to another broker.
    let mut failing_time = |start: Instant| {
        let work = test.broker.copies.reporter(CopyKind::Backup, "copying", "");
        let failure = Failure {
            kind: FailureKind::Store,
            id: "store_failed",
            cause: "the mount is gone".to_owned(),
            hint: None,
        };
        work.failed(failure.clone(), start);
        let reported_at = start + Duration::from_secs(5);
        work.failed(failure, reported_at);
        run_at(&mut task, reported_at);
        drop(work);
        let mut now = reported_at;
        while reported(&test).unwrap().archive == ServiceState::Failing {
            assert!(now < reported_at + PAUSE_MAX);
            now += INTERVAL;
            run_at(&mut task, now);
        }
        now - reported_at
    };
    let minute = Duration::from_secs(60);
    let times = [0, 1, 2, 60].map(|minutes| failing_time(test.now + minute * minutes));
    assert_eq!(times, [1, 2, 4, 1].map(|factor| PAUSE_MIN * factor));
}
