//! `ottla bench`: load for any Kafka cluster, from the producer and the consumer that the other
//! commands use, so it goes on when a leader dies. It tells what an application gets; the limits of
//! a broker are measured by the generators of the crate `ottla-bench`.

mod load;
mod meter;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand, value_parser};
use ottla_client::consumer::place::Place;
use ottla_client::values::duration;

use super::consume::feed::{Feed, OpenFeed, Step};
use super::group::delete::delete_one;
use super::scratch_name;
use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::interrupt::stop_signal;
use crate::output::{OutputFormat, say};
use load::{Load, LoadArgs};
use meter::{LOOK, Meter, together};

const DURATION: Duration = Duration::from_secs(10);
/// Without a rate, a latency from end to end would be that of a queue that is always full.
const E2E_RATE: u32 = 1_000;
const ENDING: &str = "waiting for the last answers";

#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Write records; a latency is from when a record was due until it is confirmed
    Produce(LoadArgs),
    /// Read records with the members of a group; the time counts from when the first has joined
    Consume(ConsumeArgs),
    /// Write and read; a latency is from when a record was due until it is read
    E2e(LoadArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ConsumeArgs {
    /// Name of the topic
    topic: String,
    /// The group, whose offsets are committed [default: a new one, deleted at the end]
    #[arg(short, long)]
    group: Option<String>,
    /// Members that read at the same time
    #[arg(short, long, visible_alias = "parallel", value_name = "N", default_value_t = 1,
          value_parser = value_parser!(u16).range(1..=256))]
    members: u16,
    /// Where nothing is committed, begin at the start and not at the end
    #[arg(long)]
    from_beginning: bool,
    /// Stop when everything is read
    #[arg(short = 'e', long)]
    exit_at_end: bool,
    /// Stop when at least so many records are read
    #[arg(short = 'n', long, value_name = "COUNT")]
    records: Option<u64>,
    /// Stop after this time [default: 10s, unless something else ends it]
    #[arg(short, long, value_parser = duration)]
    duration: Option<Duration>,
}

pub(crate) fn run(command: &BenchCommand, client: &ClientArgs) -> Outcome {
    match command {
        BenchCommand::Produce(args) => produce(args, client),
        BenchCommand::Consume(args) => consume(args, client),
        BenchCommand::E2e(args) => end_to_end(args, client),
    }
}

fn produce(args: &LoadArgs, client: &ClientArgs) -> Outcome {
    let senders = args.senders(client)?;
    let stopped = stop_signal(ENDING)?;
    let (load, meter) = (Load::begin(args, args.rate, None), Meter::begin());
    meter.watch(client.output, || {
        together(senders, &stopped, |sender| {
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
                Place::Start
            } else {
                Place::End
            },
            until: args.exit_at_end.then_some(Place::End),
            group: Some(group.clone()),
            ..Feed::default()
        };
        feed.open(client.connect()?)
    };
    let members = (0..args.members).map(member).collect::<Outcome<_>>()?;
    let is_endless = !args.exit_at_end && args.records.is_none();
    let duration = args.duration.or_else(|| is_endless.then_some(DURATION));
    let (stopped, meter) = (stop_signal("leaving the group")?, Meter::waiting());
    if client.output == OutputFormat::Table {
        say(&format!("joining group {group}"));
    }
    let asked_at = Instant::now();
    let take = |step| {
        // A new group waits seconds for more members, which says nothing about reading. One that
        // never forms must still come to an end.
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
    let outcome = meter.watch(client.output, || together(members, &stopped, read));
    if meter.records() == 0 && !args.from_beginning {
        say("no new records came; --from-beginning reads those that are there");
    }
    if args.group.is_some() {
        return outcome;
    }
    let deleted = client
        .connect()
        .and_then(|mut cluster| delete_one(&mut cluster, &group));
    outcome.and(deleted)
}

fn end_to_end(args: &LoadArgs, client: &ClientArgs) -> Outcome {
    let senders = args.senders(client)?;
    let readers = readers(&args.topic, client)?;
    let (stopped, all_read) = (stop_signal(ENDING)?, AtomicBool::new(false));
    let load = Load::begin(
        args,
        args.rate.or(Some(E2E_RATE)),
        Some(scratch_name("bench")),
    );
    let (sent, read) = (Meter::begin(), Meter::begin());
    let take = |step| {
        if let Step::Records(records) = step {
            let ages = records.iter().filter_map(|record| load.age_of(record));
            read.count(ages.map(|age| (args.size, Some(age))));
        }
        Ok(())
    };
    let reading = || together(readers, &stopped, |reader| reader.run(&all_read, take));
    let writing = || {
        let outcome = together(senders, &stopped, |sender| {
            load.send(sender, &sent, &stopped)
        });
        // Readers that are behind are waited for as long as they get on.
        let (mut seen, mut seen_at) = (0, Instant::now());
        while seen < sent.records() && seen_at.elapsed() < client.timeout {
            std::thread::sleep(LOOK);
            if read.records() > seen {
                (seen, seen_at) = (read.records(), Instant::now());
            }
        }
        all_read.store(true, Ordering::Relaxed);
        outcome
    };
    let both: Vec<Box<dyn FnOnce() -> Outcome + Send>> = vec![Box::new(writing), Box::new(reading)];
    read.watch(client.output, || together(both, &stopped, |half| half()))?;
    let (sent, read) = (sent.records(), read.records());
    if read < sent {
        return Err(Fault::new(
            "E1310",
            Exit::Unhealthy,
            format!("{read} of {sent} records came back"),
        ));
    }
    Ok(())
}

/// One for each leader: a reader waits at one broker at a time, which would count as latency.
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
            start: Place::End,
            ..Feed::default()
        };
        feed.open(client.connect()?)
    };
    led.into_values().map(reader).collect()
}
