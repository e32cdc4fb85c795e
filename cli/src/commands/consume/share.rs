//! `ottla consume --share`: works through a queue as a member of a share group. A record is
//! acknowledged only after it was written to standard output.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ottla_client::cluster::Cluster;
use ottla_client::configuration::Resource;
use ottla_client::record::Record;
use ottla_client::share::{AcknowledgeType, Acknowledgement, FetchLimits, ShareConsumer};
use ottla_client::values::shell_word;
use ottla_registry::codec::Decoder;

use super::ConsumeArgs;
use super::printer::Printer;
use crate::arguments::ClientArgs;
use crate::commands::configure::entries;
use crate::commands::group::announce_if_new;
use crate::fault::{Exit, Fault, Outcome};
use crate::interrupt::stop_signal;
use crate::output::notice;

/// The most records that are held at once. The others remain for the other members.
const RECORDS_MAX: u64 = 100;
const FETCH_SIZE_BYTES: usize = 8 * 1024 * 1024;
const WAIT: Duration = Duration::from_millis(500);
/// With slow output, the locks are renewed this many times per lock duration.
const RENEWALS_PER_LOCK: u32 = 3;
const OFFSET_RESET_KEY: &str = "share.auto.offset.reset";

pub(super) fn run(args: &ConsumeArgs, group: &str, client: &ClientArgs) -> Outcome {
    refuse_other_flags(args, group)?;
    let printer = Printer::new(args.format.as_deref(), client.output)?
        .with_delivery_counts()
        .with_schema_columns(args.decode.is_demanded());
    let mut cluster = client.connect()?;
    cluster.existing_topics(&args.topics)?;
    if announce_if_new(&mut cluster, group) && starts_at_end(&mut cluster, group) {
        notice!(
            "it gets only records that are written from now on, because its {OFFSET_RESET_KEY} is \
             latest"
        );
    }
    let stopped = stop_signal("releasing the records and leaving the group")?;
    let mut worker = Worker {
        consumer: ShareConsumer::join(cluster, group, &args.topics)?,
        printer,
        decoder: args.decode.decoder(client),
        kind: match (args.release, args.reject) {
            (true, _) => AcknowledgeType::Release,
            (_, true) => AcknowledgeType::Reject,
            _ => AcknowledgeType::Accept,
        },
        printed: 0,
        unconfirmed: 0,
    };
    let worked = worker.work(args.count, &stopped);
    if let Err(error) = worker.consumer.close() {
        notice!("could not leave the group: {}", error.what);
    }
    worked?;
    if worker.unconfirmed > 0 {
        let what = format!(
            "the acknowledgements of {} of {} printed records were not confirmed",
            worker.unconfirmed, worker.printed
        );
        return Err(Fault::new("E1237", Exit::Partial, what)
            .why("the group may deliver those records again"));
    }
    // Writes the CSV header if no record was printed.
    worker.printer.flush()
}

/// Refuses the flags that choose records, because in a share group the broker chooses them.
fn refuse_other_flags(args: &ConsumeArgs, group: &str) -> Outcome {
    let group = shell_word(group);
    let start = (
        "all members of a share group have one position",
        format!("`ottla group seek {group} --share --topic TOPIC --to start` sets it"),
    );
    let isolation = (
        "the isolation level is a setting of the share group",
        format!("`ottla group config {group} --set share.isolation.level=read_committed` sets it"),
    );
    let end = (
        "a share group hands out records in no fixed order, so it has no end",
        "-n COUNT stops after that many records".to_owned(),
    );
    let choice = (
        "the broker chooses the records of each member, and each of them must be acknowledged",
        "omit --share to look at records without taking them from the queue".to_owned(),
    );
    let flags = [
        ("--offset", args.offset.is_some(), &start),
        ("--from-beginning", args.from_beginning, &start),
        ("--read-committed", args.read_committed, &isolation),
        ("--isolation", args.isolation.is_some(), &isolation),
        ("--until", args.until.is_some(), &end),
        ("--exit-at-end", args.exit_at_end, &end),
        ("--partitions", !args.partitions.is_empty(), &choice),
        ("--key", args.filter.key.is_some(), &choice),
        ("--match", args.filter.text.is_some(), &choice),
    ];
    match flags.into_iter().find(|(_, is_given, _)| *is_given) {
        Some((flag, _, (why, hint))) => {
            let what = format!("{flag} cannot be used with --share");
            Err(Fault::usage(what).why(*why).hint(hint))
        }
        None => Ok(()),
    }
}

