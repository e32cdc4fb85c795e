//! Scans a topic without a group, from a start position to an end position, returning only the
//! matching records. The position of a scan is a cursor such as `0:120,1:98`, which has the next
//! offset of each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use ottla_admin::filter::Filter;
use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::consumer::place::ReadPosition;
use ottla_client::consumer::reader::{PollLimits, Reader, ReaderOptions, spans};
use ottla_client::error::Error;
use ottla_client::record::Record;
use ottla_protocol::error::ErrorCode;
use ottla_registry::codec::Decoder;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::decode::{Decode, Format};
use crate::problem::{Answer, Problem};

/// The limits of one read. They also determine how quickly a disconnected client is noticed.
pub(crate) const PORTION: PollLimits<'static> = PollLimits {
    wait: Duration::from_millis(150),
    records: 10_000,
    size_bytes: 1 << 20,
    topic: None,
};
/// How often a scan without an end checks for new partitions.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub(crate) enum Isolation {
    ReadCommitted,
    ReadUncommitted,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Selection {
    /// `start`, `end`, an offset, `-10` for the last ten of each partition, or a time:
    /// `@2026-11-24T09:00:00Z`, `@-2h`, `@1795510800000`.
    from: Option<String>,
    /// The first record to exclude, in the same notation as `from`.
    until: Option<String>,
    /// Continues where an earlier response ended, overriding `from`. `0:120,1:98` has the next
    /// offset of each partition. Partitions that are not listed are read from their start.
    pub(crate) cursor: Option<String>,
    /// The first offset to exclude in each partition, written like a cursor. Partitions that are
    /// not listed are not read. It cannot be combined with `until`.
    before: Option<String>,
    /// Only this partition.
    partition: Option<i32>,
    /// Only records with this key.
    key: Option<String>,
    /// Only records with this text in their key, their value or a header's value.
    #[serde(rename = "match")]
    text: Option<String>,
    /// Only records that satisfy all terms, such as `status=paid amount>100 header.source~web`. A
    /// term without an operator is a text to search for. Fields with a schema need `decode`.
    filter: Option<String>,
    /// Makes `filter` distinguish upper and lower case.
    match_case: Option<bool>,
    /// The maximum number of records.
    #[schemars(range(min = 1))]
    pub(crate) limit: Option<u32>,
    /// `read_uncommitted` also shows the records of open and aborted transactions.
    isolation: Option<Isolation>,
    /// Decodes keys and values that have a schema id: as JSON with `json`, or as a string of that
    /// JSON with `text`.
    pub(crate) decode: Option<Decode>,
    /// The format in which keys are stored.
    pub(crate) key_format: Option<Format>,
    /// The format in which values are stored.
    pub(crate) value_format: Option<Format>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Cursor(pub(crate) BTreeMap<i32, i64>);

impl Cursor {
    pub(crate) fn parse(text: &str) -> Answer<Cursor> {
        let pair = |pair: &str| {
            let (partition, offset) = pair.trim().split_once(':')?;
            let pair = (partition.parse().ok()?, offset.parse().ok()?);
            matches!(pair, (0.., 0..)).then_some(pair)
        };
        let invalid = || Problem::usage(format!("\"{text}\" is not a cursor such as 0:120,1:98"));
        let mut offsets = BTreeMap::new();
        for one in text.split(',') {
            let (partition, offset): (i32, i64) = pair(one).ok_or_else(invalid)?;
            if *offsets.entry(partition).or_insert(offset) != offset {
                let detail = format!("partition {partition} is named twice with different offsets");
                return Err(Problem::usage(detail));
            }
        }
        Ok(Cursor(offsets))
    }
}

impl std::fmt::Display for Cursor {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (place, (partition, offset)) in self.0.iter().enumerate() {
            let comma = if place == 0 { "" } else { "," };
            write!(out, "{comma}{partition}:{offset}")?;
        }
        Ok(())
    }
}

pub(crate) enum ScanKind {
    Page,
    Stream,
}

