//! Floods the broker with silent, slow and idle connections, up to the descriptor limit. Other
//! clients must still be served, memory must stay bounded, and each kind of slow connection must be
//! closed by its own timeout.
//!
//! `OTTLA_LONG=1 cargo test -p ottla-compat-tests --test it crowd:: -- --nocapture` prints the
//! measurements.

use anyhow::{Context as _, Result, bail, ensure};
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::wire::{self, Raw};
use ottla_compat_tests::witness::{
    assert_serves, assert_serves_again, exhaust_connections, unharmed,
};
use ottla_testkit::broker::{Broker, resident_bytes};
use ottla_testkit::wait::{TIMEOUT, pace, until_true};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The limit on the broker's resident memory per connection.
const CONNECTION_BYTES_MAX: u64 = 12 << 10;

/// Returns how many more connections this process can open.
fn own_descriptor_limit() -> usize {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits
        .lines()
        .find(|line| line.starts_with("Max open files"));
    line.and_then(|line| line.split_whitespace().nth(3)?.parse().ok())
        .unwrap_or(1024)
}

/// The behaviour of one connection in the flood.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// Connects and sends nothing.
    Silent,
    /// Sends half of a length prefix.
    HalfLength,
    /// Sends a request without its last byte.
    HalfRequest,
    /// Completes one request.
    Served,
    /// Sends its request one byte at a time.
    Trickle,
}

const KINDS: [Kind; 5] = [
    Kind::Silent,
    Kind::HalfLength,
    Kind::HalfRequest,
    Kind::Served,
    Kind::Trickle,
];

struct Member {
    kind: Kind,
    raw: Raw,
    sent: usize,
}

fn gather(bootstrap: &str, size: usize) -> Result<Vec<Member>> {
    let frame = wire::metadata_request(1);
    let mut crowd = Vec::with_capacity(size);
    for index in 0..size {
        let kind = KINDS[index % KINDS.len()];
        let mut raw =
            Raw::connect(bootstrap).with_context(|| format!("connection {index} of {size}"))?;
        let sent = match kind {
            Kind::Silent => 0,
            Kind::HalfLength => 2,
            Kind::HalfRequest => frame.len() - 1,
            Kind::Served => frame.len(),
            Kind::Trickle => 1,
        };
        raw.send(&frame[..sent])?;
        if kind == Kind::Served {
            raw.receive()
                .with_context(|| format!("connection {index}"))?;
        }
        crowd.push(Member { kind, raw, sent });
    }
    Ok(crowd)
}

/// Sends one more byte on each trickling connection.
fn trickle(crowd: &mut [Member], frame: &[u8]) -> Result<()> {
    for member in crowd.iter_mut().filter(|m| m.kind == Kind::Trickle) {
        if let Some(byte) = frame.get(member.sent..member.sent + 1) {
            member.raw.send(byte)?;
            member.sent += 1;
        }
    }
    Ok(())
}

#[test]
fn a_crowd_of_silent_and_slow_connections_leaves_the_others_alone() -> Result<()> {
    let mut broker =
        Broker::start_fresh(|settings| settings.with("ottla.slow.sender.timeout.ms", 3_600_000))?;
    client::create_topic(broker.bootstrap(), "t", 1, &[])?;
    // Open as many connections as this process can alongside the other tests. The broker has the
    // same limit.
    let limit = own_descriptor_limit().min(ottla_testkit::tier::quick_or_long(8_000, 20_000));
    let size = limit.saturating_sub(limit / 14).max(100);
    let pid = broker.pid()?;
    let before = resident_bytes(pid)?;
    let frame = wire::metadata_request(1);
    let latencies = unharmed(&mut broker, |bootstrap| {
        let mut crowd = gather(bootstrap, size)?;
        let began = Instant::now();
        while crowd.iter().any(|member| {
            member.kind == Kind::Trickle
                && member.sent < frame.len()
                && began.elapsed().as_secs() < 3
        }) {
            trickle(&mut crowd, &frame)?;
            pace(Duration::from_millis(50));
        }
        let grown = resident_bytes(pid)?.saturating_sub(before) / size as u64;
        println!("{size} connections, {grown} bytes resident each");
        ensure!(
            grown < CONNECTION_BYTES_MAX,
            "{grown} bytes for each connection of the crowd"
        );
        // The flood makes no progress meanwhile, so a request that waited for one of its
        // connections would hang.
        assert_serves(bootstrap, "t").context("a newcomer beside the crowd")?;
        for number in 0..100 {
            Raw::connect(bootstrap)?.call(&wire::metadata_request(number))?;
        }
        // The slow connections finish their requests and get responses, so none of them was closed.
        for (index, member) in crowd.iter_mut().enumerate().step_by(7) {
            member.raw.send(&frame[member.sent % frame.len()..])?;
            let answer = member.raw.receive();
            answer.with_context(|| format!("connection {index} of the crowd"))?;
        }
        Ok(())
    })?;
    println!("beside them: {latencies}");
    assert_serves_again(&mut broker, "t")
}

