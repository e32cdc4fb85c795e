//! A test cluster. Each broker is a process with its own ports and directory.

use crate::rust_client as client;
use anyhow::{Context as _, Result, ensure};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::ports::free_port;
use ottla_testkit::wait::eventually;
use rdkafka::consumer::Consumer as _;
use std::path::Path;
use std::time::Duration;

const METADATA_MAX: Duration = Duration::from_secs(30);

/// The brokers of a cluster. A broker that is not running is `None`.
pub struct Cluster {
    brokers: Vec<Option<Broker>>,
    settings: Vec<Settings>,
    pub bootstrap: String,
}

/// A partition's leader and ISR.
#[derive(Clone, Debug)]
pub struct Place {
    pub leader: i32,
    pub in_sync: Vec<i32>,
}

impl Cluster {
    /// Prepares the settings of brokers 1 to `count` without starting them.
    pub fn planned(folder: &Path, count: usize) -> Result<Cluster> {
        Cluster::planned_on(folder, count, Ok)
    }

    /// Like `planned`, but passes each broker's settings through `place`.
    pub fn planned_on(
        folder: &Path,
        count: usize,
        place: impl Fn(Settings) -> Result<Settings>,
    ) -> Result<Cluster> {
        let mut settings = Vec::new();
        let mut voters = Vec::new();
        for number in 1..=count {
            let folder = folder.join(number.to_string());
            std::fs::create_dir(&folder)?;
            let controller = free_port()?;
            let placed = place(Settings::new(&folder)?)?;
            voters.push(format!("{number}@{}:{controller}", placed.host));
            settings.push((placed, controller));
        }
        let settings: Vec<_> = (1..)
            .zip(settings)
            .map(|(number, (settings, controller))| {
                let host = settings.host.clone();
                let client = format!("PLAINTEXT://{host}:{}", settings.port);
                settings
                    .with("node.id", number)
                    .with(
                        "listeners",
                        format!("{client},CONTROLLER://{host}:{controller}"),
                    )
                    .with("advertised.listeners", client)
                    .with("controller.listener.names", "CONTROLLER")
                    .with("controller.quorum.voters", voters.join(","))
                    .with("default.replication.factor", count)
                    .with("min.insync.replicas", 2)
                    .with("log.segment.bytes", 1 << 20)
            })
            .collect();
        let addresses = settings
            .iter()
            .map(|one| format!("{}:{}", one.host, one.port));
        Ok(Cluster {
            brokers: settings.iter().map(|_| None).collect(),
            bootstrap: addresses.collect::<Vec<_>>().join(","),
            settings,
        })
    }

    /// Starts all brokers and waits until they are ready.
    pub fn start(folder: &Path, count: usize) -> Result<Cluster> {
        let mut cluster = Cluster::planned(folder, count)?;
        (1..=count as i32).try_for_each(|number| cluster.begin(number))?;
        cluster.wait_until_ready()?;
        Ok(cluster)
    }

    pub fn settings(&self, number: i32) -> &Settings {
        &self.settings[number as usize - 1]
    }

    /// Returns a broker's settings for modification. Changes apply to its next start.
    pub fn settings_mut(&mut self, number: i32) -> &mut Settings {
        &mut self.settings[number as usize - 1]
    }

    /// Starts one broker without waiting until it is ready.
    pub fn begin(&mut self, number: i32) -> Result<()> {
        let broker = Broker::begin(self.settings(number).clone())?;
        self.brokers[number as usize - 1] = Some(broker);
        Ok(())
    }

    pub fn wait_until_ready(&mut self) -> Result<()> {
        let mut running = self.brokers.iter_mut().flatten();
        running.try_for_each(Broker::wait_until_ready)
    }

    pub fn take(&mut self, number: i32) -> Result<Broker> {
        let broker = self.brokers[number as usize - 1].take();
        broker.with_context(|| format!("broker {number} does not run"))
    }

    pub fn broker(&self, number: i32) -> Result<&Broker> {
        let broker = self.brokers[number as usize - 1].as_ref();
        broker.with_context(|| format!("broker {number} does not run"))
    }

    pub fn pid(&self, number: i32) -> Result<u32> {
        self.broker(number)?.pid()
    }