pub(crate) struct Scan {
    reader: Reader,
    decoder: Decoder,
    topic: String,
    selection: Selection,
    filter: Filter,
    /// The offset at which each partition ends.
    stops: BTreeMap<At, i64>,
    until: Option<ReadPosition>,
    before: Option<Cursor>,
    /// The number of requested offsets that cannot be read until a transaction has ended.
    pub(crate) held_back: i64,
    refreshed_at: Instant,
    /// The number of records examined, whether they matched or not.
    pub(crate) scanned: usize,
    /// The size limit of one poll.
    pub(crate) portion_bytes: usize,
}

impl Scan {
    /// Starts a scan. `kind` determines the defaults for `from` and `until`.
    pub(crate) fn begin(
        cluster: Cluster,
        decoder: Decoder,
        topic: String,
        selection: Selection,
        kind: ScanKind,
    ) -> Answer<Scan> {
        let (from, until) = match kind {
            ScanKind::Page => (ReadPosition::Start, Some(ReadPosition::End)),
            ScanKind::Stream => (ReadPosition::End, None),
        };
        let now = SystemTime::now();
        let named = selection
            .from
            .as_ref()
            .map(|text| ReadPosition::parse(text, now));
        let from = named.transpose()?.unwrap_or(from);
        let named = selection
            .until
            .as_ref()
            .map(|text| ReadPosition::parse_until(text, now));
        let before = selection.before.as_deref().map(Cursor::parse).transpose()?;
        let until = match (named.transpose()?, &before) {
            (named, None) => named.or(until),
            (None, Some(_)) => Some(ReadPosition::End),
            _ => return Err(Problem::usage("give either until or before, not both")),
        };
        let (from, cursor) = match &selection.cursor {
            Some(text) => (ReadPosition::Start, Cursor::parse(text)?),
            None => (from, Cursor::default()),
        };
        let read_committed = selection.isolation != Some(Isolation::ReadUncommitted);
        let reading = ReaderOptions {
            read_committed,
            has_end: until.is_some(),
            endless: false,
            lost: None,
        };
        let mut scan = Scan {
            reader: Reader::new(cluster, reading),
            decoder,
            topic,
            filter: Filter::parse(
                selection.filter.as_deref().unwrap_or_default(),
                selection.match_case == Some(true),
            )
            .map_err(invalid_filter)?,
            stops: BTreeMap::new(),
            selection,
            until,
            before,
            held_back: 0,
            refreshed_at: Instant::now(),
            scanned: 0,
            portion_bytes: PORTION.size_bytes,
        };
        scan.assign(from, &cursor)?;
        Ok(scan)
    }

    /// Assigns the topic's partitions to the reader. Those that `cursor` does not list start at
    /// `from`.
    fn assign(&mut self, from: ReadPosition, cursor: &Cursor) -> Answer<()> {
        let cluster = &mut self.reader.cluster;
        let topic = &self.topic;
        let metadata = cluster.existing_topics(std::slice::from_ref(topic))?;
        let count = metadata
            .first()
            .map_or(0, |metadata| metadata.partitions.len());
        let wanted = match self.selection.partition {
            None => 0..count as i32,
            Some(one) if (0..count as i32).contains(&one) => one..one + 1,
            Some(other) => return Err(Error::no_partition(topic, other, count).into()),
        };
        let before = self.before.as_ref().map(|before| &before.0);
        let wanted = wanted.filter(|index| before.is_none_or(|it| it.contains_key(index)));
        let partitions: BTreeSet<At> = wanted.map(|index| (topic.clone(), index)).collect();
        let leaders = cluster.leaders(&BTreeSet::from([topic.clone()]))?;
        // These ends are read first, so that only a transaction can make the later ones lower.
        let mut requested = BTreeMap::new();
        if let Some(until) = self.until {
            cluster.end_at_open_transactions(false);
            requested = ReadPosition::End.offsets(cluster, &leaders, &partitions)?;
            if until != ReadPosition::End {
                let stops = until.offsets(cluster, &leaders, &partitions)?;
                lower(&mut requested, |at| stops.get(at));
            }
            lower(&mut requested, |at| before?.get(&at.1));
        }
        let read_committed = self.selection.isolation != Some(Isolation::ReadUncommitted);
        cluster.end_at_open_transactions(read_committed);
        let mut next = from.offsets(cluster, &leaders, &partitions)?;
        next.extend(
            cursor
                .0
                .iter()
                .map(|(index, offset)| ((topic.clone(), *index), *offset)),
        );
        let ends = ReadPosition::End.offsets(cluster, &leaders, &partitions)?;
        let mut stop = self
            .until
            .unwrap_or(ReadPosition::Offset(i64::MAX))
            .offsets(cluster, &leaders, &partitions)?;
        if self.until.is_some() {
            lower(&mut stop, |at| ends.get(at));
            lower(&mut stop, |at| before?.get(&at.1));
        }
        let held_back = requested.iter().filter_map(|(at, requested)| {
            Some((requested - ends.get(at)?.max(next.get(at)?)).max(0))
        });
        self.held_back = held_back.sum();
        let spans = spans(&partitions, &leaders, &next, &stop);
        if let Some((_, index)) = partitions.iter().find(|at| !spans.contains_key(*at)) {
            let doing = format!("reading \"{topic}\" partition {index}");
            let error = Error::broker(
                &doing,
                ErrorCode::LEADER_NOT_AVAILABLE.0,
                Some("the partition has no leader"),
            );
            return Err(error
                .hint("try again, or read another partition with ?partition=")
                .into());
        }
        self.reader.assign(spans, leaders);
        self.stops = stop;
        Ok(())
    }

