//! The raw replayer: it encodes one Produce request and sends it repeatedly over blocking sockets.
//!
//! It costs about 0.1 CPU-seconds per GB, so the broker saturates first. Without idempotence every
//! request is identical; the broker assigns the offsets.

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use hdrhistogram::Histogram;
use ottla_client::blocking::Access;
use ottla_client::stream::Stream;
use ottla_client::values::epoch_ms;
use ottla_protocol::batch::{BatchBuilder, Compression};
use ottla_protocol::messages::{ApiVersionsRequest, encode_request};
use rand::{Rng, SeedableRng as _};
use std::collections::VecDeque;
use std::io::{Read, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant, SystemTime};

use crate::wire::{CLIENT_ID, PRODUCE_VERSION, produce_request, text};

/// The parameters of the load.
#[derive(Clone, Debug, Default)]
pub struct Load {
    pub bootstrap: String,
    pub topic: String,
    /// The number of connections. Connection i writes to partition i modulo `partitions`.
    pub connections: usize,
    pub partitions: i32,
    pub record_bytes: usize,
    pub batch_bytes: usize,
    /// In-flight requests per connection.
    pub in_flight: usize,
    /// The bytes to send in total, over all connections.
    pub total_bytes: u64,
    /// The time after which a connection sends no more, even if bytes are left.
    pub time_max: Option<Duration>,
    /// The limit over all connections, which then send in turn.
    pub bytes_per_second: Option<f64>,
    /// The `acks` setting: 1, or -1 for all.
    pub acks: i16,
    /// A compressed batch contains text. Sizes and byte counts refer to the uncompressed data.
    pub codec: Compression,
    /// The client software name and version that each connection reports.
    pub software: Option<(String, String)>,
}

impl Load {
    /// Returns a load of 1,000-byte records to partition 0, with `acks=1` and five requests in
    /// flight.
    pub fn new(bootstrap: &str, topic: &str, batch_bytes: usize, total_bytes: u64) -> Load {
        Load {
            bootstrap: bootstrap.to_owned(),
            topic: topic.to_owned(),
            connections: 1,
            partitions: 1,
            record_bytes: 1000,
            batch_bytes,
            in_flight: 5,
            total_bytes,
            acks: 1,
            ..Load::default()
        }
    }
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    pub bytes: u64,
    pub records: u64,
    pub elapsed: Duration,
    /// The latency from each request's first byte to its response, in microseconds.
    pub latency_us: Histogram<u64>,
}

/// Builds a batch of random records whose size is as close to `batch_bytes` as whole records allow.
/// Also returns its record count.
pub fn batch(batch_bytes: usize, record_bytes: usize) -> Result<(Bytes, u32)> {
    batch_in(Compression::None, batch_bytes, record_bytes)
}

/// Like `batch`, compressed with `codec`.
pub(crate) fn batch_in(
    codec: Compression,
    batch_bytes: usize,
    record_bytes: usize,
) -> Result<(Bytes, u32)> {
    ensure!(
        record_bytes >= 1 && batch_bytes >= record_bytes,
        "a batch holds at least one record"
    );
    let now_ms = epoch_ms(SystemTime::now());
    let mut rng = rand::rngs::StdRng::seed_from_u64(1);
    let mut value = vec![0; record_bytes];
    let mut builder = BatchBuilder::new().compression(codec);
    let count = u32::try_from((batch_bytes / (record_bytes + 8)).max(1))?;
    for _ in 0..count {
        match codec {
            Compression::None => rng.fill_bytes(&mut value),
            _ => write_text(&mut value, &mut rng),
        }
        builder.append(now_ms, None, Some(&value), &[]);
    }
    Ok((builder.build()?.freeze(), count))
}

/// Fills `text` with eight-letter words from a vocabulary of a thousand.
fn write_text(text: &mut [u8], rng: &mut impl Rng) {
    for word in text.chunks_mut(8) {
        let seed = u64::from(rng.next_u32() % 1_000);
        let mut letters = rand::rngs::StdRng::seed_from_u64(seed);
        word.fill_with(|| b'a' + (letters.next_u32() % 26) as u8);
    }
}

/// Encodes one Produce request with its length prefix.
pub(crate) fn frame(topic: &str, partition: i32, acks: i16, batch: &Bytes) -> Result<Bytes> {
    let request = produce_request(topic, acks, [(partition, batch.clone())]);
    Ok(encode_request(1, CLIENT_ID, PRODUCE_VERSION, &request)?)
}

/// Returns a latency histogram with a range from one microsecond to one minute.
pub(crate) fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, 60_000_000, 3)?)
}

/// Runs `work` on a thread for each item, and adds up the latencies that the threads return.
pub(crate) fn on_threads<T: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<Histogram<u64>> + Sync,
) -> Result<Histogram<u64>> {
    let (work, mut all_us) = (&work, histogram()?);
    std::thread::scope(|scope| {
        let start = |item| scope.spawn(move || work(item));
        let threads: Vec<_> = items.into_iter().map(start).collect();
        for thread in threads {
            all_us.add(crate::joined(thread)?)?;
        }
        Ok(all_us)
    })
}

