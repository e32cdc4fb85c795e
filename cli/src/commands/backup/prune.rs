//! `ottla backup prune`.

use std::time::SystemTime;

use clap::Args;
use ottla_archive::catalog::Catalog;
use ottla_archive::prune::{prune, remove_branch};
use ottla_client::cut;
use ottla_client::values::epoch_ms;
use ottla_state::{At, time_text};

use super::Location;
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, put, size_text};

#[derive(Debug, Args)]
pub(crate) struct PruneArgs {
    #[command(flatten)]
    location: Location,
    /// The oldest point in time that must stay restorable: an age (30d) or a time (2026-12-01)
    #[arg(
        long,
        value_name = "AGE",
        allow_hyphen_values = true,
        required_unless_present = "remove_branch"
    )]
    keep: Option<String>,
    /// Remove all backups of this branch instead, also the last one of a lost cluster
    #[arg(long, value_name = "N", conflicts_with = "keep")]
    remove_branch: Option<u16>,
    /// Count what would be removed, and change nothing
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(args: &PruneArgs, client: &ClientArgs) -> Outcome {
    let now_ms = epoch_ms(SystemTime::now());
    let from_ms = match args.keep.as_deref().map(cut::parse).transpose()? {
        None => 0,
        Some(At::Age(age_ms)) => now_ms.saturating_sub(age_ms).max(0),
        Some(At::Time(time_ms)) if time_ms <= now_ms => time_ms,
        Some(_) => {
            return Err(Fault::usage("--keep must be an age, or a time in the past"));
        }
    };
    let catalog = Catalog::open(args.location.store(client)?)?;
    let report = match args.remove_branch {
        Some(number) => remove_branch(&catalog.named_branch(number)?, args.dry_run)?,
        None => prune(&catalog, from_ms, args.dry_run)?,
    };
    let kept_from = time_text(if report.kept_from_ms > 0 {
        report.kept_from_ms
    } else {
        from_ms
    });
    if client.output == OutputFormat::Table {
        let kept = match args.remove_branch {
            Some(_) => "the other branches are kept".to_owned(),
            None => format!("times from {kept_from} on are kept"),
        };
        put(&format!(
            "{} {} and {}, {}; {kept}\n",
            if args.dry_run {
                "would remove"
            } else {
                "removed"
            },
            counted(report.backups as u64, "backup"),
            counted(report.objects as u64, "object"),
            size_text(report.size_bytes)
        ));
        return Ok(());
    }
    let mut table = Table::new(&["backups", "objects", "bytes", "kept_from"]);
    table.row(cells![
        report.backups,
        report.objects,
        report.size_bytes,
        kept_from
    ]);
    table.print(client.output);
    Ok(())
}
