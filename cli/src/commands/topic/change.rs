//! `ottla topic delete` and `ottla topic alter`.

use clap::Args;
use ottla_cluster_client::cluster::{said, topic_name};
use ottla_cluster_client::fault::{Exit, Fault, Outcome};
use ottla_protocol::messages as api;
use serde_json::json;

use super::matching;
use crate::arguments::ClientArgs;
use crate::commands::first_of;
use crate::output::{Table, confirmed, say};

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Names of the topics
    #[arg(required = true)]
    topics: Vec<String>,
    /// The names are regular expressions; internal topics are only deleted by their exact name
    #[arg(short = 'e', long)]
    regex: bool,
    /// Show what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct AlterArgs {
    /// Name of the topic
    topic: String,
    /// The new total number of partitions
    #[arg(short, long)]
    partitions: Option<i32>,
    /// The new number of replicas of each partition: more are filled first, fewer go at once
    #[arg(short, long, conflicts_with = "partitions")]
    replicas: Option<usize>,
    /// Only check whether it would work
    #[arg(long)]
    dry_run: bool,
}

pub(crate) fn delete(args: &DeleteArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let names = match args.regex {
        true => spare_internal(&args.topics, matching(&mut cluster, &args.topics)?),
        false => args.topics.clone(),
    };
    if names.is_empty() {
        return Err(Fault::new("E1204", Exit::NotFound, "no topic matches"));
    }
    let mut table = Table::new(&["topic", "status"]);
    if args.dry_run {
        cluster.existing_topics(&names)?;
        names
            .iter()
            .for_each(|name| table.row(vec![json!(name), json!("WOULD BE DELETED")]));
        table.print(client.output);
        return Ok(());
    }
    let question = format!("Delete {} with all data?", names.join(", "));
    if !args.yes && !confirmed(&question) {
        return Err(Fault::usage("nothing was deleted").hint("add --yes to delete without asking"));
    }
    let timeout_ms = cluster.timeout_ms();
    let response = cluster.on_controller(|version| {
        let mut request = api::DeleteTopicsRequest::default();
        request.timeout_ms = timeout_ms;
        if version >= 6 {
            request.topics = names
                .iter()
                .map(|name| {
                    let mut topic = api::delete_topics_request::DeleteTopicState::default();
                    topic.name = Some(topic_name(name));
                    topic
                })
                .collect();
        } else {
            request.topic_names = names.iter().map(|name| topic_name(name)).collect();
        }
        request
    })?;
    let mut failures = Vec::new();
    for result in &response.responses {
        let name = result.name.as_ref().map_or("", |name| name.0.as_str());
        if result.error_code != 0 {
            let message = said(result.error_message.as_ref());
            failures.push(match result.error_code {
                3 => cluster.unknown_topic(name),
                code => Fault::broker(&format!("deleting topic \"{name}\""), code, message),
            });
        }
        let status = if result.error_code == 0 {
            "DELETED"
        } else {
            "FAILED"
        };
        table.row(vec![json!(name), json!(status)]);
    }
    table.print(client.output);
    first_of(failures, response.responses.len())
}

/// Without the internal topics (groups' offsets, transactions' states) that no expression names
/// letter by letter.
fn spare_internal(expressions: &[String], found: Vec<(String, bool)>) -> Vec<String> {
    let (meant, spared): (Vec<_>, Vec<_>) = found
        .into_iter()
        .partition(|(name, is_internal)| !is_internal || expressions.contains(name));
    for (name, _) in spared {
        say(&format!(
            "{name} is internal and stays; only its exact name deletes it"
        ));
    }
    meant.into_iter().map(|(name, _)| name).collect()
}

pub(crate) fn alter(args: &AlterArgs, client: &ClientArgs) -> Outcome {
    if let Some(count) = args.replicas {
        return super::replicas::change(&args.topic, count, args.dry_run, client);
    }
    let Some(partitions) = args.partitions else {
        return Err(
            Fault::usage("nothing to change is named").hint("add --partitions or --replicas")
        );
    };
    let mut cluster = client.connect()?;
    cluster.existing_topics(std::slice::from_ref(&args.topic))?;
    let timeout_ms = cluster.timeout_ms();
    let response = cluster.on_controller(|_version| {
        let mut topic = api::create_partitions_request::CreatePartitionsTopic::default();
        topic.name = topic_name(&args.topic);
        topic.count = partitions;
        topic.assignments = None;
        let mut request = api::CreatePartitionsRequest::default();
        request.topics = vec![topic];
        request.timeout_ms = timeout_ms;
        request.validate_only = args.dry_run;
        request
    })?;
    let mut table = Table::new(&["topic", "partitions", "status"]);
    for result in &response.results {
        if result.error_code != 0 {
            let doing = format!("altering topic \"{}\"", args.topic);
            let message = said(result.error_message.as_ref());
            return Err(Fault::broker(&doing, result.error_code, message));
        }
        let status = if args.dry_run {
            "WOULD BE ALTERED"
        } else {
            "ALTERED"
        };
        table.row(vec![json!(args.topic), json!(partitions), json!(status)]);
    }
    table.print(client.output);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_deletes_an_internal_topic_only_when_it_is_its_name() {
        let found = || {
            vec![
                ("orders".to_owned(), false),
                ("__consumer_offsets".to_owned(), true),
            ]
        };
        let names = |expressions: &[&str]| {
            let expressions: Vec<String> = expressions.iter().map(ToString::to_string).collect();
            spare_internal(&expressions, found())
        };
        assert_eq!(names(&[".*"]), ["orders"]);
        assert_eq!(names(&[".*", "__consumer_offsets"]).len(), 2);
    }
}
