//! The changes that operators make to a node, and the reasons why they are rejected.

use std::sync::Arc;

use ottla_protocol::types::BrokerId;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeChange {
    AddVoter,
    RemoveVoter,
    /// Hands over the broker's leaderships, and keeps new ones away until `Undrain`.
    Drain,
    Undrain,
    /// Starts a decommission. The balancer then moves the replicas and submits `RemoveVoter` and
    /// `FinishDecommission`.
    Decommission,
    /// Ends an unfinished decommission, or lets a decommissioned node register again.
    CancelDecommission,
    /// Unregisters a node that is being decommissioned and has neither replicas nor a vote.
    FinishDecommission,
    /// A broker's report of whether all its log directories are cordoned.
    Cordoned(bool),
    /// Forgets the controller address of a node that is no voter.
    UnregisterController,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum NodeError {
    #[error("broker {0} is not registered")]
    UnknownBroker(BrokerId),
    #[error("node {0} is not a voter")]
    NotAVoter(BrokerId),
    #[error("node {0} is already a voter")]
    AlreadyAVoter(BrokerId),
    #[error(
        "node {0} is not connected to the leader of the quorum: start it, with a controller of \
         this cluster in controller.quorum.voters or controller.quorum.bootstrap.servers"
    )]
    NotRunning(BrokerId),
    #[error("node {0} cannot vote, because its process.roles does not include controller")]
    NotAController(BrokerId),
    #[error("node {0} is the only voter: add another voter first")]
    LastVoter(BrokerId),
    #[error(
        "without node {node}, only {running} of {voters} voters would be running, which is not a \
         majority: start or remove the stopped voters first"
    )]
    NoMajority {
        node: BrokerId,
        running: usize,
        voters: usize,
    },
    #[error(
        "topic '{topic}' has {replicas} replicas, but only {brokers} other brokers can hold them: \
         add a broker, or lower the topic's replication factor"
    )]
    NotEnoughBrokers {
        topic: Arc<str>,
        replicas: usize,
        brokers: usize,
    },
    #[error("broker {0} is the only broker that can take new partitions")]
    LastBroker(BrokerId),
    #[error("node {0} is being decommissioned, or has been: cancel the decommission first")]
    Decommissioned(BrokerId),
    #[error("node {0} is not being decommissioned")]
    NotDecommissioning(BrokerId),
    #[error("node {0} still has replicas or a vote")]
    InUse(BrokerId),
}
