//! Waits until topics whose producers are refused have their final end offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::plain::log_ends;
use ottla_client::transactions;
use ottla_platform::{elapsed, now, sleep};
use ottla_protocol::messages::{ListTransactionsRequest, Request as _};

pub(super) type Ends = BTreeMap<At, i64>;

/// The time for which the logs must stand still. It covers the appends that a leader had accepted
/// before it learned of the change.
const INTERVAL: Duration = Duration::from_millis(150);
/// The time after which the user is told what the command waits for.
const NOTICE_AFTER: Duration = Duration::from_secs(3);
const OPEN_STATES: [&str; 3] = ["Ongoing", "PrepareCommit", "PrepareAbort"];
const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// Returns the end offsets once no transaction is open in the topics, all of their records are
/// replicated, and nothing more arrives. Fails after `wait`.
pub(super) fn ends(
    cluster: &mut Cluster,
    topics: &BTreeSet<String>,
    wait: Duration,
) -> Outcome<Ends> {
    let began = now();
    let mut last = None;
    let mut ending = None;
    let mut has_told = false;
    loop {
        let (ends, cause) = match sample(cluster, topics, &mut ending) {
            Ok((ends, None)) if last.as_ref() == Some(&ends) => return Ok(ends),
            Ok((ends, cause)) => {
                let cause = cause.or_else(|| growth(last.as_ref()?, &ends));
                (Some(ends), cause)
            }
            Err(error) if error.is_retriable() => (None, Some(error.summary())),
            Err(error) => return Err(error),
        };
        last = ends;
        match cause {
            Some(cause) if elapsed(began) >= wait => {
                let what = "the writes to the topics have not ended";
                return Err(
                    Error::new(Reason::WritesNotStopped, ErrorKind::Conflict, what).why(cause),
                );
            }
            Some(cause) if !has_told && elapsed(began) >= NOTICE_AFTER => {
                cluster.log_notice(&format!("waiting, because {cause}"));
                has_told = true;
            }
            _ => {}
        }
        sleep(INTERVAL);
    }
}

/// Returns the log end offsets, and why they are not final, if that is known.
fn sample(
    cluster: &mut Cluster,
    topics: &BTreeSet<String>,
    ending: &mut Option<BTreeSet<String>>,
) -> Outcome<(Ends, Option<String>)> {
    let open = open_transactions(cluster)?;
    let mut concerned = open.iter().filter(|it| !it.topics.is_disjoint(topics));
    let concerned = concerned.next().map(|it| it.id.clone());
    // The markers in the topics may be written before the one that commits a group's offsets. The
    // transactions that are ending are noted once, because a busy cluster always has some.
    let commits = open
        .iter()
        .filter(|it| it.is_ending && it.topics.contains(OFFSETS_TOPIC));
    let commits = BTreeSet::from_iter(commits.map(|it| it.id.clone()));
    match ending {
        _ if concerned.is_some() => *ending = None,
        Some(noted) => noted.retain(|id| commits.contains(id)),
        None => *ending = Some(commits),
    }
    let id = concerned.or_else(|| ending.as_ref()?.first().cloned());
    let ends = log_ends(cluster, topics)?;
    let unstable = ends.iter().find(|(_, end)| end.stable < end.log);
    let cause = id
        .map(|id| format!("the transaction of \"{id:.200}\" is open"))
        .or_else(|| {
            unstable.map(|((topic, partition), end)| {
            format!(
                "{topic}-{partition} has an open transaction, or records that are not replicated, \
                 from offset {} on",
                end.stable
            )
        })
        });
    Ok((
        ends.into_iter().map(|(at, end)| (at, end.log)).collect(),
        cause,
    ))
}

fn growth(before: &Ends, after: &Ends) -> Option<String> {
    let mut all = after.iter();
    let ((topic, partition), _) = all.find(|(at, end)| before.get(*at) != Some(end))?;
    Some(format!("a producer still writes to {topic}-{partition}"))
}

pub(super) struct Open {
    pub(super) id: String,
    is_ending: bool,
    /// The topics that are still to get a marker, even if they have no record of the transaction.
    topics: BTreeSet<String>,
}

/// Returns the unfinished transactions that this user may describe. Kafka lists them since 3.0.
pub(super) fn open_transactions(cluster: &mut Cluster) -> Outcome<Vec<Open>> {
    let mut open = Vec::new();
    if !cluster.serves(ListTransactionsRequest::KEY) {
        return Ok(open);
    }
    for (id, ..) in transactions::list(cluster, &OPEN_STATES.map(str::to_owned))? {
        let described = match transactions::describe(cluster, &id) {
            Err(error) if error.kind == ErrorKind::NotFound => continue,
            described => described?,
        };
        let state = described.transaction_state.as_str();
        if OPEN_STATES.contains(&state) {
            let topics = described.topics.iter().map(|it| it.topic.0.to_string());
            open.push(Open {
                id,
                is_ending: state != OPEN_STATES[0],
                topics: topics.collect(),
            });
        }
    }
    Ok(open)
}
