//! Tests that placement, moves and elections avoid unfit brokers, and still work without fit ones.

use super::replicas::{fence, in_sync, shared, state};
use super::*;

/// Returns one report for each way in which `brokers` can be unfit without a metadata record.
fn reports_against(brokers: &[i32]) -> [BrokerReports; 3] {
    let full = DiskProblem {
        all: true,
        ..DiskProblem::default()
    };
    let brokers = BTreeSet::from_iter(ids(brokers));
    let mut reports = <[BrokerReports; 3]>::default();
    reports[0].disk_problems.0 = brokers.iter().map(|id| (*id, full.clone())).collect();
    reports[1].unresponsive.clone_from(&brokers);
    reports[2].unreachable = brokers;
    reports
}

/// Creates a topic with three partitions and adds three more. Returns their leaders and replicas.
fn place(cluster: &mut Cluster, name: &str, replication_factor: i16) -> [Vec<BrokerId>; 2] {
    let wanted = NewTopic {
        partitions: 3,
        replication_factor,
        ..topic(name)
    };
    cluster.create(wanted).unwrap();
    cluster.run(&Command::CreatePartitions {
        topics: vec![MorePartitions {
            name: name.into(),
            count: 6,
            assignments: None,
        }],
        validate_only: false,
    });
    let partitions = &cluster.image.topics.by_name(name).unwrap().partitions;
    assert_eq!(partitions.len(), 6);
    let leaders = BTreeSet::from_iter(partitions.iter().map(|p| p.leader));
    let replicas = BTreeSet::from_iter(partitions.iter().flat_map(|p| p.replicas.clone()));
    [leaders, replicas].map(Vec::from_iter)
}

fn plan(cluster: &mut Cluster, topic_id: TopicId, replicas: &[i32]) -> Result<(), ReassignError> {
    let command = Command::Reassign {
        partitions: vec![Reassignment {
            topic_id,
            partition: 0,
            replicas: Some(ids(replicas)),
            expected: None,
        }],
        may_change_factor: true,
        is_limited: true,
    };
    match cluster.run(&command).1 {
        CommandReply::PartitionsReassigned(mut results) => results.remove(0),
        other => panic!("{other:?}"),
    }
}

fn change_node(cluster: &mut Cluster, id: i32, change: NodeChange) {
    let node_id = BrokerId(id);
    cluster.run(&Command::ChangeNode { node_id, change });
}

fn is_reassigning(cluster: &Cluster, id: TopicId) -> bool {
    cluster
        .image
        .topics
        .partition(id, 0)
        .unwrap()
        .is_reassigning()
}

#[test]
fn an_unfit_broker_gets_new_replicas_only_if_there_are_too_few_others() {
    for reports in reports_against(&[3]) {
        let mut cluster = Cluster::with_brokers(3);
        cluster.reports = reports;
        assert_eq!(place(&mut cluster, "two", 2), [ids(&[1, 2]), ids(&[1, 2])]);
        assert_eq!(
            place(&mut cluster, "three", 3),
            [ids(&[1, 2]), ids(&[1, 2, 3])]
        );
        let assigned = NewTopic {
            assignments: vec![(0, ids(&[3, 1]))],
            ..topic("assigned")
        };
        let id = cluster.create(assigned).unwrap().topic_id;
        assert_eq!(state(&cluster, id).0, 1);
    }
}

#[test]
fn topics_are_created_and_leaders_fail_over_although_no_broker_is_fit() {
    for reports in reports_against(&[1, 2, 3]) {
        let (mut cluster, id) = shared();
        cluster.reports = reports;
        assert_eq!(place(&mut cluster, "new", 1)[0], ids(&[1, 2, 3]));
        fence(&mut cluster, 1);
        assert_eq!(state(&cluster, id).0, 2);
    }
}

#[test]
fn a_drained_broker_follows_new_partitions_and_leads_only_as_the_last_replica() {
    let (mut cluster, id) = shared();
    change_node(&mut cluster, 2, NodeChange::Drain);
    assert_eq!(place(&mut cluster, "one", 1), [ids(&[1, 3]), ids(&[1, 3])]);
    assert_eq!(
        place(&mut cluster, "two", 2),
        [ids(&[1, 3]), ids(&[1, 2, 3])]
    );
    fence(&mut cluster, 1);
    assert_eq!(state(&cluster, id).0, 3);
    assert_eq!(plan(&mut cluster, id, &[2]), Ok(()));
    assert_eq!(state(&cluster, id).0, 2);
}

#[test]
fn no_election_prefers_an_unfit_broker() {
    for reports in reports_against(&[2]) {
        let with_reports = || {
            let (mut cluster, id) = shared();
            cluster.reports = reports.clone();
            (cluster, id)
        };
        let (mut cluster, id) = with_reports();
        fence(&mut cluster, 1);
        assert_eq!(state(&cluster, id).0, 3, "a shutdown");

        let (mut cluster, id) = with_reports();
        change_node(&mut cluster, 1, NodeChange::Drain);
        assert_eq!(state(&cluster, id).0, 3, "a drain");

        let (mut cluster, id) = with_reports();
        assert_eq!(plan(&mut cluster, id, &[2, 1, 3]), Ok(()));
        change_node(&mut cluster, 2, NodeChange::Drain);
        change_node(&mut cluster, 2, NodeChange::Undrain);
        cluster.run(&Command::elect_preferred(vec![(id, 0)]));
        assert_eq!(state(&cluster, id).0, 1, "a new preferred leader");
        cluster.reports = BrokerReports::default();
        cluster.run(&Command::elect_preferred(vec![(id, 0)]));
        assert_eq!(state(&cluster, id).0, 2);
    }
}

#[test]
fn a_leader_that_is_only_unresponsive_or_unreachable_keeps_its_partitions() {
    for (reports, leader) in reports_against(&[1]).into_iter().zip([2, 1, 1]) {
        let (mut cluster, id) = shared();
        cluster.reports = reports;
        cluster.run(&Command::HandOver);
        assert_eq!(state(&cluster, id).0, leader);
    }
}

#[test]
fn a_move_neither_starts_nor_completes_onto_an_unfit_broker() {
    for reports in reports_against(&[4]) {
        let (mut cluster, id) = shared();
        cluster.run(&Command::RegisterBroker(registration(4, 1)));
        cluster.reports = reports.clone();
        assert!(plan(&mut cluster, id, &[1, 4]).is_err());
        cluster.reports = BrokerReports::default();
        assert_eq!(plan(&mut cluster, id, &[1, 4]), Ok(()));
        cluster.reports = reports;
        assert_eq!(in_sync(&mut cluster, id, &[1, 2, 3, 4]), Ok(()));
        assert!(is_reassigning(&cluster, id));
        cluster.reports = BrokerReports::default();
        assert_eq!(in_sync(&mut cluster, id, &[1, 2, 3, 4]), Ok(()));
        assert_eq!(state(&cluster, id).1, [1, 4]);
    }
}

#[test]
fn a_move_keeps_the_leader_while_only_an_unfit_broker_could_take_over() {
    for reports in reports_against(&[2]) {
        let (mut cluster, id) = shared();
        cluster.reports = reports;
        assert_eq!(plan(&mut cluster, id, &[2]), Ok(()));
        assert_eq!(
            (state(&cluster, id).0, is_reassigning(&cluster, id)),
            (1, true)
        );
        assert_eq!(plan(&mut cluster, id, &[2, 3]), Ok(()));
        assert_eq!(
            (state(&cluster, id).0, is_reassigning(&cluster, id)),
            (3, false)
        );
    }
}
