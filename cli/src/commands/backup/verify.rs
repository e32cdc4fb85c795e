//! `ottla backup verify`.

use clap::Args;
use ottla_archive::catalog::{Catalog, Cause};
use ottla_archive::verify::{Finding, verify};
use ottla_client::error::{Error, Reason};
use serde_json::json;

use super::{Location, chosen, size_text};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, log_notice};
use crate::progress::Meter;

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    location: Location,
    /// Only verify the objects of topics whose whole name matches a regular expression
    #[arg(long, value_name = "REGEX", value_delimiter = ',')]
    topics: Vec<String>,
}

pub(super) fn run(args: &VerifyArgs, client: &ClientArgs) -> Outcome {
    let catalog = Catalog::open(args.location.store(client)?)?;
    let known = match args.topics.is_empty() {
        true => Vec::new(),
        false => catalog.newest()?.topics,
    };
    let wanted = chosen(
        &args.topics,
        &Vec::from_iter(known.iter().map(|topic| &*topic.name)),
    )?;
    let meter = Meter::new();
    let report = verify(&catalog, &wanted, &|done, total| {
        meter.show("verifying", done, total)
    })?;
    drop(meter);
    if !report.findings.is_empty() || client.output != OutputFormat::Table {
        table(&report.findings).print(client.output);
    }
    if let Some(Error { what, why, .. }) = report.unnoted {
        let why = why.unwrap_or_default();
        log_notice(&format!(
            "the next backup will not know of this result: {what}: {why}"
        ));
    }
    let read = format!(
        "{}, {}, {}",
        counted(report.backups as u64, "backup"),
        counted(report.objects as u64, "object"),
        size_text(report.size_bytes)
    );
    let flaws = report.findings.iter().filter(|one| one.is_failure).count();
    if flaws > 0 {
        let what = format!(
            "{} is damaged in {}",
            catalog.url(),
            counted(flaws as u64, "place")
        );
        return Err(
            Fault::new(Reason::ArchiveDamaged.id(), Exit::Unhealthy, what)
                .why(format!("all was read: {read}")),
        );
    }
    log_notice(&format!("{} is sound: {read}", catalog.url()));
    Ok(())
}

fn table(findings: &[Finding]) -> Table {
    let mut table = Table::new(&["topic", "partition", "first", "last", "problem", "detail"]);
    for finding in findings {
        let place = finding.place.as_ref();
        table.row(vec![
            json!(place.map(|(topic, ..)| topic)),
            json!(place.map(|(_, partition, _)| partition)),
            json!(place.map(|(.., offsets)| offsets.start)),
            json!(place.map(|(.., offsets)| offsets.end - 1)),
            json!(match finding.cause {
                Cause::Removed => "removed",
                Cause::Missing => "missing",
                Cause::Damaged => "damaged",
            }),
            json!(finding.detail),
        ]);
    }
    table
}
