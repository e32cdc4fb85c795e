//! Benchmarks many producers that each have one small record in flight, with a sync before every
//! acknowledgement.

use anyhow::Result;

use crate::options::Common;
use crate::paced::quantile_ms;
use crate::replay::{self, Load};
use crate::report::Report;
use crate::target::{Durability, Target};
use crate::{control, stored};

#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    #[command(flatten)]
    common: Common,
    #[arg(long, default_value_t = 3)]
    pairs: u32,
    /// Number of producers, each with one connection and one record in flight
    #[arg(long, default_value_t = 50)]
    producers: usize,
    #[arg(long, default_value_t = 4)]
    partitions: i32,
    /// Approximate duration of each measurement
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
}

const RECORD_BYTES: usize = 1000;
/// The records per producer in the trial run that estimates how many fit into the duration.
const TRIAL: u64 = 50;
const BARE_RECORDS_PER_SECOND: f64 = 20_000.0;

pub fn run(plan: &Plan) -> Result<()> {
    let once = |target: &Target, report: &mut Report| {
        measure(
            target,
            plan.producers,
            plan.partitions,
            plan.seconds,
            report,
        )
    };
    plan.common
        .loading(plan.pairs, &[], Durability::Commit, |target, report| {
            // An unmeasured run warms up the JVM's JIT compiler.
            once(target, &mut Report::default())?;
            once(target, report)
        })
}

pub fn measure(
    target: &Target,
    producers: usize,
    partitions: i32,
    seconds: f64,
    report: &mut Report,
) -> Result<()> {
    let topic = target.topic(partitions, &[])?;
    let load = |bytes: u64| Load {
        connections: producers,
        partitions,
        in_flight: 1,
        acks: -1,
        ..Load::new(&target.bootstrap, &topic, RECORD_BYTES, bytes)
    };
    let trial = replay::run(&load(TRIAL * (RECORD_BYTES * producers) as u64))?;
    let bytes = (trial.bytes as f64 / trial.elapsed.as_secs_f64() * seconds) as u64;
    let (done, cpu) = target.writing(bytes, || target.cpu_of(|| replay::run(&load(bytes))))?;
    stored::check(&target.bootstrap, &topic, trial.records + done.records)?;
    let mut add = |figure: &str, value: f64| report.add(target.kind, figure, value);
    let rate = done.records as f64 / done.elapsed.as_secs_f64();
    add("acknowledgements/s", rate);
    add("answers in, ms: median", quantile_ms(&done.latency_us, 0.5));
    add(
        "answers in, ms: 99th percentile",
        quantile_ms(&done.latency_us, 0.99),
    );
    add(
        "broker CPU, s per 1,000 records",
        cpu / done.records as f64 * 1000.0,
    );
    if let Some(folder) = &target.scratch {
        // Use the same amount for both sides. It takes about as long as Ottla's run.
        let bytes = (seconds * BARE_RECORDS_PER_SECOND) as u64 * RECORD_BYTES as u64;
        let bare = control::synced(folder, |address| Load {
            bootstrap: address.to_owned(),
            ..load(bytes)
        })?;
        add("the bare loop's acknowledgements/s", bare);
        add("the bare loop's rate, times the broker's", bare / rate);
    }
    Ok(())
}
