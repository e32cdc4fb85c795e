//! `ottla topic config`: show, set and reset the configuration of one topic.

use clap::Args;
use ottla_client::configuration::Resource;

use crate::arguments::ClientArgs;
use crate::commands::configure::{self, Changes};
use crate::commands::table::warn_of_retention;
use crate::fault::Outcome;

#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    /// Name of the topic
    topic: String,
    #[command(flatten)]
    changes: Changes,
}

pub(crate) fn run(args: &ConfigArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    cluster.existing_topics(std::slice::from_ref(&args.topic))?;
    let resource = Resource::Topic(&args.topic);
    configure::run(&resource, &args.changes, client.output, &mut cluster)?;
    warn_of_retention(&args.topic, &mut cluster);
    Ok(())
}
