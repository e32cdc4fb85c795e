//! The interface through which the parts of a broker reach the controller.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use ottla_controller::decide::DiskProblems;
use ottla_controller::raft::History;
use ottla_controller::version::ClusterVersions;
use ottla_controller::{Command, CommandReply, ControllerError, QuorumState};
use ottla_protocol::types::BrokerId;
use ottla_replica::lease::Lease;

use crate::cluster::suspects::Suspects;

/// A callback invoked once with the controller's reply, after the change is durable and visible in
/// the metadata cache.
pub type Done = Box<dyn FnOnce(CommandReply) + Send>;

/// A callback that receives the metadata history on the controller's thread. It is not called if
/// the controller has stopped.
pub type HistoryCallback = Box<dyn FnOnce(Result<History, ControllerError>) + Send>;

/// A handle to the cluster's controller, whichever node it runs on.
pub trait ControllerHandle: Send + Sync {
    fn submit(&self, command: Command, done: Done);
    fn quorum(&self) -> QuorumState;
    /// Returns the finalised `ottla.version` and the version of each node.
    fn versions(&self) -> Arc<ClusterVersions>;
    /// Passes this node's local copy of the metadata log to the callback.
    fn history(&self, callback: HistoryCallback);
    /// The lease that limits how long this broker may act as a partition leader.
    fn lease(&self) -> &Arc<Lease>;
    /// Whether this node is unable to write its metadata log, in which case its metadata may be
    /// stale.
    fn is_stalled(&self, now: Instant) -> bool;
    /// The nodes that the voters do not hear at the moment, that this node has not heard for a
    /// session, or that can write to no disk.
    fn unresponsive(&self, now: Instant) -> BTreeSet<BrokerId>;
    /// The disk problems in the heartbeats that this node receives. Every node hears the voters,
    /// and a voter hears every node.
    fn peer_disk_problems(&self, now: Instant) -> DiskProblems;
    /// The brokers that are suspected of having failed.
    fn suspects(&self) -> &Suspects;
}
