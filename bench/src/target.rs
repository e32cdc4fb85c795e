//! The brokers that receive a load, whether or not this program started them. Topics and groups
//! created here have unique names, and only those are deleted.

use anyhow::{Context as _, Result, ensure};
use rand::{Rng as _, rngs::StdRng};
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::peer::{Kind, Peer};
use crate::process::Meter;
use crate::volume::Volume;
use crate::wire::{Client, owned, with_retries};
use crate::{ballast, disk, replay, stored};

/// The durability that an acknowledgement guarantees, on both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Durability {
    /// No sync, as Kafka by default
    Memory,
    /// A sync within a second
    Interval,
    /// A sync before the answer, as Ottla by default
    Commit,
}

impl Durability {
    fn setting(self, kind: Kind) -> Option<(&'static str, &'static str)> {
        match (kind, self) {
            (Kind::Ottla, Durability::Memory) => Some(("ottla.durability", "memory")),
            (Kind::Ottla, Durability::Interval) => Some(("ottla.durability", "interval")),
            (Kind::Ottla, Durability::Commit) => Some(("ottla.durability", "commit")),
            (Kind::ApacheKafka, Durability::Memory) => None,
            (Kind::ApacheKafka, Durability::Interval) => Some(("flush.ms", "1000")),
            (Kind::ApacheKafka, Durability::Commit) => Some(("flush.messages", "1")),
        }
    }

    /// Returns the topic settings that give this guarantee.
    pub fn of_topic(self, kind: Kind) -> Vec<(String, String)> {
        owned(self.setting(kind).as_slice())
    }

    pub(crate) fn promise(self) -> &'static str {
        match self {
            Durability::Memory => "no sync",
            Durability::Interval => "a sync within a second",
            Durability::Commit => "a sync before each answer",
        }
    }
}

pub struct Target {
    /// Selects the settings to use. Any broker other than Ottla gets Kafka's.
    pub kind: Kind,
    pub bootstrap: String,
    /// The brokers' process IDs. If there are none, CPU time is NaN.
    pub pids: Vec<u32>,
    pub durability: Durability,
    /// The directory for memory ballast and for the bare loops. Without it, both are skipped.
    pub scratch: Option<PathBuf>,
    log_dir: Option<PathBuf>,
    /// The folders of the brokers that the benchmark has started, and their volumes if they have
    /// any.
    folders: Vec<PathBuf>,
    pub(crate) volumes: Vec<Arc<Volume>>,
    replicas: i16,
    topics: RefCell<Vec<String>>,
    groups: RefCell<Vec<String>>,
}

impl Target {
    pub fn running(kind: Kind, bootstrap: &str, pids: &[u32], durability: Durability) -> Target {
        Target {
            kind,
            bootstrap: bootstrap.to_owned(),
            pids: pids.to_vec(),
            durability,
            scratch: None,
            log_dir: None,
            folders: Vec::new(),
            volumes: Vec::new(),
            replicas: 1,
            topics: RefCell::default(),
            groups: RefCell::default(),
        }
    }

    pub fn of(peer: &Peer, durability: Durability) -> Target {
        Target::of_all(std::slice::from_ref(peer), durability)
    }

    /// Returns a target whose topics have a replica on each of `peers`.
    pub fn of_all(peers: &[Peer], durability: Durability) -> Target {
        let (first, pids) = (&peers[0], Vec::from_iter(peers.iter().map(Peer::pid)));
        Target {
            scratch: Some(first.folder().to_owned()),
            log_dir: Some(first.folder().join("data")),
            folders: peers.iter().map(|one| one.folder().to_owned()).collect(),
            replicas: peers.len() as i16,
            ..Target::running(first.kind, &first.bootstrap, &pids, durability)
        }
    }

    pub fn client(&self) -> Result<Client> {
        Client::connect(&self.bootstrap)
    }

    pub fn log_dir(&self) -> Result<&Path> {
        self.log_dir.as_deref().context("its files are not known")
    }

