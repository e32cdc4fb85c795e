//! The controller's inputs and outputs other than commands: options, events, and the quorum state
//! shown to operators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_protocol::types::{BrokerId, Offset};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::command::CommandReply;
use crate::decide::Limits;
use crate::delta::MetadataDelta;
use crate::image::MetadataImage;
use crate::record::{ControllerAddress, MetadataRecord};

/// The part of a node's configuration that the quorum leader needs to know.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QuorumSettings {
    /// The ids in the node's `controller.quorum.voters`; empty if it does not use that key.
    pub listed_voters: Vec<BrokerId>,
    /// `None` if the node is not a controller.
    pub address: Option<ControllerAddress>,
    /// The id of the node's metadata directory. It is only shown to tools.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory_id: Option<Uuid>,
    /// The node's further controller listeners, by name. Only tools connect to them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub admin_addresses: BTreeMap<Arc<str>, ControllerAddress>,
}

#[derive(Clone, Debug)]
pub struct ControllerOptions {
    pub node_id: BrokerId,
    /// The initial voters of a new quorum, and the nodes that may become voters later. An existing
    /// quorum reads its members from disk. If empty, no quorum is bootstrapped, and any node that
    /// announces itself as a voter is accepted.
    pub voters: Vec<BrokerId>,
    /// If set, any node that announces itself as a voter is accepted, whatever `voters` has.
    pub admits_all: bool,
    /// If set, a node with an empty disk neither bootstraps a quorum nor votes. It waits until a
    /// quorum leader adds it.
    pub joins: bool,
    /// The settings that this node announces to the others.
    pub settings: QuorumSettings,
    /// The required cluster id. `None` accepts the stored id, and generates one for a new cluster.
    pub cluster_id: Option<Arc<str>>,
    /// The initial records besides the cluster id and features, used if this node bootstraps the
    /// cluster.
    pub bootstrap_records: Vec<MetadataRecord>,
    /// The seed for election timeouts, topic ids and replica placement. It must be unpredictable in
    /// production, and is the only source of randomness in simulation.
    pub seed: u64,
    pub limits: Limits,
    pub tick_interval: Duration,
    /// The minimum election timeout in ticks. A follower campaigns after the leader has been silent
    /// for one to two times this long.
    pub election_ticks: usize,
    /// A snapshot is taken after this many entries or bytes.
    pub snapshot_entries: u64,
    pub snapshot_bytes: usize,
    /// The maximum number of queued and in-flight commands. Further commands are rejected.
    pub commands_max: usize,
}

impl ControllerOptions {
    /// Returns the options for a quorum of `voters`, with the default timing.
    pub fn new(node_id: BrokerId, voters: Vec<BrokerId>, seed: u64) -> ControllerOptions {
        ControllerOptions {
            node_id,
            voters,
            admits_all: false,
            joins: false,
            settings: QuorumSettings::default(),
            cluster_id: None,
            bootstrap_records: Vec::new(),
            seed,
            limits: Limits::default(),
            tick_interval: Duration::from_millis(100),
            election_ticks: 10,
            snapshot_entries: 4_096,
            snapshot_bytes: 16 << 20,
            commands_max: 4_096,
        }
    }

    /// Returns the options for a single-node cluster.
    pub fn single(node_id: BrokerId, seed: u64) -> ControllerOptions {
        ControllerOptions::new(node_id, vec![node_id], seed)
    }
}

/// An output of the controller. The state that an event reports is already on disk.
#[derive(Clone, Debug)]
pub enum Event {
    /// The reply to a command that was submitted to this controller.
    Reply { ticket: u64, reply: CommandReply },
    /// The cluster's metadata changed. This event precedes the replies to the commands that changed
    /// it.
    Applied {
        image: Arc<MetadataImage>,
        delta: Arc<MetadataDelta>,
    },
    /// A message for another controller. It may be lost, duplicated or delayed.
    Send { to: BrokerId, message: Vec<u8> },
}

/// The metadata quorum as this node sees it. Positions are those of the metadata log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QuorumState {
    pub leader: Option<BrokerId>,
    /// Raft's term.
    pub leader_epoch: u64,
    /// Position after the last committed entry.
    pub high_watermark: Offset,
    pub voters: Vec<ReplicaState>,
    pub observers: Vec<ReplicaState>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaState {
    pub id: BrokerId,
    /// The position after that replica's last entry, or `None` if unknown. Only the leader knows it
    /// for other replicas.
    pub log_end_offset: Option<Offset>,
    /// The time since the leader last received a message from this replica, if known.
    #[serde(default)]
    pub silent_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory_id: Option<Uuid>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub admin_addresses: BTreeMap<Arc<str>, ControllerAddress>,
}
