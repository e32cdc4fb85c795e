//! Measures the operation of a cluster: throttled moves, the balancer's plan, and restarts and a
//! deletion with many partitions. Only Ottla is measured.

pub(crate) mod moves;
mod planning;
mod restarts;

use anyhow::{Context as _, Result, ensure};
use ottla_protocol::messages::metadata_response::MetadataResponsePartition;
use std::time::{Duration, Instant};

use crate::http::printed;
use crate::options::Common;
use crate::peer::{Kind, Peer, Places};
use crate::replicas;
use crate::report::Report;
use crate::wire::Client;

/// A cluster that has not reached an awaited state after this time is considered broken.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// The interval between two checks of the metadata, which is the resolution of the measured times.
const POLL_EVERY: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// The parts to run [default: all]
    parts: Vec<Part>,
    #[command(flatten)]
    common: Common,
    /// Repeat the parts, and report the medians
    #[arg(long, default_value_t = 1)]
    runs: u32,
    /// Multiply the duration of the moves and the numbers of partitions
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Throttled moves beside a producer
    Moves,
    /// A plan for 100 brokers and 100,000 partitions
    Plan,
    /// Restarts and a deletion with 3,000 partitions
    Restarts,
}

pub fn run(plan: &Plan) -> Result<()> {
    let scale = plan.scale;
    ensure!(
        (0.01..=10.0).contains(&scale),
        "--scale must be between 0.01 and 10"
    );
    ensure!(
        plan.common.only != Some(Kind::ApacheKafka),
        "this benchmark measures only Ottla"
    );
    let common = Common {
        only: Some(Kind::Ottla),
        ..plan.common.clone()
    };
    let is_chosen = |part| plan.parts.is_empty() || plan.parts.contains(&part);
    common.run_alternately(plan.runs, |_, places, report| {
        if is_chosen(Part::Moves) {
            let span = Duration::from_secs(15).mul_f64(scale);
            Cluster::measure(places, |cluster| moves::measure(cluster, span, report))?;
        }
        if is_chosen(Part::Plan) {
            planning::measure((100_000.0 * scale).round() as usize, report)?;
        }
        if is_chosen(Part::Restarts) {
            let count = (3_000.0 * scale).round() as i32;
            Cluster::measure(places, |cluster| restarts::measure(cluster, count, report))?;
        }
        Ok(())
    })
}

/// Brokers with ids from 1. Broker 1 is never stopped, so all commands and questions go to it.
pub(crate) struct Cluster {
    pub(crate) peers: Vec<Peer>,
}

impl Cluster {
    /// Runs `work` on a fresh cluster of three.
    fn measure(places: &Places, work: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
        Cluster::with(replicas::start(Kind::Ottla, places, &[])?, work)
    }

    /// Runs `work` on these brokers. An error includes the end of each broker's log.
    pub(crate) fn with(
        peers: Vec<Peer>,
        work: impl FnOnce(&mut Cluster) -> Result<()>,
    ) -> Result<()> {
        let mut cluster = Cluster { peers };
        let mut client = cluster.client()?;
        until("all brokers are registered", || {
            Ok(client.brokers()?.len() == cluster.peers.len())
        })?;
        work(&mut cluster).with_context(|| {
            let tails: Vec<_> = cluster.peers.iter().map(Peer::log_tail).collect();
            tails.join("\n") + "\n"
        })
    }

    fn bootstrap(&self) -> &str {
        &self.peers[0].bootstrap
    }

    fn client(&self) -> Result<Client> {
        self.peers[0].client()
    }

    /// Runs a command of `ottla`, whose arguments are separated by spaces.
    fn ottla(&self, words: &str) -> Result<()> {
        printed(self.peers[0].ottla().args(words.split(' '))).map(drop)
    }

    /// Waits until the topic exists and all its partitions satisfy `is_done`.
    fn until_all(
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
fn partitions_of(client: &mut Client, topic: &str) -> Result<Vec<MetadataResponsePartition>> {
    let topics = client.metadata(topic)?.topics.into_iter();
    Ok(topics.flat_map(|topic| topic.partitions).collect())
}

fn until(what: &str, mut is_true: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !is_true()? {
        ensure!(began.elapsed() < WAIT_MAX, "timed out waiting until {what}");
        std::thread::sleep(POLL_EVERY);
    }
    Ok(())
}

/// Returns the seconds that `work` takes.
fn seconds(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let began = Instant::now();
    work()?;
    Ok(began.elapsed().as_secs_f64())
}

fn add(report: &mut Report, figure: &str, value: f64) {
    report.add(Kind::Ottla, figure, value);
}
