//! `ottla consume`: records of topics to standard output, alone or as a member of a group.

mod printer;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use clap::{Args, ValueEnum};
use ottla_cluster_client::cluster::name_of;
use ottla_cluster_client::cluster::offsets::At;
use ottla_cluster_client::consumer::member::Member;
use ottla_cluster_client::consumer::place::Place;
use ottla_cluster_client::consumer::reader::{Reader, Reading, spans};
use ottla_cluster_client::fault::{Exit, Fault, Outcome};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::arguments::ClientArgs;
use crate::output::say;
use printer::Printer;

const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const LEAVING_TOLD_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct ConsumeArgs {
    /// Names of the topics
    #[arg(required = true)]
    topics: Vec<String>,
    /// Only these partitions, separated by commas
    #[arg(short, long, value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Where to begin: start, end, an offset, -N for the last N of each partition, @TIME
    #[arg(long, default_value = "start", allow_hyphen_values = true)]
    offset: String,
    /// Where to stop, in the same words: the first record that is not wanted, for example
    /// @2026-11-24T09:00
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true)]
    until: Option<String>,
    /// Stop after this many records
    #[arg(short = 'n', long, value_name = "COUNT")]
    count: Option<u64>,
    /// Stop at the end that each partition had when we began
    #[arg(short = 'e', long, conflicts_with = "until")]
    exit_at_end: bool,
    /// Share the partitions with the other members of this group and commit what was read;
    /// --offset is for partitions without a committed offset
    #[arg(short, long, conflicts_with = "partitions")]
    group: Option<String>,
    /// Form of a record: %t topic %p partition %o offset %k key %v value %h headers %d timestamp
    /// %K %V lengths, %v{hex} %v{base64} %v{json}, \n \t
    #[arg(short, long, conflicts_with = "output")]
    format: Option<String>,
    /// Show only committed records of transactions; the same as --isolation read_committed
    #[arg(long)]
    read_committed: bool,
    /// Which records of transactions to show, as Kafka's isolation.level
    #[arg(long, value_enum, conflicts_with = "read_committed")]
    isolation: Option<Isolation>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Isolation {
    /// All of them, whatever becomes of their transactions
    #[value(name = "read_uncommitted")]
    ReadUncommitted,
    /// Those whose transactions were committed
    #[value(name = "read_committed")]
    ReadCommitted,
}

pub(crate) fn run(args: &ConsumeArgs, client: &ClientArgs) -> Outcome {
    let now = SystemTime::now();
    let start = Place::parse(&args.offset, now)?;
    let until = match &args.until {
        Some(until) => Some(Place::parse_until(until, now)?),
        None => args.exit_at_end.then_some(Place::End),
    };
    let mut printer = Printer::new(args.format.as_deref(), client.output)?;
    let reading = Reading {
        read_committed: args.read_committed || args.isolation == Some(Isolation::ReadCommitted),
        has_end: until.is_some(),
        endless: until.is_none() && args.count.is_none(),
        lost: args.group.is_some().then_some(start),
    };
    let mut reader = Reader::new(client.connect()?, reading);
    let count = args.count.unwrap_or(u64::MAX);
    let Some(group) = &args.group else {
        let all = choose(args, start, until, &mut reader)?;
        return copy(&mut reader, None, &mut printer, count).and(all);
    };
    reader.cluster.existing_topics(&args.topics)?;
    let mut member = Member::new(group, &args.topics, start, until);
    let copied = copy(&mut reader, Some(&mut member), &mut printer, count);
    let settled = member.settle(&mut reader.cluster);
    member.leave(&mut reader.cluster);
    copied.and(settled)
}

