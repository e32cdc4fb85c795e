//! `ottla storage adopt`: converts a data directory written by Apache Kafka to an Ottla directory,
//! in place.
//!
//! Everything is read and validated first. Kafka can still start on the directory until
//! `ottla_storage::layout::adopt` writes the stamp file that marks it as Ottla's. The changes
//! before that point are safe for Kafka too: torn tails are truncated and invalid indexes are
//! rebuilt, as in Kafka's own recovery.
//!
//! With several directories, the one with the metadata is stamped last. Until then Kafka can start
//! on all of them, even on those already stamped, and running the command again resumes the
//! adoption.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use ottla_config::{group_key, topic_key};
use ottla_controller::kafka::{Adopted, KafkaMetadata};
use ottla_controller::raft::metadata_files;
use ottla_controller::record::ConfigResource;
use ottla_protocol::types::{Offset, TopicId, TopicPartition};
use ottla_storage::checkpoint::{self, PartitionOffsets};
use ottla_storage::disk::Disk;
use ottla_storage::layout::{self, DirectoryId, Identity, Owner};
use ottla_storage::log::inspect::{self, Checkpoints, Expected, PartitionCheck, Severity};
use ottla_storage::log::repair::{OnDamage, RepairOptions, repair};

use super::directory::{Directory, Progress, disk_fault};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, log_notice, notice, table};

#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    /// The data directories of one stopped Kafka node: all directories in log.dirs
    #[arg(required = true)]
    dirs: Vec<PathBuf>,
    /// Show what would be adopted, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Continue even if quotas that Ottla does not support, such as those for host names, are
    /// dropped
    #[arg(long)]
    leave_out: bool,
    /// Bytes between two entries of a rebuilt index (log.index.interval.bytes)
    #[arg(long, value_name = "BYTES", default_value_t = 4096)]
    index_interval: u32,
}

/// One of the log directories to adopt.
struct LogDir {
    path: PathBuf,
    directory: Directory,
    identity: Identity,
    partitions: Vec<TopicPartition>,
    checkpoints: Checkpoints,
}

/// A partition to adopt.
struct CheckedPartition {
    partition: TopicPartition,
    /// The index of the directory that contains the partition.
    dir: usize,
    expected: Expected,
    check: PartitionCheck,
}

pub(crate) fn run(args: &AdoptArgs, output: OutputFormat) -> Outcome {
    let (home, dirs) = open(args)?;
    let disk: &dyn Disk = &*dirs[home].directory.disk;
    let identity = &dirs[home].identity;
    let metadata = KafkaMetadata::read(disk).map_err(|error| {
        Fault::new("E1508", Exit::Failed, "Kafka's metadata cannot be read").why(error.to_string())
    })?;
    let mut adopted = metadata.adopt(
        identity.node_id,
        &identity.cluster_id,
        &is_known,
        args.leave_out,
    );
    let taken = check_partitions(&dirs, &metadata, &mut adopted)?;
    show(&dirs, &taken, output);
    for note in &adopted.notes {
        notice!("note: {note}");
    }
    if let Some(first) = adopted.refusals.first() {
        adopted.refusals[1..]
            .iter()
            .for_each(|refusal| log_notice(refusal));
        let what = "the directory cannot be adopted; nothing was changed";
        return Err(Fault::new("E1509", Exit::Failed, what).why(first.as_str()));
    }
    if args.dry_run {
        log_notice("nothing was changed; without --dry-run all of this would be adopted");
        return Ok(());
    }
    for (number, dir) in dirs.iter().enumerate() {
        let here = taken.iter().filter(|one| one.dir == number);
        repair_logs(&*dir.directory.disk, here, args.index_interval)?;
    }
    let files = metadata_files(identity.node_id, &adopted.records);
    let files = files.map_err(disk_fault)?;
    let others = dirs
        .iter()
        .enumerate()
        .filter(|(number, _)| *number != home);
    for (_, other) in others {
        layout::adopt_beside(&*other.directory.disk).map_err(disk_fault)?;
    }
    layout::adopt(disk, &files).map_err(disk_fault)?;
    notice!(
        "adopted: {} topics, {} partitions of cluster {}; start it with `ottla server`, the same \
         log.dirs and node.id={}",
        metadata.topics.len(),
        taken.len(),
        identity.cluster_id,
        identity.node_id
    );
    Ok(())
}

