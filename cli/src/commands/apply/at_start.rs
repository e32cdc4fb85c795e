//! Applies `ottla.topics.file` when a broker starts. The server runs this as its startup job.
//!
//! An unreadable file fails the start. A change that the cluster rejects is logged and the broker
//! keeps running, because serving its data matters more than the change. A topic that needs more
//! brokers than are available waits for them without blocking other topics.

use ottla_client::cluster::Cluster;
use ottla_client::error::Error;
use ottla_config::Config;

use super::file::{self, Topic};
use super::{compare, remove};
use crate::fault::{Exit, Fault, Outcome};

/// Another broker may make the same change concurrently, so a rejected change is tried this many
/// times before it counts as failed.
const ATTEMPTS: u32 = 3;

pub(crate) struct TopicsFile {
    /// The topics that are not applied yet, each with its number of rejections.
    left: Vec<(Topic, u32)>,
    is_first_attempt: bool,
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
        Ok(Some(Self {
            left,
            is_first_attempt: true,
        }))
    }

    /// Tries to apply the remaining topics. Returns true if no further attempt is needed.
    pub(crate) fn attempt(&mut self, cluster: Result<&mut Cluster, Error>) -> bool {
        let Ok(cluster) = cluster.map_err(|error| log_failure(&error.into())) else {
            return true;
        };
        let is_first = std::mem::take(&mut self.is_first_attempt);
        self.left.retain_mut(|(topic, refusals)| {
            let Err(fault) = apply(cluster, topic) else {
                return false;
            };
            let wants_brokers = matches!(fault.id, "E1208" | "E1215");
            if wants_brokers || fault.exit == Exit::Unreachable {
                if is_first {
                    let topic = &topic.name;
                    let why = fault.why;
                    let hint = fault.hint;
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
        self.left.is_empty()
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

fn log_failure(fault: &Fault) {
    let Fault { id, what, why, .. } = fault;
    let hint = fault
        .hint
        .as_deref()
        .unwrap_or("correct the file; `ottla apply FILE` needs no restart");
    tracing::error!(id, why, hint, "ottla.topics.file is not applied: {what}");
}
