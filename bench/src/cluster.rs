//! One or three brokers that are started for a measurement, on the local disk or on modelled
//! volumes.

use anyhow::{Context as _, Result, ensure};
use ottla_protocol::messages::metadata_response::MetadataResponsePartition;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::http::printed;
use crate::peer::{Kind, Peer, Places, free_port};
use crate::target::{Durability, Target};
use crate::volume::{FileSystem, Volume};
use crate::wire::Client;

/// A cluster that has not reached an awaited state after this time is considered broken.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// The interval between two checks of the metadata, which is the resolution of the measured times.
const POLL_EVERY: Duration = Duration::from_millis(50);

/// The brokers that a part needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Setup {
    pub(crate) brokers: usize,
    /// The file system of the volume that each broker gets.
    pub(crate) volume: Option<FileSystem>,
    settings: &'static [&'static str],
}

impl Setup {
    pub(crate) const ONE: Setup = Setup {
        brokers: 1,
        volume: None,
        settings: &[],
    };
    pub(crate) const THREE: Setup = Setup {
        brokers: 3,
        ..Setup::ONE
    };

    pub(crate) const fn on(self, file_system: FileSystem) -> Setup {
        let volume = Some(file_system);
        Setup { volume, ..self }
    }

    pub(crate) const fn with(self, settings: &'static [&'static str]) -> Setup {
        Setup { settings, ..self }
    }
}

/// The ports of a broker, and lines of its configuration.
type Settings = ((u16, u16), Vec<String>);

/// Returns the ports and the configuration lines of each of the three brokers.
fn settings(kind: Kind) -> Result<Vec<Settings>> {
    let mut ports = Vec::new();
    for _ in 0..3 {
        ports.push((free_port()?, free_port()?, free_port()?));
    }
    // Kafka's second port is that of its controller, Ottla's that of HTTP.
    let controller = |(_, second, third): (u16, u16, u16)| match kind {
        Kind::Ottla => third,
        Kind::ApacheKafka => second,
    };
    let voters = (1..)
        .zip(&ports)
        .map(|(n, ports)| format!("{n}@127.0.0.1:{}", controller(*ports)));
    let voters = voters.collect::<Vec<_>>().join(",");
    let settings = (1..).zip(&ports).map(|(n, ports)| {
        let (client, second, _) = *ports;
        let controller = controller(*ports);
        let lines = vec![
            format!("node.id={n}"),
            format!("listeners=PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{controller}"),
            "controller.listener.names=CONTROLLER".to_owned(),
            format!("controller.quorum.voters={voters}"),
            "default.replication.factor=3".to_owned(),
            "min.insync.replicas=2".to_owned(),
        ];
        ((client, second), lines)
    });
    Ok(settings.collect())
}

/// Starts a fresh cluster of three, with additional lines of `server.properties`.
pub(crate) fn start_three(
    kind: Kind,
    places: [&Places; 3],
    further: &[String],
) -> Result<Vec<Peer>> {
    // Start the brokers concurrently, because none is ready until a majority is running.
    std::thread::scope(|scope| {
        let start = |(((port, second_port), lines), places): (Settings, &Places)| {
            Peer::start_at(kind, places, port, second_port, [&lines, further].concat())
        };
        let starting = settings(kind)?.into_iter().zip(places);
        let starting = Vec::from_iter(starting.map(|one| scope.spawn(move || start(one))));
        starting.into_iter().map(crate::joined).collect()
    })
}

/// Brokers with ids from 1. All commands and questions go to the first.
pub(crate) struct Cluster {
    pub(crate) peers: Vec<Peer>,
    /// They are dropped after the brokers.
    volumes: Vec<Arc<Volume>>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.volumes.iter().for_each(|one| drop(one.unlimit()));
    }
}

impl Cluster {
    pub(crate) fn start(kind: Kind, places: &Places, setup: &Setup, speed: f64) -> Result<Cluster> {
        let mut lines = vec![
            // One run's files must be deleted before the next run starts.
            "log.segment.delete.delay.ms=100".to_owned(),
            // The script that starts Kafka sets these two, so both sides get the same values.
            "group.initial.rebalance.delay.ms=0".to_owned(),
            format!("offsets.topic.replication.factor={}", setup.brokers),
        ];
        lines.extend(setup.settings.iter().map(|line| (*line).to_owned()));
        // Otherwise Kafka deletes no files in its first 30 seconds.
        lines.extend((kind != Kind::Ottla).then(|| "log.initial.task.delay.ms=100".to_owned()));
        let (mut all, mut volumes) = (vec![places.clone(); setup.brokers], Vec::new());
        for (one, file_system) in all.iter_mut().zip(setup.volume.iter().cycle()) {
            let volume = Volume::create(&places.data, *file_system, speed)?;
            one.data = volume.path();
            volumes.push(Arc::new(volume));
        }
        let peers = match &all[..] {
            [first, second, third] => start_three(kind, [first, second, third], &lines)?,
            _ => vec![Peer::start_at(
                kind,
                &all[0],
                free_port()?,
                free_port()?,
                lines,
            )?],
        };
        let cluster = Cluster { peers, volumes };
        let mut client = cluster.client()?;
        until("all brokers are registered", || {
            Ok(client.brokers()?.len() == setup.brokers)
        })?;
        Ok(cluster)
    }

    pub(crate) fn target(&self, durability: Durability) -> Target {
        let mut target = Target::of_all(&self.peers, durability);
        target.volumes.clone_from(&self.volumes);
        target
    }

    pub(crate) fn log_tails(&self) -> String {
        self.peers.iter().map(|one| one.log_tail() + "\n").collect()
    }

    /// Runs `work` on the brokers. An error includes the end of each broker's log.
    pub(crate) fn with(mut self, work: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
        work(&mut self).with_context(|| self.log_tails())
    }

    pub(crate) fn bootstrap(&self) -> &str {
        &self.peers[0].bootstrap
    }

    pub(crate) fn client(&self) -> Result<Client> {
        self.peers[0].client()
    }

    /// Runs a command of `ottla`, whose arguments are separated by spaces.
    pub(crate) fn ottla(&self, words: &str) -> Result<()> {
        printed(self.peers[0].ottla().args(words.split(' '))).map(drop)
    }

    /// Waits until the topic exists and all its partitions satisfy `is_done`.
    pub(crate) fn until_all(
        &self,
        topic: &str,
        what: &str,
        is_done: impl Fn(&MetadataResponsePartition) -> bool,
    ) -> Result<()> {
        let mut client = self.client()?;
        until(what, || {
            let partitions = partitions_of(&mut client, topic)?;
            Ok(!partitions.is_empty() && partitions.iter().all(&is_done))
        })
    }
}

/// Returns the partitions of a topic, or none if it does not exist.
pub(crate) fn partitions_of(
    client: &mut Client,
    topic: &str,
) -> Result<Vec<MetadataResponsePartition>> {
    let topics = client.metadata(topic)?.topics.into_iter();
    Ok(topics.flat_map(|topic| topic.partitions).collect())
}

pub(crate) fn until(what: &str, mut is_true: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !is_true()? {
        ensure!(began.elapsed() < WAIT_MAX, "timed out waiting until {what}");
        std::thread::sleep(POLL_EVERY);
    }
    Ok(())
}
