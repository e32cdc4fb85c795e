//! Tests of the brokers' reports of their services, and of the brokers that are able as a result.

use super::*;
use crate::services::ServiceState::{Failing, Off, On};
use crate::services::{BrokerServices, Service, ServiceState};

fn epoch_of(cluster: &Cluster, id: i32) -> BrokerEpoch {
    cluster.image.brokers.get(BrokerId(id)).unwrap().epoch
}

fn report_of(id: i32, broker_epoch: BrokerEpoch, archive: ServiceState) -> Command {
    Command::ReportServices {
        broker_id: BrokerId(id),
        broker_epoch,
        services: BrokerServices {
            archive,
            ..BrokerServices::default()
        },
    }
}

/// Reports the state of a broker's archive, and returns the number of records that this wrote.
fn report(cluster: &mut Cluster, id: i32, archive: ServiceState) -> usize {
    let command = report_of(id, epoch_of(cluster, id), archive);
    let (records, reply) = cluster.run(&command);
    assert_eq!(reply, CommandReply::ServicesReported(Ok(())));
    records.len()
}

fn fence(cluster: &mut Cluster, id: i32) {
    let command = Command::FenceBroker {
        broker_id: BrokerId(id),
        broker_epoch: epoch_of(cluster, id),
    };
    cluster.run(&command);
}

fn able(cluster: &Cluster, service: Service) -> Vec<i32> {
    let brokers = cluster.image.able_brokers(service);
    brokers.iter().map(|id| id.0).collect()
}

#[test]
fn a_live_broker_is_able_until_it_reports_otherwise() {
    let mut cluster = Cluster::with_brokers(4);
    assert_eq!(able(&cluster, Service::Archive), [1, 2, 3, 4]);
    report(&mut cluster, 1, Off);
    report(&mut cluster, 2, Failing);
    report(&mut cluster, 3, On);
    assert_eq!(able(&cluster, Service::Archive), [3, 4]);
    assert_eq!(able(&cluster, Service::Tables), [4]);
    fence(&mut cluster, 4);
    assert_eq!(able(&cluster, Service::Archive), [3]);
    assert!(able(&cluster, Service::Tier).is_empty());
}

#[test]
fn failing_brokers_are_able_if_no_other_is() {
    let mut cluster = Cluster::with_brokers(4);
    for (id, state) in [(1, Off), (2, Failing), (3, Failing), (4, On)] {
        report(&mut cluster, id, state);
    }
    assert_eq!(able(&cluster, Service::Archive), [4]);
    fence(&mut cluster, 4);
    assert_eq!(able(&cluster, Service::Archive), [2, 3]);
}

#[test]
fn only_a_change_is_recorded_and_only_for_the_registered_process() {
    let mut cluster = Cluster::with_brokers(1);
    assert_eq!(report(&mut cluster, 1, On), 1);
    assert_eq!(report(&mut cluster, 1, On), 0);
    let replaced = epoch_of(&cluster, 1);
    cluster.run(&Command::RegisterBroker(registration(1, 2)));
    let refused = |error| (Vec::new(), CommandReply::ServicesReported(Err(error)));
    assert_eq!(
        cluster.run(&report_of(1, replaced, Off)),
        refused(FencingError::StaleBrokerEpoch)
    );
    assert_eq!(
        cluster.run(&report_of(7, replaced, On)),
        refused(BrokerNotRegistered(BrokerId(7)).into())
    );
}

#[test]
fn a_report_survives_fencing_restarts_and_snapshots_but_not_a_decommission() {
    let mut cluster = Cluster::with_brokers(2);
    let is_configured = |cluster: &Cluster| cluster.image.services.is_configured(Service::Archive);
    assert!(!is_configured(&cluster));
    report(&mut cluster, 2, Failing);
    fence(&mut cluster, 2);
    assert!(is_configured(&cluster));
    cluster.run(&Command::RegisterBroker(registration(2, 2)));
    assert!(is_configured(&cluster));
    let image = &cluster.image;
    let restored = MetadataImage::from_snapshot(&image.snapshot(), image.applied, image.term);
    assert_eq!(restored, *image);

    for change in [NodeChange::Decommission, NodeChange::FinishDecommission] {
        let node_id = BrokerId(2);
        cluster.run(&Command::ChangeNode { node_id, change });
    }
    assert!(cluster.image.services.is_empty());
}
