//! The cost of very many partitions that nobody uses, on one Ottla broker.

use anyhow::Result;

use super::results::{CPU, MEMORY};
use super::run::Run;
use crate::process::resident_bytes;
use crate::{nap, replay, spread};

const TOPICS: u32 = 10;
/// Each sample includes a checkpoint.
const SECONDS: f64 = 60.0;

pub(super) fn measure(run: &mut Run<'_>) -> Result<()> {
    let (each, span) = (run.plan.amount(10_000.0) as i32, run.plan.span(SECONDS));
    run.section.title = "Idle partitions".to_owned();
    run.section.load = format!(
        "One broker has {TOPICS} topics of {each} partitions, and each topic has one record. The \
         broker is measured {} times for {:.0} s.",
        run.plan.pairs,
        span.as_secs_f64(),
    );
    let brokers = run.start(run.sides[0], 1, &[])?;
    let (target, (batch, _)) = (&brokers.target, replay::batch(1000, 1000)?);
    brokers.explained(|| {
        for _ in 0..TOPICS {
            let topic = target.topic(each, &[])?;
            spread::write_some(&target.bootstrap, &topic, vec![each - 1], &batch)?;
        }
        nap(span / 4)?;
        for _ in 0..run.plan.pairs {
            let side = brokers.side.name();
            run.section.add(CPU, side, target.idle_percent(span)?);
            run.section
                .add(MEMORY, side, resident_bytes(target.pids[0])? as f64 / 1e6);
            run.end_load()?;
        }
        Ok(())
    })
}
