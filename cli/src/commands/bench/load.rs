//! Generates and schedules the records of `ottla bench`. With a rate, each record has a scheduled
//! send time, and its latency is measured from that time. A stalled cluster therefore cannot hide
//! the stall by blocking the producers (coordinated omission).

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use ottla_client::record::Record;
use ottla_client::values::{config_value, duration};
use rand::RngExt;
use rand::distr::Alphanumeric;
use rand::rngs::StdRng;

use super::DURATION;
use super::meter::{Meter, POLL_INTERVAL};
use crate::arguments::ClientArgs;
use crate::commands::produce::sender::{Sender, SenderOptions};
use crate::commands::produce::tally::Tally;
use crate::commands::produce::{Acks, Codec};
use crate::fault::Outcome;

const SIZE_BYTES_MAX: usize = 64 << 20;
/// The size of the random text that values are sliced from. It is larger than a batch, so that
/// compression never sees the same value twice.
const TEXT_BYTES: usize = 1 << 20;
/// The approximate size of a record without its value.
const RECORD_OVERHEAD_BYTES: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct LoadArgs {
    /// Name of the topic; the produced records are not deleted afterwards
    pub(super) topic: String,
    /// Records per second, over all producers [default: no limit; for e2e 1000]
    #[arg(short, long, value_parser = value_parser!(u32).range(1..))]
    pub(super) rate: Option<u32>,
    /// Size of each value, for example 100 or 1KiB
    #[arg(short, long, default_value = "100", value_parser = size)]
    pub(super) size: usize,
    /// Which acknowledgements to wait for (the producer's acks setting)
    #[arg(short, long, value_enum, default_value = "all")]
    acks: Acks,
    /// Number of parallel producers, each with one request in flight
    #[arg(short, long, visible_alias = "parallel", value_name = "N", default_value_t = 1,
          value_parser = value_parser!(u16).range(1..=256))]
    producers: u16,
    /// Maximum size of the records that a producer sends at once
    #[arg(long, value_name = "SIZE", default_value = "256KiB", value_parser = size)]
    batch_size: usize,
    /// Compression of the batches; values are random letters and digits
    #[arg(short = 'z', long, value_enum, default_value = "none")]
    compression: Codec,
    /// Stop after this many records
    #[arg(short = 'n', long, value_name = "COUNT")]
    records: Option<u64>,
    /// Stop after this time [default: 10s, unless --records is given]
    #[arg(short, long, value_parser = duration)]
    duration: Option<Duration>,
}

fn size(text: &str) -> Result<usize, &'static str> {
    let bytes = config_value(".bytes", text)
        .ok()
        .and_then(|bytes| bytes.parse().ok());
    bytes
        .filter(|bytes| *bytes <= SIZE_BYTES_MAX)
        .ok_or("expected a number of bytes or a size such as 1KiB, up to 64MiB")
}

impl LoadArgs {
    pub(super) fn senders(&self, client: &ClientArgs) -> Outcome<Vec<Sender>> {
        ottla_admin::own_topics::refuse("producing to", &self.topic)?;
        let sender = |_| {
            let options = SenderOptions {
                codec: self.compression,
                acks: self.acks,
                create_missing: true,
                ..SenderOptions::to(&self.topic)
            };
            Sender::start(
                client.connect()?,
                options,
                Tally::new(client.output, "record").with_progress(false),
            )
        };
        (0..self.producers).map(sender).collect()
    }
}

pub(super) struct Load<'a> {
    args: &'a LoadArgs,
    rate: Option<u32>,
    /// The key of the header that carries a record's scheduled send time. It is unique to this run.
    header_key: Option<Vec<u8>>,
    text: Vec<u8>,
    began: Instant,
    /// The number of the first record that no producer has claimed yet.
    next: AtomicU64,
}

impl<'a> Load<'a> {
    pub(super) fn begin(args: &'a LoadArgs, rate: Option<u32>, header_key: Option<String>) -> Self {
        let letters = rand::make_rng::<StdRng>().sample_iter(Alphanumeric);
        let text = letters.take(TEXT_BYTES + args.size).collect();
        Self {
            args,
            rate,
            header_key: header_key.map(String::into_bytes),
            text,
            began: Instant::now(),
            next: AtomicU64::new(0),
        }
    }

    /// Runs the send loop of one producer.
    pub(super) fn send(&self, mut sender: Sender, meter: &Meter, stopped: &AtomicBool) -> Outcome {
        let LoadArgs {
            size,
            batch_size,
            records,
            duration,
            ..
        } = *self.args;
        let default_duration = records.map_or(DURATION, |_| Duration::MAX);
        let duration = duration.unwrap_or(default_duration);
        let records = records.unwrap_or(u64::MAX);
        // Send a single record first, so that a rejection is reported once and not for a whole
        // batch.
        let mut batch_records = 1;
        loop {
            let now = self.began.elapsed();
            if now >= duration || self.next.load(Relaxed) >= records || stopped.load(Relaxed) {
                return Ok(());
            }
            let due = |number: u64| {
                self.rate
                    .map_or(now, |rate| Duration::from_secs(number) / rate)
            };
            let numbers = self.take(now, batch_records, records);
            if numbers.is_empty() {
                std::thread::sleep(due(numbers.start).saturating_sub(now).min(POLL_INTERVAL));
                continue;
            }
            for number in numbers.clone() {
                sender.add(number + 1, self.record(number, due(number)))?;
            }
            sender.flush()?;
            sender.tally.outcome(sender.produced())?;
            let confirmed = self.began.elapsed();
            meter.count(numbers.map(|number| (size, Some(confirmed.saturating_sub(due(number))))));
            batch_records = (batch_size / (size + RECORD_OVERHEAD_BYTES)).max(1) as u64;
        }
    }

    /// Atomically claims up to `most` of the records that are due.
    fn take(&self, now: Duration, most: u64, total: u64) -> Range<u64> {
        let due = self.rate.map_or(total, |rate| {
            total.min(now.saturating_mul(rate).as_secs() + 1)
        });
        let end = |first: u64| due.clamp(first, first + most);
        let (Ok(first) | Err(first)) = self
            .next
            .try_update(Relaxed, Relaxed, |first| Some(end(first)));
        first..end(first)
    }

    fn record(&self, number: u64, due: Duration) -> Record {
        let from = (number as usize).wrapping_mul(self.args.size) % TEXT_BYTES;
        let value = self.text[from..][..self.args.size].to_vec();
        let due_us = (due.as_micros() as u64).to_be_bytes();
        let header = |key: &Vec<u8>| (key.clone(), Some(due_us.into()));
        Record {
            headers: self.header_key.iter().map(header).collect(),
            ..Record::new(None, Some(value))
        }
    }

    /// Returns the time since the record's scheduled send time, or `None` if this run did not
    /// produce the record.
    pub(super) fn age_of(&self, record: &Record) -> Option<Duration> {
        let (_, due) = record
            .headers
            .first()
            .filter(|(key, _)| Some(key) == self.header_key.as_ref())?;
        let due = u64::from_be_bytes(due.as_deref()?.try_into().ok()?);
        self.began.elapsed().checked_sub(Duration::from_micros(due))
    }
}
