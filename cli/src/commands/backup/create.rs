//! `ottla backup create`.

use clap::Args;
use ottla_archive::backup::{self, Created, Progress, is_archived};
use ottla_archive::catalog::Catalog;
use ottla_client::cluster::name_of;
use ottla_client::visibility::Visibility;
use ottla_state::time_text;

use super::{Location, chosen};
use crate::arguments::ClientArgs;
use crate::commands::first_of;
use crate::commands::produce::counted;
use crate::commands::rate;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, log_notice, put, size_text};
use crate::progress::Meter;

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    location: Location,
    /// Back up only the topics whose whole name matches a regular expression; users, ACLs and
    /// quotas are then omitted
    #[arg(long, value_name = "REGEX", value_delimiter = ',')]
    topics: Vec<String>,
    /// Limit reading to this many bytes per second, such as 50MiB
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    rate: Option<u64>,
}

pub(super) fn run(args: &CreateArgs, client: &ClientArgs) -> Outcome {
    let store = args.location.store(client)?;
    let mut cluster = client.connect()?;
    let metadata = cluster.metadata(None, false)?;
    let names = metadata
        .topics
        .iter()
        .map(name_of)
        .filter(|name| is_archived(name));
    let visibility = Visibility::of(&mut cluster)?;
    if let Some(caveat) = visibility.caveat().filter(|_| !args.topics.is_empty()) {
        log_notice(&caveat);
    }
    let wanted = chosen(&args.topics, &Vec::from_iter(names))?;
    if args.location.archive.is_none() {
        // The brokers' archive directory may not be mounted on this machine. Check that the archive
        // exists, so that it is not created here.
        Catalog::open(store.clone())?;
    }
    let catalog = Catalog::open_for(store, metadata.cluster_id.as_deref().unwrap_or_default())?;
    let meter = Meter::new();
    let mut watcher = |now: &Progress| {
        let label = format!("{} copied", size_text(now.size_bytes));
        meter.show(&label, now.done, now.total);
        true
    };
    let whole = args.topics.is_empty();
    let created = backup::create(
        &mut cluster,
        &catalog,
        &wanted,
        whole,
        args.rate,
        &mut watcher,
    )?;
    drop(meter);
    let topics = created.manifest.topics.len();
    if topics > 0 {
        report(&created, catalog.url(), client.output);
    }
    let total = topics + created.errors.len();
    first_of(created.errors, total)?;
    match visibility {
        Visibility::Hidden(count) if whole => {
            let what = format!("the backup lacks {count} topic(s) that this user may not describe");
            Err(Fault::new("E1206", Exit::Partial, what)
                .hint("back up as a user who may read all topics, or choose some with --topics"))
        }
        _ => Ok(()),
    }
}

fn report(created: &Created, url: &str, format: OutputFormat) {
    let Created {
        manifest,
        objects,
        size_bytes,
        holes,
        ..
    } = created;
    let holes = holes
        .iter()
        .map(|((topic, partition, _), hole)| format!("{topic}-{partition}: {hole}"));
    let mut lacks = Vec::from_iter(holes);
    for missed in &manifest.missed {
        let what = ottla_archive::format::describe_loss(missed);
        let line = format!("{}-{}: {what}", missed.topic, missed.partition);
        if !lacks.contains(&line) {
            lacks.push(line);
        }
    }
    lacks.extend_from_slice(&manifest.lacks);
    lacks.extend_from_slice(&manifest.settings.lacks);
    let time = time_text(manifest.time_ms);
    let topics = manifest.topics.len();
    if format == OutputFormat::Table {
        lacks.iter().for_each(|line| log_notice(line));
        put(&format!(
            "backup {time} of {} is in {url}: {}, {}\n",
            counted(topics as u64, "topic"),
            counted(*objects, "new object"),
            size_text(*size_bytes)
        ));
        return;
    }
    let mut table = Table::new(&["time", "topics", "new_objects", "new_bytes", "lacks"]);
    table.row(cells![time, topics, objects, size_bytes, lacks]);
    table.print(format);
}
