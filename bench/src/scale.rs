//! Measures how Ottla scales with more cores and with ten times the load, using a new broker for
//! each row. The tables are written into their page between named marker comments.

pub(crate) mod callgrind;
mod cores;
mod growth;
mod line;
mod perf;
pub(crate) mod work;

use anyhow::{Context as _, Result, anyhow, ensure};
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::options::in_clone;
use crate::pages::{head, with_part};
use crate::peer::{Kind, Peer, Places, free_port};
use crate::process;
use work::Step;

/// The duration of one measurement. There are over a hundred.
const DURATION: Duration = Duration::from_millis(400);

type Part = fn(&Places) -> Result<String>;

/// Runs all measurements. The results page is rewritten only if all of them succeed.
pub fn run(places: &Places) -> Result<()> {
    let page = in_clone("docs/contributing/benchmarks/scale.md");
    let mut text = fs::read_to_string(&page).with_context(|| page.display().to_string())?;
    process::allow_all_descriptors()?;
    // Run the parts that need tools and privileges first, so that a missing one fails early.
    let parts: [(&str, Part); 4] = [
        ("machine", |_| machine()),
        ("threads", cores::threads),
        ("cores", cores::second_core),
        ("growth", growth::table),
    ];
    for (name, part) in parts {
        eprintln!("-- {name}");
        let measured = part(places)?;
        println!("{measured}");
        text = with_part(&text, name, &measured)?;
    }
    crate::pages::write(&page, &text)
}

fn machine() -> Result<String> {
    let (machine, load) = (process::machine()?, process::load_average());
    Ok(format!(
        "Measured on {machine}; load average before the run: {load:.1}.\n"
    ))
}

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

/// Starts a cluster of two brokers, with one network thread each.
fn start_pair(first: &Places, second: &Places) -> Result<(Peer, Peer)> {
    let controllers = [free_port()?, free_port()?];
    let start = |index: usize, places: &Places| -> Result<Peer> {
        let [one, two] = controllers;
        let port = free_port()?;
        let own = controllers[index];
        let settings = vec![
            format!("node.id={}", index + 1),
            format!("listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{own}"),
            "controller.listener.names=CONTROLLER".to_owned(),
            format!("controller.quorum.voters=1@127.0.0.1:{one},2@127.0.0.1:{two}"),
            // A broker under callgrind must not be fenced for being slow.
            "broker.session.timeout.ms=60000".to_owned(),
            "ottla.worker.threads=1".to_owned(),
        ];
        Peer::start_at(Kind::Ottla, places, port, free_port()?, settings)
    };
    // Neither broker is ready before the other one runs.
    std::thread::scope(|scope| {
        let other = scope.spawn(|| start(1, second));
        Ok((start(0, first)?, crate::joined(other)?))
    })
}

/// Runs a tool and returns its output if it succeeds.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let done = command
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "{command:?} failed: {said}");
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

struct Timed {
    requests: f64,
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
        requests,
        per_second: requests / began.elapsed().as_secs_f64(),
        cpu_us: cpu.seconds()? * 1e6 / requests,
    })
}
