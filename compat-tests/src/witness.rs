//! Checks that hostile requests do not affect other clients: a well-behaved bystander connection
//! during the attack, and a new connection afterwards.

use crate::rust_client as client;
use crate::wire::{self, Raw};
use anyhow::{Context as _, Result, ensure};
use ottla_testkit::broker::Broker;
use ottla_testkit::wait::{eventually, pace, until, until_true};
use std::io::ErrorKind;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The bystander's response times during the attack.
#[derive(Debug)]
pub struct Latencies {
    sorted: Vec<Duration>,
}

impl Latencies {
    /// Returns the given percentile of the response times.
    fn percentile(&self, percent: usize) -> Duration {
        let last = self.sorted.len().saturating_sub(1);
        let at = last.min(self.sorted.len() * percent / 100);
        self.sorted.get(at).copied().unwrap_or_default()
    }
}

impl std::fmt::Display for Latencies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [median, p99, max] = [50, 99, 100].map(|percent| self.percentile(percent));
        let count = self.sorted.len();
        write!(
            f,
            "{count} answers, median {median:?}, p99 {p99:?}, max {max:?}"
        )
    }
}

/// Checks that the broker serves a new connection: metadata, and one record produced and read back.
pub fn assert_serves(bootstrap: &str, topic: &str) -> Result<()> {
    let mut raw = Raw::connect(bootstrap)?;
    let body = raw.call(&wire::metadata_request(4711))?;
    ensure!(body[..4] == 4711i32.to_be_bytes(), "another correlation id");
    let batch = wire::record_batch(&[b"alive"]);
    let (code, offset) =
        wire::produce_result(&raw.call(&wire::produce_request(topic, 0, &batch))?, topic)?;
    ensure!(code == 0, "produce: error {code}");
    let found = client::consume(bootstrap, topic, 0, offset, 1)?;
    ensure!(
        found[0].value.as_deref() == Some(b"alive"),
        "found {found:?}"
    );
    Ok(())
}

/// Opens `count` connections, which must be more than the broker allows, and returns them once the
/// broker has closed one.
pub fn exhaust_connections(bootstrap: &str, count: usize) -> Result<Vec<TcpStream>> {
    let crowd = Vec::from_iter((0..count).filter_map(|_| TcpStream::connect(bootstrap).ok()));
    crowd.iter().try_for_each(|one| one.set_nonblocking(true))?;
    let is_closed = |one: &TcpStream| match one.peek(&mut [0]) {
        Ok(bytes) => bytes == 0,
        Err(error) => error.kind() != ErrorKind::WouldBlock,
    };
    until_true("the broker refuses a connection", || {
        Ok(crowd.iter().any(is_closed))
    })?;
    Ok(crowd)
}

/// Checks that the broker serves new connections again after a connection flood has ended.
pub fn assert_serves_again(broker: &mut Broker, topic: &str) -> Result<()> {
    let served = eventually(|| assert_serves(broker.bootstrap(), topic));
    served.context("no recovery after the crowd left")?;
    broker.assert_alive()
}

/// Sends well-formed requests continuously on one connection, and counts and times the responses.
fn neighbour(bootstrap: &str, stop: &AtomicBool, answers: &AtomicU64) -> Result<Latencies> {
    let mut raw = Raw::connect(bootstrap)?;
    let mut took = Vec::new();
    for correlation_id in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let began = Instant::now();
        let body = raw.call(&wire::metadata_request(correlation_id))?;
        took.push(began.elapsed());
        ensure!(
            body[..4] == correlation_id.to_be_bytes(),
            "another correlation id"
        );
        answers.fetch_add(1, Ordering::Relaxed);
        pace(Duration::from_millis(5));
    }
    took.sort();
    Ok(Latencies { sorted: took })
}

/// Runs `attack` alongside a bystander connection, which must be unaffected, and then checks the
/// broker.
pub fn unharmed(broker: &mut Broker, attack: impl FnOnce(&str) -> Result<()>) -> Result<Latencies> {
    let bootstrap = broker.bootstrap().to_owned();
    let (stop, answers) = (AtomicBool::new(false), AtomicU64::new(0));
    let latencies = std::thread::scope(|scope| {
        let neighbour = scope.spawn(|| neighbour(&bootstrap, &stop, &answers));
        // Wait for the bystander's first response, so that it is connected before the attack.
        until(|| answers.load(Ordering::Relaxed) > 0 || neighbour.is_finished());
        let attacked = attack(&bootstrap);
        stop.store(true, Ordering::Relaxed);
        let latencies = neighbour
            .join()
            .expect("the neighbour does not panic")
            .context("the neighbour");
        attacked.and(latencies)
    })?;
    broker.assert_alive()?;
    ensure!(
        answers.load(Ordering::Relaxed) > 0,
        "the neighbour got no answer at all"
    );
    Ok(latencies)
}
