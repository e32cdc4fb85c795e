//! `kafka-consumer-groups`. Like Kafka's script, it neither lists nor describes share and streams
//! groups, and does not change the offsets of a share group.

mod reset;
mod tables;

use clap::{ArgGroup, Args};
use ottla_admin::groups::{ask_to_delete, delete_one};
use ottla_client::cluster::{Cluster, ListedGroup};
use ottla_client::group::offsets::OffsetKind;
use ottla_client::group::view::GroupView;
use ottla_client::group::{lag, refused};
use ottla_client::values::shell_word;
use ottla_protocol::error::ErrorCode;

use super::{API_TIMEOUT_MS, Connect, open, unsupported};
use crate::commands::group::list::STATES;
use crate::commands::{canonical_names, first_of, scope};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{notice, put};
use tables::Columns;

const TYPES: [&str; 2] = ["Classic", "Consumer"];

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").required(true)))]
#[command(group(ArgGroup::new("whose")))]
#[command(group(ArgGroup::new("view")))]
pub(super) struct GroupsArgs {
    #[command(flatten)]
    connect: Connect,
    /// List the group names
    #[arg(long, group = "action")]
    list: bool,
    /// Print offsets, members or state
    #[arg(long, group = "action", requires = "whose")]
    describe: bool,
    /// Delete groups without members
    #[arg(long, group = "action", requires = "whose",
          conflicts_with_all = ["topic", "dry_run", "state", "kind"])]
    delete: bool,
    /// Delete the offsets of topics
    #[arg(long, group = "action", requires_all = ["whose", "topic"], conflicts_with = "dry_run")]
    delete_offsets: bool,
    /// Reset the offsets of groups without members
    #[arg(long, group = "action", requires_all = ["whose", "target"])]
    reset_offsets: bool,
    /// Name of a group; may be repeated
    #[arg(long, group = "whose")]
    group: Vec<String>,
    /// All consumer groups
    #[arg(long, group = "whose")]
    all_groups: bool,
    /// A topic, or some of its partitions; may be repeated
    #[arg(long, value_name = "TOPIC[:P,P]")]
    topic: Vec<String>,
    /// Describe offsets and lag (the default)
    #[arg(long, group = "view")]
    offsets: bool,
    /// Describe the members
    #[arg(long, group = "view")]
    members: bool,
    /// Show the state; with values, list only groups in these states
    #[arg(long, group = "view", num_args = 0..=1, value_delimiter = ',',
          value_parser = STATES, ignore_case = true)]
    state: Option<Vec<String>>,
    /// Show the group type; with values, list only groups of these types
    #[arg(long = "type", num_args = 0..=1, value_delimiter = ',',
          value_parser = TYPES, ignore_case = true)]
    kind: Option<Vec<String>>,
    /// With --members or --state: also show epochs and assignments
    #[arg(long)]
    verbose: bool,
    /// Timeout for each step, in milliseconds
    #[arg(long, value_name = "MS")]
    timeout: Option<u32>,
    #[command(flatten)]
    reset: reset::ResetArgs,
}

pub(super) fn run(args: &GroupsArgs) -> Outcome {
    if args.verbose && !args.members && args.state.is_none() {
        return Err(unsupported("--verbose without --members or --state"));
    }
    let timeouts =
        ["request", "default.api"].map(|key| Some(format!("{key}.timeout.ms={}", args.timeout?)));
    let properties = args
        .connect
        .properties(&Vec::from_iter(timeouts.into_iter().flatten()), &[])?;
    let cluster = &mut open(&properties, API_TIMEOUT_MS)?;
    if args.list {
        return list(args, cluster);
    }
    let mut groups = args.group.clone();
    if args.all_groups {
        groups.extend(
            of_consumers(cluster, &[], &[])?
                .into_iter()
                .map(|listed| listed.group),
        );
    }
    groups.sort();
    groups.dedup();
    if args.reset_offsets {
        return reset::run(args, cluster, &groups);
    }
    let mut failures = Vec::new();
    let mut deleted = Vec::new();
    for group in &groups {
        let outcome = match (args.delete, args.delete_offsets) {
            (true, _) => delete_one(cluster, group)
                .map(|()| deleted.push(format!("'{group}'")))
                .map_err(Fault::from),
            (_, true) => delete_offsets(cluster, group, &args.topic),
            _ => describe(args, cluster, group),
        };
        failures.extend(outcome.err());
    }
    if !deleted.is_empty() {
        put(&format!(
            "Deletion of requested consumer groups ({}) was successful.\n",
            deleted.join(", ")
        ));
    }
    first_of(failures, groups.len())
}

