//! Compares request cost and memory under normal load and with one dimension increased tenfold.

use anyhow::{Context as _, Result};

use super::work::{Batch, SMALL, Step, Topic};
use super::{head, start, timed};
use crate::peer::{Peer, Places};
use crate::process;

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

pub(super) fn table(places: &Places) -> Result<String> {
    let mut table = head("n | request | CPU µs at n | at 10 n | factor | MB at n | at 10 n");
    for &(what, request, normal, work) in ROWS {
        let at = |n| measure(places, work, n).with_context(|| format!("{n} {what}, {request}"));
        let ((cpu, memory), (more_cpu, more_memory)) = (at(normal)?, at(10 * normal)?);
        table += &format!(
            "| {normal} {what} | {request} | {cpu:.1} | {more_cpu:.1} | {:.1} | {memory:.0} \
             | {more_memory:.0} |\n",
            more_cpu / cpu
        );
    }
    Ok(table)
}

/// Microseconds of CPU per request, and resident megabytes after the load.
fn measure(places: &Places, work: Work, number: i32) -> Result<(f64, f64)> {
    let peer = start(places, 2)?;
    let mut steps = [work(&peer, number)?];
    // The first step creates files and groups, and is not measured.
    steps[0]()?;
    let cpu_us = timed(&peer, &mut steps)?.cpu_us;
    Ok((cpu_us, process::resident_bytes(peer.pid())? as f64 / 1e6))
}
