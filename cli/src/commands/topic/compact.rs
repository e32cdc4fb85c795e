//! `ottla topic compact`: asks the brokers to compact their replicas of a topic now. The Kafka
//! protocol has no such request, so the command uses HTTP.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::Args;
use ottla_client::cluster::offsets::LATEST;
use serde_json::Value;

use crate::arguments::ClientArgs;
use crate::commands::first_of;
use crate::fault::{Exit, Fault, Outcome};
use crate::http::{Address, HttpClient, path_segment};
use crate::output::{Table, cells, notice};

const HTTP_HINT: &str = "use --http with the HTTP address that the broker prints at startup";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often `--wait` says what it is waiting for.
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(crate) struct CompactArgs {
    /// Names of the topics
    #[arg(required = true)]
    topics: Vec<String>,
    /// HTTP address or URL of the only broker to ask [default: all that have replicas]
    #[arg(long, value_name = "HOST:PORT", env = "OTTLA_HTTP")]
    http: Option<String>,
    /// Wait until the replicas have compacted all records that are committed now
    #[arg(long)]
    wait: bool,
}

/// A broker that has accepted the request for a topic.
struct Asked {
    site: HttpClient,
    /// The partitions of which it must have replicas. They are unknown with `--http`.
    partitions: BTreeSet<i32>,
}

pub(crate) fn run(args: &CompactArgs, client: &ClientArgs) -> Outcome {
    let mut table = Table::new(&["topic", "partitions", "status"]);
    let mut missed = Vec::new();
    let mut reached = 0;
    for topic in &args.topics {
        // A request covers the records that are committed before it.
        let ends = args.wait.then(|| end_offsets(topic, client)).transpose()?;
        let missed_before = missed.len();
        let (partitions, asked) = match &args.http {
            Some(address) => ask_one(Address::named(address)?, topic, client)?,
            None => ask_replicas(topic, client, &mut missed)?,
        };
        let mut status = "COMPACTION ASKED FOR";
        if let Some(ends) = ends.filter(|_| missed.len() == missed_before) {
            wait(topic, &asked, &ends)?;
            status = "COMPACTED";
        }
        if partitions > 0 || args.http.is_some() {
            reached += 1;
            table.row(cells![topic, partitions, status]);
        }
    }
    if !table.is_empty() {
        table.print(client.output);
    }
    let total = missed.len() + reached;
    first_of(missed, total)
}

fn end_offsets(topic: &str, client: &ClientArgs) -> Outcome<BTreeMap<i32, i64>> {
    let mut cluster = client.connect()?;
    let leaders = cluster.leaders(&BTreeSet::from([topic.to_owned()]))?;
    let partitions = leaders.keys().cloned().collect();
    let ends = cluster.list_offsets_at(&leaders, &partitions, LATEST)?;
    Ok(ends.into_iter().map(|(at, end)| (at.1, end)).collect())
}

/// Asks every broker that has a replica of the topic, and adds the unreachable ones to `missed`.
/// Returns the number of partitions of which at least one replica was reached, and those brokers.
fn ask_replicas(
    topic: &str,
    client: &ClientArgs,
    missed: &mut Vec<Fault>,
) -> Outcome<(u64, Vec<Asked>)> {
    let properties = client.properties()?;
    let mut cluster = client.connect()?;
    let metadata = cluster.metadata(Some(&[topic.to_owned()]), false)?;
    let mut brokers = BTreeMap::<i32, BTreeSet<i32>>::new();
    for partition in metadata.topics.iter().flat_map(|it| &it.partitions) {
        for id in &partition.replica_nodes {
            let hosted = brokers.entry(id.0).or_default();
            hosted.insert(partition.partition_index);
        }
    }
    if brokers.is_empty() {
        // The topic is missing or this user may not describe it. The broker's answer says which.
        let address = Address::of_cluster(&mut cluster, &properties)?;
        let address = address.ok_or_else(|| unreachable("no broker reports an HTTP address"))?;
        return ask_one(address, topic, client);
    }
    let mut asked = Vec::new();
    for (id, partitions) in brokers {
        let what = format!("the replicas of \"{topic}\" on broker {id} are not compacted");
        let outcome = match cluster.existing_broker(id) {
            Ok(()) => Address::of_broker(&mut cluster, id, &properties).and_then(|address| {
                let why = "its HTTP listener cannot be reached from this machine";
                let address = address.ok_or_else(|| unreachable(why))?;
                let site = HttpClient::new(address, &properties, client.timeout)?;
                post(&site, topic, "").map(|_| site)
            }),
            Err(_) => Err(unreachable("it is offline").hint("start it, and repeat the command")),
        };
        match outcome {
            Ok(site) => asked.push(Asked { site, partitions }),
            Err(fault) if fault.exit == Exit::Unreachable => {
                let why = fault.why.clone().unwrap_or_else(|| fault.what.clone());
                missed.push(Fault { what, ..fault }.why(why));
            }
            Err(fault) => return Err(fault),
        }
    }
    let reached = BTreeSet::from_iter(asked.iter().flat_map(|it| &it.partitions));
    Ok((reached.len() as u64, asked))
}

