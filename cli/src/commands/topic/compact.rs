//! `ottla topic compact`: asks the brokers to compact their replicas of a topic now. The Kafka
//! protocol has no such request, so the command uses HTTP.

use std::collections::BTreeSet;

use clap::Args;
use serde_json::Value;

use crate::arguments::ClientArgs;
use crate::commands::first_of;
use crate::fault::{Exit, Fault, Outcome};
use crate::http::{Address, HttpClient, path_segment};
use crate::output::{Table, cells};

const HTTP_HINT: &str = "use --http with the HTTP address that the broker prints at startup";

#[derive(Debug, Args)]
pub(crate) struct CompactArgs {
    /// Names of the topics
    #[arg(required = true)]
    topics: Vec<String>,
    /// HTTP address or URL of the only broker to ask [default: all that have replicas]
    #[arg(long, value_name = "HOST:PORT", env = "OTTLA_HTTP")]
    http: Option<String>,
}

pub(crate) fn run(args: &CompactArgs, client: &ClientArgs) -> Outcome {
    let mut table = Table::new(&["topic", "partitions", "status"]);
    let mut missed = Vec::new();
    let mut reached = 0;
    for topic in &args.topics {
        let partitions = match &args.http {
            Some(address) => ask(Address::named(address)?, topic, client)?,
            None => ask_replicas(topic, client, &mut missed)?,
        };
        if partitions > 0 || args.http.is_some() {
            reached += 1;
            table.row(cells![topic, partitions, "COMPACTION ASKED FOR"]);
        }
    }
    if !table.is_empty() {
        table.print(client.output);
    }
    let total = missed.len() + reached;
    first_of(missed, total)
}

/// Asks every broker that has a replica of the topic, and adds the unreachable ones to `missed`.
/// Returns the number of partitions of which at least one replica was reached.
fn ask_replicas(topic: &str, client: &ClientArgs, missed: &mut Vec<Fault>) -> Outcome<u64> {
    let properties = client.properties()?;
    let mut cluster = client.connect()?;
    let metadata = cluster.metadata(Some(&[topic.to_owned()]), false)?;
    let partitions = Vec::from_iter(metadata.topics.iter().flat_map(|it| &it.partitions));
    let replicas = partitions.iter().flat_map(|it| &it.replica_nodes);
    let brokers = BTreeSet::from_iter(replicas.map(|id| id.0));
    if brokers.is_empty() {
        // The topic is missing or this user may not describe it. The broker's answer says which.
        let address = Address::of_cluster(&mut cluster, &properties)?;
        let address = address.ok_or_else(|| unreachable("no broker reports an HTTP address"))?;
        return ask(address, topic, client);
    }
    let mut reached = Vec::new();
    for id in brokers {
        let what = format!("the replicas of \"{topic}\" on broker {id} are not compacted");
        let outcome = match cluster.existing_broker(id) {
            Ok(()) => Address::of_broker(&mut cluster, id, &properties).and_then(|address| {
                let why = "its HTTP listener cannot be reached from this machine";
                ask(address.ok_or_else(|| unreachable(why))?, topic, client)
            }),
            Err(_) => Err(unreachable("it is offline").hint("start it, and repeat the command")),
        };
        match outcome {
            Ok(_) => reached.push(id),
            Err(fault) if fault.exit == Exit::Unreachable => {
                let why = fault.why.clone().unwrap_or_else(|| fault.what.clone());
                missed.push(Fault { what, ..fault }.why(why));
            }
            Err(fault) => return Err(fault),
        }
    }
    let asked = partitions
        .iter()
        .filter(|it| it.replica_nodes.iter().any(|id| reached.contains(&id.0)));
    Ok(asked.count() as u64)
}

/// Asks one broker to compact its replicas of the topic. Returns their number.
fn ask(address: Address, topic: &str, client: &ClientArgs) -> Outcome<u64> {
    let site = HttpClient::new(address, &client.properties()?, client.timeout)?;
    let path = format!("/admin/topics/{}/compact", path_segment(topic));
    let (status, answer) = site.json("POST", &path).map_err(|why| {
        unreachable(format!("the HTTP request to {} failed", site.address.url)).why(why)
    })?;
    match status {
        202 => Ok(answer["partitions"].as_u64().unwrap_or_default()),
        401 => Err(refused(topic, status, &answer).hint(site.login_hint("--http"))),
        _ => Err(refused(topic, status, &answer)),
    }
}

fn unreachable(what: impl Into<String>) -> Fault {
    Fault::new("E1101", Exit::Unreachable, what).hint(HTTP_HINT)
}

fn refused(topic: &str, status: u16, answer: &Value) -> Fault {
    let (id, exit) = match status {
        401 => ("E1610", Exit::Auth),
        403 => ("E1611", Exit::Auth),
        404 => ("E1204", Exit::NotFound),
        409 => ("E1205", Exit::Conflict),
        _ => ("E1107", Exit::Failed),
    };
    let fault = Fault::new(id, exit, format!("could not compact topic \"{topic}\""));
    match answer["detail"].as_str() {
        Some(detail) => fault.why(detail),
        None => fault.why(format!("the broker returned HTTP status {status}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn refusals_are_told_apart_with_what_the_broker_says() {
        let missing = refused("t", 404, &json!({ "detail": "no such topic" }));
        assert_eq!(
            (missing.exit, missing.why.as_deref()),
            (Exit::NotFound, Some("no such topic"))
        );
        assert_eq!(refused("t", 409, &Value::Null).exit, Exit::Conflict);
    }
}
