//! Tests that each unhealthy state is listed with the affected names, and that a healthy broker
//! reports no problem.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use ottla_controller::decide::DiskProblem;
use ottla_controller::record::{MetadataRecord, PartitionEpoch, PartitionRecord};
use ottla_protocol::health::Report;
use ottla_protocol::messages::DescribeClusterRequest;
use ottla_protocol::private_tags::REPORT_TAG;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_storage::disk::memory::Crash;
use ottla_storage::log::quarantine;

use super::*;
use crate::handlers::testing::TestBroker;

/// Returns each problem's id and names. Lagging voters are excluded, because a test broker's quorum
/// always has an unresponsive voter.
fn found(test: &TestBroker) -> Vec<String> {
    let all = problems(&test.broker).into_iter();
    let all = all.filter(|problem| !problem.is(health::VOTERS_BEHIND));
    all.map(|problem| format!("{}: {}", problem.id, problem.names(9)))
        .collect()
}

#[test]
fn a_broker_reports_its_lease_its_disks_and_its_offline_replicas() {
    let test = TestBroker::with_disks(2, &[]);
    test.create_topic("t", 2);
    assert_eq!(found(&test), [""; 0]);
    let dirs: Vec<_> = test.replicas.log_dirs.iter().collect();
    dirs[0].report("a write", &std::io::ErrorKind::ReadOnlyFilesystem.into());
    dirs[1].fail("it is gone".to_owned());
    test.settle();
    test.replicas.lease.lasts_until(Some(test.now));
    let expected = [
        "log_dir_offline: /data1: it is gone",
        "log_dir_read_only: /data",
        "replicas_offline: t-1",
        "no_lease: ",
    ];
    assert_eq!(found(&test), expected);
}

#[test]
fn listeners_that_are_changed_at_run_time_are_reported() {
    let in_file = "PLAINTEXT://localhost:9092";
    let test = TestBroker::with_disks(1, &[("listeners", in_file)]);
    let id = test.broker.node_id.to_string();
    test.set_config(4, &id, "listeners", "PLAINTEXT://localhost:9094");
    assert_eq!(found(&test), ["listeners_not_applied: listeners"]);
    test.set_config(4, &id, "listeners", in_file);
    assert_eq!(found(&test), [""; 0]);
}

#[test]
fn a_stored_setting_that_would_change_logins_is_reported() {
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let test = TestBroker::with_disks(1, &[("authorizer.class.name", authorizer)]);
    let stored = |key: &str| {
        let mut image = (*test.replicas.metadata.image()).clone();
        let record = MetadataRecord::Config {
            resource: ConfigResource::Broker(test.broker.node_id),
            name: key.into(),
            value: Some("com.example.Names".into()),
        };
        image.apply(&record);
        test.replicas.metadata.publish(Arc::new(image));
        found(&test)
    };
    assert_eq!(
        stored("listener.name.unused.principal.builder.class"),
        [""; 0]
    );
    let key = "listener.name.plaintext.principal.builder.class";
    assert_eq!(stored(key), [format!("login_settings_ignored: {key}")]);
}

#[test]
fn a_disk_that_keeps_a_probe_for_too_long_is_reported_as_hung() {
    let test = TestBroker::new();
    let dir = test.replicas.log_dirs.iter().next().unwrap();
    dir.watchdog.probe_begins(test.now);
    assert_eq!(of_log_dirs(&test.broker, test.now), []);
    let later = of_log_dirs(&test.broker, test.now + Duration::from_secs(60));
    assert!(later[0].is(health::LOG_DIR_HUNG));
}

#[test]
fn a_disk_is_slow_after_five_slow_probes_in_a_row_and_until_five_quick_ones() {
    let test = TestBroker::new();
    let dir = test.broker.replicas.log_dirs.iter().next().unwrap();
    let is_slow_after = |ms| {
        dir.watchdog.probe_took(Duration::from_millis(ms));
        let found = of_log_dirs(&test.broker, test.now);
        u8::from(found.iter().any(|one| one.is(health::LOG_DIR_SLOW)))
    };
    let seen = [900, 900, 50, 200, 200, 200, 200, 200].map(is_slow_after);
    assert_eq!(seen, [0, 0, 0, 0, 0, 0, 0, 1]);
    let seen = [50, 200, 50, 50, 50, 50, 50].map(is_slow_after);
    assert_eq!(seen, [1, 1, 1, 1, 1, 1, 0]);
}

#[test]
fn incidents_are_reported_with_their_folders_after_a_restart() {
    let test = TestBroker::new();
    test.create_topic("t", 2);
    for index in 0..2 {
        test.append("t", index, &[b"x"]);
        test.sync("t", index);
    }
    let partition = test.partition("t", 0);
    let moved = partition.with_log(|log| log.quarantine_from(Offset(0), 7));
    moved.unwrap().unwrap();
    quarantine::write_note(&*test.disk, "t-1", 8, "why").unwrap();
    test.disk.crash(Crash::Process);
    let found = found(&TestBroker::recovered(&test.disks, test.image()));
    assert_eq!(found[0], "records_quarantined: t-0: /data/quarantine/t-0/7");
    assert_eq!(found[1], "possible_data_loss: t-1: /data/quarantine/t-1/8");
}