/// Locks and opens the directories. Also returns the index of the one with the metadata.
fn open(args: &AdoptArgs) -> Outcome<(usize, Vec<LogDir>)> {
    let mut opened = Vec::new();
    for path in &args.dirs {
        let directory = Directory::lock(path)?;
        let owner = layout::owner(&*directory.disk).map_err(disk_fault)?;
        opened.push((path, directory, owner));
    }
    let has_metadata = |directory: &Directory| directory.disk.exists(layout::KAFKA_METADATA_DIR);
    let kafkas = |owner: &Owner| matches!(owner, Owner::Kafka(_));
    let home = opened.iter().position(|(_, directory, owner)| {
        kafkas(owner) && has_metadata(directory).unwrap_or(false)
    });
    let Some(home) = home else {
        return Err(not_adoptable(
            &opened[0].0.display().to_string(),
            &opened[0].2,
        ));
    };
    let mut dirs: Vec<LogDir> = Vec::new();
    for (path, directory, owner) in opened {
        // `Ours` means that an interrupted run has already stamped this directory.
        let (Owner::Kafka(identity) | Owner::Ours(identity)) = owner else {
            return Err(not_adoptable(&path.display().to_string(), &owner));
        };
        let partitions = inspect::partitions(&*directory.disk);
        dirs.push(LogDir {
            path: path.clone(),
            partitions: partitions.map_err(disk_fault)?,
            checkpoints: Checkpoints::read(&*directory.disk),
            directory,
            identity,
        });
    }
    let node = |dir: &LogDir| (dir.identity.cluster_id.clone(), dir.identity.node_id);
    let first = node(&dirs[home]);
    if let Some(foreign_dir) = dirs.iter().find(|dir| node(dir) != first) {
        let (cluster_id, node_id) = node(foreign_dir);
        let what = format!("{} belongs to another node", foreign_dir.path.display());
        let why = format!(
            "it belongs to node {node_id} of cluster {cluster_id}, but {} belongs to node {} of \
             cluster {}",
            dirs[home].path.display(),
            first.1,
            first.0
        );
        return Err(Fault::new("E1507", Exit::Conflict, what).why(why));
    }
    Ok((home, dirs))
}

fn not_adoptable(place: &str, owner: &Owner) -> Fault {
    match owner {
        Owner::Ours(_) => {
            let what = format!("{place} belongs to Ottla already");
            Fault::new("E1507", Exit::Conflict, what)
                .hint("`ottla server` also completes an adoption that was interrupted")
        }
        Owner::Nobody => {
            let what = format!("{place} has no meta.properties");
            Fault::new("E1501", Exit::NotFound, what)
                .hint("pass the directories that Kafka's log.dirs lists")
        }
        Owner::Kafka(_) => {
            let what = format!("{place} has no {}", layout::KAFKA_METADATA_DIR);
            Fault::new("E1501", Exit::NotFound, what).hint(
                "pass all directories of log.dirs and metadata.log.dir: one of them \
                     contains the metadata",
            )
        }
    }
}

/// Whether Ottla knows a configuration key. Always true for broker keys, because brokers keep
/// unknown keys.
fn is_known(of: &ConfigResource, name: &str) -> bool {
    match of {
        ConfigResource::Topic(_) => topic_key(name).is_some(),
        ConfigResource::Group(_) => group_key(name).is_some(),
        ConfigResource::Broker(_) | ConfigResource::BrokerDefault => true,
    }
}

/// Checks every partition, and adds any reasons against adopting it to `adopted`.
fn check_partitions(
    dirs: &[LogDir],
    metadata: &KafkaMetadata,
    adopted: &mut Adopted,
) -> Outcome<Vec<CheckedPartition>> {
    let mut found = find(dirs, adopted)?;
    let mut progress = Progress::default();
    for dir in dirs {
        progress.expect(&*dir.directory.disk, &dir.partitions)?;
    }
    let mut taken = Vec::new();
    for (id, (name, partitions)) in &metadata.topics {
        for (index, assigned) in partitions {
            let partition = TopicPartition::new(name.as_str(), *index);
            let Some(number) = found.remove(&partition) else {
                adopted
                    .refusals
                    .extend(missing(dirs, &assigned.directories, &partition));
                continue;
            };
            let dir = &dirs[number];
            let disk: &dyn Disk = &*dir.directory.disk;
            let expected = dir.checkpoints.expected(&partition);
            let folder = layout::partition_dir(&partition);
            let mut on_progress = |bytes| progress.add(bytes, &folder);
            let check = inspect::check_partition(disk, &folder, expected, &mut on_progress);
            let check = check.map_err(disk_fault)?;
            add_refusals(disk, &partition, *id, &check, adopted)?;
            taken.push(CheckedPartition {
                partition,
                dir: number,
                expected,
                check,
            });
        }
    }
    for other in found.into_keys() {
        let note = format!("{other} belongs to no topic; the server will set it aside");
        adopted.notes.push(note);
    }
    Ok(taken)
}

