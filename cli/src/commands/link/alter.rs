//! `ottla link alter`: its arguments.

use clap::{ArgGroup, Args};
use ottla_client::cluster::Cluster;
use ottla_link::admin::{self, Change, Connection};
use ottla_link::definition::Link;

use super::{SourceArgs, report_change};
use crate::arguments::ClientArgs;
use crate::fault::Outcome;
use crate::output::notice;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true).args([
    "from", "source_config", "source_property", "topics", "exclude", "acls", "no_acls", "quotas",
    "no_quotas",
])))]
pub(crate) struct AlterArgs {
    /// The name of the link
    name: String,
    /// New bootstrap servers of the same source; give its client properties again, too
    #[arg(long, value_name = "HOST:PORT")]
    from: Option<String>,
    #[command(flatten)]
    source: SourceArgs,
    /// Replace the patterns of the topics to mirror; may be repeated
    #[arg(long, value_name = "REGEX")]
    topics: Vec<String>,
    /// Replace the patterns of the topics to leave out; '' leaves out none; may be repeated
    #[arg(long, value_name = "REGEX")]
    exclude: Vec<String>,
    /// Start to follow the source's ACLs; this needs a super user
    #[arg(long, conflicts_with = "no_acls")]
    acls: bool,
    /// Stop following the source's ACLs; the copied ones stay
    #[arg(long)]
    no_acls: bool,
    /// Start to follow the source's quotas
    #[arg(long, conflicts_with = "no_quotas")]
    quotas: bool,
    /// Stop following the source's quotas; the copied ones stay
    #[arg(long)]
    no_quotas: bool,
}

pub(super) fn run(args: &AlterArgs, here: &mut Cluster, client: &ClientArgs) -> Outcome {
    let name = &args.name;
    let mut reached = None;
    if args.from.is_some() || args.source.is_given() {
        let stored = admin::existing(here, name)?;
        let link = Link {
            from: args.from.clone().unwrap_or_else(|| stored.from.clone()),
            client: args.source.properties()?,
            ..stored
        };
        reached = Some((args.source.connect(&link, client)?, link));
    }
    let pattern = |all: &[String]| (!all.is_empty()).then(|| all.join("|"));
    let switch = |on: bool, off: bool| (on || off).then_some(on);
    let change = Change {
        connection: reached.as_mut().map(|(source, link)| Connection {
            from: link.from.clone(),
            client: link.client.clone(),
            source,
        }),
        topics: pattern(&args.topics),
        exclude: pattern(&args.exclude),
        copies_acls: switch(args.acls, args.no_acls),
        copies_quotas: switch(args.quotas, args.no_quotas),
    };
    let status = admin::alter(here, name, change)?;
    notice!("link \"{name}\" is changed");
    report_change(status, args.acls || args.quotas, client.output)
}
