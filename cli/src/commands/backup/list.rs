//! `ottla backup list`.

use clap::Args;
use ottla_archive::catalog::{Catalog, Cause, Part};
use ottla_archive::format::Manifest;
use ottla_client::error::Reason;
use ottla_state::time_text;

use super::{Location, chosen};
use crate::arguments::ClientArgs;
use crate::commands::first_of;
use crate::fault::Outcome;
use crate::output::{Table, cells, notice};

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    location: Location,
    /// List the archived topics whose whole name matches, including deleted ones, instead of the
    /// backups; '.*' lists all
    #[arg(long, value_name = "REGEX", value_delimiter = ',')]
    topics: Vec<String>,
    /// Show only this branch of an archive that several clusters have written to
    #[arg(long, value_name = "N")]
    branch: Option<u16>,
    /// Show the newest N backups of each branch
    #[arg(
        long,
        value_name = "N",
        default_value_t = 20,
        conflicts_with = "topics"
    )]
    last: usize,
}

pub(super) fn run(args: &ListArgs, client: &ClientArgs) -> Outcome {
    let catalog = Catalog::open(args.location.store(client)?)?;
    let has_branches = catalog.branches()?.len() > 1;
    let branches = match args.branch {
        Some(number) => vec![catalog.named_branch(number)?],
        None if has_branches => catalog.branches_with_backups()?,
        None => vec![catalog.clone()],
    };
    for branch in branches.iter().filter(|_| has_branches) {
        notice!("{}", branch.origin());
    }
    for branch in &branches {
        for note in branch.move_notes(i64::MAX)? {
            notice!("{note}");
        }
    }
    if !args.topics.is_empty() {
        let shown = branches.last().unwrap_or(&catalog);
        if branches.len() > 1 {
            let branch = shown.branch();
            notice!("these are the topics of branch {branch}; --branch shows those of another");
        }
        return topics(shown, &args.topics).map(|table| table.print(client.output));
    }
    let mut table = match has_branches {
        true => Table::new(&["time", "branch", "topics", "partitions", "groups", "lacks"]),
        false => Table::new(&["time", "topics", "partitions", "groups", "lacks"]),
    };
    let mut damaged = Vec::new();
    let mut count = 0;
    let mut older = Vec::new();
    for branch in &branches {
        let mut all = branch.times(0..=i64::MAX)?;
        let newest = all.by_ref().rev().take(args.last);
        let times: Vec<i64> = newest.collect::<Result<_, _>>()?;
        count += times.len();
        for time_ms in times.iter().rev() {
            let mut row = match branch.manifest(*time_ms) {
                Err(fault) if fault.reason == Reason::ArchiveDamaged => {
                    damaged.push(fault);
                    continue;
                }
                manifest => cells(&manifest?),
            };
            if has_branches {
                row.insert(1, branch.branch().0.into());
            }
            table.row(row);
        }
        older.extend(all.next().transpose()?);
    }
    table.print(client.output);
    if let Some(oldest) = older.into_iter().min() {
        let time = time_text(oldest);
        notice!("older backups go back to {time}; --last shows more");
    }
    first_of(damaged, count)
}

fn cells(manifest: &Manifest) -> Vec<serde_json::Value> {
    let partitions: usize = manifest.current().map(|topic| topic.partitions.len()).sum();
    let lacks = manifest.lacks.iter().chain(&manifest.settings.lacks);
    let lacks = lacks.map(|line| line.replace(char::is_control, " "));
    cells![
        time_text(manifest.time_ms),
        manifest.current().count(),
        partitions,
        manifest.settings.groups.len() + manifest.settings.share_groups.len(),
        Vec::from_iter(lacks)
    ]
}

fn topics(catalog: &Catalog, expressions: &[String]) -> Outcome<Table> {
    let all = catalog.newest()?.topics;
    let is_pruned = catalog.pruned()?.before_ms > 0;
    let wanted = chosen(
        expressions,
        &Vec::from_iter(all.iter().map(|topic| &*topic.name)),
    )?;
    let mut table = Table::new(&[
        "topic",
        "id",
        "first_backup",
        "last_backup",
        "bytes",
        "holes",
    ]);
    for topic in all.iter().filter(|topic| wanted(&topic.name)) {
        let mut size_bytes = 0;
        let mut holes = Vec::new();
        for partition in 0..topic.partitions.len() as i32 {
            for part in catalog.parts(topic, partition)? {
                let first = part.offsets().start;
                let last = part.offsets().end - 1;
                match part {
                    Part::Object(object) => size_bytes += object.size_bytes,
                    Part::Hole(hole) if is_pruned && first == 0 && hole.cause == Cause::Removed => {
                    }
                    Part::Hole(_) => holes.push(format!("{partition}:{first}-{last}")),
                }
            }
        }
        table.row(cells![
            topic.name,
            topic.id.to_string(),
            time_text(topic.since_ms),
            time_text(topic.until_ms),
            size_bytes,
            holes
        ]);
    }
    Ok(table)
}
