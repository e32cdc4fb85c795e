//! `ottla group seek`: looks, plans, shows the plan, and commits it unless `--dry-run`.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args};
use ottla_cluster_client::cluster::Cluster;
use ottla_cluster_client::cluster::offsets::At;
use ottla_cluster_client::fault::{Exit, Fault, Outcome};
use ottla_cluster_client::group::plan::{Move, Target, from_csv};
use ottla_cluster_client::group::seek::{commit, parse_to, plan};
use ottla_cluster_client::group::view::GroupView;
use ottla_cluster_client::values::epoch_ms;
use ottla_config::text::as_utf8;
use serde_json::json;

use super::refused;
use crate::arguments::ClientArgs;
use crate::commands::scope;
use crate::output::{OutputFormat, Table, say};

/// Kafka's error for a group that has members.
const NON_EMPTY_GROUP: i16 = 68;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true).args(["to", "by", "ago", "from_file"])))]
pub(crate) struct SeekArgs {
    /// Name of the group
    group: String,
    /// To start, end, current, an offset, or the first record at or after a time such as
    /// 2026-11-24T09:00 or @1700000000
    #[arg(long, value_name = "WHERE")]
    to: Option<String>,
    /// By so many records from what is committed; backwards with a minus
    #[arg(
        long,
        visible_alias = "shift-by",
        value_name = "RECORDS",
        allow_hyphen_values = true
    )]
    by: Option<i64>,
    /// To the first record that is at most this old, for example 2h
    #[arg(
        long,
        visible_alias = "by-duration",
        value_name = "DURATION",
        value_parser = humantime::parse_duration
    )]
    ago: Option<Duration>,
    /// To what a CSV file says: topic,partition,offset, or what --dry-run -o csv printed; - reads
    /// standard input
    #[arg(long, value_name = "FILE")]
    from_file: Option<PathBuf>,
    /// Only this topic, or some of its partitions; may be repeated
    #[arg(short, long, value_name = "TOPIC[:P,P]")]
    topic: Vec<String>,
    /// Show what would be moved
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(args: &SeekArgs, client: &ClientArgs) -> Outcome {
    let scope = scope::parse(&args.topic)?;
    let target = target(args)?;
    let mut cluster = client.connect()?;
    must_be_empty(&mut cluster, args)?;
    let current = cluster.committed(&args.group)?;
    let partitions = match (&target, scope.is_empty()) {
        (Target::Each(offsets), true) => offsets.keys().cloned().collect(),
        (Target::Each(offsets), false) => {
            let mut wanted = scope::partitions(&mut cluster, &scope)?;
            wanted.retain(|at| offsets.contains_key(at));
            wanted
        }
        (_, true) => current.keys().cloned().collect(),
        (_, false) => scope::partitions(&mut cluster, &scope)?,
    };
    if partitions.is_empty() {
        let what = format!("group \"{}\" has nothing to move", args.group);
        return Err(Fault::new("E1213", Exit::NotFound, what)
            .why("no offset is committed, and no topic was named")
            .hint("name topics with --topic"));
    }
    let moves = plan(&mut cluster, &target, &partitions, &current)?;
    if !args.dry_run {
        commit(&mut cluster, &args.group, &moves)?;
    }
    show(args, client.output, &moves);
    Ok(())
}

fn target(args: &SeekArgs) -> Outcome<Target> {
    let now = SystemTime::now();
    if let Some(by) = args.by {
        return Ok(Target::Shift(by));
    }
    if let Some(ago) = args.ago {
        let then = now.checked_sub(ago).unwrap_or(SystemTime::UNIX_EPOCH);
        return Ok(Target::TimeMs(epoch_ms(then)));
    }
    if let Some(path) = &args.from_file {
        return from_csv(&read(path)?, &args.group).map(Target::Each);
    }
    parse_to(args.to.as_deref().unwrap_or_default(), now)
}

fn read(path: &Path) -> Outcome<String> {
    let read = if path == Path::new("-") {
        let mut bytes = Vec::new();
        std::io::stdin().read_to_end(&mut bytes).map(|_| bytes)
    } else {
        std::fs::read(path)
    };
    let what = || format!("cannot read {}", path.display());
    let bytes = read.map_err(|error| {
        let exit = match error.kind() {
            ErrorKind::NotFound => Exit::NotFound,
            _ => Exit::Failed,
        };
        Fault::new("E1002", exit, what()).why(error.to_string())
    })?;
    let text = as_utf8(bytes).map_err(|why| Fault::usage(what()).why(why.to_string()))?;
    String::from_utf8(text).map_err(|_| {
        Fault::usage(what())
            .why("it is neither UTF-8 nor UTF-16")
            .hint("save it as UTF-8")
    })
}

/// A group that does not exist is empty: its first offsets may be set from outside.
fn must_be_empty(cluster: &mut Cluster, args: &SeekArgs) -> Outcome {
    match GroupView::of(cluster, &args.group) {
        Ok(view) if view.members.is_empty() => Ok(()),
        Ok(_) => Err(refused(
            cluster,
            &args.group,
            "moving offsets",
            NON_EMPTY_GROUP,
        )),
        Err(fault) if fault.id == "E1209" && !args.topic.is_empty() => Ok(()),
        Err(fault) if fault.id == "E1209" && args.from_file.is_some() => Ok(()),
        Err(fault) => Err(fault),
    }
}

fn show(args: &SeekArgs, output: OutputFormat, moves: &BTreeMap<At, Move>) {
    let mut table = Table::new(&[
        "group",
        "topic",
        "partition",
        "current_offset",
        "new_offset",
    ]);
    for ((topic, partition), planned) in moves {
        table.row(vec![
            json!(args.group),
            json!(topic),
            json!(partition),
            json!(planned.from),
            json!(planned.to),
        ]);
    }
    table.print(output);
    if args.dry_run && output == OutputFormat::Table {
        say("nothing was moved; with -o csv this plan can be kept and given to --from-file");
    }
}
