//! `ottla cluster config`: shows, sets and resets the configuration of one broker or the
//! cluster-wide defaults.

use clap::Args;
use ottla_client::configuration::Resource;

use crate::arguments::ClientArgs;
use crate::commands::configure::{self, Changes};
use crate::fault::Outcome;

#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    /// Id of the broker [default: the cluster-wide settings]
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    #[command(flatten)]
    changes: Changes,
}

pub(super) fn run(args: &ConfigArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    cluster.metadata(Some(&[]), false)?;
    if let Some(broker) = args.broker {
        cluster.existing_broker(broker)?;
    }
    let resource = args.broker.map_or(Resource::Cluster, Resource::Broker);
    configure::run(&resource, &args.changes, client.output, &mut cluster)
}
