//! Benchmarks OffsetCommit requests, pipelined over many connections.
//!
//! Each connection commits increasing offsets for its own group. The request is encoded once and
//! only its numbers are patched, which keeps the generator cheap. At the end the committed offsets
//! are fetched, and must equal the last acknowledged ones.

use anyhow::{Context as _, Result, ensure};
use bytes::{BufMut as _, BytesMut};
use hdrhistogram::Histogram;
use ottla_client::{blocking::Access, stream::Stream};
use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::paced::quantile_ms;
use crate::report::Report;
use crate::target::Target;
use crate::wire::Client;
use crate::{process, replay};

/// OffsetCommit v7 names topics and is not flexible: short, and served since Kafka 2.3.
const OFFSET_COMMIT: i16 = 8;
const OFFSET_COMMIT_VERSION: i16 = 7;

/// The parameters of the load.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    pub bootstrap: String,
    /// The groups, with one connection each.
    pub groups: Vec<String>,
    pub topic: String,
    /// The number of partitions in each request.
    pub partitions: i32,
    /// In-flight requests per connection.
    pub in_flight: usize,
    /// The total number of requests over all connections.
    pub commits: u64,
    /// The first offset that is committed; every later one is larger.
    pub first_offset: i64,
}

/// The result of a run.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub commits: u64,
    pub elapsed: Duration,
    /// The latency from each request to its response, in microseconds.
    pub latency_us: Histogram<u64>,
}

impl Load {
    /// Creates a topic, and groups whose first commit has succeeded. Each request of the load
    /// commits one offset.
    pub(crate) fn prepare(target: &Target, groups: usize) -> Result<Load> {
        let topic = target.topic(10, &[])?;
        let groups: Vec<_> = (0..groups).map(|_| target.group()).collect();
        let mut client = target.client()?;
        for group in &groups {
            client.find_coordinator(group)?;
            client.commit(group, &topic, 0, 0)?;
        }
        Ok(Load {
            bootstrap: target.bootstrap.clone(),
            groups,
            topic,
            partitions: 1,
            in_flight: 5,
            commits: 0,
            first_offset: 1,
        })
    }

    /// Sends `commits` unmeasured commits, and returns their rate per second.
    pub(crate) fn warm_up(&mut self, commits: u64) -> Result<f64> {
        let done = send(&Load {
            commits,
            ..self.clone()
        })?;
        self.first_offset += done.commits as i64;
        Ok(done.commits as f64 / done.elapsed.as_secs_f64())
    }
}

/// An encoded request whose numbers are patched before each send.
struct Template {
    frame: BytesMut,
    offsets_at: Vec<usize>,
}

impl Template {
    fn new(group: &str, topic: &str, partitions: Range<i32>) -> Template {
        let client_id = "ottla-bench";
        let mut frame = BytesMut::with_capacity(128);
        let text = |frame: &mut BytesMut, text: &str| {
            frame.put_i16(i16::try_from(text.len()).unwrap_or(i16::MAX));
            frame.put_slice(text.as_bytes());
        };
        frame.put_i32(0);
        frame.put_i16(OFFSET_COMMIT);
        frame.put_i16(OFFSET_COMMIT_VERSION);
        frame.put_i32(0);
        text(&mut frame, client_id);
        text(&mut frame, group);
        frame.put_i32(-1); // no generation: a consumer that assigns itself
        text(&mut frame, "");
        frame.put_i16(-1); // no instance
        frame.put_i32(1);
        text(&mut frame, topic);
        frame.put_i32(partitions.len() as i32);
        let mut offsets_at = Vec::new();
        for partition in partitions {
            frame.put_i32(partition);
            offsets_at.push(frame.len());
            frame.put_i64(0);
            frame.put_i32(-1); // no leader epoch
            text(&mut frame, "");
        }
        let length = frame.len() as i32 - 4;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        Template { frame, offsets_at }
    }

    /// Appends one request to `out`.
    fn write(&mut self, offset: i64, out: &mut Vec<u8>) {
        for &at in &self.offsets_at {
            self.frame[at..at + 8].copy_from_slice(&offset.to_be_bytes());
        }
        let correlation_id = (offset as i32).to_be_bytes();
        self.frame[8..12].copy_from_slice(&correlation_id);
        out.extend_from_slice(&self.frame);
    }
}

/// Fails if a response, given without its length prefix, has any error code.
fn accepted(answer: &[u8]) -> Result<()> {
    // Correlation id, throttle time, one topic with its name; index and code of each partition.
    let name_bytes = usize::from(*answer.get(13).context("a short answer")?);
    let partitions = answer
        .get(14 + name_bytes + 4..)
        .context("a short answer")?;
    for [.., high, low] in partitions.as_chunks::<6>().0 {
        let code = i16::from_be_bytes([*high, *low]);
        ensure!(code == 0, "commit: error {code}");
    }
    Ok(())
}

/// Reads once, removes the complete responses from `received`, and returns their number.
fn take_answers(stream: &mut Stream, chunk: &mut [u8], received: &mut Vec<u8>) -> Result<usize> {
    let read = stream.read(chunk)?;
    ensure!(read > 0, "the broker closed the connection");
    received.extend_from_slice(&chunk[..read]);
    let (mut at, mut count) = (0, 0);
    while let Some(length) = received[at..].first_chunk::<4>() {
        let length = usize::try_from(i32::from_be_bytes(*length))?;
        let Some(answer) = received.get(at + 4..at + 4 + length) else {
            break;
        };
        accepted(answer)?;
        at += 4 + length;
        count += 1;
    }
    received.drain(..at);
    Ok(count)
}

