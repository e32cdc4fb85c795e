//! The protocol between the nodes of a cluster: messages and their frames, heartbeats, and the
//! decision to create a cluster or to join one. The sockets are in `server/src/peers.rs`.

pub mod formation;
pub mod heartbeats;
mod message;

pub use message::{
    Frame, FrameError, Greeting, MembershipState, PeerMessage, Unknown, next_frame, raft_frame,
};
