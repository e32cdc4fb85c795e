//! Finds the keys that other producers wrote during a revert, and determines which record is now
//! the current one.

use std::collections::BTreeMap;

use ottla_client::cluster::Cluster;
use ottla_client::consumer::reader::{Reader, ReaderOptions, Span};
use ottla_client::error::Outcome;
use ottla_client::record::Record;
use ottla_client::state::Remote;
use ottla_state::topic::{RecordPosition, ResolvedCut, State, window};
use ottla_state::{At, Cut};

/// The records appended for one key since the revert read the topic.
#[derive(Default)]
struct Writes {
    /// For each record: its position, whether the revert wrote it, and whether it is a tombstone.
    all: Vec<(RecordPosition, bool, bool)>,
}

impl Writes {
    fn is_replaced(&self, now: &State) -> bool {
        let is_open =
            |place: &RecordPosition| now.undecided(place.partition).contains(place.offset);
        let Some((last_ours, _, deletes)) = self.all.iter().rfind(|(_, is_ours, _)| *is_ours)
        else {
            return false;
        };
        // A record of an open transaction takes effect when the transaction commits.
        let may_win = |place: &RecordPosition| {
            is_open(place) && (place.partition != last_ours.partition || place > last_ours)
        };
        if self.all.iter().any(|(place, ..)| may_win(place)) {
            return false;
        }
        match self.all.iter().find(|(place, ..)| now.has(*place)) {
            Some((_, is_ours, _)) => *is_ours,
            None => *deletes,
        }
    }
}

/// Returns the keys that were written concurrently, each with whether the revert has replaced that
/// write. `before` is the state that the revert compared against, `is_chosen` selects the keys that
/// it covers, and `ours` holds the positions of its records.
pub(super) fn find(
    cluster: Cluster,
    before: &State,
    prefix: &[u8],
    is_chosen: impl Fn(&[u8]) -> bool,
    mut ours: Vec<RecordPosition>,
) -> Outcome<Vec<(Vec<u8>, bool)>> {
    let topic = &before.cut.topic;
    let cut = before.cut.offsets().0;
    let reading = ReaderOptions {
        read_committed: false,
        has_end: true,
        endless: false,
        lost: None,
    };
    let mut reader = Reader::new(cluster, reading);
    let end = window(&mut Remote::new(&mut reader.cluster), topic)?.to;
    ours.sort_unstable();
    let is_ours = |place: RecordPosition| ours.binary_search(&place).is_ok();
    let is_new = |RecordPosition { partition, offset }| {
        offset >= cut[partition as usize] || before.undecided(partition).contains(offset)
    };
    let mut keys = BTreeMap::<Vec<u8>, Writes>::new();
    read(&mut reader, before, &end, |place, key, _| {
        if key.starts_with(prefix) && is_chosen(&key) && is_new(place) && !is_ours(place) {
            keys.entry(key).or_default();
        }
    })?;
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    // If a key was written to two partitions, only the rebuilt state shows which record is the
    // later one.
    let resolved = ResolvedCut::at(&mut Remote::new(&mut reader.cluster), topic, &At::Latest)?;
    let now = resolved.state(&mut Remote::new(&mut reader.cluster), prefix)?;
    read(
        &mut reader,
        before,
        &resolved.offsets(),
        |place, key, deletes| {
            if let Some(writes) = keys.get_mut(&key).filter(|_| is_new(place)) {
                writes.all.push((place, is_ours(place), deletes));
            }
        },
    )?;
    let fate = |(key, writes): (Vec<u8>, Writes)| (key, writes.is_replaced(&now));
    Ok(keys.into_iter().map(fate).collect())
}

/// Reads from the state's cut up to `end`, including open transactions. Calls `take` with the
/// position and key of each keyed record, and whether it is a tombstone.
fn read(
    reader: &mut Reader,
    from: &State,
    end: &Cut,
    mut take: impl FnMut(RecordPosition, Vec<u8>, bool),
) -> Outcome {
    let spans = from.resume().0.into_iter().zip(&end.0);
    let spans = spans.map(|(next_offset, &stop_offset)| Span {
        next_offset,
        stop_offset,
    });
    reader.assign_topic(&from.cut.topic, spans)?;
    while !reader.reached_end() {
        for Record {
            partition,
            offset,
            key,
            value,
            ..
        } in reader.poll()?
        {
            if let Some(key) = key {
                take(RecordPosition { partition, offset }, key, value.is_none());
            }
        }
    }
    Ok(())
}
