//! `ottla backup restore`: builds the restore options from the arguments, prints the plan as a
//! table, and shows progress.

use std::sync::mpsc;
use std::time::{Instant, SystemTime};

use clap::Args;
use ottla_archive::catalog::Catalog;
use ottla_archive::restore::plan::{Plan, Stage};
use ottla_archive::restore::source::Log;
use ottla_archive::restore::{self, Event, Matcher, RestoreRequest};
use ottla_client::cut;
use ottla_client::values::{epoch_ms, key_value};
use ottla_state::{At, time_text};

use super::Location;
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::commands::{first_of, whole_names};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, log_notice, notice, size_text, table};
use crate::progress::Meter;

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    location: Location,
    /// The point in time to restore: a time (2026-12-18T03:00:00Z), an age (2h), or latest for the
    /// last backup of the topics
    #[arg(
        long,
        value_name = "TIME",
        default_value = "latest",
        allow_hyphen_values = true
    )]
    at: String,
    /// Restore from this branch, as `ottla backup list` shows it; needed only if the archive has
    /// the backups of several clusters
    #[arg(long, value_name = "N")]
    branch: Option<u16>,
    /// Restore only the topics whose whole name matches a regular expression; users, ACLs and
    /// quotas are then omitted
    #[arg(long, value_name = "REGEX", value_delimiter = ',')]
    topics: Vec<String>,
    /// Skip these topics; '.*' restores only cluster settings, users, ACLs and quotas
    #[arg(long, value_name = "REGEX", value_delimiter = ',')]
    exclude: Vec<String>,
    /// Restore this topic under another name; other topics are restored only if --topics names them
    #[arg(long, value_name = "OLD=NEW", value_delimiter = ',')]
    rename: Vec<String>,
    /// Append this suffix to each topic name; users, ACLs and quotas are then omitted
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true, value_parser = suffix)]
    suffix: Option<String>,
    /// Append this suffix to each group name
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true, value_parser = suffix)]
    group_suffix: Option<String>,
    /// Do not restore the positions and settings of groups
    #[arg(long, conflicts_with = "group_suffix")]
    no_groups: bool,
    /// Replicas per partition [default: as in the backup, at most the number of brokers]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Also restore archived records that had already been deleted at the time given with --at
    #[arg(long)]
    all_records: bool,
    /// Keep the retention limits even if they delete restored records immediately
    #[arg(long)]
    keep_retention: bool,
    /// Skip data that is missing from the archive, report it, and exit with code 7
    #[arg(long)]
    allow_missing: bool,
    /// Let tiered topics read their old records in place instead of copying them; needs `ottla
    /// backup take-over` first
    #[arg(long, conflicts_with_all = ["rename", "suffix", "all_records"])]
    attach: bool,
    /// Partitions to restore in parallel; each needs about 100 MiB of memory
    #[arg(long, value_name = "N", default_value_t = 4,
          value_parser = clap::value_parser!(u8).range(1..=64))]
    parallel: u8,
    /// Show the plan, including missing data and conflicts, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Validates a suffix. If the value was forgotten, `--dry-run` must not be taken as the suffix, and
/// an empty suffix must not start a restore of the whole cluster.
fn suffix(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.starts_with("--") {
        Err("expected a suffix, such as -restored")
    } else {
        Ok(text.to_owned())
    }
}

impl RestoreArgs {
    fn request(&self, now_ms: i64) -> Outcome<RestoreRequest> {
        let matcher = |all: &[String]| whole_names(all).map(|one| Box::new(one) as Matcher);
        let named = |text: &String| Ok((text.clone(), matcher(std::slice::from_ref(text))?));
        Ok(RestoreRequest {
            time_ms: match cut::parse(&self.at)? {
                At::Latest => None,
                At::Time(time_ms) => Some(time_ms),
                At::Age(age_ms) => Some(now_ms.saturating_sub(age_ms)),
                At::Offsets(_) => {
                    return Err(Fault::usage(
                        "--at must be a time for this command, not offsets",
                    ));
                }
            },
            topics: self.topics.iter().map(named).collect::<Outcome<_>>()?,
            exclude: Some(matcher(&self.exclude)?),
            renames: self
                .rename
                .iter()
                .map(|pair| key_value(pair))
                .collect::<Result<_, _>>()?,
            suffix: self.suffix.clone().unwrap_or_default(),
            group_suffix: self.group_suffix.clone().unwrap_or_default(),
            no_groups: self.no_groups,
            replication_factor: self.replication_factor,
            all_records: self.all_records,
            keep_retention: self.keep_retention,
            allow_missing: self.allow_missing,
            attach: self.attach,
            parallel: self.parallel.into(),
        })
    }
}

