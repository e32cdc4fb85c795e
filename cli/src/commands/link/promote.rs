//! `ottla link promote`.

use std::time::Duration;

use clap::Args;
use ottla_client::cluster::Cluster;
use ottla_client::values::{duration, show_time};
use ottla_link::admin::{self, FencePlan, Lacking, Selection};
use ottla_link::definition::Link;
use ottla_link::report::{Health, Progress};

use super::SourceArgs;
use crate::arguments::{CLIENT_ID, ClientArgs};
use crate::fault::Outcome;
use crate::output::{OutputFormat, Table, log_notice, notice, table};

#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    /// The name of the link
    name: String,
    /// Promote only the topics whose whole name matches, and go on with the others; may be repeated
    #[arg(long, value_name = "REGEX")]
    topics: Vec<String>,
    /// Promote the topics as they are, without contacting the source
    #[arg(long, conflicts_with = "fence")]
    now: bool,
    /// Stop the writes at the source first, with an ACL and a topic setting
    #[arg(long)]
    fence: bool,
    /// With --fence: make the changes, instead of printing them
    #[arg(long, requires = "fence")]
    yes: bool,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// How a command that changes the source logs in there, and how long it keeps producers waiting.
#[derive(Debug, Args)]
pub(super) struct OperatorArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Give up if transactions stay open for this long while producers are stopped
    #[arg(long, value_name = "DURATION", default_value = "90s", value_parser = duration)]
    pub(super) wait: Duration,
}

impl OperatorArgs {
    pub(super) fn connect(&self, link: &Link, client: &ClientArgs) -> Outcome<Cluster> {
        let mut properties = self.source.properties()?;
        // The link's own client id may have a quota.
        let client_id = properties.entry(CLIENT_ID.to_owned());
        client_id.or_insert_with(|| "ottla".to_owned());
        let link = Link {
            client: properties,
            ..link.clone()
        };
        self.source.connect(&link, client)
    }
}

pub(super) fn run(args: &PromoteArgs, here: &mut Cluster, client: &ClientArgs) -> Outcome {
    let name = &args.name;
    let selection = Selection::new(&args.topics)?;
    let lacking = if args.fence {
        let source = &mut args
            .operator
            .connect(&admin::existing(here, name)?, client)?;
        let plan = admin::plan_fence(here, source, name, &selection)?;
        show_plan(&plan, args.yes, client.output);
        if !args.yes {
            notice!("nothing was changed; --yes sets the fence and promotes the topics");
            return Ok(());
        }
        admin::promote_fenced(here, source, name, &selection, args.operator.wait)?
    } else {
        admin::promote_some(here, name, &selection, args.now)?
    };
    match selection.is_all() {
        true => notice!("link \"{name}\" is promoted: its topics are writable"),
        false => notice!("the topics are promoted and writable; link \"{name}\" keeps the others"),
    }
    report(&lacking, client.output);
    Ok(())
}

fn show_plan(plan: &FencePlan, is_carried_out: bool, output: OutputFormat) {
    // A program that reads the output gets one table: the plan, or the result.
    if output == OutputFormat::Table || !is_carried_out {
        let table = table! {
            for (topic, fence) in &plan.fences;
            "topic" => topic,
            "change_at_source" => fence.changes(),
        };
        table.print(output);
    }
    log_notice(
        "producers of these topics get errors at the source that clients do not retry, and must \
         send those records again to this cluster; consumers can still read there",
    );
    if plan.fences.values().any(|fence| !fence.has_acl) {
        log_notice(
            "where there is no ACL, records of up to ten bytes pass, and each attempt of a \
             transactional producer adds a marker; stop such producers first, because `link \
             return` refuses a log that has grown",
        );
    }
    plan.warnings.iter().for_each(|it| log_notice(it));
}

fn report(Lacking { partitions, notes }: &Lacking, output: OutputFormat) {
    notes.iter().for_each(|note| log_notice(note));
    log_notice(match partitions.is_empty() {
        true if notes.is_empty() => "everything that the source had is copied",
        true => "apart from that, the copies end where the source does",
        false => "records not copied, as last known; the source may have received more since:",
    });
    if !partitions.is_empty() || output != OutputFormat::Table {
        lacks(partitions).print(output);
    }
}

fn lacks(partitions: &[Progress]) -> Table {
    table! {
        for one in partitions;
        let last_error = one.last_error.as_ref().filter(|_| one.health != Health::Well);
        "topic" => one.at.0,
        "partition" => one.at.1,
        "from_offset" => one.lacks_from(),
        "not_copied" => one.lag_records(),
        "known_at" => one.heard_ms.map(show_time),
        "trouble" => last_error.map(|(_, cause)| cause),
    }
}
