//! `ottla topic delete` and `ottla topic alter`.

use clap::Args;
use ottla_client::topics::{add_partitions, delete_all};
use serde_json::json;

use super::matching;
use crate::arguments::ClientArgs;
use crate::commands::first_of;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{Table, confirmed, log_notice};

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
    /// Do not ask for confirmation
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
    /// The new number of replicas of each partition, on live brokers and across racks
    #[arg(short, long, conflicts_with = "partitions")]
    replicas: Option<usize>,
    /// Validate the change without applying it
    #[arg(long)]
    dry_run: bool,
}

pub(crate) fn delete(args: &DeleteArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let names = match args.regex {
        true => without_internal(&args.topics, matching(&mut cluster, &args.topics)?),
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
    let mut failures = Vec::new();
    for (name, outcome) in delete_all(&mut cluster, &names)? {
        let status = if outcome.is_ok() { "DELETED" } else { "FAILED" };
        table.row(vec![json!(name), json!(status)]);
        failures.extend(outcome.err());
    }
    table.print(client.output);
    first_of(failures, names.len())
}

/// Returns the names in `found`, without the internal topics (group offsets, transaction state)
/// that no expression names exactly.
pub(crate) fn without_internal(expressions: &[String], found: Vec<(String, bool)>) -> Vec<String> {
    let (meant, spared): (Vec<_>, Vec<_>) = found
        .into_iter()
        .partition(|(name, is_internal)| !is_internal || expressions.contains(name));
    for (name, _) in spared {
        log_notice(&format!(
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
    add_partitions(&mut cluster, &args.topic, partitions, args.dry_run)?;
    let status = if args.dry_run {
        "WOULD BE ALTERED"
    } else {
        "ALTERED"
    };
    let mut table = Table::new(&["topic", "partitions", "status"]);
    table.row(vec![json!(args.topic), json!(partitions), json!(status)]);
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
            without_internal(&expressions, found())
        };
        assert_eq!(names(&[".*"]), ["orders"]);
        assert_eq!(names(&[".*", "__consumer_offsets"]).len(), 2);
    }
}