/// Sends the whole load and waits for every response.
pub fn run(load: &Load) -> Result<Outcome> {
    run_with(load, &Access::default())
}

pub fn run_with(load: &Load, access: &Access) -> Result<Outcome> {
    let (batch, records) = batch_in(load.codec, load.batch_bytes, load.record_bytes)?;
    let batch_bytes = match load.codec {
        Compression::None => batch.len() as u64,
        _ => u64::from(records) * (load.record_bytes as u64 + 8),
    };
    let per_connection = load.total_bytes / load.connections as u64;
    let requests = per_connection.div_ceil(batch_bytes).max(1);
    let started = Instant::now();
    let latency_us = on_threads(0..load.connections as i32, |index| {
        let due = |request: u64| {
            let before = request * load.connections as u64 + index as u64;
            let seconds = (before * batch_bytes) as f64 / load.bytes_per_second?;
            Some(started + Duration::from_secs_f64(seconds))
        };
        let schedule = (0..requests).map(due);
        send(load, access, index % load.partitions, &batch, schedule)
    })?;
    let elapsed = started.elapsed();
    let sent = latency_us.len();
    Ok(Outcome {
        bytes: sent * batch_bytes,
        records: sent * u64::from(records),
        elapsed,
        latency_us,
    })
}

pub(crate) fn connect(address: &str, access: &Access) -> Result<Stream> {
    let socket = TcpStream::connect(address)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(Duration::from_secs(60)))?;
    let host = socket.peer_addr()?.ip().to_string();
    Ok(Stream::new(socket, &host, access.tls.as_ref())?)
}

fn send(
    load: &Load,
    access: &Access,
    partition: i32,
    batch: &Bytes,
    schedule: impl Iterator<Item = Option<Instant>>,
) -> Result<Histogram<u64>> {
    let frame = frame(&load.topic, partition, load.acks, batch)?;
    let mut stream = connect(&load.bootstrap, access)?;
    if let Some((name, version)) = &load.software {
        introduce(&mut stream, name, version)?;
    }
    let mut on_the_way: VecDeque<Instant> = VecDeque::with_capacity(load.in_flight);
    let mut latency_us = histogram()?;
    let mut answer = Vec::new();
    let end = load.time_max.map(|time| Instant::now() + time);
    for due in schedule {
        if let Some(due) = due {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        if on_the_way.len() == load.in_flight {
            receive(&mut stream, &load.topic, &mut answer)?;
            record(&mut latency_us, on_the_way.pop_front());
        }
        on_the_way.push_back(Instant::now());
        stream.write_all(&frame)?;
        if end.is_some_and(|end| Instant::now() >= end) {
            break;
        }
    }
    while let Some(sent) = on_the_way.pop_front() {
        receive(&mut stream, &load.topic, &mut answer)?;
        record(&mut latency_us, Some(sent));
    }
    Ok(latency_us)
}

/// Sends the client software name and version in an ApiVersions request.
fn introduce(stream: &mut Stream, name: &str, version: &str) -> Result<()> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text(name))
        .with_client_software_version(text(version));
    stream.write_all(&encode_request(1, CLIENT_ID, 3, &request)?)?;
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut answer = vec![0; usize::try_from(i32::from_be_bytes(length))?];
    Ok(stream.read_exact(&mut answer)?)
}

fn record(latency_us: &mut Histogram<u64>, sent: Option<Instant>) {
    if let Some(sent) = sent {
        latency_us.saturating_record(sent.elapsed().as_micros() as u64);
    }
}

/// Reads one Produce response, and fails if it has an error code.
pub(crate) fn receive(stream: &mut impl Read, topic: &str, answer: &mut Vec<u8>) -> Result<()> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = usize::try_from(i32::from_be_bytes(length))?;
    ensure!(length < 1 << 20, "a Produce answer of {length} bytes");
    answer.resize(length, 0);
    stream.read_exact(answer)?;
    // Correlation id, one topic with its name, one partition with its index; then the code.
    let at = 4 + 4 + 2 + topic.len() + 4 + 4;
    let code = answer.get(at..at + 2).context("a short answer")?;
    let code = i16::from_be_bytes([code[0], code[1]]);
    ensure!(code == 0, "produce: error {code}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ottla_protocol::batch::RecordBatchView;

    #[test]
    fn a_batch_has_about_the_wanted_size_and_a_right_checksum() {
        for (batch_bytes, record_bytes) in [(16_384, 1000), (1_000_000, 1000), (16_384, 100)] {
            let (batch, records) = batch(batch_bytes, record_bytes).unwrap();
            let view = RecordBatchView::parse(&batch).unwrap();
            assert!(view.crc_is_valid() && view.size_bytes() == batch.len());
            assert_eq!(view.header().record_count, records as i32);
            let (low, high) = (batch_bytes * 9 / 10, batch_bytes * 102 / 100);
            assert!((low..=high).contains(&batch.len()), "{}", batch.len());
        }
    }
}
