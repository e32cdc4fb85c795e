//! `kafka-consumer-groups --reset-offsets`. Offsets are committed only with `--execute`.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args};
use ottla_client::cluster::Cluster;
use ottla_client::csv;
use ottla_client::group::plan::{Target, from_csv};
use ottla_client::group::seek::commit;
use ottla_client::values::epoch_ms;
use regex::Regex;

use super::tables::Columns;
use super::{GroupsArgs, refuse_share_group};
use crate::commands::group::seek::planned;
use crate::commands::{first_of, scope};
use crate::fault::{Fault, Outcome};
use crate::files::read_text;
use crate::output::{log_notice, put, put_bytes};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target")))]
pub(super) struct ResetArgs {
    /// All topics for which the group has committed offsets
    #[arg(long, conflicts_with = "topic")]
    all_topics: bool,
    /// Reset to the earliest offset
    #[arg(long, group = "target")]
    to_earliest: bool,
    /// Reset to the latest offset
    #[arg(long, group = "target")]
    to_latest: bool,
    /// Reset to the currently committed offset
    #[arg(long, group = "target")]
    to_current: bool,
    /// Reset to this offset
    #[arg(long, group = "target")]
    to_offset: Option<i64>,
    /// Reset to a time such as 2026-11-24T09:00:00.000; UTC unless it has a suffix such as +01:00
    #[arg(long, group = "target", value_parser = datetime_ms)]
    to_datetime: Option<i64>,
    /// Reset to this long ago, such as P1DT2H30M
    #[arg(long, group = "target", value_parser = period)]
    by_duration: Option<Duration>,
    /// Shift the offsets by this many records
    #[arg(long, group = "target", allow_hyphen_values = true)]
    shift_by: Option<i64>,
    /// Reset to the offsets in a file written with --export
    #[arg(long, group = "target", value_name = "FILE")]
    from_file: Option<PathBuf>,
    /// Commit the new offsets
    #[arg(long)]
    execute: bool,
    /// Only show the plan
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Print the plan as CSV
    #[arg(long)]
    export: bool,
}

pub(super) fn run(all: &GroupsArgs, cluster: &mut Cluster, groups: &[String]) -> Outcome {
    let args = &all.reset;
    let scope = scope::parse(&all.topic)?;
    if scope.is_empty() && !args.all_topics && args.from_file.is_none() {
        return Err(Fault::usage("no topic was specified").hint("add --topic or --all-topics"));
    }
    if !args.execute && !args.dry_run {
        log_notice("WARN: no offsets are changed without --execute");
    }
    let mut rows = Vec::new();
    let mut reset = |group: &String| {
        refuse_share_group(cluster, group, "seek")?;
        let (kind, moves) = planned(cluster, group, false, &scope, &target(args, group)?)?;
        if args.execute {
            commit(cluster, group, kind, &moves)?;
        }
        rows.extend(
            moves
                .into_iter()
                .map(|((topic, index), moved)| (group.clone(), topic, index, moved.to)),
        );
        Ok(())
    };
    let failures: Vec<Fault> = groups
        .iter()
        .filter_map(|group| reset(group).err())
        .collect();
    if args.export {
        let mut text = Vec::new();
        for (group, topic, index, offset) in &rows {
            if all.group.len() != 1 {
                csv::put_quoted(group.as_bytes(), &mut text);
                text.push(b',');
            }
            text.extend(format!("{topic},{index},{offset}\n").bytes());
        }
        text.push(b'\n');
        put_bytes(&text);
    } else {
        let table = Columns::of(&rows)
            .with("GROUP", 15, |row| Some(&row.0))
            .with("TOPIC", 15, |row| Some(&row.1))
            .with("PARTITION", 10, |row| Some(row.2))
            .with("NEW-OFFSET", 0, |row| Some(row.3));
        put(&format!("\n{}", table.text()));
    }
    first_of(failures, groups.len())
}

fn target(args: &ResetArgs, group: &str) -> Outcome<Target> {
    if let Some(path) = &args.from_file {
        return Ok(Target::Each(from_csv(&read_text(path)?, group)?));
    }
    let ago = |time| SystemTime::now().checked_sub(time).map_or(0, epoch_ms);
    let named = [
        args.to_earliest.then_some(Target::Start),
        args.to_latest.then_some(Target::End),
        args.to_offset.map(Target::Offset),
        args.to_datetime.map(Target::TimeMs),
        args.by_duration.map(ago).map(Target::TimeMs),
        args.shift_by.map(Target::Shift),
    ];
    Ok(named
        .into_iter()
        .flatten()
        .next()
        .unwrap_or(Target::Current))
}

/// Matches `text` and returns the capture groups of `pattern`. A group that did not participate is
/// empty.
fn parts<'a, const N: usize>(pattern: &str, text: &'a str) -> Option<[&'a str; N]> {
    let found = Regex::new(pattern).ok()?.captures(text)?;
    Some(std::array::from_fn(|index| {
        found.get(index + 1).map_or("", |part| part.as_str())
    }))
}

fn datetime_ms(text: &str) -> Result<i64, &'static str> {
    let wrong = "expected a time such as 2026-11-24T09:00:00.000";
    let pattern = "^([0-9-]+T[0-9:.]+)(?:Z|([+-])([0-9]{2}):?([0-9]{2})?)?$";
    let [local, sign, hours, minutes] = parts(pattern, text).ok_or(wrong)?;
    let [hours, minutes] =
        [hours, minutes].map(|part| format!("{sign}{part}").parse().unwrap_or(0_i64));
    let local = humantime::parse_rfc3339_weak(local).or(Err(wrong))?;
    Ok((epoch_ms(local) - (hours * 60 + minutes) * 60_000).max(0))
}

fn period(text: &str) -> Result<Duration, &'static str> {
    let pattern = "^p([0-9]+d)?(?:t([0-9]+h)?([0-9]+m)?([0-9.]+s)?)?$";
    let units = parts::<4>(pattern, &text.to_lowercase()).map(|units| units.concat());
    units
        .and_then(|units| humantime::parse_duration(&units).ok())
        .ok_or("expected a duration such as P1DT2H30M")
}
