//! `kafka-console-consumer`. Without `--group` it joins no group, and reads only the topics and
//! partitions that exist when it starts.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use clap::{ArgGroup, Args, ValueEnum};
use ottla_client::cluster::Cluster;
use ottla_client::consumer::place::ReadPosition;
use ottla_client::record::Record;
use ottla_client::retry::Backoff;
use ottla_protocol::error::ErrorCode;

use super::{API_TIMEOUT_MS, Connect, line_properties, open, topics_like, unsupported, value};
use crate::access::Properties;
use crate::commands::consume::Isolation;
use crate::commands::consume::feed::{Feed, Step};
use crate::fault::Outcome;
use crate::interrupt::stop_signal;
use crate::output::{log_notice, not_written, notice, put_bytes};

const AS_TEXT: &str = "org.apache.kafka.common.serialization.StringDeserializer";
const FORMATTER: [(&str, &str); 12] = [
    ("print.timestamp", "false"),
    ("print.partition", "false"),
    ("print.offset", "false"),
    ("print.headers", "false"),
    ("print.key", "false"),
    ("print.value", "true"),
    ("key.separator", "\t"),
    ("line.separator", "\n"),
    ("headers.separator", ","),
    ("null.literal", "null"),
    ("key.deserializer", AS_TEXT),
    ("value.deserializer", AS_TEXT),
];
const CLIENT: [&str; 4] = [
    "group.id",
    "auto.offset.reset",
    "isolation.level",
    "enable.auto.commit",
];

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("topics").required(true)))]
pub(super) struct ConsumerArgs {
    #[command(flatten)]
    connect: Connect,
    /// Name of the topic
    #[arg(long, group = "topics")]
    topic: Option<String>,
    /// Read the topics that match this regular expression
    #[arg(long, alias = "whitelist", group = "topics")]
    include: Option<String>,
    /// Read partitions without a committed offset from the start instead of the end
    #[arg(long)]
    from_beginning: bool,
    /// Read only this partition
    #[arg(long, conflicts_with_all = ["include", "group"])]
    partition: Option<i32>,
    /// The offset to start at in that partition: a number, earliest or latest
    #[arg(long, requires = "partition", conflicts_with = "from_beginning")]
    offset: Option<String>,
    /// Read as a member of this group
    #[arg(long)]
    group: Option<String>,
    /// Exit after this many records
    #[arg(long)]
    max_messages: Option<u64>,
    /// Exit if no record arrives for this many milliseconds
    #[arg(long)]
    timeout_ms: Option<u64>,
    /// The isolation level: read_uncommitted or read_committed
    #[arg(long)]
    isolation_level: Option<String>,
    /// A formatter property: print.timestamp, print.partition, print.offset, print.headers,
    /// print.key, print.value, key.separator, line.separator, headers.separator or null.literal
    #[arg(long, visible_alias = "property", value_name = "KEY=VALUE")]
    formatter_property: Vec<String>,
    /// A consumer property: group.id, auto.offset.reset, isolation.level or client.id
    #[arg(long, visible_alias = "consumer-property", value_name = "KEY=VALUE")]
    command_property: Vec<String>,
}

pub(super) fn run(args: &ConsumerArgs) -> Outcome {
    let mut form = Form::of(&args.formatter_property)?;
    let client = args.connect.properties(&args.command_property, &CLIENT)?;
    let mut feed = feed(args, &client)?;
    let mut cluster = open(&client, API_TIMEOUT_MS)?;
    let idle_timeout = args.timeout_ms.map_or(Duration::MAX, Duration::from_millis);
    let mut last_at = Instant::now();
    let mut count = 0;
    feed.topics = topics(args, &mut cluster)?;
    if feed.topics.is_empty() {
        log_notice("there is no such topic yet; waiting for it");
    }
    let mut backoff = Backoff::within(idle_timeout.saturating_sub(last_at.elapsed()));
    while feed.topics.is_empty() && backoff.wait() {
        feed.topics = topics(args, &mut cluster)?;
        // The topic was created after this command started, so all of its records are new.
        if feed.start == ReadPosition::End {
            feed.start = ReadPosition::Start;
        }
    }
    let mut outcome = Ok(());
    if !feed.topics.is_empty() {
        form.time_kinds = cluster.topics_config(&feed.topics, "message.timestamp.type");
        let feed = feed.open(cluster)?;
        let stopped = stop_signal("ending")?;
        outcome = feed.run(&stopped, |step| {
            if let Step::Records(records) = step {
                if !put_bytes(&Vec::from_iter(
                    records.iter().flat_map(|record| form.line(record)),
                )) {
                    return Err(not_written("the pipe is closed, or the disk is full"));
                }
                last_at = Instant::now();
                count += records.len();
            } else if !matches!(step, Step::Asking) && last_at.elapsed() >= idle_timeout {
                stopped.store(true, Ordering::Relaxed);
            }
            Ok(())
        });
    }
    notice!("Processed a total of {count} messages");
    outcome
}

