//! Compares request cost under normal load and with one dimension increased tenfold.

use anyhow::{Context as _, Result};

use super::work::{Batch, SMALL, Step, Topic};
use super::{start, timed};
use crate::peer::{Peer, Places};
use crate::runner::Run;

type Work = fn(&Peer, i32) -> Result<Step>;

/// Each row has the dimension that grows, the measured request, the normal value and the load.
#[rustfmt::skip]
const ROWS: &[(&str, &str, i32, Work)] = &[
    ("partitions", "produce to each in turn", 500, |at, n| topic(at, n)?.produce_to_all(1)),
    ("partitions", "one produce to all", 64, |at, n| topic(at, n)?.produce_to_all(n)),
    ("partitions", "incremental fetch, all idle", 500, |at, n| topic(at, n)?.idle_session()),
    ("partitions", "metadata of all", 500, |at, n| topic(at, n)?.metadata()),
    ("connections", "produce", 200, |at, n| topic(at, 8)?.produce(0..n, SMALL)),
    ("connections", "fetch at the tail", 20, |at, n| topic(at, 1)?.tail(n as usize)),
    ("groups", "offset commit", 1000, |at, n| topic(at, 1)?.commit(n)),
    ("groups", "heartbeat", 200, |at, n| topic(at, 1)?.heartbeat(n)),
    ("record bytes", "produce", 1000, |at, n| topic(at, 1)?.produce(0..4, record(n))),
    ("record bytes", "produce", 100_000, |at, n| topic(at, 1)?.produce(0..4, record(n))),
    ("record bytes", "fetch", 1000, |at, n| topic(at, 1)?.fetch(0..4, record(n), 1)),
    ("record bytes", "fetch", 100_000, |at, n| topic(at, 1)?.fetch(0..4, record(n), 1)),
];

fn topic(peer: &Peer, partitions: i32) -> Result<Topic<'_>> {
    Topic::create(peer, "growth", partitions, "memory")
}

fn record(bytes: i32) -> Batch {
    Batch(1, bytes as usize)
}

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    for &(what, request, normal, work) in ROWS {
        let at = |n| cpu_us(run.places, work, n).with_context(|| format!("{n} {what}, {request}"));
        let (usual, tenfold) = (at(normal)?, at(10 * normal)?);
        let row = format!("{request}, {normal} {what}");
        run.add(&format!("{row}: CPU µs"), usual);
        run.add(&format!("{row}: factor at ten times"), tenfold / usual);
    }
    Ok(())
}

/// Returns the microseconds of CPU time per request.
fn cpu_us(places: &Places, work: Work, number: i32) -> Result<f64> {
    let peer = start(places, 2)?;
    let mut steps = [work(&peer, number)?];
    // The first step creates files and groups, and is not measured.
    steps[0]()?;
    Ok(timed(&peer, &mut steps)?.cpu_us)
}
