//! `ottla topic alter --replicas`: chooses the replicas with the controller's placement code, and
//! submits an ordinary reassignment. It therefore works with Apache Kafka too.

use ottla_admin::placement::{Placement, Target};
use ottla_client::cluster::Cluster;
use ottla_controller::balance::{Role, spread_leaders};
use ottla_controller::decide::FactorChange;
use ottla_protocol::types::BrokerId;

use crate::arguments::ClientArgs;
use crate::commands::change_status;
use crate::commands::cluster::progress::{reassign, replan_if_stale};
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
    cluster.existing_topics(&[topic.to_owned()])?;
    if count == 0 {
        return Err(Fault::usage("the number of replicas must be at least 1"));
    }
    replan_if_stale(|| plan_and_start(cluster, topic, count, dry_run))
}

fn plan_and_start(
    cluster: &mut Cluster,
    topic: &str,
    count: usize,
    dry_run: bool,
) -> Outcome<Vec<(i32, Vec<i32>)>> {
    // The brokers in Metadata are not the live ones: a failed broker stays listed for a while.
    let placement = Placement::read_visible(cluster)?;
    let has_space = |id| placement.usage.space_of(id).is_some_and(|it| !it.is_full);
    let open = || {
        placement
            .brokers
            .iter()
            .filter(|it| it.role == Role::Open && has_space(it.id))
    };
    let partitions = Vec::from_iter(placement.iter().filter(|(it, _)| *it.topic == *topic));
    let mut change = FactorChange::new(
        open().map(|broker| (broker.id, broker.rack.as_deref())),
        partitions.iter().flat_map(|(it, _)| &it.replicas).copied(),
        placement.usage.all_replicas().map(|(broker, _)| broker),
    );
    let places = partitions.iter().map(|(partition, state)| {
        let mut replicas = partition.replicas.clone();
        replicas.retain(|id| !(state.adding.contains(id) && placement.offline.contains(id)));
        let leader = state.leader.unwrap_or(BrokerId::NONE);
        change.place(replicas, &state.isr, leader, count)
    });
    let mut places: Vec<_> = places.collect();
    if places.iter().any(|place| place.len() < count) {
        let what = format!("there are not enough brokers for {count} replicas");
        return Err(Fault::new("E1215", Exit::Usage, what)
            .why(format!("{} brokers are available", open().count())));
    }
    // Otherwise a cluster that has grown from one broker would keep all leaders there.
    if partitions.iter().all(|(it, _)| it.replicas.len() < count) {
        spread_leaders(&mut places);
    }
    let indexes = partitions.iter().map(|(it, _)| it.index);
    if !dry_run {
        let moves = partitions.iter().zip(&places);
        let targets = moves.map(|((from, _), place)| Target::planned(from, place.clone()));
        let targets = Vec::from_iter(targets);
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
