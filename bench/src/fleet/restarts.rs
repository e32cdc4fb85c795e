//! Measures how long a restarted broker with many partitions takes to be in sync again, and how
//! long their deletion takes.

use anyhow::{Result, ensure};
use ottla_protocol::messages::BrokerId;

use super::seconds;
use crate::cluster::{Cluster, partitions_of, until};
use crate::peer::Peer;
use crate::report::Report;
use crate::target::{Durability, Target};
use crate::{replay, spread, stored};

type Stop = fn(&mut Peer) -> Result<()>;

/// Each signal goes to another broker, because a broker leads nothing just after its restart.
const STOPS: [(&str, i32, Stop); 2] = [
    ("SIGTERM", 3, |peer| peer.stop().map(drop)),
    ("kill -9", 2, Peer::kill),
];

pub(super) fn measure(cluster: &mut Cluster, count: i32, report: &mut Report) -> Result<()> {
    let topic = Target::of_all(&cluster.peers, Durability::Commit).topic(count, &[])?;
    let (batch, _) = replay::batch(100, 100)?;
    for (leader, led) in cluster.client()?.leaders(&topic, 1)? {
        spread::write_some(&leader, &topic, led, &batch)?;
    }
    // A write that has timed out and was repeated may be stored twice.
    let records = stored::ends(cluster.bootstrap(), &topic)?;
    ensure!(records >= count as u64, "only {records} records are stored");
    report.add("restart: partitions", f64::from(count));

    for (signal, id, stop) in STOPS {
        let is_in_sync = |nodes: &[BrokerId]| nodes.contains(&BrokerId(id));
        let at = id as usize - 1;
        cluster.until_all(&topic, "all replicas are in sync", |partition| {
            partition.isr_nodes.len() == 3
        })?;
        // Without this wait, the ISRs from before the stop could be taken for the result.
        let left = seconds(|| {
            stop(&mut cluster.peers[at])?;
            cluster.until_all(&topic, "the broker has left every ISR", |partition| {
                !is_in_sync(&partition.isr_nodes)
            })
        })?;
        let joined = seconds(|| {
            cluster.peers[at].start_again()?;
            cluster.until_all(&topic, "the broker is in every ISR", |partition| {
                is_in_sync(&partition.isr_nodes)
            })
        })?;
        stored::check(cluster.bootstrap(), &topic, records)?;
        for (figure, value) in [
            ("from the signal until out of every ISR", left),
            (
                "from the start until ready",
                cluster.peers[at].ready.as_secs_f64(),
            ),
            ("from the start until in every ISR", joined),
        ] {
            report.add(&format!("{signal}: {figure}, s"), value);
        }
    }

    // The timeout is raised, so that a deletion that exceeds the default still has a figure.
    let took = seconds(|| cluster.ottla(&format!("topic delete {topic} --yes --timeout 300s")))?;
    report.add("topic delete, s", took);
    let mut client = cluster.client()?;
    until("the topic is gone", || {
        Ok(partitions_of(&mut client, &topic)?.is_empty())
    })
}
