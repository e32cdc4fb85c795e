//! Enforces the feature level `ottla.version`. Nothing above the finalised level is proposed,
//! written to a snapshot or forwarded, and the level is raised only while every node is running and
//! supports it.
//!
//! Node versions come from heartbeats and are kept only in memory. A stored version would be stale
//! after a rollback, because a controller that runs the old binary writes nothing that could
//! replace it.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::types::BrokerId;

use super::wire::broker_id;
use super::{Controller, ControllerError};
use crate::command::{Command, CommandReply, NodeChange, Refusal, UpdateFeaturesError};
use crate::decide::Decision;
use crate::image::MetadataImage;
use crate::record::MetadataRecord;
use crate::version::{ClusterVersions, Level, NodeVersion, OTTLA_VERSION, Version};

/// A node counts as running for this many election timeouts after its last heartbeat.
const RUNNING_TIMEOUTS: usize = 2;

/// The versions that other nodes have announced, each with the ticks for which its node still
/// counts as running.
#[derive(Default)]
pub(super) struct PeerVersions(BTreeMap<BrokerId, (Version, usize)>);

impl PeerVersions {
    pub(super) fn tick(&mut self) {
        for (_, ticks) in self.0.values_mut() {
            *ticks = ticks.saturating_sub(1);
        }
    }
}

impl Controller {
    /// Records the version from a node's heartbeat. Call it for every heartbeat.
    pub fn note_version(&mut self, node: BrokerId, version: Version) {
        let ticks = RUNNING_TIMEOUTS * self.options.election_ticks;
        self.peer_versions.0.insert(node, (version, ticks));
    }

    /// Marks a node's process as exited, so that its version no longer counts for finalising.
    pub fn expire_version(&mut self, node: BrokerId) {
        if let Some((_, ticks)) = self.peer_versions.0.get_mut(&node) {
            *ticks = 0;
        }
    }

    /// Returns the finalised level and the versions of the voters, the registered brokers and other
    /// running nodes. A learner that is none of these is a decommissioned broker.
    pub fn versions(&self) -> ClusterVersions {
        let own = self.options.node_id;
        let peers = &self.peer_versions.0;
        let mut ids = BTreeSet::from([own]);
        let voters = self.node.store().members().voters.iter();
        ids.extend(voters.filter_map(|id| broker_id(*id)));
        if self.image.cluster_id.is_empty() {
            ids.extend(&self.options.voters);
        }
        ids.extend(self.image.brokers.iter().map(|broker| broker.id));
        let running = peers.iter().filter(|(_, (_, ticks))| *ticks > 0);
        ids.extend(running.map(|(node, _)| *node));
        let nodes = ids.into_iter().map(|node| {
            let (version, is_running) = match peers.get(&node) {
                _ if node == own => (Some(Version::current()), true),
                Some((version, ticks)) => (Some(version.clone()), *ticks > 0),
                None => (None, false),
            };
            NodeVersion {
                node,
                version,
                is_running,
            }
        });
        ClusterVersions {
            finalized: Level::of(&self.image),
            nodes: nodes.collect(),
        }
    }

    /// Refuses a command that the quorum leader may not know yet.
    pub fn check_forwarding(&self, command: &Command) -> Result<(), Refusal> {
        // A stopped voter must be removable before the upgrade is finalised.
        let leader = self.leader().and_then(|id| self.peer_versions.0.get(&id));
        if matches!(
            command,
            Command::ChangeNode {
                change: NodeChange::RemoveVoter,
                ..
            }
        ) && leader.is_some_and(|(version, _)| version.supports(command.level()))
        {
            return Ok(());
        }
        check_level(command.level(), &self.image)
    }

    /// Rejects records that another node may be unable to read. A level that is proposed but not
    /// yet committed is sufficient, because these records follow it in the log.
    pub(super) fn check_records(&self, records: &[MetadataRecord]) -> Result<(), Refusal> {
        let image = self.proposals.image().unwrap_or(&self.image);
        let mut levels = records.iter().map(MetadataRecord::level);
        levels.try_for_each(|level| check_level(level, image))
    }

    /// Returns the level for a new cluster: the highest that all initial nodes support.
    pub(super) fn initial_level(&self) -> Level {
        let nodes = self.versions().nodes.into_iter();
        let highest = nodes.map(|node| node.version.map_or(Level::BASE, |version| version.max));
        highest.min().unwrap_or(Level::BASE)
    }

    /// Rejects an accepted command that raises the level, unless every node is ready for it.
    /// `decide` cannot check this, because it knows only the broker registrations.
    pub(super) fn check_finalizing(&self, command: &Command, decision: Decision) -> Decision {
        let (Command::UpdateFeatures { updates, .. }, CommandReply::FeaturesUpdated(Ok(()))) =
            (command, &decision.reply)
        else {
            return decision;
        };
        let versions = self.versions();
        let refusal = updates.iter().find_map(|update| {
            let level = Level(update.level);
            if *update.name != *OTTLA_VERSION || level <= versions.finalized {
                return None;
            }
            let mut nodes = versions.nodes.iter();
            Some(UpdateFeaturesError::UnsupportedByBroker {
                name: update.name.clone(),
                level: update.level,
                broker: nodes.find(|node| !node.is_ready_for(level))?.node,
            })
        });
        refusal.map_or(decision, |error| {
            Decision::unchanged(CommandReply::FeaturesUpdated(Err(error)))
        })
    }
}

/// Returns the image's snapshot records that every node of the cluster can read.
pub(super) fn snapshot_records(image: &MetadataImage) -> Vec<MetadataRecord> {
    let mut records = image.snapshot();
    let finalized = Level::of(image);
    records.retain(|record| record.level() <= finalized);
    records
}

/// Fails if this node does not support the finalised level, before it encounters a record of that
/// level.
pub(super) fn check_supported(image: &MetadataImage) -> Result<(), ControllerError> {
    match Level::of(image) {
        finalized if finalized > Level::NEWEST => {
            Err(ControllerError::UnsupportedLevel { finalized })
        }
        _ => Ok(()),
    }
}

fn check_level(needed: Level, image: &MetadataImage) -> Result<(), Refusal> {
    if needed <= Level::of(image) {
        Ok(())
    } else {
        Err(Refusal::NotFinalized { needed })
    }
}
