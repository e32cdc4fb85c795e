//! `ottla topic trim`: deletes the oldest records of partitions.

use std::time::SystemTime;

use clap::Args;
use ottla_admin::trim::{Before, delete, plan, predict_errors};
use ottla_client::values::time_ms_or;

use crate::arguments::ClientArgs;
use crate::commands::{first_of, may_delete, scope};
use crate::fault::Outcome;
use crate::output::{log_parsed_time, table};

#[derive(Debug, Args)]
pub(crate) struct TrimArgs {
    /// The topics, or some of their partitions
    #[arg(required = true, value_name = "TOPIC[:P,P]")]
    topics: Vec<String>,
    /// Delete all records before this position: end, an offset, or a time such as 2026-11-24T09:00
    /// or @1700000000
    #[arg(long, value_name = "WHERE", allow_hyphen_values = true)]
    before: String,
    /// Show what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

fn parse(text: &str, now: SystemTime) -> Outcome<Before> {
    if matches!(text, "end" | "latest") {
        return Ok(Before::End);
    }
    if let Ok(offset) = text.parse::<i64>()
        && offset >= 0
    {
        return Ok(Before::Offset(offset));
    }
    let time_ms = time_ms_or(text, now, "not a position in a topic", "end, an offset")?;
    log_parsed_time(text, time_ms);
    Ok(Before::TimeMs(time_ms))
}

pub(super) fn run(args: &TrimArgs, client: &ClientArgs) -> Outcome {
    let before = parse(&args.before, SystemTime::now())?;
    let scope = scope::parse(&args.topics)?;
    let mut cluster = client.connect()?;
    let partitions = scope::partitions(&mut cluster, &scope)?;
    let leaders = cluster.leaders(&scope.keys().cloned().collect())?;
    let mut cuts = plan(&mut cluster, &leaders, &partitions, before)?;
    let records: i64 = cuts.values().map(|cut| cut.new_start - cut.start).sum();
    let what = format!("{records} records of {}", args.topics.join(", "));
    may_delete(&what, args.yes || args.dry_run)?;
    let failures = if args.dry_run {
        predict_errors(&mut cluster, &cuts)?
    } else {
        delete(&mut cluster, &leaders, &mut cuts)?
    };
    let table = table! {
        for (at, cut) in &cuts;
        let status = match (failures.contains_key(at), args.dry_run) {
            (true, true) => "WOULD FAIL",
            (true, false) => "FAILED",
            (false, true) => "WOULD BE TRIMMED",
            (false, false) => "TRIMMED",
        };
        "topic" => at.0,
        "partition" => at.1,
        "start_offset" => cut.start,
        "new_start_offset" => cut.new_start,
        "status" => status,
    };
    table.print(client.output);
    first_of(failures.into_values().collect(), cuts.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_the_end_an_offset_or_a_time() {
        let parse = |text| parse(text, SystemTime::UNIX_EPOCH);
        assert_eq!(parse("end").unwrap(), Before::End);
        assert_eq!(parse("7").unwrap(), Before::Offset(7));
        assert_eq!(parse("1970-01-02").unwrap(), Before::TimeMs(86_400_000));
        assert_eq!(
            parse("@1700000000").unwrap(),
            Before::TimeMs(1_700_000_000_000)
        );
        assert!(parse("start").is_err());
        assert!(parse("-5").is_err());
    }
}
