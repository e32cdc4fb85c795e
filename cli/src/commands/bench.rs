//! `ottla bench`: a load generator for any Kafka cluster. It uses the same producer and consumer as
//! the other commands, so it survives a leader failure. It measures the performance that an
//! application would see; the generators in the `ottla-bench` crate measure the limits of a broker.

mod load;
mod meter;

use ottla_admin::groups::delete_one;
use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand, value_parser};
use ottla_client::consumer::place::ReadPosition;
use ottla_client::values::duration;

use super::consume::feed::{Feed, OpenFeed, Step};
use super::scratch_name;
use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::interrupt::stop_signal;
use crate::output::{OutputFormat, log_notice, notice};
use load::{Load, LoadArgs};
use meter::{Meter, POLL_INTERVAL, run_parallel};

const DURATION: Duration = Duration::from_secs(10);
/// The default rate of `e2e`. At an unlimited rate, end-to-end latency would only measure a queue
/// that is always full.
const E2E_RATE: u32 = 1_000;
const ENDING: &str = "waiting for the last acknowledgements";

#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Produce records; latency runs from a record's scheduled send time to its acknowledgement
    Produce(LoadArgs),
    /// Consume records in a consumer group; timing starts when the first member has joined
    Consume(ConsumeArgs),
    /// Produce and consume; latency runs from a record's scheduled send time until it is consumed
    E2e(LoadArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ConsumeArgs {
    /// Name of the topic
    topic: String,
    /// The consumer group to join and commit offsets for [default: a temporary group, deleted at
    /// the end]
    #[arg(short, long)]
    group: Option<String>,
    /// Number of group members that consume in parallel
    #[arg(short, long, visible_alias = "parallel", value_name = "N", default_value_t = 1,
          value_parser = value_parser!(u16).range(1..=256))]
    members: u16,
    /// Read partitions without a committed offset from the start instead of the end
    #[arg(long)]
    from_beginning: bool,
    /// Stop at the end of the topic
    #[arg(short = 'e', long)]
    exit_at_end: bool,
    /// Stop after reading at least this many records
    #[arg(short = 'n', long, value_name = "COUNT")]
    records: Option<u64>,
    /// Stop after this time [default: 10s, unless --records or --exit-at-end is given]
    #[arg(short, long, value_parser = duration)]
    duration: Option<Duration>,
}

pub(crate) fn run(command: &BenchCommand, client: &ClientArgs) -> Outcome {
    // A script gets the same output from every build.
    if let Some(text) = crate::version::slow_build()
        && std::io::stderr().is_terminal()
    {
        notice!("note: {text}");
    }
    match command {
        BenchCommand::Produce(args) => produce(args, client),
        BenchCommand::Consume(args) => consume(args, client),
        BenchCommand::E2e(args) => end_to_end(args, client),
    }
}

fn produce(args: &LoadArgs, client: &ClientArgs) -> Outcome {
    let senders = args.senders(client)?;
    let stopped = stop_signal(ENDING)?;
    let load = Load::begin(args, args.rate, None);
    let meter = Meter::begin();
    meter.watch(client.output, || {
        run_parallel(senders, &stopped, |sender| {
            load.send(sender, &meter, &stopped)
        })
    })
}