/// Returns the index of the directory that contains each partition.
fn find(dirs: &[LogDir], adopted: &mut Adopted) -> Outcome<BTreeMap<TopicPartition, usize>> {
    let mut found = BTreeMap::new();
    for (number, dir) in dirs.iter().enumerate() {
        for finding in &dir.checkpoints.findings {
            let place = dir.path.display();
            let note = format!("{place}: {finding}; every log is read from its start");
            adopted.notes.push(note);
        }
        for partition in &dir.partitions {
            if layout::partition_dir(partition) == layout::KAFKA_METADATA_DIR {
                continue;
            }
            if let Some(other) = found.insert(partition.clone(), number) {
                let first = dirs[other].path.display();
                let second = dir.path.display();
                let refusal = format!(
                    "{partition} exists in both {first} and {second}; start Kafka once to resolve \
                     this"
                );
                adopted.refusals.push(refusal);
            }
        }
    }
    Ok(found)
}

/// Returns the reason why a partition without a directory blocks the adoption, or `None` if it
/// never had a directory.
fn missing(dirs: &[LogDir], assigned: &[TopicId], partition: &TopicPartition) -> Option<String> {
    let named = |id: &TopicId| dirs.iter().any(|dir| dir.identity.directory_id.0 == id.0);
    // Kafka reserves low directory ids for "unassigned" and "lost".
    let elsewhere = |id: &&TopicId| !named(id) && id.0.as_u128() > 99;
    if let Some(id) = assigned.iter().find(elsewhere) {
        let id = DirectoryId(id.0);
        return Some(format!(
            "{partition} is in the node's log directory {id}, which was not given: pass all \
             directories of log.dirs"
        ));
    }
    let written = |dir: &LogDir| dir.checkpoints.expected(partition).recovery_point > Offset::ZERO;
    dirs.iter()
        .any(written)
        .then(|| format!("the folder of {partition} is missing"))
}

fn add_refusals(
    disk: &dyn Disk,
    partition: &TopicPartition,
    id: TopicId,
    check: &PartitionCheck,
    adopted: &mut Adopted,
) -> Outcome {
    let dir = layout::partition_dir(partition);
    let written = layout::read_partition_metadata(disk, &dir).map_err(disk_fault)?;
    if written.is_some_and(|written| written != id) {
        let refusal = format!("{dir} belongs to another topic of that name");
        adopted.refusals.push(refusal);
    }
    for finding in &check.findings {
        if finding.severity == Severity::Damage {
            let refusal = format!("{finding}; run `ottla storage repair` first");
            adopted.refusals.push(refusal);
        }
    }
    // The records of Kafka's metadata topic are never part of a client's transaction.
    for open in &check.open_transactions {
        adopted.refusals.push(format!(
            "{partition}: producer {} has an open transaction from offset {}; start Kafka again, \
             wait until it aborts the transaction (after the producer's \
             transaction.timeout.ms, by default at most 15 minutes), and then stop it",
            open.producer_id, open.first_offset
        ));
    }
    Ok(())
}

fn show(dirs: &[LogDir], taken: &[CheckedPartition], output: OutputFormat) {
    let table = table! {
        for CheckedPartition { partition, dir, check, .. } in taken;
        let findings = check
            .findings
            .iter()
            .filter(|one| one.severity > Severity::Note);
        "topic" => &*partition.topic,
        "partition" => partition.partition,
        "log_dir" => dirs[*dir].path.display().to_string(),
        "start_offset" => check.start_offset.0,
        "end_offset" => check.end_offset.0,
        "records" => check.records,
        "leader_epoch" => check.latest_epoch.map(|epoch| epoch.0),
        "producers" => check.producers,
        "findings" => findings.map(ToString::to_string).collect::<Vec<_>>(),
    };
    table.print(output);
}

/// Repairs and syncs every log and sets its recovery point to the log end, so that the first start
/// has nothing to recover.
fn repair_logs<'a>(
    disk: &dyn Disk,
    taken: impl Iterator<Item = &'a CheckedPartition>,
    index_interval_bytes: u32,
) -> Outcome {
    let options = RepairOptions {
        on_damage: OnDamage::Refuse,
        index_interval_bytes,
        dry_run: false,
        seal: true,
    };
    let mut ends = PartitionOffsets::new();
    for CheckedPartition {
        partition,
        expected,
        check,
        ..
    } in taken
    {
        let dir = layout::partition_dir(partition);
        let repaired = repair(disk, &dir, *expected, check, options);
        let repaired = repaired.map_err(disk_fault)?;
        for step in &repaired.steps {
            let kept = step.kept.as_ref().map(|kept| format!(" (kept as {kept})"));
            notice!("{} {}{}", step.path, step.what, kept.unwrap_or_default());
        }
        ends.insert(partition.clone(), repaired.end_offset);
    }
    checkpoint::write_offsets(disk, checkpoint::RECOVERY_POINTS, &ends).map_err(disk_fault)
}
