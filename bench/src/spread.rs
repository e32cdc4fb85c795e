//! Writes a batch to each of very many partitions over one connection, with many partitions per
//! request.
//!
//! Rejected writes are counted and retried until they succeed, because a broker may acknowledge a
//! topic's creation before it can serve the topic.

use anyhow::{Result, ensure};
use bytes::Bytes;
use ottla_client::blocking::Client;
use std::time::{Duration, Instant};

use crate::wire::{CLIENT_ID, PRODUCE_VERSION, produce_request};

/// The timeout for writing to all partitions. A broker that takes longer is considered broken.
const LIMIT: Duration = Duration::from_secs(300);
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The topics `NAME-0` to `NAME-(topics - 1)`, each with `partitions` partitions.
#[derive(Clone, Debug)]
pub(crate) struct Topics {
    pub name: String,
    pub topics: i32,
    pub partitions: i32,
}

impl Topics {
    pub(crate) fn names(&self) -> Vec<String> {
        let name = |index| format!("{}-{index}", self.name);
        (0..self.topics).map(name).collect()
    }
}

/// The result of a pass over all partitions.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub elapsed: Duration,
    /// The number of writes that were rejected and had to be retried.
    pub refused: u64,
}

/// Writes one batch to each partition, with one request per topic and one request in flight.
pub(crate) fn write_each(bootstrap: &str, topics: &Topics, batch: &Bytes) -> Result<Outcome> {
    let whole = |topic| (topic, (0..topics.partitions).collect());
    write(bootstrap, topics.names().into_iter().map(whole), batch)
}

/// Like `write_each`, for the partitions of one topic that the broker at `leader` leads.
pub(crate) fn write_some(
    leader: &str,
    topic: &str,
    led: Vec<i32>,
    batch: &Bytes,
) -> Result<Outcome> {
    write(leader, [(topic.to_owned(), led)], batch)
}

fn write(
    address: &str,
    topics: impl IntoIterator<Item = (String, Vec<i32>)>,
    batch: &Bytes,
) -> Result<Outcome> {
    let mut client = Client::connect(address, CLIENT_ID, LIMIT)?;
    let started = Instant::now();
    let mut refused = 0;
    for (topic, mut missing) in topics {
        loop {
            let batches = missing.iter().map(|index| (*index, batch.clone()));
            let response = client.call(PRODUCE_VERSION, &produce_request(&topic, -1, batches))?;
            let topics = response.responses.into_iter();
            let results = topics.flat_map(|one| one.partition_responses);
            let failed = results.filter(|result| result.error_code != 0);
            missing = failed.map(|result| result.index).collect();
            if missing.is_empty() {
                break;
            }
            refused += missing.len() as u64;
            ensure!(
                started.elapsed() < LIMIT,
                "{topic}: {} refuse",
                missing.len()
            );
            std::thread::sleep(RETRY_AFTER);
        }
    }
    Ok(Outcome {
        elapsed: started.elapsed(),
        refused,
    })
}
