//! `ottla group list`.

use clap::Args;
use serde_json::json;

use crate::arguments::ClientArgs;
use crate::commands::spelled;
use crate::fault::Outcome;
use crate::output::{OutputFormat, Table, log_notice};

/// The group states in the brokers' spelling. Brokers compare them case-sensitively.
pub(crate) const STATES: [&str; 8] = [
    "Stable",
    "Empty",
    "PreparingRebalance",
    "CompletingRebalance",
    "Assigning",
    "Reconciling",
    "NotReady",
    "Dead",
];
const TYPES: [&str; 4] = ["classic", "consumer", "share", "streams"];

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only groups in these states, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = STATES, ignore_case = true)]
    state: Vec<String>,
    /// Only groups of these types, separated by commas
    #[arg(
        long = "type",
        value_name = "TYPE",
        value_delimiter = ',',
        value_parser = TYPES,
        ignore_case = true
    )]
    kind: Vec<String>,
}

pub(super) fn run(args: &ListArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let (states, types) = (spelled(&args.state, &STATES), spelled(&args.kind, &TYPES));
    let groups = cluster.list_groups(&states, &types)?;
    let mut table = Table::new(&["group", "state", "type", "protocol_type", "coordinator"]);
    for listed in &groups {
        table.row(vec![
            json!(listed.group),
            json!(listed.state),
            json!(listed.kind),
            json!(listed.protocol_type),
            json!(listed.coordinator),
        ]);
    }
    table.print(client.output);
    if groups.is_empty() && client.output == OutputFormat::Table {
        log_notice(match states.is_empty() && types.is_empty() {
            true => "no groups yet; `ottla consume TOPIC --group NAME` makes one",
            false => "no group matches",
        });
    }
    Ok(())
}
