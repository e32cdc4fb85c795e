//! Benchmarks a share group whose workers accept every record of one prefilled partition.
//!
//! Each round starts a new group at the first record, and ends after a fixed time or shortly before
//! the last record, so that no fetch waits for an empty log.

mod worker;

use anyhow::{Context as _, Result, ensure};
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;
use tokio::task::JoinSet;

use crate::peer::{Kind, Peer};
use crate::process::Meter;
use crate::replay::{self, Load};
use crate::report::Report;
use crate::runner::{COLD_FACTOR, Run};
use crate::wire::owned;
use worker::{MAX_POLL_RECORDS, Progress, Worker};

const TOPIC: &str = "jobs";
const RECORD_BYTES: usize = 100;
/// The Java producer's default `batch.size`.
const BATCH_BYTES: usize = 16_384;

const WORKERS: [usize; 2] = [1, 100];
const ROUNDS: usize = 3;

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let mut peer = Peer::start(run.kind, run.places)?;
    let counts = WORKERS.map(|workers| run.count(workers) as u32);
    peer.client()?.create_topic(TOPIC, 1, &[])?;
    let (batch, batch_records) = replay::batch(BATCH_BYTES, RECORD_BYTES)?;
    let bytes = run.amount(1e7) / u64::from(batch_records) * batch.len() as u64;
    let filled = replay::run(&Load {
        record_bytes: RECORD_BYTES,
        acks: -1,
        ..Load::new(&peer.bootstrap, TOPIC, BATCH_BYTES, bytes)
    })?;
    let mut groups = 0;
    let mut rounds = |report: &mut Report| {
        counts.iter().try_for_each(|workers| {
            groups += 1;
            // Each worker may have a fetch in flight when the round ends.
            let reserve = i64::from(*workers) * i64::from(batch_records + MAX_POLL_RECORDS as u32);
            let records = i64::try_from(filled.records)? - reserve;
            ensure!(
                records > 0,
                "{workers} workers need more than {reserve} records"
            );
            let progress = Progress::new(records);
            round(
                &peer,
                &format!("queue-{groups}"),
                *workers,
                progress,
                report,
            )
            .with_context(|| peer.log_tail())
        })
    };
    let began = Instant::now();
    rounds(&mut Report::default())?;
    while began.elapsed() < run.warm_up * COLD_FACTOR {
        rounds(&mut Report::default())?;
    }
    for _ in 0..ROUNDS {
        rounds(&mut run.report)?;
    }
    peer.stop().map(drop)
}

fn round(
    peer: &Peer,
    group: &str,
    count: u32,
    progress: Progress,
    report: &mut Report,
) -> Result<()> {
    let mut client = peer.client()?;
    client.find_coordinator(group)?;
    client.set_group(group, &owned(&[("share.auto.offset.reset", "earliest")]))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let join = |number| Worker::join(peer.bootstrap.clone(), group.to_owned(), number);
    let workers = runtime.block_on(all((0..count).map(join)))?;
    let progress = Arc::new(progress);
    let broker = Meter::start(&[peer.pid()])?;
    let own = Meter::start(&[std::process::id()])?;
    let work = |worker: Worker| worker.work(Arc::clone(&progress));
    let workers = runtime.block_on(all(workers.into_iter().map(work)))?;
    let seconds = progress.elapsed().as_secs_f64();
    let ((cpu, compiling), own) = (broker.working_and_compiling()?, own.seconds()?);
    let confirmed = workers.iter().flat_map(|worker| worker.confirmed.clone());
    let records = count_each_once(confirmed.collect())? as f64;
    runtime.block_on(all(workers.into_iter().map(Worker::leave)))?;
    let name = if count == 1 { "worker" } else { "workers" };
    let mut add = |figure: &str, value: f64| {
        report.add(&format!("{count} {name}: {figure}"), value);
    };
    add("acknowledged records/s", records / seconds);
    add("broker CPU per record, ns", cpu * 1e9 / records);
    add("client CPU per record, ns", own * 1e9 / records);
    if peer.kind == Kind::ApacheKafka {
        add("JIT compiler CPU, % of a core", compiling * 100.0 / seconds);
    }
    Ok(())
}

/// Runs the tasks concurrently. The first error cancels the others.
async fn all<F>(tasks: impl Iterator<Item = F>) -> Result<Vec<Worker>>
where
    F: Future<Output = Result<Worker>> + Send + 'static,
{
    let mut tasks = JoinSet::from_iter(tasks);
    let mut workers = Vec::new();
    while let Some(ended) = tasks.join_next().await {
        workers.push(ended??);
    }
    Ok(workers)
}

/// Returns the number of offsets in `ranges`. Fails unless they have each offset from 0 to their
/// highest exactly once.
pub fn count_each_once(mut ranges: Vec<Range<i64>>) -> Result<i64> {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.iter().try_fold(0, |next, range| {
        ensure!(range.start <= next, "offset {next} was missed");
        ensure!(
            range.start == next,
            "offset {} was delivered twice",
            range.start
        );
        Ok(range.end)
    })
}
