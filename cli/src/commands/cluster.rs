//! `ottla cluster`: cluster-wide commands, which work with any Kafka cluster.

mod balance;
mod configure;
mod decommission;
mod describe;
mod drain;
mod elect;
mod health;
pub(super) mod log_dirs;
mod moves;
mod partitions_file;
pub(super) mod progress;
mod reassign;
mod strays;
mod upgrade;
mod voter;

use clap::Subcommand;

use crate::arguments::ClientArgs;
use crate::fault::Outcome;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the cluster's id, its controller and its brokers
    #[command(visible_alias = "info")]
    Describe(describe::DescribeArgs),
    /// Check that all partitions and their copies are healthy, and list the problems found
    Health(health::HealthArgs),
    /// Accept that backups, links, tables or tiers have missed records (Ottla brokers)
    AcknowledgeLosses(health::AcknowledgeArgs),
    /// Check whether a broker can be stopped without affecting clients
    CanStop(health::CanStopArgs),
    /// Show or change the configuration of brokers
    Config(configure::ConfigArgs),
    /// Show the log directories of all brokers: state, free space and usage
    #[command(visible_alias = "log-dirs")]
    Logdirs(log_dirs::LogDirsArgs),
    /// Show the release of each node, and finalise an upgrade
    Upgrade(upgrade::UpgradeArgs),
    /// Even out the replicas, leaders and bytes of the brokers
    Balance(balance::BalanceArgs),
    /// List the partitions that are being moved; await, limit or cancel the moves
    Moves(moves::MovesArgs),
    /// Move the partitions that a JSON file of kafka-reassign-partitions lists
    Reassign(reassign::ReassignArgs),
    /// Make the preferred replicas the leaders, or force an election for offline partitions
    Elect(elect::ElectArgs),
    /// Hand over the partitions that a broker leads, for maintenance (Ottla brokers)
    Drain(drain::DrainArgs),
    /// Let a drained broker lead partitions again (Ottla brokers)
    Undrain(drain::DrainArgs),
    /// Move all replicas off a node, remove its vote and unregister it (Ottla brokers)
    Decommission(decommission::DecommissionArgs),
    /// List, add or remove the voters of the metadata quorum
    #[command(subcommand, visible_alias = "voters")]
    Voter(voter::VoterCommand),
}

pub(crate) fn run(command: &ClusterCommand, client: &ClientArgs) -> Outcome {
    match command {
        ClusterCommand::Describe(args) => describe::run(args, client),
        ClusterCommand::Health(args) => health::run(args, client),
        ClusterCommand::AcknowledgeLosses(args) => health::acknowledge(args, client),
        ClusterCommand::CanStop(args) => health::can_stop(args, client),
        ClusterCommand::Config(args) => configure::run(args, client),
        ClusterCommand::Logdirs(args) => log_dirs::run(args, client),
        ClusterCommand::Upgrade(args) => upgrade::run(args, client),
        ClusterCommand::Balance(args) => balance::run(args, client),
        ClusterCommand::Moves(args) => moves::run(args, client),
        ClusterCommand::Reassign(args) => reassign::run(args, client),
        ClusterCommand::Elect(args) => elect::run(args, client),
        ClusterCommand::Drain(args) => drain::drain(args, client),
        ClusterCommand::Undrain(args) => drain::undrain(args, client),
        ClusterCommand::Decommission(args) => decommission::run(args, client),
        ClusterCommand::Voter(command) => voter::run(command, client),
    }
}