/// Builds the feed. The caller fills in the topics.
fn feed(args: &ConsumerArgs, client: &Properties) -> Outcome<Feed> {
    let either =
        |flag: &Option<String>, key: &str| flag.as_ref().or_else(|| client.get(key)).cloned();
    let group = either(&args.group, "group.id");
    if group.is_some() && (args.partition.is_some() || !value(client, "enable.auto.commit", true)?)
    {
        return Err(unsupported(
            "a group with --partition or enable.auto.commit=false",
        ));
    }
    let isolation = either(&args.isolation_level, "isolation.level").map(|level| {
        Isolation::from_str(&level, true)
            .map_err(|_| unsupported(&format!("isolation level {level}")))
    });
    Ok(Feed {
        partitions: Vec::from_iter(args.partition),
        start: match either(&args.offset, "auto.offset.reset") {
            _ if args.from_beginning => ReadPosition::Start,
            Some(place) => ReadPosition::parse(&place, SystemTime::now())?,
            None => ReadPosition::End,
        },
        group,
        read_committed: isolation.transpose()? == Some(Isolation::ReadCommitted),
        count: args.max_messages,
        ..Feed::default()
    })
}

/// Returns the topics to read, or none if they do not exist yet. The Metadata request creates a
/// named topic if the cluster allows auto-creation.
fn topics(args: &ConsumerArgs, cluster: &mut Cluster) -> Outcome<Vec<String>> {
    if let Some(pattern) = &args.include {
        return Ok(topics_like(cluster, pattern, false)?
            .into_iter()
            .map(|(name, _)| name)
            .collect());
    }
    let described = cluster.metadata(Some(args.topic.as_slice()), true)?.topics;
    let may_come = described
        .iter()
        .any(|topic| ErrorCode(topic.error_code).retriable());
    Ok(Vec::from_iter(args.topic.clone().filter(|_| !may_come)))
}

struct Form {
    /// The enabled `print.` properties, in output order.
    fields: Vec<&'static str>,
    properties: Properties,
    /// CreateTime or LogAppendTime, by topic.
    time_kinds: BTreeMap<String, String>,
}

impl Form {
    fn of(pairs: &[String]) -> Outcome<Self> {
        let properties = line_properties(pairs, &FORMATTER)?;
        let mut fields = Vec::new();
        for (key, default) in FORMATTER {
            if default == AS_TEXT && properties[key] != AS_TEXT {
                return Err(unsupported(&format!("{key}={}", properties[key])));
            }
            if key.starts_with("print.") && value(&properties, key, false)? {
                fields.push(key);
            }
        }
        Ok(Self {
            fields,
            properties,
            time_kinds: BTreeMap::new(),
        })
    }

    fn line(&self, record: &Record) -> Vec<u8> {
        let mark = |key: &str| self.properties[key].as_bytes();
        let or_null =
            |bytes: &Option<Vec<u8>>| bytes.clone().unwrap_or_else(|| mark("null.literal").into());
        let fields = self.fields.iter().map(|field| match *field {
            "print.timestamp" => {
                let kind = self
                    .time_kinds
                    .get(&record.topic)
                    .map_or("CreateTime", String::as_str);
                format!("{kind}:{}", record.timestamp_ms).into_bytes()
            }
            "print.partition" => format!("Partition:{}", record.partition).into(),
            "print.offset" => format!("Offset:{}", record.offset).into(),
            "print.headers" if record.headers.is_empty() => "NO_HEADERS".into(),
            "print.headers" => {
                let pairs = record
                    .headers
                    .iter()
                    .map(|(key, value)| [key.clone(), or_null(value)].join(&b':'));
                Vec::from_iter(pairs).join(mark("headers.separator"))
            }
            "print.key" => or_null(&record.key),
            _ => or_null(&record.value),
        });
        let mut line = Vec::from_iter(fields).join(mark("key.separator"));
        if !self.fields.is_empty() {
            line.extend(mark("line.separator"));
        }
        line
    }
}
