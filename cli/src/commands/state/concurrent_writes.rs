//! Finds the keys that other producers wrote during a revert, and determines which record is now
//! the current one.

use std::collections::BTreeMap;

use ottla_client::consumer::reader::{Reader, ReaderOptions, Span};
use ottla_client::record::Record;
use ottla_state::topic::{RecordPosition, State, window};
use ottla_state::{At, Cut};

use super::cells::brief;
use super::session::{Session, print_notice};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};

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

/// Reports keys that were written concurrently. `before` is the state that the revert compared
/// against, and `ours` holds the positions of the revert's records.
pub(super) fn report(
    client: &ClientArgs,
    before: &State,
    prefix: &[u8],
    mut ours: Vec<RecordPosition>,
) -> Outcome {
    let (topic, cut) = (&before.moment.topic, before.moment.cut().0);
    let mut session = Session::open(client)?;
    let end = session.ask(|brokers| window(brokers, topic))?.to;
    ours.sort_unstable();
    let is_ours = |place: RecordPosition| ours.binary_search(&place).is_ok();
    let is_new = |RecordPosition { partition, offset }| {
        offset >= cut[partition as usize] || before.undecided(partition).contains(offset)
    };
    let mut keys = BTreeMap::<Vec<u8>, Writes>::new();
    read(client, before, &end, |place, key, _| {
        if key.starts_with(prefix) && is_new(place) && !is_ours(place) {
            keys.entry(key).or_default();
        }
    })?;
    if keys.is_empty() {
        return Ok(());
    }
    // If a key was written to two partitions, only the rebuilt state shows which record is the
    // later one.
    let moment = session.moment(topic, &At::Latest)?;
    let now = session.state(&moment, prefix)?;
    read(client, before, &moment.cut(), |place, key, deletes| {
        if let Some(writes) = keys.get_mut(&key).filter(|_| is_new(place)) {
            writes.all.push((place, is_ours(place), deletes));
        }
    })?;
    for (key, writes) in &keys {
        let fate = if writes.is_replaced(&now) {
            "replaced"
        } else {
            "not undone"
        };
        print_notice(&format!(
            "written meanwhile, and {fate} by the revert: {}",
            brief(key)
        ));
    }
    let keys = counted(keys.len() as u64, "key");
    let what = format!("the revert is committed, but others wrote to {keys} while it ran");
    Err(Fault::new("E1726", Exit::Partial, what))
}

/// Reads from the state's cut up to `end`, including open transactions. Calls `take` with the
/// position and key of each keyed record, and whether it is a tombstone.
fn read(
    client: &ClientArgs,
    from: &State,
    end: &Cut,
    mut take: impl FnMut(RecordPosition, Vec<u8>, bool),
) -> Outcome {
    let reading = ReaderOptions {
        read_committed: false,
        has_end: true,
        endless: false,
        lost: None,
    };
    let mut reader = Reader::new(client.connect()?, reading);
    let spans = from.resume().0.into_iter().zip(&end.0);
    let spans = spans.map(|(next_offset, &stop_offset)| Span {
        next_offset,
        stop_offset,
    });
    reader.assign_topic(&from.moment.topic, spans)?;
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