#[test]
fn partitions_name_the_brokers_that_they_wait_for() {
    let test = TestBroker::new();
    test.create_topic("t", 1);
    test.configure("t", "min.insync.replicas", "2");
    let ids = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect();
    let with = |leader, isr: &[i32], elr: &[i32], adding: &[i32]| {
        let mut image = MetadataImage::clone(&test.image());
        image.apply(&MetadataRecord::Partition(PartitionRecord {
            topic_id: image.topics.by_name("t").unwrap().id,
            partition: 0,
            replicas: ids(&[2, 3, 4]),
            isr: ids(isr),
            elr: ids(elr),
            adding: ids(adding),
            removing: Vec::new(),
            leader: BrokerId(leader),
            leader_epoch: LeaderEpoch(1),
            partition_epoch: PartitionEpoch(1),
        }));
        test.replicas.metadata.publish(Arc::new(image));
        found(&test)
    };
    assert_eq!(with(2, &[2, 3, 4], &[], &[]), [""; 0]);
    let expected = ["under_min_isr: t-0 waits for brokers 3/4"];
    assert_eq!(with(2, &[2], &[], &[]), expected);
    let expected = ["partitions_offline: t-0 waits for brokers 2/3"];
    assert_eq!(with(-1, &[2], &[3], &[]), expected);
    let expected = ["partitions_comparing_logs: t-0 waits for brokers 2/3/4"];
    assert_eq!(with(-1, &[], &[3], &[]), expected);
    let expected = ["under_replicated: t-0 waits for broker 4"];
    assert_eq!(with(2, &[2, 3], &[], &[]), expected);
    let expected = ["reassignment_waiting: t-0 waits for broker 4"];
    assert_eq!(with(2, &[2, 3], &[], &[4]), expected);
    let waiting = "reassignment_waiting: t-0 waits for brokers 3/4";
    assert_eq!(with(2, &[2], &[], &[3, 4]), [waiting], "it had one replica");
    let expected = ["under_min_isr: t-0 waits for brokers 3/4", waiting];
    assert_eq!(with(2, &[2], &[3], &[3, 4]), expected);
}

#[test]
fn voters_are_judged_only_by_what_the_leader_knows() {
    let test = TestBroker::new();
    let voter = |id, end, silent_ms| ReplicaState {
        directory_id: None,
        admin_addresses: Default::default(),
        id: BrokerId(id),
        log_end_offset: Some(Offset(end)),
        silent_ms,
    };
    let mut quorum = QuorumState {
        leader: Some(BrokerId(1)),
        leader_epoch: 1,
        high_watermark: Offset(5_000),
        voters: vec![
            voter(1, 5_000, Some(0)),
            voter(2, 4_990, Some(200)),
            voter(3, 5_000, Some(4_000)),
            voter(4, 10, Some(0)),
        ],
        observers: Vec::new(),
    };
    assert_eq!(voters_behind(&quorum).unwrap().of, ["3", "4"]);
    quorum.voters[0].silent_ms = None;
    assert_eq!(voters_behind(&quorum), None);
    quorum.leader = None;
    let own = of_metadata(&test.broker, &quorum, test.now);
    assert_eq!(own, [health::NO_CONTROLLER.problem()]);
}

#[test]
fn a_broker_reports_the_disks_of_dedicated_controllers() {
    let test = TestBroker::new();
    let full = DiskProblem {
        metadata: true,
        all: true,
        ..DiskProblem::default()
    };
    // Node 1 is a broker and a voter, node 2 is only a voter, and node 3 has no vote.
    let disk_problems = [1, 2, 3].map(|id| (BrokerId(id), full.clone()));
    test.set_peer_disk_problems(DiskProblems(disk_problems.into()));
    assert_eq!(found(&test), ["controller_disk_failing: 2"]);
}

#[test]
fn describe_cluster_has_the_report_only_for_a_client_that_asks() {
    let test = TestBroker::new();
    test.fence();
    let request = DescribeClusterRequest::default();
    let plain = test.call(2, request.clone());
    assert!(plain.unknown_tagged_fields.is_empty());
    let request = request.with_unknown_tagged_field(REPORT_TAG, bytes::Bytes::new());
    let json = &test.call(2, request).unknown_tagged_fields[&REPORT_TAG];
    let report: Report = serde_json::from_slice(json).unwrap();
    assert_eq!(report.problems, problems(&test.broker));
    assert!(report.problems.iter().any(|p| p.is(health::BROKERS_FENCED)));
}
