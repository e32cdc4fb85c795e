//! `ottla cluster health` and `ottla cluster can-stop`: what a person would look up in several
//! lists before going back to bed, or before restarting a broker. On any Kafka cluster.

use clap::Args;
use ottla_cluster_client::fault::{Exit, Fault, Outcome};
use ottla_cluster_client::health::{self, Findings};
use serde_json::json;

use crate::arguments::ClientArgs;
use crate::output::{OutputFormat, Table, say};

/// As many partitions are named of each kind of trouble.
const NAMED_MAX: usize = 5;
#[derive(Debug, Args)]
pub(crate) struct HealthArgs {}

#[derive(Debug, Args)]
pub(crate) struct CanStopArgs {
    /// Id of the broker
    broker: i32,
}

pub(super) fn run(_args: &HealthArgs, client: &ClientArgs) -> Outcome {
    let findings = health::troubles(&mut client.connect()?)?;
    print(&findings, client);
    if findings.0.is_empty() {
        say("healthy: every partition has a leader and all replicas in sync");
        return Ok(());
    }
    Err(
        Fault::new("E1217", Exit::Unhealthy, "the cluster is not healthy")
            .hint("replicas catch up by themselves once their brokers are there"),
    )
}

pub(super) fn can_stop(args: &CanStopArgs, client: &ClientArgs) -> Outcome {
    let id = args.broker;
    let findings = health::harm_of_stopping(&mut client.connect()?, id)?;
    print(&findings, client);
    if findings.0.is_empty() {
        say(&format!("broker {id} can be stopped"));
        return Ok(());
    }
    let what = format!("broker {id} cannot be stopped without harm");
    Err(Fault::new("E1218", Exit::Unhealthy, what))
}

fn print(findings: &Findings, client: &ClientArgs) {
    let mut table = Table::new(&["problem", "count", "of"]);
    for (what, of) in &findings.0 {
        let mut named = of
            .iter()
            .take(NAMED_MAX)
            .cloned()
            .collect::<Vec<_>>()
            .join(", ");
        if of.len() > NAMED_MAX {
            named.push_str(", ...");
        }
        table.row(vec![json!(what), json!(of.len()), json!(named)]);
    }
    if !findings.0.is_empty() || client.output != OutputFormat::Table {
        table.print(client.output);
    }
}