pub(super) fn run(args: &RestoreArgs, client: &ClientArgs) -> Outcome {
    let began = Instant::now();
    let now_ms = epoch_ms(SystemTime::now());
    let request = args.request(now_ms)?;
    let catalog = Catalog::open(args.location.store(client)?)?;
    let mut cluster = client.connect()?;
    let catalog = match args.branch {
        Some(number) => catalog.named_branch(number)?,
        None => restore::branch::choose(&catalog, &mut cluster, &request)?,
    };
    if catalog.owner().is_some_and(|it| !it.claims.is_empty()) {
        notice!("restoring from this branch: {}", catalog.origin());
    }
    let plan = restore::prepare(&catalog, &mut cluster, &request, now_ms)?;
    drop(cluster);
    for note in catalog.move_notes(request.time_ms.unwrap_or(i64::MAX))? {
        log_notice(&note);
    }
    show(&plan, client.output);
    first_of(plan.obstacles.clone(), 0)?;
    if args.dry_run {
        notice!("would restore {}", summary(&plan));
        return Ok(());
    }
    let options = client.options()?;
    let (sender, events) = mpsc::channel();
    let outcome = std::thread::scope(|scope| {
        scope.spawn(|| follow(&plan, events));
        let on_event = move |event| drop(sender.send(event));
        restore::execute(&plan, &catalog, &options, &request, &on_event)
    });
    let time = time_text(plan.time_ms);
    let missing = outcome.inspect_err(|_| {
        notice!("not finished: the same command with --at {time} resumes the restore")
    })?;
    notice!(
        "restored {} in {:.1} s",
        summary(&plan),
        began.elapsed().as_secs_f64()
    );
    if missing.is_empty() {
        let noted = ottla_client::cluster::Cluster::connect(options).and_then(|mut cluster| {
            restore::branch::note_restored(&catalog, &mut cluster, &plan, &request)
        });
        if let Err(error) = noted {
            let cause = error.summary();
            notice!("the archive has no note of this restore, so it keeps these backups: {cause}");
        }
        Ok(())
    } else {
        let what = "the restore skipped the data reported as missing";
        Err(Fault::new("E2070", Exit::Partial, what))
    }
}

fn follow(plan: &Plan, events: mpsc::Receiver<Event>) {
    let total = plan
        .topics
        .iter()
        .flat_map(|topic| &topic.source.logs)
        .map(Log::size_bytes)
        .sum();
    let meter = Meter::new();
    let mut done = 0;
    for event in events {
        match event {
            Event::Copied(size_bytes) => done += size_bytes,
            Event::Missing(what) => {
                notice!("missing: {what}");
            }
        }
        let label = format!("{} of {}", size_text(done), size_text(total));
        meter.show(&label, done, total);
    }
}

fn show(plan: &Plan, output: OutputFormat) {
    let table = table! {
        for topic in &plan.topics;
        let logs = &topic.source.logs;
        let offsets = logs.iter().map(|log| log.offsets.end - log.offsets.start);
        let action = match topic.stage {
            Stage::New if topic.attached.is_some() => "attach",
            Stage::New => "create",
            Stage::Begun | Stage::Filled => "resume",
            Stage::InTheWay => "refuse",
        };
        "topic" => topic.name,
        "from" => topic.source.name,
        "partitions" => logs.len(),
        "replicas" => topic.replication_factor,
        "offsets" => offsets.fold(0, i64::saturating_add),
        "bytes" => logs.iter().map(Log::size_bytes).sum::<u64>(),
        "settings_of" => time_text(topic.source.settings_ms),
        "action" => action,
    };
    table.print(output);
    for (group, planned) in &plan.groups {
        notice!(
            "group \"{group}\" gets {}",
            counted(planned.positions.len() as u64, "position")
        );
    }
    for (group, keys) in &plan.group_configs {
        let keys = counted(keys.len() as u64, "setting");
        notice!("group \"{group}\" gets {keys}, unless it has its own values");
    }
    plan.notes.iter().for_each(|note| log_notice(note));
    plan.missing
        .iter()
        .for_each(|what| notice!("missing: {what}"));
}

fn summary(plan: &Plan) -> String {
    let settings = &plan.settings;
    let counts = [
        (plan.topics.len(), "topic"),
        (plan.groups.len(), "group"),
        (settings.cluster.len(), "cluster setting"),
        (
            settings.users.chunk_by(|a, b| a.name == b.name).count(),
            "user",
        ),
        (settings.quotas.len(), "quota"),
        (settings.acls.len(), "ACL"),
    ];
    let some = counts
        .iter()
        .filter(|one| one.0 > 0)
        .map(|one| counted(one.0 as u64, one.1));
    let all = Vec::from_iter(some).join(", ");
    let all = if all.is_empty() { "nothing" } else { &all };
    format!("{all} as of {}", time_text(plan.time_ms))
}
