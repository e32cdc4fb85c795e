//! Applies `ottla.topics.file` when a broker starts. The broker connects to itself as a client.
//!
//! An unreadable file fails the start. A change that the cluster rejects is logged and the broker
//! keeps running, because serving its data matters more than the change. A topic that needs more
//! brokers than are available waits for them without blocking other topics.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ottla_client::cluster::{Access, ClientOptions, Cluster};
use ottla_config::Config;

use super::file::{self, Topic};
use super::{compare, remove};
use crate::fault::{Exit, Fault, Outcome};

const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// How long to wait for the other voters, so that they get their share of the new partitions.
const VOTERS_WAIT_MAX: Duration = Duration::from_secs(10);
const VOTERS_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Another broker may make the same change concurrently, so a rejected change is tried this many
/// times before it counts as failed.
const ATTEMPTS: u32 = 3;

pub(crate) struct TopicsFile {
    /// The topics that are not applied yet, each with its number of rejections.
    left: Vec<(Topic, u32)>,
    node_id: i32,
    voters: usize,
}

impl TopicsFile {
    pub(crate) fn of(config: &Config) -> Outcome<Option<Self>> {
        let Some(path) = &config.topics_file else {
            return Ok(None);
        };
        let left = file::read(path)?
            .into_iter()
            .map(|topic| (topic, 0))
            .collect();
        let voters = config
            .replication
            .voters
            .len()
            .max(config.replication.bootstrap.len());
        Ok(Some(Self {
            left,
            node_id: config.node_id,
            voters,
        }))
    }

    /// Applies the file through the listener at `address`. On a single broker, every topic has been
    /// tried once when this function returns.
    pub(crate) fn apply_at_start(mut self, address: SocketAddr, access: Access) {
        let connected = Cluster::connect_inside(
            self.node_id,
            ClientOptions {
                bootstrap: vec![address.to_string()],
                client_id: "ottla-topics-file".to_owned(),
                timeout: TIMEOUT,
                access,
                log_notice: |remark| tracing::info!("{remark}"),
            },
        );
        let mut cluster = match connected {
            Ok(cluster) => cluster,
            Err(fault) => return log_failure(&fault.into()),
        };
        if self.voters <= 1 {
            self.attempt(&mut cluster, true);
        }
        std::thread::spawn(move || {
            if self.voters > 1 {
                self.wait_for_voters(&mut cluster);
                self.attempt(&mut cluster, true);
            }
            while !self.left.is_empty() {
                std::thread::sleep(RETRY_BACKOFF);
                self.attempt(&mut cluster, false);
            }
        });
    }

    fn wait_for_voters(&self, cluster: &mut Cluster) {
        let give_up_at = Instant::now() + VOTERS_WAIT_MAX;
        while cluster.broker_ids().map_or(0, |ids| ids.len()) < self.voters
            && Instant::now() < give_up_at
        {
            std::thread::sleep(VOTERS_POLL_INTERVAL);
        }
    }

    fn attempt(&mut self, cluster: &mut Cluster, is_first: bool) {
        self.left.retain_mut(|(topic, refusals)| {
            let Err(fault) = apply(cluster, topic) else {
                return false;
            };
            let wants_brokers = matches!(fault.id, "E1208" | "E1215");
            if wants_brokers || fault.exit == Exit::Unreachable {
                if is_first {
                    let (topic, why, hint) = (&topic.name, fault.why, fault.hint);
                    tracing::warn!(topic, why, hint, "ottla.topics.file waits for brokers");
                }
                return true;
            }
            *refusals += 1;
            if *refusals == ATTEMPTS {
                log_failure(&fault);
            }
            *refusals < ATTEMPTS
        });
    }
}

fn apply(cluster: &mut Cluster, topic: &Topic) -> Outcome {
    if let Some(difference) = compare(cluster, topic)? {
        remove(cluster, &difference, true)?;
        remove(cluster, &difference, false)?;
        for (setting, before, now) in difference.rows() {
            tracing::info!(
                topic = topic.name,
                setting,
                before,
                now,
                "ottla.topics.file is applied"
            );
        }
    }
    Ok(())
}

fn log_failure(
    Fault {
        id,
        what,
        why,
        hint,
        ..
    }: &Fault,
) {
    let hint = hint
        .as_deref()
        .unwrap_or("correct the file; `ottla apply FILE` needs no restart");
    tracing::error!(id, why, hint, "ottla.topics.file is not applied: {what}");
}
