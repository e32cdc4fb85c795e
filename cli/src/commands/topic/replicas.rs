//! `ottla topic alter --replicas`: chooses the replicas from the cluster's Metadata with the
//! controller's placement code, and submits an ordinary reassignment. It therefore works with
//! Apache Kafka too.

use ottla_admin::placement::{Target, ids};
use ottla_client::cluster::Cluster;
use ottla_controller::balance::spread_leaders;
use ottla_controller::decide::FactorChange;
use ottla_protocol::types::BrokerId;

use crate::arguments::ClientArgs;
use crate::commands::change_status;
use crate::commands::cluster::progress::reassign;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{Table, cells, notice};

pub(super) fn change(topic: &str, count: usize, dry_run: bool, client: &ClientArgs) -> Outcome {
    let places = set_count(&mut client.connect()?, topic, count, dry_run)?;
    let mut table = Table::new(&["topic", "partition", "replicas", "status"]);
    for (index, place) in places {
        table.row(cells![
            topic,
            index,
            place,
            change_status("ALTERED", true, dry_run)
        ]);
    }
    table.print(client.output);
    if !dry_run {
        notice!("`ottla topic describe {topic}` shows when new replicas are in sync");
    }
    Ok(())
}

/// Reassigns the topic to `count` replicas per partition. Returns each partition with its new
/// brokers.
pub(crate) fn set_count(
    cluster: &mut Cluster,
    topic: &str,
    count: usize,
    dry_run: bool,
) -> Outcome<Vec<(i32, Vec<i32>)>> {
    let existing = cluster.existing_topics(&[topic.to_owned()])?;
    let all = cluster.metadata(None, false)?;
    if count == 0 {
        return Err(Fault::usage("the number of replicas must be at least 1"));
    }
    let partitions = existing.iter().flat_map(|topic| &topic.partitions);
    let mut partitions: Vec<_> = partitions.collect();
    partitions.sort_by_key(|partition| partition.partition_index);
    let everywhere = all.topics.iter().flat_map(|topic| &topic.partitions);
    // Metadata lists live brokers only.
    let live = all.brokers.iter();
    let mut change = FactorChange::new(
        live.map(|broker| (BrokerId(broker.node_id.0), broker.rack.as_deref())),
        partitions.iter().flat_map(|p| ids(&p.replica_nodes)),
        everywhere.flat_map(|p| ids(&p.replica_nodes)),
    );
    let places = partitions.iter().map(|p| {
        let isr = ids(&p.isr_nodes);
        let leader = BrokerId(p.leader_id.0);
        change.place(ids(&p.replica_nodes), &isr, leader, count)
    });
    let mut places: Vec<_> = places.collect();
    if places.iter().any(|place| place.len() < count) {
        let what = format!("there are not enough brokers for {count} replicas");
        return Err(Fault::new("E1215", Exit::Usage, what)
            .why(format!("{} brokers are available", all.brokers.len())));
    }
    // Otherwise a cluster that has grown from one broker would keep all leaders there.
    if partitions.iter().all(|p| p.replica_nodes.len() < count) {
        spread_leaders(&mut places);
    }
    let indexes = partitions.iter().map(|p| p.partition_index);
    if !dry_run {
        let target = |(index, place): (i32, &Vec<_>)| (topic.into(), index, Some(place.clone()));
        let targets: Vec<Target> = indexes.clone().zip(&places).map(target).collect();
        reassign(cluster, &targets)?;
    }
    Ok(indexes
        .zip(
            places
                .iter()
                .map(|place| place.iter().map(|id| id.0).collect()),
        )
        .collect())
}
