//! Uses up offsets without giving consumers a record, so that the next record gets a chosen offset.
//!
//! A transaction marker takes one offset, and no consumer returns it. A user who may alter the
//! cluster sends markers to the leaders, a thousand at a time. Any other user ends one empty
//! transaction for each offset. On request, long gaps get aborted records instead.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use ottla_platform::{now, random_bytes, sleep};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::Request as _;
use ottla_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use ottla_protocol::types::ProducerId;

use super::{PlainWriter, RETRY_TIMEOUT_FACTOR, log_ends, other_writer, refresh};
use crate::cluster::offsets::{At, LATEST, Leaders, by_leader, by_topic};
use crate::cluster::transactions::Transactions;
use crate::cluster::{Cluster, accepted};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::record::Record;
use crate::retry::Backoff;

/// The version before the one in which a marker must raise the producer's epoch.
const MARKERS_VERSION: i16 = 1;
const MARKERS_PER_STEP: i64 = 1_000;
/// A shorter gap gets markers even if fillers are allowed.
const FILLED_GAP_MIN: i64 = 16;
const FILLERS_PER_STEP: i64 = 50_000;
const TRANSACTION_MS: i32 = 60_000;
/// The time after which a request that has failed is assumed to have no further effect.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

type Counts = BTreeMap<At, i64>;

pub struct GapFiller {
    transactional_id: String,
    /// The key of the aborted records, if they are allowed. It is random, so no application has it.
    filler_key: Option<Vec<u8>>,
    /// The producer whose markers go directly to the leaders, if the user may send them.
    direct: Option<(ProducerId, i16)>,
    transactions: Option<(Transactions, PlainWriter)>,
    leaders: Leaders,
}

/// Returns whether this user may send WriteTxnMarkers. The request names no existing topic.
pub fn may_write_markers(cluster: &mut Cluster) -> Outcome<bool> {
    if !cluster.serves(api::WriteTxnMarkersRequest::KEY) {
        return Ok(false);
    }
    let nowhere = (random_name("ottla-probe"), 0);
    let request = markers((ProducerId(0), 0), &[(&nowhere, &1)]);
    let broker = cluster.broker_ids()?.first().copied().unwrap_or(-1);
    match cluster.on_broker(broker, MARKERS_VERSION, |_version| request) {
        Ok(response) => Ok(first_error(&response) == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0),
        Err(error) if error.reason == Reason::UnsupportedApi => Ok(false),
        Err(error) => Err(error),
    }
}

impl GapFiller {
    pub fn start(
        cluster: &mut Cluster,
        transactional_id: &str,
        has_fillers: bool,
    ) -> Outcome<Self> {
        let direct = may_write_markers(cluster)?.then(|| cluster.new_producer_id());
        Ok(GapFiller {
            transactional_id: transactional_id.to_owned(),
            filler_key: has_fillers.then(|| random_name("ottla-filler").into_bytes()),
            direct: direct.transpose()?,
            transactions: None,
            leaders: Leaders::new(),
        })
    }

    /// Fills each range. Its partition must end where the range begins.
    pub fn fill(&mut self, cluster: &mut Cluster, mut gaps: BTreeMap<At, Range<i64>>) -> Outcome {
        let patience = cluster.timeout() * RETRY_TIMEOUT_FACTOR;
        let mut backoff = Backoff::within(patience);
        loop {
            gaps.retain(|_, gap| !gap.is_empty());
            if gaps.is_empty() {
                return Ok(());
            }
            let (counts, direct) = self.next_step(&gaps);
            let wanted = counts
                .iter()
                .map(|(at, n)| (at.clone(), gaps[at].start + n));
            let wanted = BTreeMap::from_iter(wanted);
            let ends = match direct {
                None => {
                    self.abort_transaction(cluster, &counts)?;
                    self.await_ends(cluster, &wanted, patience)?
                }
                Some(id) => match self.send_markers(cluster, id, &counts) {
                    Ok(()) => self.await_ends(cluster, &wanted, cluster.timeout()),
                    Err(error) => Err(error),
                }
                .or_else(|error| match error.is_retriable() && backoff.wait() {
                    true => self.ends_after_failure(cluster, &wanted),
                    false => Err(error),
                })?,
            };
            if ends == wanted {
                backoff = Backoff::within(patience);
            }
            for (at, end) in ends {
                if !(gaps[&at].start..=wanted[&at]).contains(&end) {
                    return Err(other_writer(&at, wanted[&at], end));
                }
                gaps.entry(at).and_modify(|gap| gap.start = end);
            }
        }
    }

    /// Returns how many offsets the next step fills, and the producer if it sends markers directly.
    fn next_step(&self, gaps: &BTreeMap<At, Range<i64>>) -> (Counts, Option<(ProducerId, i16)>) {
        let up_to = |least: i64, most: i64| {
            let lengths = gaps.iter().map(|(at, gap)| (at, gap.end - gap.start));
            let long = lengths.filter(|(_, length)| *length >= least);
            Counts::from_iter(long.map(|(at, length)| (at.clone(), length.min(most))))
        };
        let partitions = i64::try_from(gaps.len()).unwrap_or(i64::MAX);
        let filled = up_to(FILLED_GAP_MIN, (FILLERS_PER_STEP / partitions).max(1));
        match self.direct {
            _ if self.filler_key.is_some() && !filled.is_empty() => (filled, None),
            Some(id) => (up_to(1, (MARKERS_PER_STEP / partitions).max(1)), Some(id)),
            None => (up_to(1, 1), None),
        }
    }

