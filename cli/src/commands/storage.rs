//! `ottla storage`: dumps, checks, repairs and adopts data directories offline.
//!
//! All subcommands except `dump` take the directory's lock, so that no broker can use it at the
//! same time. The file operations are in `ottla_storage`; this module has the arguments, progress
//! and tables.

mod adopt;
mod check;
mod directory;
mod dump;
mod journal;
mod leftovers;
mod recover_quorum;
mod repair;

use clap::Subcommand;

use crate::fault::Outcome;
use crate::output::OutputFormat;
pub(super) use directory::open as open_unlocked;

#[derive(Debug, Subcommand)]
pub(crate) enum StorageCommand {
    /// Read every batch in a data directory, and report problems and their locations
    Check(check::CheckArgs),
    /// Show the content of segments, indexes, snapshots and checkpoints
    Dump(dump::DumpArgs),
    /// Rebuild derived files, and move damaged records out of a log; no data is deleted
    Repair(repair::RepairArgs),
    /// Convert a data directory written by Apache Kafka in place, keeping all topics, records and
    /// groups
    Adopt(adopt::AdoptArgs),
    /// Make a stopped node the only voter, after a majority of the voters was lost for good
    RecoverQuorum(recover_quorum::RecoverQuorumArgs),
}

pub(crate) fn run(command: &StorageCommand, output: OutputFormat) -> Outcome {
    match command {
        StorageCommand::Check(args) => check::run(args, output),
        StorageCommand::Dump(args) => dump::run(args, output),
        StorageCommand::Repair(args) => repair::run(args, output),
        StorageCommand::Adopt(args) => adopt::run(args, output),
        StorageCommand::RecoverQuorum(args) => recover_quorum::run(args, output),
    }
}
