//! `ottla top`: a one-screen overview of a cluster, redrawn periodically. It reads no keyboard
//! input, so it never leaves the terminal in raw mode.

mod sample;

use std::cmp::Reverse;
use std::io::IsTerminal;
use std::time::{Duration, SystemTime};

use clap::Args;
use ottla_client::values::{duration, epoch_ms, show_time};
use serde_json::{Value, json};

use crate::arguments::ClientArgs;
use crate::fault::{Fault, Outcome};
use crate::output::{CLEAR_SCREEN, OutputFormat, Table, cells, notice, put, size_text, table};
use sample::{EndOffsets, Load, Sample};

/// Rates need two samples. The first screen waits at most this long for the second one.
const FIRST_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// The lines that hold no rows: the headline and, per table, a blank line, the header and the "and
/// N more" line.
const FRAME_LINES: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Time between two refreshes
    #[arg(short, long, default_value = "2s", value_parser = duration)]
    interval: Duration,
    /// Exit after this many refreshes [default: never on a terminal, otherwise 1]
    #[arg(short = 'n', long, value_name = "COUNT",
          value_parser = clap::value_parser!(u64).range(1..))]
    looks: Option<u64>,
}

pub(crate) fn run(args: &TopArgs, client: &ClientArgs) -> Outcome {
    if client.output == OutputFormat::Csv {
        return Err(
            Fault::usage("the three tables of this command cannot be shown as CSV")
                .hint("use -o json"),
        );
    }
    let is_screen = std::io::stdout().is_terminal() && client.output == OutputFormat::Table;
    let looks = args.looks.unwrap_or(if is_screen { u64::MAX } else { 1 });
    let mut cluster = client.connect()?;
    let all = cluster.metadata(None, false)?;
    let mut ends = EndOffsets::of(&mut cluster, &all);
    for number in 1..=looks {
        std::thread::sleep(if number == 1 {
            args.interval.min(FIRST_INTERVAL_MAX)
        } else {
            args.interval
        });
        let sample = Sample::at(&mut cluster, &mut ends);
        if is_screen {
            put(CLEAR_SCREEN);
        }
        let text = match sample {
            Ok(sample) if client.output == OutputFormat::Table => screen(&sample),
            Ok(sample) => format!("{}\n", document(&sample)),
            Err(fault) if number == looks => return Err(fault),
            // Keep running during an outage, so that the user sees the cluster recover.
            Err(fault) => {
                notice!("{}; trying again", fault.what);
                continue;
            }
        };
        if !put(&text) {
            break;
        }
    }
    Ok(())
}

fn screen(sample: &Sample) -> String {
    let height = terminal_size::terminal_size_of(std::io::stdout());
    let height = height.map_or(usize::MAX, |(_, height)| height.0.into());
    let warnings = || sample.problems.iter().chain(&sample.caveat);
    let free_rows = height
        .saturating_sub(FRAME_LINES + sample.brokers.len() + warnings().count())
        .max(2);
    let topic_rows = (free_rows - sample.groups.len().min(free_rows / 2)).min(sample.topics.len());
    let health = if sample.problems.is_empty() {
        "healthy"
    } else if sample.problems.len() == sample.denials {
        "health unknown"
    } else {
        "NOT HEALTHY"
    };
    let time = show_time(epoch_ms(SystemTime::now()));
    let mut text = format!("CLUSTER {}  {health}  {time}\n", sample.cluster_id);
    for problem in warnings() {
        text.push_str(&format!(" ! {problem}\n"));
    }
    for (table, left_out) in [
        (brokers(sample, size_for_people), 0),
        (
            topics(sample, topic_rows, size_for_people),
            sample.topics.len() - topic_rows,
        ),
        (
            groups(sample, free_rows - topic_rows),
            sample.groups.len().saturating_sub(free_rows - topic_rows),
        ),
    ] {
        text.push_str(&format!("\n{}", table.text(OutputFormat::Table)));
        if left_out > 0 {
            text.push_str(&format!(" and {left_out} more\n"));
        }
    }
    text
}

fn document(sample: &Sample) -> Value {
    let rows = |table: Table| Vec::from_iter(table.objects());
    json!({
        "cluster_id": sample.cluster_id,
        "problems": sample.problems,
        "filtered": sample.caveat.is_some(),
        "brokers": rows(brokers(sample, Value::from)),
        "topics": rows(topics(sample, usize::MAX, Value::from)),
        "groups": rows(groups(sample, usize::MAX)),
    })
}

fn size_for_people(bytes: i64) -> Value {
    size_text(bytes.max(0).unsigned_abs()).into()
}

fn cells(load: &Load, size: fn(i64) -> Value) -> Vec<Value> {
    cells![
        load.partitions,
        load.records_per_second.round() as u64,
        size(load.size_bytes)
    ]
}

fn brokers(sample: &Sample, size: fn(i64) -> Value) -> Table {
    let mut table = Table::new(&["broker", "address", "leads", "records_per_s", "size"]);
    for (id, (address, load)) in &sample.brokers {
        table.row([cells![id, address], cells(load, size)].concat());
    }
    table
}

fn topics(sample: &Sample, rows: usize, size: fn(i64) -> Value) -> Table {
    let mut topics = Vec::from_iter(&sample.topics);
    topics
        .sort_by_key(|(_, load)| Reverse((load.records_per_second.ceil() as u64, load.size_bytes)));
    let mut table = Table::new(&["topic", "partitions", "records_per_s", "size"]);
    for (name, load) in topics.into_iter().take(rows) {
        table.row([vec![json!(name)], cells(load, size)].concat());
    }
    table
}

fn groups(sample: &Sample, rows: usize) -> Table {
    let mut groups = Vec::from_iter(&sample.groups);
    groups.sort_by_key(|group| Reverse(group.lag));
    table! {
        for group in groups.into_iter().take(rows);
        "group" => group.name,
        "state" => group.state,
        "members" => group.members,
        "lag" => group.lag,
        "lag_seconds" => group.lag_seconds,
    }
}
