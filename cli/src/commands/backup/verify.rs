//! `ottla backup verify`.

use clap::Args;
use ottla_archive::catalog::{Catalog, Cause};
use ottla_archive::verify::{Finding, Report, verify};
use ottla_client::error::{Error, Reason};
use ottla_client::values::shell_word;

use super::{Location, chosen};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::Outcome;
use crate::output::{OutputFormat, Table, notice, size_text, table};
use crate::progress::Meter;

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    location: Location,
    /// Only verify the objects of topics whose whole name matches a regular expression
    #[arg(long, value_name = "REGEX", value_delimiter = ',')]
    topics: Vec<String>,
}

const TOPICS_NAMED_MAX: usize = 5;

pub(super) fn run(args: &VerifyArgs, client: &ClientArgs) -> Outcome {
    let catalog = Catalog::open(args.location.store(client)?)?;
    let mut branches = catalog.branches_with_backups()?;
    if branches.is_empty() {
        branches.push(catalog.clone());
    }
    let mut known = Vec::new();
    for branch in branches.iter().filter(|_| !args.topics.is_empty()) {
        let newest = branch.newest()?;
        known.extend(newest.topics.into_iter().map(|topic| topic.name));
        known.extend(newest.settings.tiers.into_keys());
    }
    let wanted = chosen(
        &args.topics,
        &Vec::from_iter(known.iter().map(String::as_str)),
    )?;
    let meter = Meter::new();
    let mut report = Report::default();
    for branch in &branches {
        let watcher = |done, total| meter.show("verifying", done, total);
        let mut found = verify(branch, &wanted, &watcher)?;
        for finding in found.findings.iter_mut().filter(|_| branches.len() > 1) {
            finding.detail = format!("{} (branch {})", finding.detail, branch.branch());
        }
        report.backups += found.backups;
        report.objects += found.objects;
        report.size_bytes += found.size_bytes;
        report.findings.extend(found.findings);
        report.unnoted = report.unnoted.or(found.unnoted);
        report.not_compared = found.not_compared;
    }
    drop(meter);
    if !report.findings.is_empty() || client.output != OutputFormat::Table {
        table(&report.findings).print(client.output);
    }
    if let Some(Error { what, why, .. }) = &report.unnoted {
        let why = why.as_deref().unwrap_or_default();
        notice!("could not save this result for the next backup: {what}: {why}");
    }
    let read = format!(
        "{}, {}, {}",
        counted(report.backups as u64, "backup"),
        counted(report.objects as u64, "object"),
        size_text(report.size_bytes)
    );
    if !report.not_compared.is_empty() {
        let count = report.not_compared.len();
        notice!(
            "not compared: the newest backup lacks {}, whose last records may not be archived: {}",
            counted(count as u64, "topic"),
            report.not_compared[..count.min(TOPICS_NAMED_MAX)].join(", ")
        );
    }
    let checked = report
        .check(catalog.url())
        .map_err(|error| match error.reason {
            Reason::ArchiveDamaged => error.hint(repair_hint(catalog.url(), &args.location)),
            _ => error,
        });
    checked.map_err(|error| error.why(format!("the whole archive was read: {read}")))?;
    notice!("{} is sound: {read}", catalog.url());
    Ok(())
}

fn repair_hint(url: &str, location: &Location) -> String {
    let url = shell_word(url);
    // The options are not repeated, because they may contain a secret.
    let options = match location.options.is_empty() {
        true => "",
        false => ", and the same --archive-option",
    };
    format!(
        "`ottla backup repair {url}` copies lost records from the brokers, and with --from \
         SECOND-ARCHIVE from another archive; then `ottla backup create {url}` makes a new backup \
         of what the cluster has; both need the cluster's address (-b){options}"
    )
}

fn table(findings: &[Finding]) -> Table {
    table! {
        for finding in findings;
        let place = finding.place.as_ref();
        let problem = match finding.cause {
            Cause::Removed => "removed",
            Cause::Missing => "missing",
            Cause::Damaged => "damaged",
        };
        "topic" => place.map(|(topic, ..)| topic),
        "partition" => place.map(|(_, partition, _)| partition),
        "first" => place.map(|(.., offsets)| offsets.start),
        "last" => place.map(|(.., offsets)| offsets.end - 1),
        "problem" => problem,
        "detail" => finding.detail,
    }
}
