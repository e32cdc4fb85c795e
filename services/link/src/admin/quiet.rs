//! Waits until topics whose producers are refused have their final end offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::{At, Found};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::plain::log_ends;
use ottla_client::transactions;
use ottla_platform::{elapsed, now, sleep};
use ottla_protocol::messages::{ListTransactionsRequest, Request as _};

pub(super) type Ends = BTreeMap<At, i64>;

/// The time in which no record may arrive. It covers the appends that a leader had accepted
/// before it learned of the change.
const INTERVAL: Duration = Duration::from_millis(150);
const NOTICE_AFTER: Duration = Duration::from_secs(3);
const OPEN_STATES: [&str; 3] = ["Ongoing", "PrepareCommit", "PrepareAbort"];
const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// Tells the user once what a command waits for, if the wait is not short.
pub(super) struct WaitNotice(Option<Instant>);

impl WaitNotice {
    pub(super) fn new() -> WaitNotice {
        WaitNotice(Some(now() + NOTICE_AFTER))
    }

    pub(super) fn log(&mut self, cluster: &Cluster, cause: &str) {
        if self.0.take_if(|due| now() >= *due).is_some() {
            cluster.log_notice(&format!("waiting, because {cause}"));
        }
    }
}

/// Returns the end offsets once the transactions in the topics have ended, all of their records are
/// replicated, and no more arrive. Fails after `wait`.
pub(super) fn ends(
    cluster: &mut Cluster,
    topics: &BTreeSet<String>,
    wait: Duration,
) -> Outcome<Ends> {
    let began = now();
    let mut last = None;
    let mut awaited = None;
    let mut notice = WaitNotice::new();
    loop {
        let (ends, cause) = match sample(cluster, topics, &mut awaited, last.as_ref()) {
            Ok((ends, None)) if last.is_some() => return Ok(ends),
            Ok((ends, cause)) => (Some(ends), cause),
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
            Some(cause) => notice.log(cluster, &cause),
            None => {}
        }
        sleep(INTERVAL);
    }
}

/// Returns the log end offsets, and why they are not final, if they are not. The first call notes
/// the transactions that are `awaited`. Later ones can add no records, and a producer that keeps
/// trying would always have one.
fn sample(
    cluster: &mut Cluster,
    topics: &BTreeSet<String>,
    awaited: &mut Option<Vec<Open>>,
    last: Option<&Ends>,
) -> Outcome<(Ends, Option<String>)> {
    let mut open = match awaited {
        Some(awaited) if awaited.is_empty() => Vec::new(),
        _ => open_transactions(cluster)?,
    };
    open.retain(|it| match awaited {
        Some(awaited) => awaited
            .iter()
            .any(|one| (&one.id, one.began_ms) == (&it.id, it.began_ms)),
        // The markers in the topics may be written before the one that commits a group's offsets.
        None => !it.topics.is_disjoint(topics) || it.is_ending && it.topics.contains(OFFSETS_TOPIC),
    });
    let open = awaited.insert(open);
    let found = log_ends(cluster, topics)?;
    let ends = Ends::from_iter(found.iter().map(|(at, end)| (at.clone(), end.log)));
    let unstable = found.iter().find(|(_, end)| end.stable < end.log);
    let cause = match (open.first(), unstable, last) {
        (Some(one), ..) => Some(format!("the transaction of \"{:.200}\" is open", one.id)),
        (_, Some(((topic, partition), end)), _) => Some(format!(
            "{topic}-{partition} has an open transaction, or records that are not replicated, from \
             offset {} on",
            end.stable
        )),
        (.., Some(last)) => later_write(cluster, last, &ends)?,
        _ => None,
    };
    Ok((ends, cause))
}

/// Names a partition that may have a record between the two offsets. Markers do not count.
pub(super) fn later_write(
    cluster: &mut Cluster,
    from: &Ends,
    to: &Ends,
) -> Outcome<Option<String>> {
    let start_of = |at: &At| (at.clone(), from.get(at).copied().unwrap_or(0));
    let mut left = Ends::from_iter(to.keys().map(start_of));
    loop {
        left.retain(|at, next| *next < to[at]);
        if left.is_empty() {
            return Ok(None);
        }
        let leaders = cluster.leaders(&left.keys().map(|at| at.0.clone()).collect())?;
        let found = cluster.first_records(&leaders, &left)?;
        for (at, next) in &mut left {
            match found.get(at) {
                Some(Found::NoneBefore(further)) if further > next => *next = *further,
                _ => {
                    return Ok(Some(format!(
                        "a producer still writes to {}-{}",
                        at.0, at.1
                    )));
                }
            }
        }
    }
}

pub(super) struct Open {
    pub(super) id: String,
    began_ms: i64,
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
                began_ms: described.transaction_start_time_ms,
                is_ending: state != OPEN_STATES[0],
                topics: topics.collect(),
            });
        }
    }
    Ok(open)
}
