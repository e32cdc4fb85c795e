//! `ottla backup repair`.

use std::ops::Range;

use clap::Args;
use ottla_archive::catalog::Catalog;
use ottla_archive::repair::{Report, Request, Row, repair};
use ottla_client::cluster::offsets::At;
use ottla_client::error::Error;
use ottla_store::Store;

use super::{Location, store_options};
use crate::arguments::ClientArgs;
use crate::commands::whole_names;
use crate::fault::Outcome;
use crate::output::{OutputFormat, Table, notice, table};
use crate::progress::Meter;

#[derive(Debug, Args)]
pub(crate) struct RepairArgs {
    #[command(flatten)]
    location: Location,
    /// Only repair the topics whose whole name matches a regular expression
    #[arg(long, value_name = "REGEX", value_delimiter = ',')]
    topics: Vec<String>,
    /// A second archive of the same cluster, from which lost records are copied
    #[arg(long, value_name = "ARCHIVE")]
    from: Option<String>,
    /// A bucket option of the second archive; may be repeated
    #[arg(long = "from-option", value_name = "NAME=VALUE", requires = "from")]
    from_options: Vec<String>,
    /// Give up the lost records at these offsets of a tiered partition, so that readers go on
    /// after them; records that can be read are never skipped. A skip is final: no later repair
    /// brings the records back
    #[arg(long, value_name = "TOPIC:PARTITION:FIRST-LAST", value_parser = skipped)]
    skip: Option<(At, Range<i64>)>,
    /// Repair the archive of a cluster that is lost; the brokers' marker and tiers are left as
    /// they are
    #[arg(long, conflicts_with = "skip")]
    no_cluster: bool,
}

fn skipped(text: &str) -> Result<(At, Range<i64>), &'static str> {
    let parse = || -> Option<(At, Range<i64>)> {
        let (topic, rest) = text.split_once(':')?;
        let (partition, offsets) = rest.split_once(':')?;
        let (first, last) = offsets.split_once('-')?;
        let offsets = first.parse().ok()?..last.parse::<i64>().ok()?.checked_add(1)?;
        Some(((topic.to_owned(), partition.parse().ok()?), offsets))
    };
    let parsed = parse().filter(|(_, offsets)| !offsets.is_empty());
    parsed
        .ok_or("expected a partition and its first and last lost offset, such as events:0:100-199")
}

pub(super) fn run(args: &RepairArgs, client: &ClientArgs) -> Outcome {
    let store = args.location.store(client)?;
    let url = store.url().to_owned();
    let mut second = None;
    if let Some(from) = &args.from {
        let options = store_options(&args.from_options, "--from-option")?;
        second = Some(Catalog::open(
            Store::open(from, &options).map_err(Error::from)?,
        )?);
    }
    let mut cluster = (!args.no_cluster).then(|| client.connect()).transpose()?;
    let matches = whole_names(&args.topics)?;
    let has_matched = std::cell::Cell::new(args.topics.is_empty());
    let wanted = |name: &str| {
        let is_wanted = args.topics.is_empty() || matches(name);
        has_matched.set(has_matched.get() || is_wanted);
        is_wanted
    };
    let request = Request {
        wanted: &wanted,
        second: second.as_ref(),
        skip: args.skip.clone(),
    };
    let meter = Meter::new();
    let mut report = Report::default();
    let watcher = |done, total| meter.show("verifying", done, total);
    let outcome = repair(store, cluster.as_mut(), &request, &watcher, &mut report);
    drop(meter);
    if !report.rows.is_empty() || client.output != OutputFormat::Table {
        table(&report.rows).print(client.output);
    }
    for note in &report.notes {
        notice!("{note}");
    }
    outcome?;
    if !has_matched.get() {
        return Err(Error::invalid_input("no topic matches --topics").into());
    }
    report.check(&url)?;
    if report.rows.is_empty() {
        notice!("{url} needs no repair");
    } else {
        notice!("{url} is repaired");
    }
    Ok(())
}

fn table(rows: &[Row]) -> Table {
    table! {
        for row in rows;
        let place = row.place.as_ref();
        let result = if row.is_lost { "lost" } else { "done" };
        "topic" => place.map(|(topic, ..)| topic),
        "partition" => place.map(|(_, partition, _)| partition),
        "first" => place.map(|(.., offsets)| offsets.start),
        "last" => place.map(|(.., offsets)| offsets.end - 1),
        "result" => result,
        "detail" => row.detail,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_range_includes_its_last_offset_and_is_never_empty() {
        assert_eq!(skipped("a-b:2:10-19"), Ok((("a-b".to_owned(), 2), 10..20)));
        for text in [
            "t:0",
            "t:0:5",
            "t:0:5-4",
            "t:0:-1-4",
            "t:0:0-9223372036854775807",
        ] {
            assert!(skipped(text).is_err(), "{text}");
        }
    }
}
