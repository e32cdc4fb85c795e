//! `ottla group config`: show, set and reset the configuration of one group.

use clap::Args;
use ottla_client::configuration::Resource;

use super::announce_if_new;
use crate::arguments::ClientArgs;
use crate::commands::configure::{self, Changes};
use crate::fault::Outcome;

#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    /// Name of the group, which need not exist yet
    group: String,
    #[command(flatten)]
    changes: Changes,
}

pub(super) fn run(args: &ConfigArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let resource = Resource::Group(&args.group);
    configure::run(&resource, &args.changes, client.output, &mut cluster)?;
    announce_if_new(&mut cluster, &args.group);
    Ok(())
}
