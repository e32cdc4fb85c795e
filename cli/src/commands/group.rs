//! `ottla group`: the groups of any Kafka cluster, of the classic protocol and of KIP-848: who is
//! in them, how far they are behind, and moving and removing their offsets.
//!
//! Everything here is asked over the Kafka protocol; only why a group last rebalanced is not in it
//! and comes from an Ottla broker's HTTP listener (see `group/rebalance.rs`).

pub(super) mod delete;
mod describe;
pub(super) mod list;
mod past;
mod rebalance;
mod remove_member;
pub(super) mod seek;

use clap::Subcommand;
use ottla_client::cluster::{Cluster, closest};
use ottla_client::error::Reason;
use ottla_client::group::refused;
use ottla_client::group::view::GroupView;

use crate::arguments::ClientArgs;
use crate::commands::whole_names;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::say;

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups
    #[command(visible_alias = "ls")]
    List(list::ListArgs),
    /// Show groups: state, coordinator, members, offsets, lag, and why they last rebalanced
    Describe(describe::DescribeArgs),
    /// Show how far groups are behind, in records and in seconds
    ///
    /// Lag is the number of records from the committed offset to the end of the partition. Lag in
    /// seconds is the age of the oldest unread record: the time on this machine's clock minus the
    /// timestamp of the first record at or after the committed offset (or after the start of the
    /// log, when the records in between are gone). It is 0 when everything is read, and "-" when
    /// nothing is committed or the record has no time.
    Lag(describe::LagArgs),
    /// Show the members of groups and what they read
    Members(describe::MembersArgs),
    /// Move the committed offsets of a group without members
    ///
    /// Without --topic, the partitions that the group has committed offsets for are moved. An
    /// offset outside of a partition becomes its start or its end. Where nothing is committed,
    /// "current" means the end.
    Seek(seek::SeekArgs),
    /// Delete groups without members, and their offsets
    #[command(visible_alias = "rm")]
    Delete(delete::DeleteArgs),
    /// Delete committed offsets of topics that the group no longer reads
    #[command(visible_alias = "delete-offsets")]
    OffsetDelete(delete::OffsetDeleteArgs),
    /// Take members out of a group of the classic protocol
    RemoveMember(remove_member::RemoveMemberArgs),
}

pub(crate) fn run(command: GroupCommand, client: &ClientArgs) -> Outcome {
    match command {
        GroupCommand::List(args) => list::run(&args, client),
        GroupCommand::Describe(args) => describe::describe(&args, client),
        GroupCommand::Lag(args) => describe::lag(&args, client),
        GroupCommand::Members(args) => describe::members(&args, client),
        GroupCommand::Seek(args) => seek::run(&args, client),
        GroupCommand::Delete(args) => delete::delete(&args, client),
        GroupCommand::OffsetDelete(args) => delete::delete_offsets(&args, client),
        GroupCommand::RemoveMember(args) => remove_member::run(&args, client),
    }
}

/// The name of a group that is about to be created may be a typing mistake.
pub(super) fn announce_if_new(cluster: &mut Cluster, group: &str) {
    if !GroupView::of(cluster, group).is_err_and(|fault| fault.reason == Reason::UnknownGroup) {
        return;
    }
    let all = cluster.list_groups(&[], &[]).unwrap_or_default();
    let meant = closest(group, all.iter().map(|one| one.group.as_str()));
    let meant = meant.map_or_else(String::new, |name| format!("; did you mean \"{name}\"?"));
    say(&format!("group \"{group}\" is new{meant}"));
}

/// The groups meant by `names`: themselves, or with `regex` all whose whole name matches one of
/// them.
fn resolve(cluster: &mut Cluster, names: &[String], regex: bool) -> Outcome<Vec<String>> {
    if !regex {
        return Ok(names.to_vec());
    }
    let matches = whole_names(names)?;
    let all = cluster.list_groups(&[], &[])?;
    let all = all.into_iter().map(|listed| listed.group);
    let found: Vec<String> = all.filter(|name| matches(name)).collect();
    if found.is_empty() {
        return Err(Fault::new("E1209", Exit::NotFound, "no group matches"));
    }
    Ok(found)
}