    fn send_markers(
        &mut self,
        cluster: &mut Cluster,
        id: (ProducerId, i16),
        counts: &Counts,
    ) -> Outcome {
        const DOING: &str = "writing transaction markers";
        refresh(cluster, &mut self.leaders, counts.keys());
        for (leader, some) in by_leader(&self.leaders, counts.iter()) {
            if leader < 0 {
                return Err(Error::leader_not_available(DOING));
            }
            let request = markers(id, &some);
            let response = cluster.on_broker(leader, MARKERS_VERSION, |_version| request)?;
            accepted(DOING, first_error(&response), None)?;
        }
        Ok(())
    }

    /// Aborts one transaction, which has one filler fewer in each partition than its count.
    fn abort_transaction(&mut self, cluster: &mut Cluster, counts: &Counts) -> Outcome {
        let id = &self.transactional_id;
        let (transactions, writer) = match &mut self.transactions {
            Some(started) => started,
            none => {
                let started = Transactions::start(cluster, id, TRANSACTION_MS)
                    .map_err(|error| cluster.lacking(error, "WRITE", id))?;
                let producer = (started.producer_id, started.epoch);
                let writer = PlainWriter::with_id(producer, Some(started.wire_id()));
                none.insert((started, writer))
            }
        };
        counts
            .keys()
            .try_for_each(|at| transactions.add(cluster, at))?;
        let fillers_of = |count: &i64| usize::try_from(count - 1).unwrap_or(0);
        let most = counts.values().map(fillers_of).max().unwrap_or(0);
        let fillers = vec![Record::new(self.filler_key.clone(), Some(Vec::new())); most];
        let each = counts
            .iter()
            .map(|(at, count)| (at.clone(), &fillers[..fillers_of(count)]));
        writer.append(cluster, &each.collect())?;
        transactions.end(cluster, false)
    }

    /// Waits until each high watermark has reached the wanted offset. Returns the high watermarks.
    fn await_ends(
        &mut self,
        cluster: &mut Cluster,
        wanted: &Counts,
        patience: Duration,
    ) -> Outcome<Counts> {
        let partitions = BTreeSet::from_iter(wanted.keys().cloned());
        let deadline = now() + patience;
        loop {
            refresh(cluster, &mut self.leaders, wanted.keys());
            let ends = cluster.list_offsets_at(&self.leaders, &partitions, LATEST);
            let ends = ends.unwrap_or_default();
            let is_short = |(at, end): &(&At, &i64)| ends.get(*at) < Some(*end);
            let Some(((topic, partition), _)) = wanted.iter().find(is_short) else {
                return Ok(ends);
            };
            if now() >= deadline {
                let what = format!("a marker has not arrived in \"{topic}\" partition {partition}");
                return Err(Error::new(Reason::TimedOut, ErrorKind::Unavailable, what));
            }
            if ends.len() < wanted.len() {
                self.leaders.clear();
                sleep(SETTLE_TIME / 10);
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Finds out how many markers a failed step has written. Markers have no sequence numbers, so
    /// the step cannot simply be repeated.
    fn ends_after_failure(&mut self, cluster: &mut Cluster, wanted: &Counts) -> Outcome<Counts> {
        self.leaders.clear();
        let topics = BTreeSet::from_iter(wanted.keys().map(|at| at.0.clone()));
        let mut backoff = Backoff::within(cluster.timeout() * RETRY_TIMEOUT_FACTOR);
        loop {
            sleep(SETTLE_TIME);
            let mut ends = log_ends(cluster, &topics)?;
            ends.retain(|at, _| wanted.contains_key(at));
            // A new leader could lack the markers that are not replicated yet.
            if ends.values().all(|end| end.stable == end.log) {
                return Ok(ends.into_iter().map(|(at, end)| (at, end.log)).collect());
            }
            if !backoff.wait() {
                let what = "the transaction markers are not replicated";
                return Err(Error::new(Reason::TimedOut, ErrorKind::Unavailable, what));
            }
        }
    }
}

fn random_name(prefix: &str) -> String {
    format!("{prefix}-{:032x}", u128::from_le_bytes(random_bytes()))
}

/// Builds a request that writes the given number of abort markers to each partition.
fn markers((id, epoch): (ProducerId, i16), counts: &[(&At, &i64)]) -> api::WriteTxnMarkersRequest {
    let most = counts.iter().map(|one| *one.1).max().unwrap_or(0);
    let markers = (0..most).map(|number| {
        let partitions = counts.iter().filter(|one| number < *one.1).copied();
        let topics =
            by_topic(partitions, |index, _| index).map(|(name, indexes)| WritableTxnMarkerTopic {
                name,
                partition_indexes: indexes,
            });
        WritableTxnMarker {
            producer_id: api::ProducerId(id.0),
            producer_epoch: epoch,
            transaction_result: false,
            topics: topics.collect(),
            ..Default::default()
        }
    });
    api::WriteTxnMarkersRequest {
        markers: markers.collect(),
    }
}

fn first_error(response: &api::WriteTxnMarkersResponse) -> i16 {
    let topics = response.markers.iter().flat_map(|one| &one.topics);
    let mut codes = topics
        .flat_map(|one| &one.partitions)
        .map(|one| one.error_code);
    codes.find(|code| *code != 0).unwrap_or(0)
}
