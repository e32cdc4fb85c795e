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
    /// Show the newest N backups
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
    if !args.topics.is_empty() {
        return topics(&catalog, &args.topics).map(|table| table.print(client.output));
    }
    let mut all = catalog.times(0..=i64::MAX)?;
    let times: Vec<i64> = all
        .by_ref()
        .rev()
        .take(args.last)
        .collect::<Result<_, _>>()?;
    let mut table = Table::new(&["time", "topics", "partitions", "groups", "lacks"]);
    let mut damaged = Vec::new();
    for time_ms in times.iter().rev() {
        match catalog.manifest(*time_ms) {
            Err(fault) if fault.reason == Reason::ArchiveDamaged => damaged.push(fault),
            manifest => table.row(cells(&manifest?)),
        }
    }
    table.print(client.output);
    if let Some(oldest) = all.next() {
        notice!(
            "older backups go back to {}; --last shows more",
            time_text(oldest?)
        );
    }
    first_of(damaged, times.len())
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
