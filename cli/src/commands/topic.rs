//! `ottla topic`: create, list, describe, delete, alter, trim and configure topics, on any Kafka
//! cluster; and have them compacted, by an Ottla broker.

pub(super) mod change;
mod compact;
mod configure;
mod copy;
mod create;
mod describe;
mod digest;
pub(super) mod replicas;
mod trim;

use clap::Subcommand;
use ottla_client::cluster::{Cluster, name_of};

use crate::arguments::ClientArgs;
use crate::commands::whole_names;
use crate::fault::Outcome;

#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create topics
    Create(create::CreateArgs),
    /// List topics
    #[command(visible_alias = "ls")]
    List(describe::ListArgs),
    /// Show partitions with their leaders, replicas and offsets
    Describe(describe::DescribeArgs),
    /// Delete topics and their data
    #[command(visible_alias = "rm")]
    Delete(change::DeleteArgs),
    /// Raise the number of partitions, or change the number of replicas
    Alter(change::AlterArgs),
    /// Compare the replicas of a topic, byte by byte (Ottla brokers)
    Digest(digest::DigestArgs),
    /// Delete the oldest records
    #[command(visible_alias = "delete-records")]
    Trim(trim::TrimArgs),
    /// Write the records of a topic, or some of them, to another one
    ///
    /// Keys, values, headers and timestamps are kept; records of aborted transactions are left
    /// out. Between topics with equally many partitions a record keeps its partition, otherwise
    /// its key chooses one. A missing target is made with as many partitions as the source.
    Copy(copy::CopyArgs),
    /// Show or change the configuration of a topic
    Config(configure::ConfigArgs),
    /// Have a compacted topic compacted now (an Ottla broker, over HTTP)
    Compact(compact::CompactArgs),
}

pub(crate) fn run(command: TopicCommand, client: &ClientArgs) -> Outcome {
    match command {
        TopicCommand::Create(args) => create::run(&args, client),
        TopicCommand::List(args) => describe::list(&args, client),
        TopicCommand::Describe(args) => describe::describe(&args, client),
        TopicCommand::Delete(args) => change::delete(&args, client),
        TopicCommand::Alter(args) => change::alter(&args, client),
        TopicCommand::Digest(args) => digest::run(&args, client),
        TopicCommand::Copy(args) => copy::run(&args, client),
        TopicCommand::Trim(args) => trim::run(&args, client),
        TopicCommand::Config(args) => configure::run(&args, client),
        TopicCommand::Compact(args) => compact::run(&args, client),
    }
}

/// The topics meant by `names`: themselves, or with `regex` all whose whole name matches one of
/// them.
fn resolve(cluster: &mut Cluster, names: &[String], regex: bool) -> Outcome<Vec<String>> {
    if !regex {
        return Ok(names.to_vec());
    }
    let matching = matching(cluster, names)?;
    Ok(matching.into_iter().map(|(name, _)| name).collect())
}

/// The topics whose whole name matches one of `expressions`, and whether they are internal.
pub(super) fn matching(
    cluster: &mut Cluster,
    expressions: &[String],
) -> Outcome<Vec<(String, bool)>> {
    let matches = whole_names(expressions)?;
    let all = cluster.metadata(None, false)?;
    let all = all.topics.iter();
    let all = all.map(|topic| (name_of(topic).to_owned(), topic.is_internal));
    Ok(all.filter(|(name, _)| matches(name)).collect())
}
