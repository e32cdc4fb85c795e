//! The protocol between the nodes of a cluster: messages and their frames, heartbeats, the decision
//! to create a cluster or to join one, and the rules for two clusters or two processes that claim
//! one node id. The sockets are in `server/src/peers.rs`.

pub(crate) mod claims;
pub mod formation;
pub mod heartbeats;
mod message;
pub mod processes;
mod session_timeout;

pub use message::{
    Frame, FrameError, Greeting, MembershipState, NOT_REGISTERED, PeerMessage, Rejection, Unknown,
    next_frame, raft_frame,
};
pub use session_timeout::SessionTimeout;
