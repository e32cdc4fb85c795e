//! `ottla faults`: the command line for the routes of a running `ottla dev --faults`.

use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_faults::Rule;
use serde_json::{Value, json};

use crate::access::Properties;
use crate::arguments::{BOOTSTRAP, ClientArgs};
use crate::fault::{Exit, Fault, Outcome};
use crate::http::{Address, HttpClient, path_segment};
use crate::output::Table;

/// This exceeds the time that `ottla dev` gives a broker to start or stop.
const TIMEOUT: Duration = Duration::from_secs(150);
const RULES: &str = "/dev/faults";
const RULE_COLUMNS: &[&str] = &[
    "id",
    "api",
    "topic",
    "partition",
    "group",
    "client",
    "broker",
    "error",
    "delay_ms",
    "close",
    "lose_response",
    "after",
    "count",
    "applied",
];

#[derive(Debug, Args)]
pub(crate) struct FaultsArgs {
    /// HTTP address of `ottla dev --faults` [default: localhost:8080]
    #[arg(long, value_name = "HOST:PORT", env = "OTTLA_HTTP", global = true)]
    http: Option<String>,
    #[command(subcommand)]
    command: FaultsCommand,
}

#[derive(Debug, Subcommand)]
enum FaultsCommand {
    /// Add a rule for the next requests
    ///
    /// The fields api, topic, partition, group, client and broker select requests, and count says
    /// how many (default: 1). The rule needs one of error=NAME, delay_ms=N, close and
    /// lose_response. With after, the broker applies the request before the error or the delay.
    Add {
        /// The rule's fields, such as api=Produce count=2 error=NOT_ENOUGH_REPLICAS
        #[arg(required = true)]
        fields: Vec<String>,
    },
    /// List the rules, and how often each was applied
    List,
    /// Remove all rules, and release the requests that they delay
    Clear,
    /// Remove all members from a group, so that they join again
    Rebalance {
        /// Name of the group
        group: String,
    },
    /// Stop a broker cleanly
    Stop(BrokerArgs),
    /// Kill a broker's process
    Kill(BrokerArgs),
    /// Start a stopped broker, and wait until it is in sync
    Start(BrokerArgs),
    /// Freeze a broker's process; its connections stay open
    Pause(BrokerArgs),
    /// Let a paused broker continue
    Resume(BrokerArgs),
}

#[derive(Debug, Args)]
struct BrokerArgs {
    /// Id of the broker
    broker: u16,
}

pub(crate) fn run(args: &FaultsArgs, client: &ClientArgs) -> Outcome {
    if args.http.is_none()
        && client
            .given()?
            .get(BOOTSTRAP)
            .is_some_and(|it| !it.contains(":9092"))
    {
        let what = "this command needs the HTTP address of that broker";
        return Err(Fault::usage(what).hint("pass --http, or set OTTLA_HTTP"));
    }
    let first = args.http.as_ref().and_then(|all| all.split(',').next());
    let address = Address::named(first.unwrap_or("localhost:8080"))?;
    let site = HttpClient::new(address, &Properties::new(), TIMEOUT)?;
    let control = |BrokerArgs { broker }: &BrokerArgs, action: &str| {
        let path = format!("/dev/brokers/{broker}/{action}");
        (send(&site, "POST", &path, None), &["broker", "running"][..])
    };
    let (answer, columns) = match &args.command {
        FaultsCommand::Add { fields } => {
            let rule: Rule = fields.join(",").parse().map_err(Fault::usage)?;
            (send(&site, "POST", RULES, Some(&json!(rule))), RULE_COLUMNS)
        }
        FaultsCommand::List => (send(&site, "GET", RULES, None), RULE_COLUMNS),
        FaultsCommand::Clear => (send(&site, "DELETE", RULES, None), RULE_COLUMNS),
        FaultsCommand::Rebalance { group } => {
            let path = format!("/dev/groups/{}/rebalance", path_segment(group));
            (send(&site, "POST", &path, None), &["members"][..])
        }
        FaultsCommand::Stop(broker) => control(broker, "stop"),
        FaultsCommand::Kill(broker) => control(broker, "kill"),
        FaultsCommand::Start(broker) => control(broker, "start"),
        FaultsCommand::Pause(broker) => control(broker, "pause"),
        FaultsCommand::Resume(broker) => control(broker, "resume"),
    };
    let rows = match answer? {
        Value::Array(rows) => rows,
        row => vec![row],
    };
    let mut table = Table::new(columns);
    for row in rows {
        table.row(columns.iter().map(|name| row[name].clone()).collect());
    }
    table.print_or(client.output, "there are no rules");
    Ok(())
}

fn send(site: &HttpClient, method: &str, path: &str, body: Option<&Value>) -> Outcome<Value> {
    let absent = |exit| {
        let what = format!("`ottla dev --faults` does not run at {}", site.address.url);
        Fault::new("E1413", exit, what)
    };
    let answer = site.ask(method, path, body);
    let (status, body) = answer.map_err(|why| absent(Exit::Unreachable).why(why))?;
    let body: Value = serde_json::from_slice(&body).map_err(|_| absent(Exit::NotFound))?;
    let detail = body["detail"].as_str().unwrap_or_default();
    match status {
        200 => Ok(body),
        400 => Err(Fault::usage(detail)),
        502 => Err(Fault::new("E1414", Exit::Failed, detail)),
        _ => Err(absent(Exit::NotFound)),
    }
}
