//! The throughput of one broker under the replayer, which costs far less than a real client.

use anyhow::Result;
use ottla_client::blocking::Access;
use std::time::Instant;

use super::run::{Brokers, LOAD_BYTES_MAX, Run, Side, until_deleted};
use crate::target::Target;
use crate::tier::rate;
use crate::{replay, stored};

const SECONDS: f64 = 6.0;

/// A row's name, its batch size, its number of partitions, and whether it uses TLS.
type Row = (&'static str, usize, i32, bool);

const ROWS: [Row; 5] = [
    ("16 KB to 8 partitions, MB/s", 16_384, 8, false),
    ("1 MB to 8 partitions, MB/s", 1_000_000, 8, false),
    ("1 MB to 64 partitions, MB/s", 1_000_000, 64, false),
    ("16 KB to 8 partitions over TLS, MB/s", 16_384, 8, true),
    ("1 MB to 8 partitions over TLS, MB/s", 1_000_000, 8, true),
];

pub(super) fn measure(run: &mut Run<'_>) -> Result<()> {
    run.section.title = "Peak throughput".to_owned();
    run.section.load = format!(
        "The replayer sends batches to one broker for {:.1} s or until it has sent {} MB, {} times \
         for each side.",
        run.plan.span(SECONDS).as_secs_f64(),
        run.plan.amount(LOAD_BYTES_MAX) / 1_000_000,
        run.plan.pairs,
    );
    // The two sides of Kafka differ only in a topic setting, so they share a broker.
    let (mut started, mut sides) = (Vec::<Brokers>::new(), Vec::new());
    for side in &run.sides {
        if *side != Side::KafkaSync || !run.sides.contains(&Side::Kafka) {
            let brokers = run.start(*side, 1, &[])?;
            brokers.explained(|| warm_up(run, &brokers))?;
            started.push(brokers);
        }
        sides.push((*side, started.len() - 1));
    }
    for row in ROWS {
        for _ in 0..run.plan.pairs {
            for (side, index) in &sides {
                let brokers = &started[*index];
                brokers.explained(|| measure_one(run, brokers, *side, row))?;
            }
        }
    }
    Ok(())
}

/// Creates a topic, and returns the row's load for it, with a connection for each partition.
fn prepare(
    run: &Run<'_>,
    brokers: &Brokers,
    target: &Target,
    row: Row,
) -> Result<(replay::Load, Access)> {
    let (_, batch_bytes, partitions, uses_tls) = row;
    let (address, access) = match &brokers.tls {
        Some(way) if uses_tls => (&way.address, way.access.clone()),
        _ => (&target.bootstrap, Access::default()),
    };
    let topic = target.topic(partitions, &[])?;
    let load = replay::Load {
        connections: partitions as usize,
        partitions,
        acks: -1,
        time_max: Some(run.plan.span(SECONDS)),
        ..replay::Load::new(
            address,
            &topic,
            batch_bytes,
            run.plan.amount(LOAD_BYTES_MAX),
        )
    };
    Ok((load, access))
}

/// Runs short loads of all rows in turn.
fn warm_up(run: &Run<'_>, brokers: &Brokers) -> Result<()> {
    let (began, span) = (Instant::now(), run.warm_up(brokers.side.kind()));
    for row in ROWS
        .into_iter()
        .cycle()
        .take_while(|_| began.elapsed() < span)
    {
        let (mut load, access) = prepare(run, brokers, &brokers.target, row)?;
        load.time_max = Some(span / 10);
        replay::run_with(&load, &access)?;
        brokers.target.clean()?;
        until_deleted(&brokers.peers)?;
    }
    Ok(())
}

fn measure_one(run: &mut Run<'_>, brokers: &Brokers, side: Side, row: Row) -> Result<()> {
    let target = Target::of_all(&brokers.peers, side.durability());
    let (load, access) = prepare(run, brokers, &target, row)?;
    run.rest(&target)?;
    let done = target.writing(load.total_bytes, || replay::run_with(&load, &access))?;
    stored::check(&target.bootstrap, &load.topic, done.records)?;
    run.section
        .add(row.0, side.name(), rate(done.bytes, done.elapsed));
    run.end_load()?;
    target.clean()?;
    until_deleted(&brokers.peers)
}
