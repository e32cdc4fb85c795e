//! The gain from a second core.

use anyhow::{Context as _, Result};
use std::process::Command;

use super::work::{Batch, KB_16, SMALL, Step, Topic};
use super::{Timed, start, timed};
use crate::http::printed;
use crate::peer::{Peer, Places};
use crate::runner::Run;

const CLIENTS: i32 = 32;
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

/// Runs the broker and the clients together, on one core and on two.
pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    for load in LOADS.into_iter().flat_map(|load| [load; PAIRS]) {
        let (one, two) = (
            on_cores(run.places, load, 1)?,
            on_cores(run.places, load, 2)?,
        );
        let mut add = |figure: &str, value| run.add(&format!("{}: {figure}", load.0), value);
        add("requests/s on one core", one.per_second);
        add("gain of the second core", two.per_second / one.per_second);
    }
    Ok(())
}

/// The broker and the client threads inherit the CPU affinity of this, the main thread.
fn on_cores(places: &Places, load: Load, cores: usize) -> Result<Timed> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let before = status
        .lines()
        .find_map(|line| line.strip_prefix("Cpus_allowed_list:\t"));
    let own = std::process::id().to_string();
    let pin = |list: &str| printed(Command::new("taskset").args(["-pc", list, &own]));
    pin(&format!("0-{}", cores - 1))?;
    let measured = start(places, cores).and_then(|peer| timed(&peer, &mut clients(&peer, load)?));
    pin(before.context("the cores of this process")?)?;
    measured
}
