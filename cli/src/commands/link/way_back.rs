//! `ottla link return`.

use clap::Args;
use ottla_client::cluster::Cluster;
use ottla_link::admin::{self, ReturnOptions, ReturnPlan, Selection};

use super::promote::OperatorArgs;
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::Outcome;
use crate::output::{OutputFormat, log_notice, notice, table};

#[derive(Debug, Args)]
pub(crate) struct ReturnArgs {
    /// The name of the link
    name: String,
    /// Return only the topics whose whole name matches; may be repeated
    #[arg(long, value_name = "REGEX")]
    topics: Vec<String>,
    /// Fill long gaps with aborted records instead of markers; consumers read them unless they have
    /// isolation.level=read_committed
    #[arg(long)]
    fillers: bool,
    /// Make the changes, instead of printing them
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    operator: OperatorArgs,
}

pub(super) fn run(args: &ReturnArgs, here: &mut Cluster, client: &ClientArgs) -> Outcome {
    let options = ReturnOptions {
        selection: Selection::new(&args.topics)?,
        has_fillers: args.fillers,
        wait: args.operator.wait,
    };
    let link = admin::existing(here, &args.name)?;
    let source = &mut args.operator.connect(&link, client)?;
    let plan = admin::plan_return(here, source, &args.name, &options)?;
    show_plan(&plan, client.output);
    if !args.yes {
        notice!("nothing was changed; --yes makes these changes");
        return Ok(());
    }
    let done = admin::return_topics(here, source, &plan, &options)?;
    let new = done.notes.iter().filter(|it| !plan.notes.contains(it));
    new.for_each(|note| log_notice(note));
    match plan.topics.len() + plan.returned.len() {
        0 => notice!("the fence is lifted"),
        topics => notice!(
            "{} returned to {}, with {} and the positions of {}; clients can write there, and only \
             read here",
            counted(topics as u64, "topic"),
            link.from,
            counted(done.records, "record"),
            counted(done.groups as u64, "group")
        ),
    }
    Ok(())
}

fn show_plan(plan: &ReturnPlan, output: OutputFormat) {
    if !plan.topics.is_empty() || output != OutputFormat::Table {
        let table = table! {
            for topic in &plan.topics;
            "topic" => topic.name,
            "records" => topic.records,
            "gap_offsets" => topic.gap_offsets,
            "new_partitions" => topic.added_partitions,
            "fence_to_lift" => topic.fence.as_ref().map(|fence| fence.changes()),
        };
        table.print(output);
    }
    for (topic, fence) in &plan.unpromoted {
        let changes = fence.changes();
        notice!("topic \"{topic}\" is not promoted, so only its fence is lifted: {changes}");
    }
    if plan.topics.is_empty() && !plan.returned.is_empty() {
        let topics = counted(plan.returned.len() as u64, "topic");
        notice!("returned already: {topics}, whose groups can only move forward at the source");
    }
    if !plan.groups.is_empty() {
        notice!(
            "groups that get their positions: {:.1000}",
            plan.groups.join(", ")
        );
    }
    if !plan.topics.is_empty() {
        log_notice(
            "producers of these topics get errors here that clients do not retry, and must send \
             those records again to the source; users, ACLs and quotas are not returned",
        );
    }
    plan.notes.iter().for_each(|note| log_notice(note));
}