/// Lists the consumer groups, omitting Connect, share and streams groups.
fn of_consumers(
    cluster: &mut Cluster,
    states: &[String],
    types: &[String],
) -> Outcome<Vec<ListedGroup>> {
    let mut groups = cluster.list_groups(&canonical_names(states, &STATES), types)?;
    groups.retain(|listed| ["", "consumer"].contains(&listed.protocol_type.as_str()));
    Ok(groups)
}

fn list(args: &GroupsArgs, cluster: &mut Cluster) -> Outcome {
    let [states, types] = [&args.state, &args.kind].map(|only| only.as_deref().unwrap_or_default());
    let groups = of_consumers(cluster, states, types)?;
    if args.state.is_none() && args.kind.is_none() {
        put(&String::from_iter(
            groups.iter().map(|listed| listed.group.clone() + "\n"),
        ));
        return Ok(());
    }
    let longest = groups
        .iter()
        .map(|listed| listed.group.len())
        .fold(15, usize::max);
    let mut table = Columns::of(&groups).with("GROUP", longest + 10, |it| Some(&it.group));
    if args.kind.is_some() {
        table = table.with("TYPE", 20, |it| {
            canonical_names(it.kind.as_slice(), &TYPES).pop()
        });
    }
    if args.state.is_some() {
        table = table.with("STATE", 20, |it| it.state.as_ref());
    }
    put(&table.text());
    Ok(())
}

fn describe(args: &GroupsArgs, cluster: &mut Cluster, group: &str) -> Outcome {
    let view = GroupView::of(cluster, group)?;
    if matches!(view.kind, "share" | "streams") {
        return Err(not_a_consumer_group(&view, "describe"));
    }
    match view.state.as_str() {
        "Stable" => {}
        "Empty" => notice!("\nConsumer group '{group}' has no active members."),
        _ => notice!("\nWarning: Consumer group '{group}' is rebalancing."),
    }
    let table = match (args.members, &args.state) {
        (true, _) => tables::members(&view, args.verbose),
        (_, Some(_)) => tables::state(&view, args.verbose),
        _ => tables::offsets(&view, &lag::rows(cluster, &view)?),
    };
    put(&format!("\n{table}"));
    Ok(())
}

/// `command` is the subcommand of `ottla group` that does the same for a group of any type.
fn not_a_consumer_group(view: &GroupView, command: &str) -> Fault {
    let what = format!("group \"{}\" is not a consumer group", view.group);
    let group = shell_word(&view.group);
    Fault::new("E1212", Exit::Failed, what)
        .why(format!("it is a {} group", view.kind))
        .hint(format!("use `ottla group {command} {group}`"))
}

fn refuse_share_group(cluster: &mut Cluster, group: &str, command: &str) -> Outcome {
    match GroupView::of(cluster, group) {
        Ok(view) if view.is_share() => Err(not_a_consumer_group(&view, command)),
        _ => Ok(()),
    }
}

fn delete_offsets(cluster: &mut Cluster, group: &str, topics: &[String]) -> Outcome {
    refuse_share_group(cluster, group, "offset-delete")?;
    let partitions = scope::partitions(cluster, &scope::parse(topics)?)?;
    let codes = Vec::from_iter(ask_to_delete(
        cluster,
        group,
        OffsetKind::Committed,
        &partitions,
    )?);
    let refusal = codes.iter().map(|(_, code)| *code).find(|code| *code != 0);
    if refusal.is_none() {
        put(&format!(
            "Request succeeded for deleting offsets from group {group}.\n"
        ));
    }
    let table = Columns::of(&codes)
        .with("TOPIC", 15, |(at, _)| Some(&at.0))
        .with("PARTITION", 10, |(at, _)| Some(at.1))
        .with("STATUS", 15, |(_, code)| match code {
            0 => Some("Successful".to_owned()),
            code => Some(format!("Error: {}", ErrorCode(*code).name())),
        });
    put(&format!("\n{}", table.text()));
    refusal.map_or(Ok(()), |code| {
        Err(refused(cluster, group, "deleting offsets", code).into())
    })
}