fn consume(args: &ConsumeArgs, client: &ClientArgs) -> Outcome {
    let group = args.group.clone().unwrap_or_else(|| scratch_name("bench"));
    let member = |_| {
        let feed = Feed {
            topics: vec![args.topic.clone()],
            start: if args.from_beginning {
                ReadPosition::Start
            } else {
                ReadPosition::End
            },
            until: args.exit_at_end.then_some(ReadPosition::End),
            group: Some(group.clone()),
            ..Feed::default()
        };
        feed.open(client.connect()?)
    };
    let members = (0..args.members).map(member).collect::<Outcome<_>>()?;
    let is_endless = !args.exit_at_end && args.records.is_none();
    let duration = args.duration.or_else(|| is_endless.then_some(DURATION));
    let stopped = stop_signal("leaving the group")?;
    let meter = Meter::waiting();
    if client.output == OutputFormat::Table {
        notice!("joining group {group}");
    }
    let asked_at = Instant::now();
    let take = |step| {
        // Exclude the seconds that a new group waits for more members from the measurement. Start
        // the clock after the timeout regardless, so that the run ends even if the group never
        // forms.
        if matches!(step, Step::Asking) || asked_at.elapsed() > client.timeout {
            meter.start_clock();
        }
        if let Step::Records(records) = step {
            meter.count(
                records
                    .iter()
                    .map(|record| (record.value.as_ref().map_or(0, Vec::len), None)),
            );
        }
        if duration.is_some_and(|most| meter.elapsed() >= most)
            || args.records.is_some_and(|enough| meter.records() >= enough)
        {
            stopped.store(true, Ordering::Relaxed);
        }
        Ok(())
    };
    let read = |member: OpenFeed| member.run(&stopped, take);
    let outcome = meter.watch(client.output, || run_parallel(members, &stopped, read));
    if meter.records() == 0 && !args.from_beginning {
        log_notice("no new records arrived; use --from-beginning to read the existing records");
    }
    if args.group.is_some() {
        return outcome;
    }
    let deleted = client
        .connect()
        .and_then(|mut cluster| Ok(delete_one(&mut cluster, &group)?));
    outcome.and(deleted)
}

fn end_to_end(args: &LoadArgs, client: &ClientArgs) -> Outcome {
    let senders = args.senders(client)?;
    let readers = readers(&args.topic, client)?;
    let stopped = stop_signal(ENDING)?;
    let all_read = AtomicBool::new(false);
    let load = Load::begin(
        args,
        args.rate.or(Some(E2E_RATE)),
        Some(scratch_name("bench")),
    );
    let sent = Meter::begin();
    let read = Meter::begin();
    let take = |step| {
        if let Step::Records(records) = step {
            let ages = records.iter().filter_map(|record| load.age_of(record));
            read.count(ages.map(|age| (args.size, Some(age))));
        }
        Ok(())
    };
    let reading = || run_parallel(readers, &stopped, |reader| reader.run(&all_read, take));
    let writing = || {
        let outcome = run_parallel(senders, &stopped, |sender| {
            load.send(sender, &sent, &stopped)
        });
        // Wait for lagging readers as long as they make progress.
        let mut seen = 0;
        let mut seen_at = Instant::now();
        while seen < sent.records() && seen_at.elapsed() < client.timeout {
            std::thread::sleep(POLL_INTERVAL);
            if read.records() > seen {
                seen = read.records();
                seen_at = Instant::now();
            }
        }
        all_read.store(true, Ordering::Relaxed);
        outcome
    };
    let both: Vec<Box<dyn FnOnce() -> Outcome + Send>> = vec![Box::new(writing), Box::new(reading)];
    read.watch(client.output, || {
        run_parallel(both, &stopped, |half| half())
    })?;
    let sent = sent.records();
    let read = read.records();
    if read < sent {
        let what = format!("only {read} of {sent} produced records were consumed");
        return Err(Fault::new("E1310", Exit::Unhealthy, what));
    }
    Ok(())
}

/// Opens one reader per leader. A reader waits on one broker at a time, so a shared reader would
/// add that wait to the latency.
fn readers(topic: &str, client: &ClientArgs) -> Outcome<Vec<OpenFeed>> {
    let mut led: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for ((_, partition), leader) in client
        .connect()?
        .leaders(&BTreeSet::from([topic.to_owned()]))?
    {
        led.entry(leader).or_default().push(partition);
    }
    let reader = |partitions| {
        let feed = Feed {
            topics: vec![topic.to_owned()],
            partitions,
            start: ReadPosition::End,
            ..Feed::default()
        };
        feed.open(client.connect()?)
    };
    led.into_values().map(reader).collect()
}
