//! The integration tests of this crate, as one binary. Each file of this folder is a module.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

mod archived_state;
mod backup;
mod beside_kafka;
mod clouds;
mod cluster;
mod columns;
mod completion;
mod console;
mod copied_groups;
mod dev;
mod files;
mod first_run;
mod folds;
mod forget;
mod formats;
mod group;
mod http;
mod http_admin;
mod http_login;
mod image;
mod import;
mod leaders;
mod messages;
mod mirror;
mod operate;
mod package;
mod quotas;
mod reference;
mod registry;
mod restore;
mod rewind;
mod rights;
mod schema;
mod server;
mod share;
mod shell;
mod state;
mod storage;
mod talk;
mod topic;
mod tour;
mod transactions;
mod tree;
mod undo;
mod undo_gaps;
mod undo_live;
mod write_gate;
mod writers;

const OTTLA: &str = env!("CARGO_BIN_EXE_ottla");

fn free_port() -> u16 {
    ottla_testkit::ports::free_port().unwrap()
}
