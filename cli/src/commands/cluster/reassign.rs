//! `ottla cluster reassign`: moves the partitions that a file of `kafka-reassign-partitions` lists,
//! between brokers and between their log directories. The whole file is checked first.

mod directories;

use std::path::PathBuf;

use clap::Args;
use ottla_admin::placement::{Placement, Target};

use super::partitions_file;
use super::progress::{reassign, wait_for_targets};
use crate::arguments::ClientArgs;
use crate::commands::scope;
use crate::fault::{Fault, Outcome};
use crate::output::{notice, table};

#[derive(Debug, Args)]
pub(crate) struct ReassignArgs {
    /// A reassignment in Kafka's JSON format, or - for standard input
    file: PathBuf,
    /// Check the file and show the moves, but start none
    #[arg(long)]
    dry_run: bool,
    /// Wait until the moves have ended, and show their progress
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
}

pub(super) fn run(args: &ReassignArgs, client: &ClientArgs) -> Outcome {
    let entries = partitions_file::read(&args.file)?;
    if let Some(entry) = entries.iter().find(|entry| entry.replicas.is_empty()) {
        return Err(Fault::usage(format!(
            "the file gives {} no replicas",
            entry.name()
        )));
    }
    let mut cluster = client.connect()?;
    scope::partitions(&mut cluster, &partitions_file::scope(&entries))?;
    let placement = Placement::read_visible(&mut cluster)?;
    // The file states the replicas without regard to the current ones, as it does in Kafka.
    let targets = entries.iter().map(|it| Target {
        topic: it.topic.as_str().into(),
        partition: it.partition,
        replicas: Some(it.replicas.clone()),
        expected: None,
    });
    let targets: Vec<Target> = targets.collect();
    super::progress::check_new_replicas(&placement, &targets)?;
    let directories = directories::Moves::checked(&mut cluster, &entries)?;
    let table = table! {
        for entry in &entries;
        let current = placement.position(&entry.topic, entry.partition);
        "topic" => entry.topic,
        "partition" => entry.partition,
        "replicas" => current.map(|at| &placement.partitions[at].replicas),
        "target" => entry.replicas,
        "log_dirs" => Vec::from_iter(entry.directories().map(|(id, path)| format!("{id}:{path}"))),
    };
    table.print(client.output);
    if args.dry_run {
        return Ok(());
    }
    reassign(&mut cluster, &targets)?;
    directories.start(&mut cluster)?;
    if args.wait {
        wait_for_targets(&mut cluster, &targets)?;
        directories.wait(&mut cluster)?;
        notice!("{} partition(s) are in place", targets.len());
    } else {
        notice!("started the moves; the same command with --wait awaits them");
    }
    Ok(())
}