    /// Creates a topic, waits until all its replicas are in sync, and returns its name.
    pub fn topic(&self, partitions: i32, settings: &[(&str, &str)]) -> Result<String> {
        let (name, replicas) = (unique_name(), self.replicas as usize);
        let mut client = self.client()?;
        with_retries(|| {
            ensure!(client.brokers()?.len() >= replicas, "a broker is missing");
            Ok(())
        })?;
        let settings = [owned(settings), self.durability.of_topic(self.kind)].concat();
        let names = std::slice::from_ref(&name);
        let refused = client.create_replicated(names, partitions, self.replicas, &settings)?;
        ensure!(refused.is_empty(), "create {}", refused.join(", "));
        self.topics.borrow_mut().push(name.clone());
        with_retries(|| client.leaders(&name, replicas))?;
        stored::ends(&self.bootstrap, &name)?;
        Ok(name)
    }

    /// Creates a topic with one partition, and returns a replayer load for its leader.
    pub fn replay(&self, batch_bytes: usize, bytes: u64) -> Result<replay::Load> {
        let topic = self.topic(1, &[])?;
        let leader = self.client()?.leaders(&topic, 1)?.into_keys().next();
        let leader = leader.context("a leader")?;
        Ok(replay::Load::new(&leader, &topic, batch_bytes, bytes))
    }

    /// Cleans up even if `work` has failed. The error of `work` takes precedence.
    pub fn cleaned_after(&self, work: Result<()>) -> Result<()> {
        let cleaned = self.clean();
        work.and(cleaned)
    }

    /// The name for a new group.
    pub fn group(&self) -> String {
        let name = unique_name();
        self.groups.borrow_mut().push(name.clone());
        name
    }

    /// CPU-seconds that the brokers use while `work` runs.
    pub fn cpu_of<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
        let meter = Meter::start(&self.pids)?;
        Ok((work()?, meter.seconds()?))
    }

    /// Returns the percentage of a core that the brokers use while this thread sleeps for `span`.
    pub fn idle_percent(&self, span: Duration) -> Result<f64> {
        Ok(self.cpu_of(|| crate::nap(span))?.1 * 100.0 / span.as_secs_f64())
    }

    /// Runs `work` with enough warm memory for `bytes` bytes on each replica.
    pub fn writing<T>(&self, bytes: u64, work: impl FnOnce() -> Result<T>) -> Result<T> {
        match &self.scratch {
            Some(folder) => ballast::during(folder, bytes * self.replicas as u64, work),
            None => work(),
        }
    }

    /// Deletes the topics and groups that were created here.
    pub fn clean(&self) -> Result<()> {
        let (topics, groups) = (self.topics.take(), self.groups.take());
        let deleted = self
            .client()
            .and_then(|mut client| client.delete(&topics, &groups));
        deleted.with_context(|| format!("these topics may be left: {topics:?}"))
    }

    /// Waits until the brokers have finished deleting files and compiling, and until the disk has
    /// been calm for that long. Afterwards the volumes have their limits.
    pub(crate) fn settle(&self, calm: Duration) -> Result<()> {
        self.volumes.iter().try_for_each(|one| one.unlimit())?;
        let free_blocks = |folder: &PathBuf| Ok(rustix::fs::statvfs(folder)?.f_bfree);
        let free = || self.folders.iter().map(free_blocks).sum::<Result<u64>>();
        for _ in 0..100 {
            let (before, percent) = (free()?, self.idle_percent(calm / 4)?);
            if (percent.is_nan() || percent < 10.0) && free()? <= before {
                break;
            }
        }
        for volume in &self.volumes {
            disk::sync(&volume.path())?;
            volume.trim()?;
            volume.limit()?;
        }
        let local = self.scratch.as_ref().filter(|_| self.volumes.is_empty());
        local.map_or(Ok(()), |folder| disk::settle(folder, calm))
    }

    /// Makes durable what the brokers have written, if the benchmark knows their disks.
    pub(crate) fn sync(&self) -> Result<()> {
        let mut folders = self.folders.iter().chain(&self.scratch);
        folders.try_for_each(|folder| disk::sync(folder))
    }
}

pub fn unique_name() -> String {
    format!("bench-{:012x}", rand::make_rng::<StdRng>().next_u64() >> 16)
}
