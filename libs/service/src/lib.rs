//! The runtime of the services that copy a log: backups, links, tables and the remote tier.
//!
//! A service says what to read and what to write. This crate picks the broker that does it
//! ([`pick_owner`]), runs it and backs off after failures ([`Lane`]), and keeps its status for
//! health checks and metrics ([`Board`]).

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::disallowed_methods))]

mod board;
mod lane;
mod owner;

pub use board::{
    Board, Condition, CopyKind, Failure, FailureKind, Finding, Pause, Remark, Reporter, Subject,
};
pub use lane::{Context, Job, JobHandle, Lane, Next};
pub use owner::pick_owner;
