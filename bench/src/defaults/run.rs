//! What the parts share: the sides and their brokers, the pause before a load, and the section that
//! collects the figures.

use anyhow::{Context as _, Result, ensure};
use std::time::Duration;

use super::results::{Results, SYNC, Section};
use super::{Part, Plan};
use crate::paced::quantile_ms;
use crate::peer::{Kind, Peer, Places, free_port};
use crate::process::{Steal, allocated_bytes};
use crate::side_by_side::Way;
use crate::target::{Durability, Target};
use crate::wire::with_retries;
use crate::{replicas, sync, tls};

/// The most that one load writes, over all replicas.
pub(super) const LOAD_BYTES_MAX: f64 = 5e9;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Side {
    /// Ottla on the disk as it is
    Fast,
    /// Ottla with 2 ms more for each sync; needs strace
    Slow,
    /// Ottla without syncs
    Memory,
    /// Apache Kafka
    Kafka,
    /// Apache Kafka with flush.messages=1
    KafkaSync,
}

impl Side {
    pub(super) fn name(self) -> &'static str {
        match self {
            Side::Fast => "Ottla",
            Side::Slow => "Ottla, slow disk",
            Side::Memory => "Ottla, class `memory`",
            Side::Kafka => "Kafka",
            Side::KafkaSync => "Kafka, `flush.messages=1`",
        }
    }

    pub(super) fn kind(self) -> Kind {
        match self {
            Side::Kafka | Side::KafkaSync => Kind::ApacheKafka,
            _ => Kind::Ottla,
        }
    }

    pub(super) fn durability(self) -> Durability {
        match self {
            Side::Memory | Side::Kafka => Durability::Memory,
            _ => Durability::Commit,
        }
    }

    fn sync_delay(self) -> Duration {
        Duration::from_millis(if self == Side::Slow { 2 } else { 0 })
    }
}

/// The running brokers of a side.
pub(super) struct Brokers {
    pub(super) side: Side,
    pub(super) peers: Vec<Peer>,
    pub(super) target: Target,
    pub(super) tls: Option<Way>,
}

impl Brokers {
    /// Runs `work`. An error names the side, and includes the end of the first broker's log.
    pub(super) fn explained<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        work().with_context(|| format!("{}: {}\n", self.side.name(), self.peers[0].log_tail()))
    }
}

/// The measurement of one part.
pub(super) struct Run<'a> {
    pub(super) plan: &'a Plan,
    pub(super) places: &'a Places,
    pub(super) sides: Vec<Side>,
    pub(super) section: Section,
    results: &'a mut Results,
    steal: Steal,
}

impl<'a> Run<'a> {
    pub(super) fn begin(
        plan: &'a Plan,
        places: &'a Places,
        results: &'a mut Results,
        part: Part,
        partitions: i32,
    ) -> Result<Run<'a>> {
        eprintln!("-- {part:?}");
        Ok(Run {
            plan,
            places,
            sides: plan.sides_of(part),
            section: Section::new(part, partitions, plan.conditions(places, part)?),
            results,
            steal: Steal::begin(),
        })
    }

    /// Starts `count` brokers with further settings. At the peak they also listen for TLS.
    pub(super) fn start(&self, side: Side, count: usize, further: &[String]) -> Result<Brokers> {
        let places = &Places {
            sync_delay: side.sync_delay(),
            ..self.places.clone()
        };
        let mut settings = vec![
            // One load's files must be deleted before the next load starts.
            "log.segment.delete.delay.ms=100".to_owned(),
            // The script that starts Kafka sets these two, so both sides get the same values.
            "group.initial.rebalance.delay.ms=0".to_owned(),
            format!("offsets.topic.replication.factor={count}"),
        ];
        settings.extend_from_slice(further);
        settings.extend((side == Side::Memory).then(|| "ottla.durability=memory".to_owned()));
        let kind = side.kind();
        match kind {
            Kind::Ottla => settings.extend_from_slice(&self.plan.set),
            Kind::ApacheKafka => settings.push("log.initial.task.delay.ms=100".to_owned()),
        }
        let (peers, tls) = if count > 1 {
            (replicas::start(kind, places, &settings)?, None)
        } else if self.section.part == Part::Peak {
            let (peer, way) = tls::start(kind, places, &settings)?;
            (vec![peer], Some(way))
        } else {
            let peer = Peer::start_at(kind, places, free_port()?, free_port()?, settings)?;
            (vec![peer], None)
        };
        Ok(Brokers {
            side,
            target: Target::of_all(&peers, side.durability()),
            peers,
            tls,
        })
    }

    /// Returns the duration of the unmeasured load with which a part begins.
    pub(super) fn warm_up(&self, kind: Kind) -> Duration {
        let factor = if self.section.part.brokers() > 1 {
            2.0
        } else {
            1.0
        };
        match kind {
            Kind::Ottla => self.plan.span(13.0),
            Kind::ApacheKafka => {
                Duration::from_secs_f64(f64::from(self.plan.warm_up) * self.plan.scale * factor)
            }
        }
    }

    /// Waits until the brokers and the disk have finished earlier work, and measures a sync.
    pub(super) fn rest(&mut self, target: &Target) -> Result<()> {
        target.settle()?;
        rustix::fs::syncfs(std::fs::File::open(&self.places.data)?)?;
        let sync_us = sync::smallest_us(&self.places.data, self.plan.amount(300.0) as u32)?;
        let delay_ms = self.sides[0].sync_delay().as_secs_f64() * 1e3;
        for (name, quantile) in [(SYNC, 0.5), ("99th percentile of a sync, ms", 0.99)] {
            self.section
                .note(name, quantile_ms(&sync_us, quantile) + delay_ms);
        }
        self.steal = Steal::begin();
        Ok(())
    }

    /// Saves the figures of the load that has followed [`Run::rest`].
    pub(super) fn end_load(&mut self) -> Result<()> {
        self.section
            .note("CPU time that the host took, %", self.steal.percent());
        self.save()
    }

    pub(super) fn save(&mut self) -> Result<()> {
        self.results.replace(self.section.clone());
        self.results.save()
    }
}

/// Waits until the brokers have removed the files of deleted topics, which bounds disk use.
pub(super) fn until_deleted(peers: &[Peer]) -> Result<()> {
    with_retries(|| {
        for peer in peers {
            let bytes = allocated_bytes(peer.folder())?;
            ensure!(bytes < 1_000_000_000, "a deleted topic keeps its files");
        }
        Ok(())
    })
}
