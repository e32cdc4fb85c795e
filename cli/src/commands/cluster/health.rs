//! `ottla cluster health` and `ottla cluster can-stop`: the checks that an operator would otherwise
//! do by hand after an alert or before restarting a broker. They work with any Kafka cluster.
//! `ottla cluster acknowledge-losses` turns the losses that health reports into remarks.
//!
//! The problems that determine the result go to standard output. Remarks go to standard error.

use clap::Args;
use ottla_client::health::{self, Findings, losses};
use ottla_protocol::health::Severity;
use serde_json::json;

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, log_notice, notice, table};

/// The maximum number of partitions listed for each kind of problem.
const NAMED_MAX: usize = 5;
const HINT: &str = "follow the next step given for each problem, then check again";

#[derive(Debug, Args)]
pub(crate) struct HealthArgs {
    /// Show the problems of backups, links, tables and tiers only as remarks
    #[arg(long)]
    ignore_copies: bool,
}

#[derive(Debug, Args)]
pub(crate) struct AcknowledgeArgs {
    /// Only list the losses that would be acknowledged
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CanStopArgs {
    /// Id of the broker
    broker: i32,
}

pub(super) fn run(args: &HealthArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let findings = match args.ignore_copies {
        true => health::find_problems(&mut cluster)?.ignoring_copies(),
        false => health::find_problems_after_first_checks(&mut cluster)?,
    };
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

pub(super) fn acknowledge(args: &AcknowledgeArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let missed = match args.dry_run {
        true => losses::unacknowledged(&mut cluster)?,
        false => losses::acknowledge(&mut cluster)?,
    };
    let table = table! {
        for loss in &missed;
        "problem" => loss.problem,
        "topic" => loss.topic,
        "partition" => loss.partition,
        "first_offset" => loss.offsets.start,
        "last_offset" => loss.offsets.end - 1,
    };
    table.print_or(client.output, "no broker reports an unacknowledged loss");
    if !args.dry_run && !missed.is_empty() {
        log_notice("these losses are acknowledged, so health shows them as remarks");
    }
    Ok(())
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
        if !reported.contains(&(&problem.id, &problem.next)) {
            reported.push((&problem.id, &problem.next));
            notice!("next ({}): {}", problem.id, problem.next);
        }
    }
    match findings.restorable_ms {
        None => {}
        Some(0) => log_notice("backups: no time is known to restore all topics"),
        Some(time_ms) => {
            let time = ottla_state::time_text(time_ms);
            notice!("backups: the newest time that can be restored is {time}");
        }
    }
    for remark in &findings.remarks {
        let summary = remark.summary(NAMED_MAX);
        notice!("remark: {summary}\n  next ({}): {}", remark.id, remark.next);
    }
}