/// Asks one broker to compact its replicas of the topic. Returns their number, and that broker.
fn ask_one(address: Address, topic: &str, client: &ClientArgs) -> Outcome<(u64, Vec<Asked>)> {
    let site = HttpClient::new(address, &client.properties()?, client.timeout)?;
    let count = post(&site, topic, "")?["partitions"].as_u64();
    let partitions = BTreeSet::new();
    Ok((count.unwrap_or_default(), vec![Asked { site, partitions }]))
}

/// Waits until each broker's replicas are compacted up to `ends`. A broker that stops forgets the
/// request, so one that does not answer ends the wait.
fn wait(topic: &str, asked: &[Asked], ends: &BTreeMap<i32, i64>) -> Outcome {
    let mut noticed = Instant::now();
    let mut brokers = Vec::from_iter(asked);
    loop {
        let mut unfinished = Vec::new();
        for broker in brokers {
            let answer = post(&broker.site, topic, "?dry_run=true").map_err(|fault| Fault {
                what: format!(
                    "the compaction of \"{topic}\" may be incomplete: {}",
                    fault.what
                ),
                ..fault.hint("repeat the command when all brokers are running")
            })?;
            if !is_compacted(&answer, &broker.partitions, ends)? {
                unfinished.push(broker);
            }
        }
        let Some(first) = unfinished.first() else {
            return Ok(());
        };
        if noticed.elapsed() >= NOTICE_INTERVAL {
            noticed = Instant::now();
            notice!(
                "{} is not finished; compaction also waits for min.compaction.lag.ms, the state \
                 window, open transactions, backups and tables",
                first.site.address.url
            );
        }
        brokers = unfinished;
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Whether a dry run lists all of a broker's replicas, with `partitions`, as compacted to `ends`.
fn is_compacted(
    answer: &Value,
    partitions: &BTreeSet<i32>,
    ends: &BTreeMap<i32, i64>,
) -> Outcome<bool> {
    let Ok(offsets) = serde_json::from_value::<BTreeMap<i32, i64>>(answer["compacted_to"].clone())
    else {
        let what = "a broker before version 0.4.0 does not report how far it has compacted";
        return Err(Fault::new("E1107", Exit::Failed, what).hint("omit --wait"));
    };
    // An offline replica has no offset.
    let is_whole = answer["partitions"].as_u64() == Some(offsets.len() as u64)
        && partitions.iter().all(|index| offsets.contains_key(index));
    let mut offsets = offsets.iter();
    Ok(is_whole && offsets.all(|(index, offset)| Some(offset) >= ends.get(index)))
}

fn post(site: &HttpClient, topic: &str, query: &str) -> Outcome<Value> {
    let path = format!("/admin/topics/{}/compact{query}", path_segment(topic));
    let (status, answer) = site.json("POST", &path).map_err(|why| {
        unreachable(format!("the HTTP request to {} failed", site.address.url)).why(why)
    })?;
    match status {
        200 | 202 => Ok(answer),
        401 => Err(refused(topic, status, &answer).hint(site.login_hint("--http"))),
        503 => Err(unreachable("the broker is not ready").hint("repeat the command when it is")),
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
    fn a_broker_is_finished_only_when_each_of_its_replicas_has_reached_the_end() {
        let ends = BTreeMap::from([(0, 5), (1, 7), (2, 9)]);
        let judge = |count: u64, offsets: Value| {
            let answer = json!({ "partitions": count, "compacted_to": offsets });
            is_compacted(&answer, &BTreeSet::from([0]), &ends).ok()
        };
        assert_eq!(judge(2, json!({ "0": 5, "1": 8 })), Some(true));
        assert_eq!(judge(2, json!({ "0": 5, "1": 6 })), Some(false));
        assert_eq!(judge(2, json!({ "0": 5 })), Some(false));
        assert_eq!(judge(1, json!({ "1": 7 })), Some(false));
        assert_eq!(judge(1, Value::Null), None);
    }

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
