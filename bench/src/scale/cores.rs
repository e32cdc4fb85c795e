//! The gain from additional cores: measured for the second core, and derived for more cores from
//! the threads' lock usage.

use anyhow::{Context as _, Result};
use std::process::Command;

use super::callgrind::{Counted, Scope};
use super::work::{Batch, KB_16, SMALL, Step, Topic};
use super::{Timed, head, output, perf, start, timed};
use crate::peer::{Peer, Places};

const CLIENTS: i32 = 32;
const THREADS: [usize; 4] = [1, 2, 4, 16];
const PAIRS: usize = 3;

#[derive(Clone, Copy)]
enum Asks {
    Produce(Batch),
    Fetch(Batch),
}

/// A load's name, partition count and requests.
type Load = (&'static str, i32, Asks);

#[rustfmt::skip]
const LOADS: [Load; 6] = [
    ("produce 100 B, shared", 1, Asks::Produce(SMALL)),
    ("produce 100 B, separate", CLIENTS, Asks::Produce(SMALL)),
    ("produce 16 KB, shared", 1, Asks::Produce(KB_16)),
    ("produce 16 KB, separate", CLIENTS, Asks::Produce(KB_16)),
    ("fetch 16 KB, shared", 1, Asks::Fetch(KB_16)),
    ("fetch 16 KB, separate", CLIENTS, Asks::Fetch(KB_16)),
];

/// Returns the clients in two halves, each already warmed up with its first requests.
fn clients(peer: &Peer, (name, partitions, asks): Load) -> Result<[Step; 2]> {
    let topic = Topic::create(peer, &name.replace([' ', ','], "-"), partitions, "memory")?;
    let half = |clients| {
        let mut step = match asks {
            Asks::Produce(batch) => topic.produce(clients, batch)?,
            Asks::Fetch(batch) => topic.fetch(clients, batch, 1)?,
        };
        step().map(|_| step)
    };
    Ok([half(0..CLIENTS / 2)?, half(CLIENTS / 2..CLIENTS)?])
}

/// Runs the broker and clients together on one core and on two, and reports the pair with the
/// median gain.
pub(super) fn second_core(places: &Places) -> Result<String> {
    let mut table = head(
        "load | requests/s, 1 core | 2 cores | gain | lowest and highest gain \
         | CPU µs, 1 core | 2 cores",
    );
    for load in LOADS {
        let pair = |_| Ok((on_cores(places, load, 1)?, on_cores(places, load, 2)?));
        let mut pairs = (0..PAIRS).map(pair).collect::<Result<Vec<_>>>()?;
        let gain = |(one, two): &(Timed, Timed)| two.per_second / one.per_second;
        pairs.sort_by(|a, b| gain(a).total_cmp(&gain(b)));
        let [low, middle, high] = [0, PAIRS / 2, PAIRS - 1].map(|at| gain(&pairs[at]));
        let (one, two) = &pairs[PAIRS / 2];
        table += &format!(
            "| {} | {:.0} | {:.0} | {middle:.2} | {low:.2}-{high:.2} | {:.1} | {:.1} |\n",
            load.0, one.per_second, two.per_second, one.cpu_us, two.cpu_us
        );
    }
    Ok(table)
}

/// The broker and the client threads inherit the CPU affinity of this, the main thread.
fn on_cores(places: &Places, load: Load, cores: usize) -> Result<Timed> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let before = status
        .lines()
        .find_map(|line| line.strip_prefix("Cpus_allowed_list:\t"));
    let own = std::process::id().to_string();
    let pin = |list: &str| output(Command::new("taskset").args(["-pc", list, &own]));
    pin(&format!("0-{}", cores - 1))?;
    let measured = start(places, cores).and_then(|peer| timed(&peer, &mut clients(&peer, load)?));
    pin(before.context("the cores of this process")?)?;
    measured
}

/// Measures a request's cost with more network threads, and derives the scaling limit from the
/// partition lock.
pub(super) fn threads(places: &Places) -> Result<String> {
    let mut rows = LOADS.map(|_| String::new());
    let mut bounds = head("derived: most gain over one core | 2 cores | 4 | 16 | any number");
    for threads in THREADS {
        let counted = counted(places, threads)?;
        for ((load, row), counts) in LOADS.into_iter().zip(&mut rows).zip(counted) {
            let (name, partitions, _) = load;
            let peer = start(places, threads)?;
            let mut steps = clients(&peer, load)?;
            let (run, waits, switches) = perf::waits(&peer, || timed(&peer, &mut steps))?;
            let (held, contended) = perf::lock_shares(&peer, || timed(&peer, &mut steps))?;
            *row += &format!(
                "| {name} | {threads} | {:.1} | {:.3} | {:.3} | {counts} | {:.0} % | {:.1} % |\n",
                run.cpu_us,
                waits / run.requests,
                switches / run.requests,
                held * 100.0,
                contended * 100.0,
            );
            if threads == 1 {
                // A lock can be held for at most 100% of the time.
                let most = f64::from(partitions) / held;
                let gains = [2.0, 4.0, 16.0, most].map(|cores| format!("{:.1}", most.min(cores)));
                bounds += &format!("| {name} | {} |\n", gains.join(" | "));
            }
        }
    }
    let measured = head(
        "measured, per request | threads | CPU µs | futex waits | context switches | instructions \
         | atomic | under the lock | contending",
    );
    Ok(format!("{measured}{}\n{bounds}", rows.concat()))
}

/// Returns a table cell for each load, with its instructions and atomic instructions per request.
fn counted(places: &Places, threads: usize) -> Result<Vec<String>> {
    let broker = Counted::start(places, threads, Scope::Process)?;
    let cells = LOADS.into_iter().map(|load| {
        let [mut first, mut second] = clients(&broker.peer, load)?;
        let mut both: Step = Box::new(move || Ok(first()? + second()?));
        let counts = broker.rounds(&mut both, 1, 10)?[0];
        Ok(format!(
            "{:.0} | {:.0}",
            counts.instructions, counts.atomics
        ))
    });
    cells.collect()
}
