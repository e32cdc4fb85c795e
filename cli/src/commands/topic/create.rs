//! `ottla topic create`.

use clap::Args;
use ottla_admin::own_topics::new_topic;
use ottla_client::cluster::error_text;
use ottla_client::topics::create_all;
use ottla_client::values::{config_value, key_value};
use ottla_protocol::messages as api;
use serde_json::json;

use crate::arguments::ClientArgs;
use crate::commands::first_of;
use crate::commands::table::warn_of_retention;
use crate::fault::{Fault, Outcome};
use crate::output::{OutputFormat, Table, log_notice};

const TOPIC_ALREADY_EXISTS: i16 = 36;

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Names of the topics
    #[arg(required = true)]
    topics: Vec<String>,
    /// Partitions of each topic; -1 is the broker's default
    #[arg(short, long, default_value_t = -1, allow_hyphen_values = true)]
    partitions: i32,
    /// Replicas of each partition; -1 is the broker's default
    #[arg(short, long, default_value_t = -1, allow_hyphen_values = true)]
    replication_factor: i16,
    /// Configuration, for example -c retention.ms=7d -c cleanup.policy=compact
    #[arg(short, long, value_name = "KEY=VALUE")]
    config: Vec<String>,
    /// Do not fail if the topic already exists
    #[arg(long)]
    if_not_exists: bool,
    /// Validate the request without creating anything
    #[arg(long)]
    dry_run: bool,
}

pub(crate) fn run(args: &CreateArgs, client: &ClientArgs) -> Outcome {
    let mut configs = Vec::new();
    for pair in &args.config {
        let (key, value) = key_value(pair)?;
        let value = config_value(&key, &value)?;
        configs.push((key, value));
    }
    let new = |name: &String| new_topic(name, args.partitions, args.replication_factor, &configs);
    let topics = args.topics.iter().map(new).collect::<Result<_, _>>()?;
    let mut cluster = client.connect()?;
    let response = create_all(&mut cluster, topics, args.dry_run)?;
    report(args, client.output, &response)?;
    if configs.iter().any(|it| it.0 == "ottla.table") {
        args.topics
            .iter()
            .for_each(|topic| warn_of_retention(topic, &mut cluster));
    }
    Ok(())
}

/// Whether the topic is compacted and has no state window, so that its earlier states are lost.
fn loses_earlier_states(topic: &api::create_topics_response::CreatableTopicResult) -> bool {
    let value = |key: &str| {
        let mut all = topic.configs.iter().flatten();
        all.find(|one| one.name.as_str() == key)?.value.as_deref()
    };
    value("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
        && value("ottla.state.window.ms") == Some("0")
}

fn report(
    args: &CreateArgs,
    output: OutputFormat,
    response: &api::CreateTopicsResponse,
) -> Outcome {
    let mut table = Table::new(&["topic", "partitions", "replicas", "status"]);
    let mut failures = Vec::new();
    let mut single_copy = false;
    for topic in &response.topics {
        let name = topic.name.0.as_str();
        let exists = topic.error_code == TOPIC_ALREADY_EXISTS;
        let status = match topic.error_code {
            0 if args.dry_run => "WOULD BE CREATED",
            0 => "CREATED",
            _ if exists && args.if_not_exists => "EXISTS",
            code => {
                let doing = format!("creating topic \"{name}\"");
                let message = error_text(topic.error_message.as_ref());
                failures.push(Fault::broker(&doing, code, message));
                "FAILED"
            }
        };
        single_copy |= topic.error_code == 0 && topic.replication_factor == 1;
        let known = |count: i64| if count > 0 { json!(count) } else { json!(null) };
        table.row(vec![
            json!(name),
            known(topic.num_partitions.into()),
            known(topic.replication_factor.into()),
            json!(status),
        ]);
    }
    table.print(output);
    if single_copy && args.replication_factor < 0 && output == OutputFormat::Table {
        log_notice("hint: one copy of each partition; its data is lost with that broker's disk");
    }
    if output == OutputFormat::Table && response.topics.iter().any(loses_earlier_states) {
        log_notice(
            "hint: compaction removes earlier states; -c ottla.state.window.ms=7d keeps them",
        );
    }
    first_of(failures, response.topics.len())
}
