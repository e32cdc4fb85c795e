//! `ottla group`: shows the members and lag of groups, configures them, and resets or deletes their
//! offsets. Works with any Kafka cluster, and with classic, consumer, share and streams groups.
//!
//! Everything uses the Kafka protocol, except the reason for the last rebalance, which comes from
//! an Ottla broker's HTTP listener (see `group/rebalance.rs`).

mod configure;
mod delete;
mod describe;
pub(super) mod list;
mod members;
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
use crate::output::notice;

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups
    #[command(visible_alias = "ls")]
    List(list::ListArgs),
    /// Show groups: state, coordinator, members, offsets, lag, and why they last rebalanced
    Describe(describe::DescribeArgs),
    /// Show the lag of groups, in records and in seconds
    ///
    /// Lag is the number of records from the committed offset to the end of the partition. Lag in
    /// seconds is the age of the oldest unread record: the time on this machine's clock minus the
    /// timestamp of the first record at or after the committed offset (or the log start offset, if
    /// the records in between were deleted). It is 0 when all records are read, and "-" when no
    /// offset is committed or the record has no timestamp.
    ///
    /// For a share group, the committed offset is its start offset: the first offset that it has
    /// not finished. Its lag leaves out the finished records after that offset.
    Lag(describe::LagArgs),
    /// Show the members of groups and their assigned partitions
    Members(members::MembersArgs),
    /// Reset the committed offsets of a group that has no members
    ///
    /// Without --topic, all partitions for which the group has committed offsets are reset. An
    /// offset that is out of range is clamped to the start or end of the partition. For a partition
    /// without a committed offset, "current" means the end.
    ///
    /// For a share group, this sets the start offsets. The group forgets which records it has
    /// finished, and delivers every record from the new offsets on.
    Seek(seek::SeekArgs),
    /// Show or change the configuration of a group
    Config(configure::ConfigArgs),
    /// Delete groups without members, and their offsets
    #[command(visible_alias = "rm")]
    Delete(delete::DeleteArgs),
    /// Delete committed offsets of topics that the group no longer reads
    #[command(visible_alias = "delete-offsets")]
    OffsetDelete(delete::OffsetDeleteArgs),
    /// Remove members from a group that uses the classic protocol
    RemoveMember(remove_member::RemoveMemberArgs),
}

pub(crate) fn run(command: GroupCommand, client: &ClientArgs) -> Outcome {
    match command {
        GroupCommand::List(args) => list::run(&args, client),
        GroupCommand::Describe(args) => describe::describe(&args, client),
        GroupCommand::Lag(args) => describe::lag(&args, client),
        GroupCommand::Members(args) => members::run(&args, client),
        GroupCommand::Seek(args) => seek::run(&args, client),
        GroupCommand::Config(args) => configure::run(&args, client),
        GroupCommand::Delete(args) => delete::delete(&args, client),
        GroupCommand::OffsetDelete(args) => delete::delete_offsets(&args, client),
        GroupCommand::RemoveMember(args) => remove_member::run(&args, client),
    }
}

/// Prints a notice if the group does not exist yet, because its name may be a typo. Returns
/// whether it is new.
pub(super) fn announce_if_new(cluster: &mut Cluster, group: &str) -> bool {
    if !GroupView::of(cluster, group).is_err_and(|fault| fault.reason == Reason::UnknownGroup) {
        return false;
    }
    let all = cluster.list_groups(&[], &[]).unwrap_or_default();
    // Another client may have created the group in the meantime.
    let others = all.iter().map(|one| one.group.as_str());
    let meant = closest(group, others).filter(|name| *name != group);
    let meant = meant.map_or_else(String::new, |name| format!("; did you mean \"{name}\"?"));
    notice!("group \"{group}\" is new{meant}");
    true
}

/// Returns `names`, or with `regex` all groups whose whole name matches one of `names`.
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
