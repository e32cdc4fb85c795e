//! The integration tests of this crate, as one binary. Each file of this folder is a module.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

mod admin_tools;
mod adopt;
mod archive;
mod bombs;
mod command_line;
mod crowd;
mod data_folder;
mod density;
mod descriptors;
mod elections;
mod group_tool;
mod health;
mod holds;
mod hostile;
mod hostile_groups;
mod http;
mod http_queues;
mod hung_disk;
mod identity;
mod kerberos;
mod kill;
mod kill_groups;
mod known_clients;
mod link;
mod log_dir_tools;
mod login;
mod lost_disks;
mod monitoring;
mod operations;
mod pipelines;
mod power;
mod recompression;
mod released;
mod replica_traffic;
mod restarts;
mod security_tools;
mod serializers;
mod share;
mod share_command;
mod start;
mod streams_groups;
mod strict;
mod tables;
mod three_brokers;
mod tier;
mod tier_attach;
mod tier_backup;
mod tier_forks;
mod tier_observe;
mod tier_outcomes;
mod tier_readers;
mod tier_repair;
mod tier_truncation;
mod tls;
mod transactions;
mod undelete;
mod views;
