//! The brokers' cost and the latency from send to receipt, at a rate that both sides sustain.

use anyhow::Result;
use std::time::Instant;

use super::clients::{Clients, Java, Librdkafka};
use crate::peer::Kind;
use crate::process::{Meter, resident_bytes};
use crate::runner::Run;
use crate::target::Target;

pub(crate) const CPU: &str = "broker CPU, % of a core";
pub(crate) const MEMORY: &str = "broker memory, MB";
pub(crate) const MEDIAN: &str = "send to receipt p50, ms";

const ACTIVE_PARTITIONS_MAX: u32 = 100;
/// A load includes one periodic checkpoint.
const SECONDS: f64 = 60.0;

pub(super) fn librdkafka<const PARTITIONS: usize>(run: &mut Run<'_>, at: &Target) -> Result<()> {
    let (partitions, rate) = (run.count(PARTITIONS) as u32, 1000);
    let mut clients = Librdkafka::start(at, &at.topic(partitions as i32, &[])?, rate)?;
    measure(run, at, &mut clients, partitions, rate)
}

pub(super) fn java(run: &mut Run<'_>, at: &Target) -> Result<()> {
    let (partitions, rate) = (12, 100);
    let mut clients = Java::start(run.places, at, &at.topic(partitions as i32, &[])?, rate)?;
    measure(run, at, &mut clients, partitions, rate)
}

fn measure(
    run: &mut Run<'_>,
    target: &Target,
    clients: &mut dyn Clients,
    partitions: u32,
    rate: u32,
) -> Result<()> {
    // Once a record has arrived from every partition, the consumer is at the end of all logs.
    clients.load(partitions, partitions)?;
    let active = partitions.min(ACTIVE_PARTITIONS_MAX);
    let records = |seconds| run.amount(f64::from(rate) * seconds) as u32;
    clients.load(records(SECONDS / 20.0), active)?;
    let (meter, began) = (Meter::start(&target.pids)?, Instant::now());
    let mut late_ms = clients.load(records(SECONDS), active)?;
    let percent = 100.0 / began.elapsed().as_secs_f64();
    let (cpu, compiling) = meter.working_and_compiling()?;
    let resident = target.pids.iter().map(|pid| resident_bytes(*pid));
    late_ms.sort_by(f64::total_cmp);
    run.add(CPU, cpu * percent);
    run.add(MEMORY, resident.sum::<Result<u64>>()? as f64 / 1e6);
    run.add(MEDIAN, late_ms[late_ms.len() / 2]);
    run.add("send to receipt p99, ms", late_ms[late_ms.len() * 99 / 100]);
    if target.kind == Kind::ApacheKafka {
        run.add("JIT compilers besides, % of a core", compiling * percent);
    }
    if clients.repeats() > 0 {
        run.add("records that arrived again", clients.repeats().into());
    }
    Ok(())
}
