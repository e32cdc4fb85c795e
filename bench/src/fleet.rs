//! Measures the operation of a cluster: throttled moves, the balancer's plan, and restarts and a
//! deletion with many partitions.

pub(crate) mod moves;
mod planning;
mod restarts;

use anyhow::Result;
use std::time::Instant;

use crate::cluster::Setup;
use crate::runner::Run;

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let (span, count) = (run.span(15.0), run.amount(3_000.0) as i32);
    let cluster = run.start(&Setup::THREE)?;
    cluster.with(|cluster| moves::measure(cluster, span, &mut run.report))?;
    planning::measure(run.amount(100_000.0) as usize, &mut run.report)?;
    let cluster = run.start(&Setup::THREE)?;
    cluster.with(|cluster| restarts::measure(cluster, count, &mut run.report))
}

/// Returns the seconds that `work` takes.
fn seconds(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let began = Instant::now();
    work()?;
    Ok(began.elapsed().as_secs_f64())
}
