//! `ottla cluster`: cluster-wide commands, which work with any Kafka cluster.

mod configure;
mod describe;
mod health;
pub(super) mod log_dirs;
mod strays;
mod upgrade;

use clap::Subcommand;

use crate::arguments::ClientArgs;
use crate::fault::Outcome;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the cluster's id, its controller and its brokers
    #[command(visible_alias = "info")]
    Describe(describe::DescribeArgs),
    /// Check that all partitions are healthy, and list the problems found
    Health(health::HealthArgs),
    /// Check whether a broker can be stopped without affecting clients
    CanStop(health::CanStopArgs),
    /// Show or change the configuration of brokers
    Config(configure::ConfigArgs),
    /// Show the log directories of all brokers: state, free space and usage
    #[command(visible_alias = "log-dirs")]
    Logdirs(log_dirs::LogDirsArgs),
    /// Show the release of each node, and finalise an upgrade
    Upgrade(upgrade::UpgradeArgs),
}

pub(crate) fn run(command: &ClusterCommand, client: &ClientArgs) -> Outcome {
    match command {
        ClusterCommand::Describe(args) => describe::run(args, client),
        ClusterCommand::Health(args) => health::run(args, client),
        ClusterCommand::CanStop(args) => health::can_stop(args, client),
        ClusterCommand::Config(args) => configure::run(args, client),
        ClusterCommand::Logdirs(args) => log_dirs::run(args, client),
        ClusterCommand::Upgrade(args) => upgrade::run(args, client),
    }
}
