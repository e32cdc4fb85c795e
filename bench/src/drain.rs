//! A fetch load generator that lets the kernel discard the records.
//!
//! Only the response header is read. The records are received with `MSG_TRUNC`, which counts bytes
//! without copying them. The generator must therefore know the log's layout: equal batches, as
//! written by [`crate::replay`].

use anyhow::{Context as _, Result, ensure};
use ottla_client::blocking::Access;
use ottla_client::stream::Stream;
use ottla_protocol::messages::encode_request;
use rustix::net::{RecvFlags, recv};
use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use crate::replay::{self, connect};
use crate::stored::{FETCH_VERSION, fetch};
use crate::wire::CLIENT_ID;

const EMPTY_RESPONSES_MAX: u32 = 40;

/// The parameters of the load, which reads partition 0.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    pub bootstrap: String,
    pub topic: String,
    /// The maximum size of one response.
    pub fetch_bytes: i32,
    /// The bytes to fetch in total, restarting at the beginning of the log as often as needed.
    pub total_bytes: u64,
    /// The log is made of batches of this size and number of records, from offset 0 to the end.
    pub batch_bytes: usize,
    pub batch_records: u32,
    pub end_offset: i64,
}

impl Load {
    /// Returns a load that reads once, in fetches of 1 MB, the `records` that the replayer wrote to
    /// an empty partition in batches of `batch_bytes`.
    pub(crate) fn whole(
        bootstrap: &str,
        topic: &str,
        batch_bytes: usize,
        records: u64,
    ) -> Result<Load> {
        let (batch, batch_records) = replay::batch(batch_bytes, 1000)?;
        Ok(Load {
            bootstrap: bootstrap.to_owned(),
            topic: topic.to_owned(),
            fetch_bytes: 1 << 20,
            total_bytes: records / u64::from(batch_records) * batch.len() as u64,
            batch_bytes: batch.len(),
            batch_records,
            end_offset: i64::try_from(records)?,
        })
    }
}

/// The result of a run.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub bytes: u64,
    pub records: u64,
    pub elapsed: Duration,
}

pub(crate) fn run(load: &Load) -> Result<Outcome> {
    run_with(load, &Access::default())
}

pub(crate) fn run_with(load: &Load, access: &Access) -> Result<Outcome> {
    let mut stream = connect(&load.bootstrap, access)?;
    let started = Instant::now();
    let mut outcome = Outcome::default();
    let (mut offset, mut empty_responses) = (0, 0);
    while outcome.bytes < load.total_bytes {
        let request = fetch(&load.topic, 0, offset, load.fetch_bytes);
        stream.write_all(&encode_request(1, CLIENT_ID, FETCH_VERSION, &request)?)?;
        let records_bytes = receive(&mut stream, &load.topic)?;
        // Kafka may cut the last batch short; only whole ones count and move the offset.
        let batches = records_bytes / load.batch_bytes as u64;
        // A response is empty while its records are being downloaded from the tier.
        empty_responses = if records_bytes == 0 {
            empty_responses + 1
        } else {
            0
        };
        ensure!(
            batches > 0 || (1..=EMPTY_RESPONSES_MAX).contains(&empty_responses),
            "no batch at offset {offset}, {records_bytes} bytes"
        );
        outcome.bytes += batches * load.batch_bytes as u64;
        outcome.records += batches * u64::from(load.batch_records);
        offset += i64::try_from(batches * u64::from(load.batch_records))?;
        if offset >= load.end_offset {
            offset = 0;
        }
    }
    outcome.elapsed = started.elapsed();
    Ok(outcome)
}

/// Reads one response's header and discards its records. Returns the size of the records in bytes.
fn receive(stream: &mut Stream, topic: &str) -> Result<u64> {
    // The response starts with the length, correlation id, throttle time, error code, session id,
    // one topic with its name, and one partition with its index. The fields that are parsed follow:
    // error code, three offsets, aborted transactions, preferred replica, and the length of the
    // records.
    let before = 4 + 4 + 4 + 2 + 4 + 4 + 2 + topic.len() + 4 + 4;
    let mut head = vec![0; before + 2 + 3 * 8 + 4];
    stream.read_exact(&mut head)?;
    let frame = u64::from(u32::from_be_bytes(four(&head, 0)?));
    let request_code = i16::from_be_bytes([head[12], head[13]]);
    let code = i16::from_be_bytes([head[before], head[before + 1]]);
    ensure!(
        request_code == 0 && code == 0,
        "fetch: error {request_code}, partition {code}"
    );
    let aborted = i32::from_be_bytes(four(&head, before + 26)?).max(0);
    let mut rest = vec![0; aborted as usize * 16 + 8];
    stream.read_exact(&mut rest)?;
    let records = u64::from(u32::from_be_bytes(four(&rest, rest.len() - 4)?));
    let expected = head.len() as u64 + rest.len() as u64 + records - 4;
    ensure!(
        frame == expected,
        "a frame of {frame} bytes with {records} of records"
    );
    discard(stream, records)?;
    Ok(records)
}

fn four(bytes: &[u8], at: usize) -> Result<[u8; 4]> {
    Ok(bytes
        .get(at..at + 4)
        .context("inside the buffer")?
        .try_into()?)
}

fn discard(stream: &mut Stream, mut count: u64) -> Result<()> {
    let mut unused = vec![0; 256 << 10];
    while count > 0 {
        let wanted = usize::try_from(count)?.min(unused.len());
        let received = match stream {
            Stream::Plain(socket) => recv(&*socket, &mut unused[..wanted], RecvFlags::TRUNC)?.1,
            Stream::Tls(..) | Stream::Simulated(_) => stream.read(&mut unused[..wanted])?,
        };
        ensure!(
            received > 0,
            "the broker closed the connection, {count} bytes were missing"
        );
        count -= received as u64;
    }
    Ok(())
}
