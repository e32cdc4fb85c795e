//! The interface through which the parts of a broker reach the controller.

use std::sync::Arc;
use std::time::Instant;

use ottla_controller::raft::History;
use ottla_controller::version::ClusterVersions;
use ottla_controller::{Command, CommandReply, ControllerError, QuorumState};
use ottla_replica::lease::Lease;

use crate::suspects::Suspects;

/// Called once with the controller's answer, after the change is durable and visible in the
/// metadata cache.
pub type Done = Box<dyn FnOnce(CommandReply) + Send>;

/// Called on the controller's thread, unless the controller has stopped.
pub type Lent = Box<dyn FnOnce(Result<History, ControllerError>) + Send>;

/// The way to the cluster's controller, wherever it runs.
pub trait ControllerHandle: Send + Sync {
    fn submit(&self, command: Command, done: Done);
    fn quorum(&self) -> QuorumState;
    /// The finalised `ottla.version`, and the versions of the nodes.
    fn versions(&self) -> Arc<ClusterVersions>;
    /// This node's own copy of the metadata log.
    fn history(&self, lent: Lent);
    /// For how long this broker is a leader for others.
    fn lease(&self) -> &Arc<Lease>;
    /// This node cannot write its metadata log, so its metadata may be stale.
    fn is_stalled(&self, now: Instant) -> bool;
    /// Brokers that may be dead.
    fn suspects(&self) -> &Suspects;
}