    pub(crate) fn is_done(&self) -> bool {
        self.reader.reached_end()
    }

    /// Returns the number of offsets between the cursor and the end.
    pub(crate) fn remaining(&self) -> i64 {
        let next = self.reader.next_offsets().into_iter();
        let left =
            next.filter_map(|(at, next)| Some(self.stops.get(&at)?.saturating_sub(next).max(0)));
        left.fold(0, i64::saturating_add)
    }

    pub(crate) fn cursor(&self) -> Cursor {
        let next = self.reader.next_offsets().into_iter();
        Cursor(next.map(|(at, offset)| (at.1, offset)).collect())
    }

    /// Polls once, within the limits of [`PORTION`], and returns up to `at_most` matching records.
    pub(crate) fn next(&mut self, at_most: usize) -> Answer<Vec<Record>> {
        if self.until.is_none() && self.refreshed_at.elapsed() > REFRESH_INTERVAL {
            self.refreshed_at = Instant::now();
            // Only a deleted topic ends the scan. The reader itself waits for an unavailable
            // leader.
            match self.assign(ReadPosition::Start, &self.cursor()) {
                Err(problem) if problem.status == 404 => return Err(problem),
                _ => {}
            }
        }
        let key = self.selection.key.as_deref();
        let text = self.selection.text.as_deref();
        let is_search = key.or(text).is_some() || !self.filter.is_empty();
        let records = if is_search {
            PORTION.records
        } else {
            at_most.min(PORTION.records)
        };
        let mut read = self
            .reader
            .poll_for(PollLimits {
                records,
                size_bytes: self.portion_bytes,
                ..PORTION
            })?
            .into_iter();
        let looked_at = self
            .decoder
            .portion(&mut read)
            .inspect(|_| self.scanned += 1);
        let found = looked_at
            .filter(|record| record.matches(key, text) && self.filter.passes(record))
            .take(at_most)
            .collect();
        self.reader.put_back(read.as_slice());
        Ok(found)
    }
}

/// Lowers each offset to its limit, if it has one.
fn lower<'a>(offsets: &mut BTreeMap<At, i64>, limit: impl Fn(&At) -> Option<&'a i64>) {
    for (at, offset) in offsets {
        *offset = limit(at).map_or(*offset, |limit| (*offset).min(*limit));
    }
}

fn invalid_filter(why: String) -> Problem {
    let hint = "write terms such as status=paid amount>100 key~ab header.source=web \"any text\"";
    let problem = Problem::usage(format!("the filter is invalid: {why}"));
    problem.with_status(axum::http::StatusCode::BAD_REQUEST, hint)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_cursor_is_read_as_it_was_written(
            offsets in prop::collection::btree_map(0..=i32::MAX, 0..=i64::MAX, 1..5),
            rest in "(,|:|,1|,-1:1|,1:-1|[a-z]+)",
        ) {
            let text = Cursor(offsets.clone()).to_string();
            prop_assert_eq!(Cursor::parse(&text).unwrap().0, offsets);
            prop_assert!(Cursor::parse(&(text + &rest)).is_err());
        }
    }
}
