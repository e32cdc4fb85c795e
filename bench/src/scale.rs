//! Measures how Ottla scales with more cores and with ten times the load, using a new broker for
//! each row.

pub(crate) mod callgrind;
pub(crate) mod cores;
pub(crate) mod growth;
mod line;
pub(crate) mod work;

use anyhow::{Result, anyhow};
use std::time::{Duration, Instant};

use crate::peer::{Kind, Peer, Places, free_port};
use crate::process;
use work::Step;

/// The duration of one measurement.
const DURATION: Duration = Duration::from_millis(400);

/// Starts a broker with `threads` network threads and one coordinator for all groups.
fn start(places: &Places, threads: usize) -> Result<Peer> {
    let threads = format!("ottla.worker.threads={threads}");
    let settings = [
        &threads,
        "offsets.topic.num.partitions=1",
        "group.initial.rebalance.delay.ms=0",
    ];
    Peer::start_with(Kind::Ottla, places, &settings)
}

/// Starts a cluster of brokers 1 and 2, with one network thread each. The first may be very slow:
/// it has no vote, so no election waits for it, and its session and ISR timeouts are long.
fn start_pair(first: &Places, second: &Places) -> Result<(Peer, Peer)> {
    let controller = format!("127.0.0.1:{}", free_port()?);
    let start = |places: &Places, id: i32, roles: &str, more_listeners: &str| -> Result<Peer> {
        let port = free_port()?;
        let settings = vec![
            format!("node.id={id}"),
            format!("process.roles={roles}"),
            format!("listeners=PLAINTEXT://127.0.0.1:{port}{more_listeners}"),
            "controller.listener.names=CONTROLLER".to_owned(),
            format!("controller.quorum.voters=2@{controller}"),
            "broker.session.timeout.ms=600000".to_owned(),
            "replica.lag.time.max.ms=600000".to_owned(),
            "ottla.worker.threads=1".to_owned(),
        ];
        Peer::start_at(Kind::Ottla, places, port, free_port()?, settings)
    };
    let listener = format!(",CONTROLLER://{controller}");
    let voter = start(second, 2, "broker,controller", &listener)?;
    Ok((start(first, 1, "broker", "")?, voter))
}

struct Timed {
    per_second: f64,
    /// The whole broker's CPU time per request, including kernel time.
    cpu_us: f64,
}

/// Repeats each step on a thread of its own for [`DURATION`].
fn timed(peer: &Peer, steps: &mut [Step]) -> Result<Timed> {
    let (cpu, began) = (process::Meter::start(&[peer.pid()])?, Instant::now());
    let repeat = |step: &mut Step| -> Result<usize> {
        std::iter::from_fn(|| (began.elapsed() < DURATION).then(&mut *step)).sum()
    };
    let requests = std::thread::scope(|scope| {
        let running: Vec<_> = steps
            .iter_mut()
            .map(|step| scope.spawn(|| repeat(step)))
            .collect();
        let ended = running.into_iter().map(|thread| thread.join());
        ended
            .map(|end| end.map_err(|_| anyhow!("a client panicked"))?)
            .sum::<Result<usize>>()
    })? as f64;
    Ok(Timed {
        per_second: requests / began.elapsed().as_secs_f64(),
        cpu_us: cpu.seconds()? * 1e6 / requests,
    })
}