/// Has `reader` read the partitions that the arguments name. Those that nobody can read now are
/// named and left out; they are the failure that is left at the end.
fn choose(
    args: &ConsumeArgs,
    start: Place,
    until: Option<Place>,
    reader: &mut Reader,
) -> Outcome<Outcome> {
    let cluster = &mut reader.cluster;
    let mut partitions: BTreeSet<At> = BTreeSet::new();
    for topic in cluster.existing_topics(&args.topics)? {
        let name = name_of(&topic).to_owned();
        let known: BTreeSet<i32> = topic.partitions.iter().map(|p| p.partition_index).collect();
        if let Some(missing) = args.partitions.iter().find(|index| !known.contains(index)) {
            let what = format!("topic \"{name}\" has no partition {missing}");
            return Err(Fault::new("E1204", Exit::NotFound, what)
                .why(format!("it has {}, numbered from 0", known.len())));
        }
        let wanted = |index: &i32| args.partitions.is_empty() || args.partitions.contains(index);
        let wanted = known.into_iter().filter(wanted);
        partitions.extend(wanted.map(|index| (name.clone(), index)));
    }
    let topics = args.topics.iter().cloned().collect();
    let timeout = cluster.timeout();
    let give_up_at = Instant::now() + timeout;
    let (spans, leaders) = loop {
        let leaders = cluster.leaders(&topics)?;
        let next = start.offsets(cluster, &leaders, &partitions)?;
        let stop = match until {
            Some(until) => until.offsets(cluster, &leaders, &partitions)?,
            None => partitions.iter().map(|at| (at.clone(), i64::MAX)).collect(),
        };
        let spans = spans(&partitions, &leaders, &next, &stop);
        // A broker that has just started may not lead all of its partitions yet.
        if spans.len() == partitions.len() || Instant::now() >= give_up_at {
            break (spans, leaders);
        }
        std::thread::sleep(RETRY_BACKOFF);
    };
    partitions.retain(|at| !spans.contains_key(at));
    for (topic, index) in &partitions {
        say(&format!(
            "partition {index} of \"{topic}\" cannot be read now; left out"
        ));
    }
    if spans.is_empty() {
        let what = "no partition can be read now";
        return Err(Fault::new("E1301", Exit::Unreachable, what));
    }
    reader.assign(spans, leaders);
    Ok(match partitions.is_empty() {
        true => Ok(()),
        false => {
            let what = "not all partitions were read";
            Err(Fault::new("E1301", Exit::Partial, what).why("no leader answers for the others"))
        }
    })
}

/// Prints records until there are enough, the end is reached, or a member is told to stop.
fn copy(
    reader: &mut Reader,
    mut member: Option<&mut Member>,
    printer: &mut Printer,
    mut left: u64,
) -> Outcome {
    let stopped = match member {
        Some(_) => stop_signal()?,
        None => Arc::default(),
    };
    while left > 0 && !stopped.load(Ordering::Relaxed) {
        if let Some(member) = &mut member
            && !member.attend(reader)?
        {
            printer.reaches_somebody()?;
            continue;
        }
        if reader.reached_end() {
            break;
        }
        let mut records = reader.poll()?;
        let mut next = reader.next_offsets();
        let enough = usize::try_from(left)
            .unwrap_or(usize::MAX)
            .min(records.len());
        // What was read and is not shown is still to come.
        for record in records.drain(enough..).rev() {
            next.insert((record.topic, record.partition), record.offset);
        }
        for record in &records {
            printer.print(record)?;
        }
        left -= records.len() as u64;
        printer.flush()?;
        if records.is_empty() {
            printer.idle()?;
        }
        if let Some(member) = &mut member {
            member.commit(&mut reader.cluster, next)?;
        }
    }
    // The heads of columns, if there was nothing to print below them.
    printer.flush()
}

/// Set by Ctrl-C or SIGTERM, so that a member can leave its group; the second one ends at once.
fn stop_signal() -> Outcome<Arc<AtomicBool>> {
    let stopped = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&stopped);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let (runtime, mut interrupt, mut terminate) = runtime
        .and_then(|runtime| {
            let guard = runtime.enter();
            let interrupt = signal(SignalKind::interrupt())?;
            let terminate = signal(SignalKind::terminate())?;
            drop(guard);
            Ok((runtime, interrupt, terminate))
        })
        .map_err(|error| {
            let what = "cannot listen for signals";
            Fault::new("E1005", Exit::Failed, what).why(error.to_string())
        })?;
    let mut next_signal = async move || {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    std::thread::spawn(move || {
        runtime.block_on(async {
            next_signal().await;
            told.store(true, Ordering::Relaxed);
            // Others may keep it waiting while the partitions are shared out.
            if timeout(LEAVING_TOLD_AFTER, next_signal()).await.is_err() {
                say("leaving the group; Ctrl-C again ends at once");
                next_signal().await;
            }
            std::process::exit(130);
        });
    });
    Ok(stopped)
}