    /// The broker that leads the metadata quorum.
    pub fn controller(&self) -> Option<i32> {
        let running = self.brokers.iter().flatten();
        let metric = "kafka_controller_kafkacontroller_activecontrollercount 1.0";
        let mut leads = running.filter(|broker| {
            let page = broker.http_get("/metrics");
            page.is_ok_and(|(_, page)| page.lines().any(|line| line == metric))
        });
        let leader = leads.next()?.settings().folder.clone();
        let at = self.settings.iter().position(|one| one.folder == leader)?;
        i32::try_from(at + 1).ok()
    }

    pub fn places(&self, topic: &str) -> Result<Vec<Place>> {
        places_at(&self.bootstrap, topic)
    }

    /// Waits until all brokers are in the ISR of every partition of the topic.
    pub fn wait_until_whole(&self, topic: &str) -> Result<()> {
        let is_whole = |place: &Place| place.in_sync.len() == self.brokers.len();
        self.wait_for_places(&self.bootstrap, topic, is_whole)
    }

    /// Waits until the topic's partitions are led by other brokers, and have ISRs without this one.
    pub fn wait_until_replaced(&self, number: i32, topic: &str) -> Result<()> {
        // The broker may be frozen, and would then accept a connection and never answer.
        let other = self.settings(number % self.brokers.len() as i32 + 1);
        let is_replaced = |place: &Place| place.leader > 0 && !place.in_sync.contains(&number);
        self.wait_for_places(
            &format!("{}:{}", other.host, other.port),
            topic,
            is_replaced,
        )
    }

    fn wait_for_places(&self, at: &str, topic: &str, holds: impl Fn(&Place) -> bool) -> Result<()> {
        let all_hold = || {
            let places = places_at(at, topic)?;
            ensure!(
                !places.is_empty() && places.iter().all(&holds),
                "{places:?}"
            );
            Ok(())
        };
        eventually(all_hold).with_context(|| self.log_tails())
    }

    pub fn log_tails(&self) -> String {
        let tail =
            |(number, one): (usize, &Settings)| format!("{}\n{}", number + 1, one.log_tail());
        self.settings
            .iter()
            .enumerate()
            .map(tail)
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// Checks that all brokers have byte-identical logs. Call it after all brokers have stopped.
    pub fn check_replicas(&self, topic: &str, partitions: i32) -> Result<()> {
        for partition in 0..partitions {
            let mut first: Option<Vec<u8>> = None;
            for settings in &self.settings {
                let bytes = log_bytes(&settings.data().join(format!("{topic}-{partition}")))?;
                let known = first.get_or_insert_with(|| bytes.clone());
                ensure!(
                    *known == bytes,
                    "partition {partition}: {} bytes in {}, {} in the first",
                    bytes.len(),
                    settings.folder.display(),
                    known.len()
                );
            }
            ensure!(
                first.is_some_and(|bytes| !bytes.is_empty()),
                "nothing there"
            );
        }
        Ok(())
    }
}

/// Returns the leader and the ISR of each partition, as the bootstrap broker reports them.
pub fn places_at(bootstrap: &str, topic: &str) -> Result<Vec<Place>> {
    let consumer = client::consumer(bootstrap, &[])?;
    let metadata = consumer.fetch_metadata(Some(topic), METADATA_MAX)?;
    let topic = metadata.topics().first().context("the topic")?;
    let place = |partition: &rdkafka::metadata::MetadataPartition| Place {
        leader: partition.leader(),
        in_sync: partition.isr().to_vec(),
    };
    Ok(topic.partitions().iter().map(place).collect())
}

/// Returns all segments concatenated, without the preallocated space at the end.
fn log_bytes(folder: &Path) -> Result<Vec<u8>> {
    let entries = std::fs::read_dir(folder)?.collect::<std::io::Result<Vec<_>>>()?;
    let mut segments: Vec<_> = entries.into_iter().map(|entry| entry.path()).collect();
    segments.retain(|path| path.extension().is_some_and(|kind| kind == "log"));
    segments.sort();
    let mut bytes = Vec::new();
    for segment in segments {
        bytes.extend(std::fs::read(segment)?);
    }
    let end = bytes.iter().rposition(|byte| *byte != 0);
    bytes.truncate(end.map_or(0, |last| last + 1));
    Ok(bytes)
}
