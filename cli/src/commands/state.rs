//! `ottla state`: shows the keys of a topic as they were at a cut (a point in time, or an offset
//! for each partition). [`ottla_state`] rebuilds the states; this module has the arguments, the
//! output formats, and the commands that write a state to a topic.

mod at_source;
mod blame;
mod cluster;
mod columns;
mod copy;
mod diff;
mod digest;
mod export;
mod file;
mod forget;
mod parquet;
mod printer;
mod read;
mod revert;
mod rewind;
mod select;
mod session;
mod sqlite;
mod undo;
mod upkeep;
mod view;
mod writers;

use clap::{Args, Subcommand};
use ottla_admin::corrections::Transaction;
use ottla_admin::writer::Writer;
use ottla_client::cut;
use ottla_client::producer::Producer;
use ottla_state::At;

use crate::arguments::ClientArgs;
use crate::commands::produce::Codec;
use crate::fault::{Fault, Outcome};

#[derive(Debug, Subcommand)]
pub(crate) enum StateCommand {
    /// Show the last record of one key, now or at an earlier time
    Get(read::GetArgs),
    /// Show the last record of every key (the topic's state), or write them to an SQLite or
    /// Parquet file
    Dump(read::DumpArgs),
    /// Show every record of one key, oldest first
    History(read::HistoryArgs),
    /// Show, for each field of one key, the record that last changed it
    Blame(blame::BlameArgs),
    /// Show which users and clients wrote in a period, and how many keys and which fields each
    /// changed
    Writers(writers::WritersArgs),
    /// Show which keys were added, changed and removed between two points in time; JSON values are
    /// compared field by field
    Diff(diff::DiffArgs),
    /// Undo the writes of a period field by field, and keep all other changes: show the plan, and
    /// with --yes write it in one transaction
    Undo(undo::UndoArgs),
    /// Restore an earlier state of topics, and the offsets of groups: show the difference, and with
    /// --yes write it in one transaction
    Revert(revert::RevertArgs),
    /// Erase keys: list the places that have their values and when each will be gone, with --yes
    /// delete them, and with --check confirm that nothing is left
    Forget(forget::ForgetArgs),
    /// Create a new topic that starts with the last record of every key of another topic
    Copy(copy::CopyArgs),
    /// Print a topic name under which any Kafka client can read the state at a point in time
    View(StateArgs),
    /// Show the topics and configuration that the cluster had at a time
    Cluster(cluster::ClusterArgs),
    /// Show the range of times and offsets for which a topic's state can be rebuilt
    Window(upkeep::WindowArgs),
    /// Take, list or delete snapshots, which speed up rebuilding states
    Snapshot(upkeep::SnapshotArgs),
    /// Compare every replica, snapshot and index with a plain replay of the leader's log
    Verify(StateArgs),
    /// Show the digest (checksum) of a topic's state or of a file; given both, compare them
    Digest(digest::DigestArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AtArgs {
    /// The point in the topic's history: a time (2026-12-18T03:00:00Z; UTC if no zone is given), an
    /// age (15m), an offset for each partition (0:120,1:98), or latest
    #[arg(
        long,
        alias = "offsets",
        value_name = "CUT",
        default_value = "latest",
        allow_hyphen_values = true
    )]
    at: String,
}

impl AtArgs {
    pub(crate) fn parse(&self) -> Outcome<At> {
        Ok(cut::parse(&self.at)?)
    }
}

#[derive(Debug, Args)]
pub(crate) struct StateArgs {
    /// Name of the topic
    topic: String,
    #[command(flatten)]
    at: AtArgs,
}

#[derive(Debug, Default, Args)]
struct ArchiveArgs {
    /// Read from this archive instead of the cluster: a directory or s3://BUCKET/PREFIX. In an
    /// archive, latest is the topic's last backup
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    /// An option of the archive's bucket, as for `ottla backup`
    #[arg(long, value_name = "NAME=VALUE", requires = "archive")]
    archive_option: Vec<String>,
    /// Read this branch of the archive, as `ottla backup list` shows it [default: the owner's]
    #[arg(long, value_name = "N", requires = "archive")]
    branch: Option<u16>,
    /// If the exact state is too old to be rebuilt, use the part of it that is still in the log.
    /// With --fold, fold the remaining records of a topic that has lost some
    #[arg(long)]
    partial: bool,
}

#[derive(Debug, Args)]
struct PrefixArgs {
    /// Only keys with this prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// The prefix is given in base64
    #[arg(long, requires = "prefix")]
    base64: bool,
}

impl PrefixArgs {
    fn bytes(&self) -> Outcome<Vec<u8>> {
        read::decoded(self.prefix.as_deref().unwrap_or_default(), self.base64)
    }
}

/// Splits a list of topics at its commas, and drops repeated names.
fn topic_names(list: &str) -> Outcome<Vec<String>> {
    let mut topics = Vec::new();
    for topic in list.split(',').map(|name| name.trim().to_owned()) {
        if topic.is_empty() {
            return Err(Fault::usage("the name of a topic is empty"));
        }
        if !topics.contains(&topic) {
            topics.push(topic);
        }
    }
    Ok(topics)
}

pub(crate) fn run(command: &StateCommand, client: &ClientArgs) -> Outcome {
    match command {
        StateCommand::Get(args) => read::get(args, client),
        StateCommand::Dump(args) => read::dump(args, client),
        StateCommand::History(args) => read::history(args, client),
        StateCommand::Blame(args) => blame::run(args, client),
        StateCommand::Writers(args) => writers::run(args, client),
        StateCommand::Undo(args) => undo::run(args, client),
        StateCommand::Diff(args) => diff::run(args, client),
        StateCommand::Revert(args) => revert::run(args, client),
        StateCommand::Forget(args) => forget::run(args, client),
        StateCommand::Copy(args) => copy::run(args, client),
        StateCommand::View(args) => view::run(args, client),
        StateCommand::Cluster(args) => cluster::run(args, client),
        StateCommand::Window(args) => upkeep::window(args, client),
        StateCommand::Snapshot(args) => upkeep::snapshot(args, client),
        StateCommand::Verify(args) => upkeep::verify(args, client),
        StateCommand::Digest(args) => digest::run(args, client),
    }
}

#[derive(Debug, Args)]
struct WriteArgs {
    /// Compression of the batches
    #[arg(short = 'z', long, value_enum, default_value = "none")]
    compression: Codec,
}

impl WriteArgs {
    fn begin(&self, topic: &str, client: &ClientArgs) -> Outcome<Transaction> {
        Ok(Transaction::begin(
            client.connect()?,
            topic,
            self.compression.into(),
        )?)
    }

    fn writer<'a>(&self, mut producer: Producer, topic: &'a str) -> Writer<'a> {
        producer.config.compression = self.compression.into();
        Writer::new(producer, topic)
    }
}