fn starts_at_end(cluster: &mut Cluster, group: &str) -> bool {
    let all = entries(&Resource::Group(group), cluster).unwrap_or_default();
    all.iter().any(|entry| {
        entry.name.as_str() == OFFSET_RESET_KEY && entry.value.as_deref() == Some("latest")
    })
}

struct Worker {
    consumer: ShareConsumer,
    printer: Printer,
    decoder: Decoder,
    /// How a printed record is acknowledged.
    kind: AcknowledgeType,
    printed: u64,
    /// The number of printed records whose acknowledgement failed.
    unconfirmed: u64,
}

impl Worker {
    /// Prints records until `count` is reached or `stopped` is set.
    fn work(&mut self, count: Option<u64>, stopped: &AtomicBool) -> Outcome {
        let mut held = Vec::new();
        loop {
            let left = count.map_or(u64::MAX, |count| count - self.printed);
            if left == 0 || stopped.load(Ordering::Relaxed) {
                return Ok(());
            }
            if held.is_empty() {
                self.printer.check_output_open()?;
                held = self.fetch(left, count.is_none())?;
            }
            if held.is_empty() {
                self.printer.flush().and_then(|()| self.printer.idle())?;
                continue;
            }
            let mut waiting = held.into_iter();
            let mut done = Vec::new();
            let written = self.print(&mut waiting, &mut done, stopped);
            self.acknowledge(&done);
            written?;
            held = self.renew(waiting.collect());
        }
    }

    fn fetch(&mut self, left: u64, is_endless: bool) -> Outcome<Vec<Record>> {
        let wanted = left.min(RECORDS_MAX) as usize;
        let fetched = self.consumer.fetch(FetchLimits {
            records: wanted,
            size_bytes: FETCH_SIZE_BYTES,
            wait: WAIT,
        });
        match fetched {
            Err(error) if is_endless && error.is_unavailable() => Ok(Vec::new()),
            Err(error) => Err(error.into()),
            Ok(records) => Ok(records.into_iter().take(wanted).collect()),
        }
    }

    /// Prints records one at a time and adds them to `done`, until their locks are due for renewal.
    fn print(
        &mut self,
        waiting: &mut impl Iterator<Item = Record>,
        done: &mut Vec<Acknowledgement>,
        stopped: &AtomicBool,
    ) -> Outcome {
        let began = Instant::now();
        let period = self.consumer.lock_duration().unwrap_or_default() / RENEWALS_PER_LOCK;
        for record in self.decoder.portion(waiting) {
            self.printer.print(&record)?;
            self.printer.flush()?;
            self.printed += 1;
            done.push(Acknowledgement::of(&record, self.kind));
            if began.elapsed() >= period || stopped.load(Ordering::Relaxed) {
                break;
            }
        }
        Ok(())
    }

    fn acknowledge(&mut self, done: &[Acknowledgement]) {
        let results = self.consumer.acknowledge(done).into_iter();
        let failures = Vec::from_iter(results.filter_map(Result::err));
        if let Some(first) = failures.first() {
            let count = failures.len();
            notice!(
                "{count} printed records may be delivered again: {}",
                first.summary()
            );
        }
        self.unconfirmed += failures.len() as u64;
    }

    /// Renews the locks of records that are not printed yet, and returns those that are still held.
    fn renew(&mut self, records: Vec<Record>) -> Vec<Record> {
        let renewal = |record| Acknowledgement::of(record, AcknowledgeType::Renew);
        let renewals = Vec::from_iter(records.iter().map(renewal));
        let results = records
            .into_iter()
            .zip(self.consumer.acknowledge(&renewals));
        let held = results.filter(|(_, result)| result.is_ok());
        held.map(|(record, _)| record).collect()
    }
}