#[test]
fn at_the_descriptor_limit_the_broker_waits_and_recovers() -> Result<()> {
    let mut broker = Broker::start_fresh(|mut settings| {
        settings.descriptors = Some(600);
        settings
    })?;
    let bootstrap = broker.bootstrap().to_owned();
    // Create more partitions than the broker can keep files open for during the flood.
    client::create_topic(&bootstrap, "t", 300, &[])?;
    let batch = wire::record_batch(&[b"full house"]);
    let mut served = Raw::connect(&bootstrap)?;
    let mut produce_everywhere = |what: &'static str| -> Result<()> {
        for partition in 0..300 {
            let body = served.call(&wire::produce_request("t", partition, &batch));
            let body = body.with_context(|| format!("{what}: partition {partition}"))?;
            let (code, _) = wire::produce_result(&body, "t")?;
            ensure!(code == 0, "{what}: partition {partition}: error {code}");
        }
        Ok(())
    };
    produce_everywhere("alone")?;
    let crowd = exhaust_connections(&bootstrap, 1500)?;
    broker.assert_alive()?;
    produce_everywhere("in the crowd")?;
    drop(crowd);
    assert_serves_again(&mut broker, "t")
}

/// Returns the time until the broker closes a new connection, discarding any data that it sends.
fn time_to_close(bootstrap: &str) -> Result<Duration> {
    let began = Instant::now();
    let mut stream = TcpStream::connect(bootstrap)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut buffer = [0; 4096];
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return Ok(began.elapsed()),
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {
                return Ok(began.elapsed());
            }
            Err(error) => bail!("still open after {:?}: {error}", began.elapsed()),
        }
    }
}

/// How many connections were closed for `reason`.
fn closed_for(broker: &Broker, reason: &str) -> Result<u64> {
    let (_, metrics) = broker.http_get("/metrics")?;
    let label = format!("ottla_connections_closed_total{{reason=\"{reason}\"}} ");
    let line = metrics.lines().find_map(|line| line.strip_prefix(&label));
    Ok(line.map_or(Ok(0.0), str::parse::<f64>)? as u64)
}

/// Requests large responses without reading any, until the broker closes the connection.
fn send_without_reading(bootstrap: &str) -> Result<()> {
    let mut deaf = Raw::connect(bootstrap)?;
    deaf.stream.set_nonblocking(true)?;
    let request = wire::api_versions_request(0).repeat(1000);
    let began = Instant::now();
    let mut at = 0;
    while began.elapsed() < TIMEOUT {
        match deaf.stream.write(&request[at..]) {
            Ok(count) => at = (at + count) % request.len(),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                pace(Duration::from_millis(10));
            }
            Err(_) => return Ok(()),
        }
    }
    bail!("a client that never reads may go on")
}

/// Sends one byte of a large request every 100 ms, until the broker closes the connection.
fn send_slowly(bootstrap: &str) -> Result<()> {
    let mut slow = Raw::connect(bootstrap)?;
    let began = Instant::now();
    let mut bytes = 10_000i32.to_be_bytes().into_iter();
    while began.elapsed() < TIMEOUT {
        if slow.send(&[bytes.next().unwrap_or(0)]).is_err() {
            return Ok(());
        }
        pace(Duration::from_millis(100));
    }
    bail!("a slow sender may go on")
}

/// Checks that a silent connection stays open for `idle`, and that an older, busy one outlives it.
fn stay_silent(bootstrap: &str, idle: Duration) -> Result<()> {
    let mut last_sent = Instant::now();
    let mut busy = Raw::connect(bootstrap)?;
    std::thread::scope(|scope| {
        let silent = scope.spawn(|| time_to_close(bootstrap));
        let mut is_over = false;
        while !is_over {
            is_over = silent.is_finished();
            let now = Instant::now();
            if let Err(error) = busy.call(&wire::metadata_request(1)) {
                // After a stall of that length, the broker rightly closes this connection too.
                let has_stalled = last_sent.elapsed() >= idle && busy.is_closed_by_peer();
                ensure!(has_stalled, "the busy connection: {error}");
                break;
            }
            last_sent = now;
            pace(Duration::from_millis(5));
        }
        let took = silent.join().expect("the silent client does not panic")?;
        ensure!(took >= idle, "idle: {took:?}");
        Ok(())
    })
}

#[test]
fn idle_slow_and_deaf_connections_are_each_cut_off_after_their_own_time() -> Result<()> {
    const IDLE: &str = "connections.max.idle.ms";
    const SENDER: &str = "ottla.slow.sender.timeout.ms";
    const READER: &str = "ottla.slow.reader.timeout.ms";
    // Each broker has only one short timeout, so no other one can expire first.
    let start = |key: &str, timeout_ms: u32| {
        Broker::start_fresh(|settings| {
            settings
                .with(IDLE, 3_600_000)
                .with(SENDER, 3_600_000)
                .with(READER, 3_600_000)
                .with(key, timeout_ms)
        })
    };
    // The broker counts a connection after it has closed it.
    let counts =
        |broker: &Broker, reason: &str| until_true(reason, || Ok(closed_for(broker, reason)? > 0));
    let broker = start(IDLE, 1_500)?;
    stay_silent(broker.bootstrap(), Duration::from_millis(1_400))?;
    counts(&broker, "idle")?;

    let mut broker = start(SENDER, 700)?;
    client::create_topic(broker.bootstrap(), "t", 1, &[])?;
    unharmed(&mut broker, send_slowly)?;
    counts(&broker, "slow_sender")?;
    assert_serves(broker.bootstrap(), "t")?;

    let broker = start(READER, 1_000)?;
    client::create_topic(broker.bootstrap(), "t", 1, &[])?;
    send_without_reading(broker.bootstrap())?;
    counts(&broker, "slow_reader")?;
    assert_serves(broker.bootstrap(), "t")
}
