//! `ottla topic move`: moves one partition to other brokers.

use clap::Args;
use ottla_admin::placement::{Placement, Target};
use ottla_client::cluster::Cluster;
use ottla_protocol::types::BrokerId;

use crate::arguments::ClientArgs;
use crate::commands::cluster::progress::{
    check_new_replicas, not_movable, reassign, replan_if_stale, wait_for_targets,
};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::notice;

#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    /// Name of the topic
    topic: String,
    /// Number of the partition
    #[arg(short, long)]
    partition: i32,
    /// The brokers for its replicas, separated by commas; the first becomes the leader
    #[arg(long, value_name = "ID", value_delimiter = ',', required = true)]
    to: Vec<i32>,
    /// Wait until the move has ended, and show its progress
    #[arg(long)]
    wait: bool,
}

pub(super) fn run(args: &MoveArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    cluster.existing_topics(std::slice::from_ref(&args.topic))?;
    let name = format!("{}-{}", args.topic, args.partition);
    let targets = replan_if_stale(|| start(&mut cluster, args, &name))?;
    if args.wait {
        wait_for_targets(&mut cluster, &targets)?;
        notice!("moved {name}");
    } else {
        notice!("started to move {name}; `ottla cluster moves` shows it");
    }
    Ok(())
}

fn start(cluster: &mut Cluster, args: &MoveArgs, name: &str) -> Outcome<[Target; 1]> {
    let placement = Placement::read_visible(cluster)?;
    let mut partitions = placement.partitions.iter();
    let partition = partitions.find(|one| *one.topic == *args.topic && one.index == args.partition);
    let partition = partition.ok_or_else(|| {
        Fault::new(
            "E1204",
            Exit::NotFound,
            format!("partition {name} does not exist"),
        )
    })?;
    let replicas: Vec<_> = args.to.iter().copied().map(BrokerId).collect();
    if replicas.len() != partition.replicas.len() {
        let why = format!(
            "it has {} replica(s), but --to names {}",
            partition.replicas.len(),
            replicas.len()
        );
        return Err(not_movable(name, why)
            .hint("`ottla topic alter --replicas` changes the number of replicas"));
    }
    let targets = [Target::planned(partition, replicas)];
    check_new_replicas(&placement, &targets)?;
    reassign(cluster, &targets)?;
    Ok(targets)
}
