//! Handlers for cluster-level APIs: brokers, supported versions and features, the quorum, and
//! leader election.

pub mod api_versions;
pub mod describe_cluster;
pub mod describe_quorum;
pub mod elect_leaders;
pub mod partition_reassignments;
pub mod raft_voters;
pub mod telemetry;
pub mod unregister_broker;
pub mod unregister_controller;
pub mod update_features;
