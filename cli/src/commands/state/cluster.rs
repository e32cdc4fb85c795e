//! `ottla state cluster`: shows the topics and configuration that the cluster had at a time.

use clap::Args;
use ottla_client::cut;
use ottla_state::cluster::{self, HistoryError, Resource, When};
use ottla_state::{At, StateError, time_text};
use serde_json::{Value, json};

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, notice, table};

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
            return Err(Fault::usage(
                "--at cannot be offsets for the cluster: offsets apply only to a topic",
            )
            .hint("use a time or an age"));
        }
    };
    let mut connected = client.connect()?;
    let response = connected.any(|_| cluster::query(when))?;
    let then = cluster::answered(&response)?.map_err(fault)?;
    ottla_client::visibility::note_if_partial(&mut connected)?;
    let table = table! {
        for one in &then.resources;
        "kind" => one.kind,
        "name" => one.name,
        "partitions" => one.partitions,
        "replicas" => one.replicas,
        "configs" => configs(one, client.output),
    };
    table.print(client.output);
    if client.output == OutputFormat::Table {
        notice!("the cluster at {}", time_text(then.time_ms));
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

fn fault(error: HistoryError) -> Fault {
    match error {
        HistoryError::Forgotten { oldest_ms } => {
            let oldest = oldest_ms.map_or_else(|| "latest".to_owned(), time_text);
            let what = format!(
                "the cluster's metadata at that time is no longer available: the oldest \
                     is {oldest}"
            );
            Fault::new("E1701", Exit::NotFound, what)
                .why("this broker's metadata log begins at that time")
                .hint(format!(
                    "`ottla state cluster --at {oldest}` shows the oldest available metadata"
                ))
        }
        HistoryError::Future { time_ms, now_ms } => StateError::Future { time_ms, now_ms }.into(),
        HistoryError::Failed(why) => Fault::new("E1703", Exit::Unreachable, why)
            .hint("try again, or ask another broker with -b"),
    }
}
