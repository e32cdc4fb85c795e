//! The protocol between the nodes of a cluster: messages and their frames, heartbeats, and the
//! decision to create a cluster or to join one. The sockets are in `server/src/peers.rs`.

pub mod formation;
pub mod heartbeats;
mod word;

pub use word::{Frame, FrameError, Greeting, Standing, Unknown, Word, next_frame, raft_frame};
