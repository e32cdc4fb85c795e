//! `ottla state cluster`: shows the topics and configuration that the cluster had at a time.

use clap::Args;
use ottla_client::cut;
use ottla_state::cluster::{self, HistoryError, Resource, When};
use ottla_state::{At, StateError, time_text};
use serde_json::{Value, json};

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, log_notice};

#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    /// A time such as 2026-12-18T03:00:00Z, or an age such as 1h
    #[arg(
        long,
        value_name = "TIME",
        default_value = "latest",
        allow_hyphen_values = true
    )]
    at: String,
}

pub(super) fn run(args: &ClusterArgs, client: &ClientArgs) -> Outcome {
    let when = match cut::parse(&args.at)? {
        At::Latest => When::AgeMs(0),
        At::Age(age_ms) => When::AgeMs(age_ms),
        At::Time(time_ms) => When::TimeMs(time_ms),
        At::Offsets(_) => {
            return Err(
                Fault::usage("offsets define a cut of a topic, not of the cluster")
                    .hint("write a time or an age"),
            );
        }
    };
    let response = client.connect()?.any(|_| cluster::question(when))?;
    let then = cluster::answered(&response)?.map_err(fault)?;
    let mut table = Table::new(&["kind", "name", "partitions", "replicas", "configs"]);
    for one in &then.resources {
        table.row(vec![
            json!(one.kind),
            json!(one.name),
            json!(one.partitions),
            json!(one.replicas),
            configs(one, client.output),
        ]);
    }
    table.print(client.output);
    if client.output == OutputFormat::Table {
        log_notice(&format!("the cluster at {}", time_text(then.time_ms)));
    }
    Ok(())
}

fn configs(resource: &Resource, output: OutputFormat) -> Value {
    let pair = |(key, value): (&String, &Option<String>)| {
        format!("{key}={}", value.as_deref().unwrap_or("(secret)"))
    };
    match output {
        OutputFormat::Json | OutputFormat::Ndjson => json!(resource.configs),
        _ if resource.configs.is_empty() => Value::Null,
        _ => json!(Vec::from_iter(resource.configs.iter().map(pair)).join(" ")),
    }
}

fn fault(untold: HistoryError) -> Fault {
    match untold {
        HistoryError::Forgotten { oldest_ms } => {
            let oldest = oldest_ms.map_or_else(|| "latest".to_owned(), time_text);
            let what =
                format!("this state of the cluster cannot be rebuilt: the oldest is {oldest}");
            Fault::new("E1701", Exit::NotFound, what)
                .why("the metadata log that this broker keeps begins there")
                .hint(format!(
                    "`ottla state cluster --at {oldest}` shows that one"
                ))
        }
        HistoryError::Future { time_ms, now_ms } => StateError::Future { time_ms, now_ms }.into(),
        HistoryError::Failed(why) => Fault::new("E1703", Exit::Unreachable, why)
            .hint("try again, or ask another broker with -b"),
    }
}
