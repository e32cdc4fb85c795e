//! The headline: the brokers' cost and the latency from send to receipt, at a rate that both sides
//! sustain. The brokers and clients of all sides keep running, and get the load in turn.

use anyhow::Result;
use std::time::{Duration, Instant};

use super::SECONDS;
use super::clients::{Clients, Java, Librdkafka};
use super::results::{CPU, MEMORY, P99};
use super::run::{Brokers, Run};
use crate::peer::Kind;
use crate::process::{Meter, busy_seconds, resident_bytes};
use crate::report::median;

const ACTIVE_PARTITIONS: u32 = 100;
/// A side whose records are later than this at the end of a load has a backlog.
const BEHIND_MS: f64 = 1000.0;

struct Load {
    rate: u32,
    active: u32,
}

impl Load {
    fn run(&self, clients: &mut dyn Clients, span: Duration) -> Result<Vec<f64>> {
        let records = (f64::from(self.rate) * span.as_secs_f64()).ceil() as u32;
        clients.load(records, self.active)
    }
}

/// Measures one part. `sides` has the brokers of the previous part, and gets those of this one.
pub(super) fn measure(run: &mut Run<'_>, sides: &mut Vec<Brokers>) -> Result<()> {
    let (part, partitions) = (run.section.part, run.section.partitions);
    let (count, rate, brokers) = match part.brokers() {
        1 => (1, 1000, "One broker"),
        count if part.uses_java() => (count, 100, "Three brokers"),
        // librdkafka sends one request per partition, and Kafka falls behind at 100 a second.
        count => (count, 25, "Three brokers"),
    };
    let load = Load {
        rate: run.plan.rate.unwrap_or(rate),
        active: ACTIVE_PARTITIONS.min(partitions.unsigned_abs()),
    };
    let client = match part.uses_java() {
        true => "Java".to_owned(),
        false => format!("librdkafka {}", rdkafka::util::get_rdkafka_version().1),
    };
    run.section.title = format!("{brokers}, {client}, {} records/s", load.rate);
    run.section.load = format!(
        "Of {partitions} partitions, {} are active. Each side gets {} loads of {:.0} s. Kafka is \
         warmed up for {} s.",
        load.active,
        run.plan.pairs,
        run.plan.span(SECONDS).as_secs_f64(),
        run.warm_up(Kind::ApacheKafka).as_secs(),
    );
    sides.retain(|brokers| brokers.peers.len() == count);
    if sides.is_empty() {
        for side in &run.sides {
            sides.push(run.start(*side, count, &[])?);
        }
    }
    let mut clients = Vec::new();
    for brokers in sides.iter() {
        clients.push(brokers.explained(|| warm_up(run, brokers, &load))?);
    }
    for _ in 0..run.plan.pairs {
        for (brokers, clients) in sides.iter().zip(&mut clients) {
            brokers.explained(|| measure_one(run, brokers, clients.as_mut(), &load))?;
        }
    }
    drop(clients);
    sides.iter().try_for_each(|brokers| brokers.target.clean())
}

/// Creates the topic and its clients, and runs the unmeasured loads.
fn warm_up(run: &Run<'_>, brokers: &Brokers, load: &Load) -> Result<Box<dyn Clients>> {
    let (target, partitions) = (&brokers.target, run.section.partitions);
    let topic = target.topic(partitions, &[])?;
    let mut clients: Box<dyn Clients> = match run.section.part.uses_java() {
        true => Box::new(Java::start(run.places, target, &topic, load.rate)?),
        false => Box::new(Librdkafka::start(target, &topic, load.rate)?),
    };
    // Once a record has arrived from every partition, the consumer is at the end of all logs.
    clients.load(partitions.unsigned_abs(), partitions.unsigned_abs())?;
    load.run(clients.as_mut(), run.warm_up(target.kind))?;
    Ok(clients)
}

fn measure_one(
    run: &mut Run<'_>,
    brokers: &Brokers,
    clients: &mut dyn Clients,
    load: &Load,
) -> Result<()> {
    let (target, side) = (&brokers.target, brokers.side.name());
    run.rest(target)?;
    let meter = Meter::start(&target.pids)?;
    let (began, busy_before) = (Instant::now(), busy_seconds());
    let mut late_ms = load.run(clients, run.plan.span(SECONDS))?;
    let percent = 100.0 / began.elapsed().as_secs_f64();
    let (cpu, compiling) = meter.working_and_compiling()?;
    let busy = busy_seconds() - busy_before;
    let resident = target.pids.iter().map(|pid| resident_bytes(*pid));
    let section = &mut run.section;
    if !is_sustained(&late_ms) {
        section.behind.insert(side.to_owned());
    }
    if clients.repeats() > 0 {
        let name = format!("{side}: records that arrived again, in loads that had any");
        section.note(&name, clients.repeats().into());
    }
    late_ms.sort_by(f64::total_cmp);
    let percentile = |rank: usize| late_ms[late_ms.len() * rank / 100];
    for (name, value) in [
        (CPU, cpu * percent),
        ("CPU of the whole machine, % of a core", busy * percent),
        (MEMORY, resident.sum::<Result<u64>>()? as f64 / 1e6),
        ("median from send to receipt, ms", percentile(50)),
        (P99, percentile(99)),
    ] {
        section.add(name, side, value);
    }
    if target.kind == Kind::ApacheKafka {
        section.note("Kafka's JIT compilers, % of a core", compiling * percent);
    }
    run.end_load()
}

/// Whether the last tenth of a load shows no backlog. An earlier stall is only latency.
fn is_sustained(late_ms: &[f64]) -> bool {
    median(&late_ms[late_ms.len() * 9 / 10..]).is_some_and(|ms| ms < BEHIND_MS)
}

#[test]
fn a_growing_backlog_is_not_sustained_and_a_stall_is() {
    let mut late_ms: Vec<f64> = (0..100).map(|number| f64::from(number) * 15.0).collect();
    assert!(!is_sustained(&late_ms));
    late_ms.reverse();
    assert!(is_sustained(&late_ms));
}
