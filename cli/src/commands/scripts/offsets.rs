//! `kafka-get-offsets`.

use std::collections::BTreeSet;
use std::ops::Range;

use clap::Args;
use ottla_client::cluster::name_of;
use ottla_client::cluster::offsets::{
    EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST, LATEST_TIERED,
};

use super::{Connect, unsupported};
use crate::commands::{first_of, whole_names};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::put;

const MAX_TIMESTAMP: i64 = -3;

#[derive(Debug, Args)]
pub(super) struct OffsetsArgs {
    #[command(flatten)]
    connect: Connect,
    /// A topic name or a regular expression
    #[arg(long, default_value = ".*")]
    topic: String,
    /// Only these partitions, separated by commas
    #[arg(long, value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Topics, each with an optional partition or range (end exclusive): a:0,b.*:2-5,c
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["topic", "partitions"])]
    topic_partitions: Vec<String>,
    /// The offset to print: latest or -1, earliest or -2, max-timestamp or -3, earliest-local or
    /// -4, latest-tiered or -5, earliest-pending-upload or -6, or a timestamp in milliseconds since
    /// 1970
    #[arg(long, default_value = "latest", allow_hyphen_values = true)]
    time: String,
    /// Omit the internal topics of groups and transactions
    #[arg(long)]
    exclude_internal_topics: bool,
}

pub(super) fn run(args: &OffsetsArgs) -> Outcome {
    let time = time(&args.time)?;
    let mut rules = Vec::new();
    for rule in &args.topic_partitions {
        let (topic, numbers) = rule.split_once(':').unwrap_or((rule, ""));
        let numbers = range(numbers).ok_or_else(|| {
            Fault::usage(format!(
                "\"{rule}\" has an invalid partition or partition range"
            ))
        })?;
        rules.push((
            whole_names(&[if topic.is_empty() { ".*" } else { topic }.to_owned()])?,
            numbers,
        ));
    }
    if rules.is_empty() {
        rules.push((whole_names(&[args.topic.replace(',', "|")])?, 0..i32::MAX));
    }
    let mut cluster = args.connect.open()?;
    let mut wanted = BTreeSet::new();
    for topic in cluster.metadata(None, false)?.topics {
        if !(topic.is_internal && args.exclude_internal_topics) {
            wanted.extend(
                topic
                    .partitions
                    .iter()
                    .map(|one| (name_of(&topic).to_owned(), one.partition_index)),
            );
        }
    }
    wanted.retain(|(topic, index)| {
        rules
            .iter()
            .any(|(is_named, numbers)| is_named(topic) && numbers.contains(index))
            && (args.partitions.is_empty() || args.partitions.contains(index))
    });
    if wanted.is_empty() {
        return Err(Fault::new("E1204", Exit::NotFound, "no partition matches"));
    }
    let leaders = cluster.leaders(&wanted.iter().map(|at| at.0.clone()).collect())?;
    let found = cluster.list_offsets_at(&leaders, &wanted, time)?;
    let mut lines = Vec::from_iter(found.iter().filter(|(_, offset)| **offset >= 0));
    // Kafka sorts the lines as text, so partition 10 comes before 2.
    lines.sort_by_cached_key(|((topic, index), _)| format!("{topic}-{index}"));
    for ((topic, index), offset) in lines {
        put(&format!("{topic}:{index}:{offset}\n"));
    }
    let silent = wanted
        .iter()
        .filter(|at| !found.contains_key(at))
        .map(|(topic, index)| {
            let what = format!("the leader of {topic}:{index} is unavailable");
            Fault::new("E1301", Exit::Unreachable, what)
        });
    first_of(silent.collect(), wanted.len())
}

fn time(text: &str) -> Outcome<i64> {
    Ok(match (text, text.parse()) {
        ("latest", _) => LATEST,
        ("earliest", _) => EARLIEST,
        ("max-timestamp", _) => MAX_TIMESTAMP,
        ("earliest-local", _) => EARLIEST_LOCAL,
        ("latest-tiered", _) => LATEST_TIERED,
        ("earliest-pending-upload", _) => EARLIEST_PENDING_UPLOAD,
        (_, Ok(time @ EARLIEST_PENDING_UPLOAD..)) => time,
        (other, _) => return Err(unsupported(&format!("--time {other}"))),
    })
}

fn range(text: &str) -> Option<Range<i32>> {
    let bound = |text: &str, open| {
        if text.is_empty() {
            Some(open)
        } else {
            text.parse().ok()
        }
    };
    Some(match text.split_once('-') {
        Some((from, to)) => bound(from, 0)?..bound(to, i32::MAX)?,
        None => bound(text, 0)?..bound(text, i32::MAX)?.saturating_add(1),
    })
}
