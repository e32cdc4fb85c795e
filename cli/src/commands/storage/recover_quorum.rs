//! `ottla storage recover-quorum`: makes a stopped node the only voter, after most voters were lost
//! for good.

use std::path::PathBuf;

use clap::Args;
use ottla_controller::raft::Recovery;
use ottla_controller::{Controller, ControllerError};
use ottla_storage::layout::{self, Owner};
use rand::rngs::StdRng;

use super::directory::{Directory, disk_fault};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, log_notice, notice, table};

#[derive(Debug, Args)]
pub(crate) struct RecoverQuorumArgs {
    /// The data directory of the stopped node that contains ottla-metadata
    dir: PathBuf,
    /// Carry out the recovery; without it, the command only shows what it would do
    #[arg(short, long)]
    yes: bool,
}

pub(crate) fn run(args: &RecoverQuorumArgs, output: OutputFormat) -> Outcome {
    let directory = Directory::lock_data(&args.dir)?;
    let disk = &directory.disk;
    let has_metadata = Controller::has_metadata(&**disk).map_err(unreadable)?;
    let (Owner::Ours(identity), true) = (layout::owner(&**disk).map_err(disk_fault)?, has_metadata)
    else {
        let what = format!("{} has no cluster metadata", args.dir.display());
        return Err(Fault::new("E1501", Exit::NotFound, what)
            .hint("pass metadata.log.dir, or the first directory of log.dirs"));
    };
    let node = identity.node_id;
    let recovery = Recovery::plan(&**disk, node).map_err(unreadable)?;
    if recovery.voters == [node] {
        notice!("node {node} is already the only voter, so there is nothing to recover");
        return Ok(());
    }
    let image = &recovery.image;
    let partitions = || image.topics.iter().flat_map(|topic| &topic.partitions);
    let here = partitions().filter(|p| p.replicas.contains(&node)).count();
    let in_sync = partitions()
        .filter(|p| p.isr.contains(&node) || p.elr.contains(&node))
        .count();
    let table = table! {
        "node" => node,
        "voters" => recovery.voters,
        "metadata_epoch" => image.term,
        "metadata_offset" => image.applied,
        "partitions" => image.topics.partition_count(),
        "in_sync_here" => in_sync,
        "out_of_sync_here" => here - in_sync,
    };
    table.print(output);
    let backup = args.dir.join(recovery.backup_folder());
    if !args.yes {
        notice!(
            "With --yes, node {node} becomes the only voter, and its metadata is first copied to \
             {}. Metadata changes that only other nodes have are lost, but no records are \
             deleted. If several nodes have survived, recover the one with the highest metadata \
             epoch and then offset, and keep the others stopped",
            backup.display()
        );
        log_notice("nothing was changed");
        return Ok(());
    }
    recovery
        .execute(disk.clone(), &mut rand::make_rng::<StdRng>())
        .map_err(disk_fault)?;
    notice!(
        "node {node} is now the only voter, and the former metadata is in {}. Start the node; \
         it needs the controller role and a controller listener. Before any other former node \
         starts, move its folder ottla-metadata away, and list node {node} in its \
         controller.quorum.voters",
        backup.display()
    );
    Ok(())
}

fn unreadable(error: ControllerError) -> Fault {
    Fault::new(
        "E1510",
        Exit::Unhealthy,
        "the cluster metadata cannot be read",
    )
    .why(error.to_string())
}
