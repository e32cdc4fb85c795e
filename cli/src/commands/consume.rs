//! `ottla consume`: prints records to standard output, as a standalone consumer or as a member of a
//! consumer group or a share group.

pub(super) mod feed;
pub(super) mod filter;
mod printer;
mod share;

use std::sync::Arc;
use std::time::SystemTime;

use clap::{Args, ValueEnum};
use ottla_admin::tiers;
use ottla_client::consumer::place::ReadPosition;
use ottla_protocol::error::ErrorCode;

use crate::arguments::ClientArgs;
use crate::fault::{Fault, Outcome};
use crate::interrupt::stop_signal;
use crate::output::{OutputFormat, log_parsed_position};
use crate::registry::decoding::DecodeArgs;
use feed::{Feed, Step};
use filter::Filter;
use printer::Printer;

const DAMAGE_NAMED_MAX: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct ConsumeArgs {
    /// Names of the topics
    #[arg(required = true)]
    topics: Vec<String>,
    /// Read only these partitions, separated by commas
    #[arg(short, long, value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Where to begin: start, end, an offset, -N for the last N records of each partition, or @TIME
    /// [default: start]
    #[arg(long, allow_hyphen_values = true)]
    offset: Option<String>,
    /// Start at the earliest offset; this is the default
    #[arg(long, conflicts_with = "offset")]
    from_beginning: bool,
    /// Where to stop (exclusive), in the same syntax as --offset, for example @2026-11-24T09:00
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true)]
    until: Option<String>,
    #[command(flatten)]
    filter: Filter,
    /// Stop after showing this many records
    #[arg(short = 'n', long, value_name = "COUNT")]
    count: Option<u64>,
    /// Stop at the end offset that each partition had when the command started
    #[arg(short = 'e', long, conflicts_with = "until")]
    exit_at_end: bool,
    /// Consume as a member of this group and commit offsets; --offset applies only to partitions
    /// without a committed offset
    #[arg(short, long, conflicts_with = "partitions")]
    group: Option<String>,
    /// Take records from the topics as from a queue, as a member of this share group; each record
    /// is accepted after it was printed
    #[arg(long, value_name = "GROUP", conflicts_with = "group")]
    share: Option<String>,
    /// With --share: release each printed record, so that it is delivered again
    #[arg(long, requires = "share", conflicts_with = "group")]
    release: bool,
    /// With --share: reject each printed record, so that it is not delivered again
    #[arg(long, requires = "share", conflicts_with_all = ["group", "release"])]
    reject: bool,
    /// Format of each record: %t topic, %p partition, %o offset, %k key, %v value, %h headers, %d
    /// timestamp, %K and %V key and value length, %D delivery count in a share group; encodings
    /// %v{hex} %v{base64} %v{json}; escapes \n \t
    #[arg(short, long, conflicts_with = "output")]
    format: Option<String>,
    #[command(flatten)]
    decode: DecodeArgs,
    /// Show only committed records of transactions; the same as --isolation read_committed
    #[arg(long)]
    read_committed: bool,
    /// Which transactional records to show, like Kafka's isolation.level
    #[arg(long, value_enum, conflicts_with = "read_committed")]
    isolation: Option<Isolation>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Isolation {
    /// All records, including those of open and aborted transactions
    #[value(name = "read_uncommitted")]
    ReadUncommitted,
    /// Omit records of open and aborted transactions
    #[value(name = "read_committed")]
    ReadCommitted,
}

pub(crate) fn run(args: &ConsumeArgs, client: &ClientArgs) -> Outcome {
    let consumed = match &args.share {
        Some(group) => share::run(args, group, client),
        None => consume(args, client),
    };
    let Err(fault) = consumed else {
        return Ok(());
    };
    if fault.code == Some(ErrorCode::CORRUPT_MESSAGE) {
        return Err(name_damage(fault, args, client));
    }
    let is_named = |topic: &&String| fault.what.contains(&format!("\"{topic}\""));
    let name = match (fault.code, &args.topics[..]) {
        (Some(ErrorCode::GROUP_AUTHORIZATION_FAILED), _) => {
            args.group.as_ref().or(args.share.as_ref())
        }
        (Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED), [only]) => Some(only),
        (Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED), all) => all.iter().find(is_named),
        _ => None,
    };
    let Some(name) = name else {
        return Err(fault);
    };
    Err(
        match client.options()?.missing_right(fault.code, "READ", name) {
            Some((why, hint)) => fault.why(why).hint(hint),
            None => fault,
        },
    )
}

/// Adds the damaged objects of tiered topics to an error, because a fetch has no error message.
fn name_damage(fault: Fault, args: &ConsumeArgs, client: &ClientArgs) -> Fault {
    let fault = fault.hint("`ottla cluster health` names the damaged segments and objects");
    let tiers = client.connect().ok().and_then(|mut cluster| {
        let leaders = cluster.leaders(&args.topics.iter().cloned().collect());
        Some(tiers::of_leaders(&mut cluster, &leaders.ok()?))
    });
    let mut damage = Vec::new();
    for ((topic, index), replica) in tiers.unwrap_or_default() {
        let texts = replica.damage.iter();
        damage.extend(texts.map(|text| format!("{topic}-{index}: {text}")));
    }
    damage.truncate(DAMAGE_NAMED_MAX);
    match damage.is_empty() {
        true => fault,
        false => fault.why(damage.join("; ")),
    }
}

fn consume(args: &ConsumeArgs, client: &ClientArgs) -> Outcome {
    let now = SystemTime::now();
    let offset = args.offset.as_deref().unwrap_or("start");
    let start = ReadPosition::parse(offset, now)?;
    log_parsed_position(offset, start);
    let until = match &args.until {
        Some(text) => Some(
            ReadPosition::parse_until(text, now)
                .inspect(|place| log_parsed_position(text, *place))?,
        ),
        None => args.exit_at_end.then_some(ReadPosition::End),
    };
    let mut printer = Printer::new(args.format.as_deref(), client.output)?
        .with_schema_columns(args.decode.is_demanded());
    let is_export = client.output != OutputFormat::Table || args.format.is_some();
    let feed = Feed {
        topics: args.topics.clone(),
        partitions: args.partitions.clone(),
        start,
        until,
        group: args.group.clone(),
        read_committed: args.read_committed || args.isolation == Some(Isolation::ReadCommitted),
        warns_of_transactions: is_export && !args.read_committed && args.isolation.is_none(),
        count: args.count,
        filter: args.filter.clone(),
        decoder: args.decode.decoder(client),
        ..Feed::default()
    };
    let mut cluster = client.connect()?;
    if let Some(group) = &args.group {
        cluster.existing_topics(&args.topics)?;
        super::group::announce_if_new(&mut cluster, group);
    }
    let open = feed.open(cluster)?;
    let stopped = match args.group {
        Some(_) => stop_signal("leaving the group")?,
        None => Arc::default(),
    };
    open.run(&stopped, |step| match step {
        Step::Joining => printer.check_output_open(),
        Step::Asking => Ok(()),
        Step::Idle => printer.flush().and_then(|()| printer.idle()),
        Step::Records(records) if records.is_empty() => printer.check_output_open(),
        Step::Records(records) => {
            records
                .iter()
                .try_for_each(|record| printer.print(record))?;
            printer.flush()
        }
    })?;
    // Writes the CSV header if no record was printed.
    printer.flush()
}