/// Keeps one group's pipeline full until all its commits are acknowledged.
fn pipeline(load: &Load, mut stream: Stream, group: &str, commits: u64) -> Result<Histogram<u64>> {
    let mut template = Template::new(group, &load.topic, 0..load.partitions);
    let (mut sent, mut latency_us) = (VecDeque::<Instant>::new(), replay::histogram()?);
    let (mut out, mut received, mut chunk) = (Vec::new(), Vec::new(), vec![0; 1 << 16]);
    let (mut next, end) = (load.first_offset, load.first_offset + commits as i64);
    while next < end || !sent.is_empty() {
        out.clear();
        let now = Instant::now();
        while next < end && sent.len() < load.in_flight {
            template.write(next, &mut out);
            sent.push_back(now);
            next += 1;
        }
        stream.write_all(&out)?;
        for _ in 0..take_answers(&mut stream, &mut chunk, &mut received)? {
            let began = sent.pop_front().context("an answer to nothing")?;
            latency_us.saturating_record(began.elapsed().as_micros() as u64);
        }
    }
    Ok(latency_us)
}

/// Sends the whole load and waits for every response.
fn send(load: &Load) -> Result<Outcome> {
    let each = load.commits.div_ceil(load.groups.len() as u64).max(1);
    let connect = |_| replay::connect(&load.bootstrap, &Access::default());
    let streams: Vec<_> = (0..load.groups.len()).map(connect).collect::<Result<_>>()?;
    let started = Instant::now();
    let latency_us = replay::on_threads(load.groups.iter().zip(streams), |(group, stream)| {
        pipeline(load, stream, group, each)
    })?;
    let elapsed = started.elapsed();
    let commits = each * load.groups.len() as u64;
    Ok(Outcome {
        commits,
        elapsed,
        latency_us,
    })
}

/// Commits one offset for each of `groups` groups, pipelined over one connection.
pub(crate) fn one_each(target: &Target, groups: usize) -> Result<()> {
    let topic = Load::prepare(target, 1)?.topic;
    let mut stream = replay::connect(&target.bootstrap, &Access::default())?;
    let (mut received, mut chunk) = (Vec::new(), vec![0; 1 << 16]);
    let all: Vec<usize> = (0..groups).collect();
    for some in all.chunks(500) {
        let mut out = Vec::new();
        for index in some {
            Template::new(&format!("bench-group-{index}"), &topic, 0..1).write(1, &mut out);
        }
        stream.write_all(&out)?;
        let mut answered = 0;
        while answered < some.len() {
            answered += take_answers(&mut stream, &mut chunk, &mut received)?;
        }
    }
    Ok(())
}

/// Checks that every group's committed offset is the last acknowledged one.
fn check(load: &Load, last: i64) -> Result<()> {
    let mut client = Client::connect(&load.bootstrap)?;
    for group in &load.groups {
        for partition in 0..load.partitions {
            let committed = client.committed(group, &load.topic, partition)?;
            ensure!(
                committed == last,
                "{group} has {committed}, and {last} was acknowledged"
            );
        }
    }
    Ok(())
}

pub(crate) fn measure(target: &Target, load: &Load, report: &mut Report) -> Result<()> {
    let own = process::Meter::start(&[std::process::id()])?;
    let (done, cpu) = target.cpu_of(|| send(load))?;
    let own = own.seconds()?;
    check(
        load,
        load.first_offset + (done.commits / load.groups.len() as u64) as i64 - 1,
    )?;
    let millions = done.commits as f64 / 1e6;
    let mut row = |name: &str, value: f64| report.add(name, value);
    row(
        "commits (requests)/s",
        done.commits as f64 / done.elapsed.as_secs_f64(),
    );
    row("broker CPU-s per million", cpu / millions);
    row("commits/s per broker core", 1e6 / (cpu / millions));
    row("client CPU-s per million", own / millions);
    for (name, quantile) in [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)] {
        let ms = quantile_ms(&done.latency_us, quantile);
        row(&format!("{name} of an answer, ms"), ms);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ottla_protocol::messages::{OffsetCommitRequest, decode_request};

    #[test]
    fn a_request_is_what_its_version_says() {
        let mut template = Template::new("g", "topic", 7..8);
        let mut out = Vec::new();
        template.write(42, &mut out);
        template.write(43, &mut out);
        let (first, second) = out.split_at(out.len() / 2);
        assert_eq!(first.len(), second.len());
        let length = i32::from_be_bytes(second[..4].try_into().unwrap());
        assert_eq!(length as usize, second.len() - 4);
        // Key, version, correlation id and client id come first.
        let body = second[4 + 8 + 2 + 11..].to_vec();
        let request: OffsetCommitRequest = decode_request(body.into(), 7).unwrap();
        assert_eq!(request.group_id.0.as_str(), "g");
        assert_eq!(request.generation_id_or_member_epoch, -1);
        let asked = &request.topics[0].partitions[0];
        assert_eq!((asked.partition_index, asked.committed_offset), (7, 43));
    }
}
