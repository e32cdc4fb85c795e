//! `ottla cluster health` and `ottla cluster can-stop`: the checks that an operator would otherwise
//! do by hand after an alert or before restarting a broker. They work with any Kafka cluster.
//!
//! The problems that determine the result go to standard output. Remarks go to standard error.

use clap::Args;
use ottla_client::health::{self, Findings};
use ottla_protocol::health::Severity;
use serde_json::json;

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, log_notice, notice};

/// The maximum number of partitions listed for each kind of problem.
const NAMED_MAX: usize = 5;
const HINT: &str = "follow the next step given for each problem, then check again";

#[derive(Debug, Args)]
pub(crate) struct HealthArgs {}

#[derive(Debug, Args)]
pub(crate) struct CanStopArgs {
    /// Id of the broker
    broker: i32,
}

pub(super) fn run(_args: &HealthArgs, client: &ClientArgs) -> Outcome {
    let findings = health::find_problems(&mut client.connect()?)?;
    print(&findings, client);
    let what = match findings.worst() {
        None => {
            log_notice("healthy: every partition has a leader and all replicas in sync");
            return Ok(());
        }
        Some(Severity::Unknown) => "cannot determine whether the cluster is healthy",
        Some(_) => "the cluster is not healthy",
    };
    Err(Fault::new("E1217", Exit::Unhealthy, what).hint(HINT))
}

pub(super) fn can_stop(args: &CanStopArgs, client: &ClientArgs) -> Outcome {
    let id = args.broker;
    let findings = health::impact_of_stopping(&mut client.connect()?, id)?;
    print(&findings, client);
    let what = match findings.worst() {
        None => {
            notice!("broker {id} can be stopped");
            return Ok(());
        }
        Some(Severity::Unknown) => format!("cannot determine whether broker {id} can be stopped"),
        Some(_) => format!("broker {id} cannot be stopped safely"),
    };
    Err(Fault::new("E1218", Exit::Unhealthy, what).hint(HINT))
}

fn print(findings: &Findings, client: &ClientArgs) {
    let is_for_people = client.output == OutputFormat::Table;
    let columns = ["problem", "count", "of", "id", "severity", "node", "next"];
    let columns = &columns[..if is_for_people { 3 } else { columns.len() }];
    let mut table = Table::new(columns);
    for problem in &findings.problems {
        let cells = [
            json!(problem.title()),
            json!(problem.count),
            json!(problem.names(NAMED_MAX)),
            json!(problem.id),
            json!(problem.severity),
            json!(problem.node),
            json!(problem.next),
        ];
        table.row(cells[..columns.len()].to_vec());
    }
    if !(is_for_people && table.is_empty()) {
        table.print(client.output);
    }
    let mut reported = Vec::new();
    for problem in findings.problems.iter().filter(|_| is_for_people) {
        if !reported.contains(&&problem.id) {
            reported.push(&problem.id);
            notice!("next ({}): {}", problem.id, problem.next);
        }
    }
    for remark in &findings.remarks {
        let summary = remark.summary(NAMED_MAX);
        notice!("remark: {summary}\n  next ({}): {}", remark.id, remark.next);
    }
}
