//! A small producer's latency beside heavy work on other topics, compared with its latency alone.
//! Each case has fresh Ottla brokers, and broker 1 leads all partitions.

use anyhow::Result;
use std::time::{Duration, Instant};

use super::run::{LOAD_BYTES_MAX, Run, until_deleted};
use crate::fleet::{Cluster, moves};
use crate::paced::{Paced, quantile_ms};
use crate::target::Target;
use crate::tier::{self, HISTORY};
use crate::wire::owned;
use crate::{drain, nap, replay, stored};

pub(super) const ALONE: &str = "alone";
const SECONDS: f64 = 10.0;
/// Twice the default size of the tier's cache, so that a reader keeps downloading.
const HISTORY_BYTES: f64 = 2.2e9;
/// A move of this size lasts about [`SECONDS`] at the default limit.
const MOVED_BYTES: f64 = 1e9;
const BULK_PARTITIONS: i32 = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Neighbour {
    Bulk,
    CatchUp,
    Tier,
    Move,
}

/// The name of each case, its neighbour and its number of brokers.
const CASES: [(&str, Neighbour, usize); 5] = [
    ("a bulk producer, one broker", Neighbour::Bulk, 1),
    ("a bulk producer, three brokers", Neighbour::Bulk, 3),
    ("a catch-up reader, one broker", Neighbour::CatchUp, 1),
    ("a tier reader, one broker", Neighbour::Tier, 1),
    ("a move, three brokers", Neighbour::Move, 3),
];

pub(super) fn measure(run: &mut Run<'_>) -> Result<()> {
    let (plan, side) = (run.plan, run.sides[0]);
    run.section.title = "A small producer beside other work".to_owned();
    run.section.load = format!(
        "A producer sends 500 records a second to {}, {} times alone and beside each neighbour. \
         The figures are\nthe 99th percentile of the time until the acknowledgement, in ms.",
        side.name(),
        plan.pairs,
    );
    for (name, neighbour, count) in CASES.into_iter().filter(|it| plan.allows_brokers(it.2)) {
        let (store, mut settings) = (tempfile::tempdir_in(&run.places.data)?, Vec::new());
        if neighbour == Neighbour::Tier {
            settings.extend([
                format!(
                    "ottla.archive.url={}",
                    store.path().canonicalize()?.display()
                ),
                "ottla.archive.topics.exclude=.*".to_owned(),
                "remote.log.storage.system.enable=true".to_owned(),
                "remote.log.manager.task.interval.ms=500".to_owned(),
            ]);
        }
        let brokers = run.start(side, count, &settings)?;
        Cluster::with(brokers.peers, |cluster| {
            measure_case(run, cluster, &brokers.target, name, neighbour)
        })?;
    }
    Ok(())
}

fn measure_case(
    run: &mut Run<'_>,
    cluster: &Cluster,
    target: &Target,
    name: &str,
    neighbour: Neighbour,
) -> Result<()> {
    let (live, span) = (moves::small_producer(cluster)?, run.plan.span(SECONDS));
    let bytes = prepare(run, cluster, neighbour)?;
    let mut acknowledged = Paced::during(&live, || nap(span / 5))?.1.len();
    for pair in 0..run.plan.pairs {
        let bulk = (neighbour == Neighbour::Bulk).then(|| format!("bulk-{pair}"));
        if let Some(topic) = &bulk {
            moves::create(cluster, topic, BULK_PARTITIONS, &moves::everywhere(cluster))?;
        }
        run.rest(target)?;
        let ((), alone) = Paced::during(&live, || nap(span))?;
        let leader = &cluster.peers[0];
        let work = || match neighbour {
            Neighbour::Bulk => {
                let topic = bulk.as_deref().unwrap_or_default();
                produce_bulk(&leader.bootstrap, topic, bytes, span)
            }
            Neighbour::CatchUp => tier::repeat(span, || tier::read_from_disk(leader)),
            Neighbour::Tier => tier::repeat(span, || drain::run(&tier::whole_history(leader)?)),
            Neighbour::Move => {
                let to = [moves::AFTER, moves::BEFORE][pair as usize % 2];
                let began = Instant::now();
                moves::relocate(cluster, HISTORY, to).map(|()| (bytes, began.elapsed()))
            }
        };
        let ((moved, took), beside) = target.writing(bytes, || Paced::during(&live, work))?;
        acknowledged += alone.len() + beside.len();
        run.section.add(name, "beside", quantile_ms(&beside, 0.99));
        run.section.add(name, ALONE, quantile_ms(&alone, 0.99));
        run.section
            .note(&format!("{name}, MB/s"), tier::rate(moved, took));
        run.end_load()?;
        if let Some(topic) = bulk {
            leader.client()?.delete(&[topic], &[])?;
            until_deleted(&cluster.peers)?;
        }
    }
    stored::check(&live.bootstrap, &live.topic, acknowledged)
}

/// Writes what the neighbour will read or move. Returns the bytes that it handles per replica.
fn prepare(run: &Run<'_>, cluster: &Cluster, neighbour: Neighbour) -> Result<u64> {
    let (leader, plan) = (&cluster.peers[0], run.plan);
    let mut bytes = plan.amount(HISTORY_BYTES);
    match neighbour {
        Neighbour::Bulk => return Ok(plan.amount(LOAD_BYTES_MAX) / cluster.peers.len() as u64),
        Neighbour::CatchUp => leader.client()?.create_topic(HISTORY, 1, &[])?,
        Neighbour::Tier => {
            let settings = owned(&tier::RELEASED_AT_ONCE);
            leader.client()?.create_topic(HISTORY, 1, &settings)?;
        }
        Neighbour::Move => {
            moves::create(cluster, HISTORY, 1, &moves::BEFORE)?;
            bytes = plan.amount(MOVED_BYTES);
        }
    }
    tier::fill(leader, bytes)?;
    if neighbour == Neighbour::Tier {
        tier::wait_until_released(leader)?;
    }
    Ok(bytes)
}

/// Keeps one batch of 300 KB in flight for each partition. Returns the bytes and the time.
fn produce_bulk(leader: &str, topic: &str, bytes: u64, span: Duration) -> Result<(u64, Duration)> {
    let done = replay::run(&replay::Load {
        connections: BULK_PARTITIONS as usize,
        partitions: BULK_PARTITIONS,
        in_flight: 1,
        acks: -1,
        time_max: Some(span),
        ..replay::Load::new(leader, topic, 300_000, bytes)
    })?;
    Ok((done.bytes, done.elapsed))
}
