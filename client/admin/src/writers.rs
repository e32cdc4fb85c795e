//! Lists who has written a topic in a period, and which keys and fields each writer has changed.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ottla_client::cut;
use ottla_client::error::Outcome;
use ottla_client::value_codec::ValueCodec;
use ottla_state::topic::{Pages, RecordPosition, ResolvedCut, State, window};
use ottla_state::{At, Brokers, Offsets, StateError, time_text};
use serde::Serialize;

use crate::corrections::undo::check_order;
use crate::version::WRITERS_LEVEL;
use tally::{Tallies, Tally};

mod pass;
mod tally;

/// The writers of a period. It has the records that are committed at `to`, but not yet at `from`.
pub struct Writers {
    pub from: ResolvedCut,
    pub to: ResolvedCut,
    /// The requested period begins before the window, so this one begins with the window.
    pub is_shortened: bool,
    /// Those that have changed the most keys come first.
    pub writers: Vec<Summary>,
    /// The number of writes whose writers are not listed, because there are too many.
    pub more_writes: u64,
}

/// What one writer has done. One summary without names stands for all unknown writers.
#[derive(Debug, Serialize)]
pub struct Summary {
    pub user: Option<String>,
    pub client_id: Option<String>,
    pub writes: u64,
    /// The number of keys whose value a write has changed, including added and deleted ones.
    pub keys: u64,
    pub added: u64,
    pub deleted: u64,
    /// The fields that were changed in existing values. Those of the most keys come first.
    pub fields: Vec<FieldCount>,
    pub has_more_fields: bool,
    /// The append times of the first and the last write.
    #[serde(rename = "first")]
    pub first_ms: Option<i64>,
    #[serde(rename = "last")]
    pub last_ms: Option<i64>,
    /// A cut from which a period has all these writes: the millisecond before the first one, or
    /// else the start of this period.
    pub from: String,
}

#[derive(Debug, Serialize)]
pub struct FieldCount {
    /// The path of the field. It is empty for a value without fields.
    pub field: String,
    pub keys: u64,
}

/// The records that a comparison of each write with its key's previous record needs.
struct Records {
    /// The state at the end of the period, with the keys that have expired since it began.
    last: State,
    /// By partition: the writes of the period.
    writes: Vec<Offsets>,
    /// By partition: the writes, and the records with which their keys entered the period.
    replayed: Vec<Offsets>,
    /// Whether the brokers can name writers.
    has_writers: bool,
}

/// Summarizes the period. `level` is the cluster's feature level.
pub fn writers(
    brokers: &mut dyn Brokers,
    codec: &mut dyn ValueCodec,
    topic: &str,
    [from, to]: [&At; 2],
    level: i16,
) -> Outcome<Writers> {
    let (from, is_shortened) = match in_logs(brokers, topic, from) {
        Err(StateError::OutsideWindow { window, .. }) => {
            (in_logs(brokers, topic, &At::Offsets(window.from))?, true)
        }
        cut => (cut?, false),
    };
    let to = in_logs(brokers, topic, to)?;
    let records = Records::find(brokers, &from, &to, level)?;
    let mut tallies = Tallies::default();
    let mut first_key = None;
    while let Some(next) = pass::run(brokers, codec, &records, &mut tallies, first_key)? {
        first_key = Some(next);
    }
    let times = append_times(brokers, &records.last.cut, &tallies.all)?;
    let mut writers = Vec::new();
    for tally in tallies.all {
        let times_ms = || {
            tally
                .outer_writes()
                .filter_map(|it| times.get(&it).copied())
        };
        let (first_ms, last_ms) = (times_ms().min(), times_ms().max());
        let before = first_ms.and_then(|ms| cut_before(brokers, &from, &tally, ms));
        let from = before.unwrap_or_else(|| cut::name(&from));
        writers.push(tally.into_summary(first_ms, last_ms, from));
    }
    writers.sort_by_key(|one| Reverse((one.keys, one.writes)));
    Ok(Writers {
        from,
        to,
        is_shortened,
        writers,
        more_writes: tallies.more_writes,
    })
}

/// Fails for a cut that only an archive has, because archives know no writers.
fn in_logs(brokers: &mut dyn Brokers, topic: &str, at: &At) -> Result<ResolvedCut, StateError> {
    match ResolvedCut::at(brokers, topic, at) {
        Ok(ResolvedCut {
            is_archived: true, ..
        })
        | Err(StateError::NotArchived { .. }) => Err(StateError::OutsideWindow {
            topic: topic.to_owned(),
            window: window(brokers, topic)?,
        }),
        cut => cut,
    }
}

impl Records {
    fn find(
        brokers: &mut dyn Brokers,
        from: &ResolvedCut,
        to: &ResolvedCut,
        level: i16,
    ) -> Outcome<Records> {
        if to.topic_id != from.topic_id {
            return Err(StateError::UnknownTopic(to.topic.clone()).into());
        }
        check_order(from, to)?;
        let before = from.state(brokers, &[])?;
        let first = before.resume().0;
        let last = to.with_starts_of(from).state(brokers, &[])?;
        let at_end = last.cut.committed(brokers, &first)?;
        // This comes last, because it fails if compaction has passed the cut in the meantime.
        let at_start = from.committed(brokers, &first)?;
        let (mut writes, mut replayed) = (Vec::new(), Vec::new());
        for (partition, committed) in (0..).zip(at_end) {
            let mut of_period = committed.records;
            let mut needed = Offsets::default();
            // The topic may have gained partitions.
            if let Some(at_start) = at_start.get(partition as usize) {
                of_period = &of_period - &at_start.records;
                needed = before.offsets(partition) - last.offsets(partition);
                // These may follow a write whose transaction was open when the period began.
                needed |= &at_start.records;
            }
            needed |= &of_period;
            writes.push(of_period);
            replayed.push(needed);
        }
        Ok(Records {
            last,
            writes,
            replayed,
            has_writers: level >= WRITERS_LEVEL,
        })
    }
}

/// Returns the append times of each writer's first and last write in each partition.
fn append_times(
    brokers: &mut dyn Brokers,
    cut: &ResolvedCut,
    tallies: &[Tally],
) -> Result<BTreeMap<RecordPosition, i64>, StateError> {
    let mut offsets = vec![Offsets::default(); cut.bases().len()];
    for position in tallies.iter().flat_map(Tally::outer_writes) {
        offsets[position.partition as usize].insert(position.offset);
    }
    let mut times = BTreeMap::new();
    let keys = Pages::of(cut, &offsets).keys_only();
    keys.visit(brokers, |position, record| {
        times.insert(position, record.timestamp);
    })?;
    Ok(times)
}

/// Returns the cut just before `first_ms`, if it lies in the period and before all these writes. It
/// need not, because a record's timestamp stands in for a lost append time.
fn cut_before(
    brokers: &mut dyn Brokers,
    from: &ResolvedCut,
    tally: &Tally,
    first_ms: i64,
) -> Option<String> {
    let time_ms = first_ms.checked_sub(1)?;
    if from.time_ms >= Some(time_ms) {
        return None;
    }
    let cut = in_logs(brokers, &from.topic, &At::Time(time_ms)).ok()?;
    let mut bases = from.bases().iter().zip(cut.bases());
    let is_before = |write: RecordPosition| {
        let basis = cut.bases().get(write.partition as usize);
        basis.is_none_or(|basis| basis.plain_end.unwrap_or(basis.end) <= write.offset)
    };
    (bases.all(|(from, cut)| from.end <= cut.end) && tally.outer_writes().all(is_before))
        .then(|| time_text(time_ms))
}
