//! Computes the difference between two states of a topic. Records that are in both states are not
//! read.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, DefaultHasher};

use super::{Entries, Entry, Pages, RecordPosition, ResolvedCut, Share, State};
use crate::{Brokers, Digest, Offsets, Refusal, StateError};

/// The read-ahead limit. It is no more than the memory that the preceding comparison of keys uses.
const READ_AHEAD_BYTES: usize = if cfg!(test) { 1 << 10 } else { 128 << 20 };
const TOO_MANY_CHANGES: &str = "too many keys have changed for the broker's memory; compare the \
                                states by key prefix, or on the command line";

/// The change of one key. At least one side is present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub before: Option<Entry>,
    pub after: Option<Entry>,
}

/// The difference between two states. A key that was rewritten with the same value and headers
/// counts as unchanged.
pub struct Diff {
    pub added: u64,
    pub changed: u64,
    pub removed: u64,
    from: ResolvedCut,
    /// The new records of added and changed keys.
    afters: Entries,
    /// The positions of the changed keys' records, in the order of `afters`.
    pairs: VecDeque<Pair>,
    /// The old records of the next pairs, read ahead and in the same order.
    befores: VecDeque<Option<Entry>>,
    gone: Entries,
}

struct Pair {
    after: RecordPosition,
    before: RecordPosition,
    before_bytes: usize,
}

impl Diff {
    pub fn between(
        brokers: &mut dyn Brokers,
        from: &State,
        to: &State,
    ) -> Result<Diff, StateError> {
        let left = only_in(from, to)?;
        let came = only_in(to, from)?;
        let mut gone = vec![Offsets::default(); left.len()];
        let mut same = vec![Offsets::default(); came.len()];
        let mut pairs = Vec::new();
        for share in Share::all(count(&left), brokers.memory_bytes()) {
            let mut befores = HashMap::<_, _, BuildHasherDefault<DefaultHasher>>::default();
            Pages::of(&from.cut, &left).visit(brokers, |place, record| {
                if let Some(key) = share.admit(record.key()) {
                    befores.insert(key, (place, record.size_bytes(), Digest::of(record).whole));
                }
            })?;
            Pages::of(&to.cut, &came).visit(brokers, |after, record| {
                match share
                    .admit(record.key())
                    .and_then(|key| befores.remove(&key))
                {
                    Some((.., sum)) if sum == Digest::of(record).whole => {
                        same[after.partition as usize].insert(after.offset);
                    }
                    Some((before, before_bytes, _)) => pairs.push(Pair {
                        after,
                        before,
                        before_bytes,
                    }),
                    None => {}
                }
            })?;
            if size_of_val(&pairs[..]) > brokers.memory_bytes() {
                return Err(StateError::Refused {
                    topic: to.cut.topic.clone(),
                    partition: pairs[0].after.partition,
                    refusal: Refusal::Failed(TOO_MANY_CHANGES.to_owned()),
                });
            }
            let mut places = Vec::from_iter(befores.into_values().map(|(place, ..)| place));
            places.sort_unstable();
            for place in places {
                gone[place.partition as usize].insert(place.offset);
            }
        }
        pairs.sort_unstable_by_key(|pair| pair.after);
        let afters = without(&came, &same);
        Ok(Diff {
            added: count(&afters) - pairs.len() as u64,
            changed: pairs.len() as u64,
            removed: count(&gone),
            from: from.cut.clone(),
            afters: Pages::of(&to.cut, &afters).entries(),
            pairs: pairs.into(),
            befores: VecDeque::new(),
            gone: Pages::of(&from.cut, &gone).entries(),
        })
    }

    /// Returns the next change: first added and changed keys by partition and offset, then removed
    /// keys.
    pub fn next(&mut self, brokers: &mut dyn Brokers) -> Result<Option<Change>, StateError> {
        let Some(after) = self.afters.next(brokers)? else {
            let gone = self.gone.next(brokers)?;
            return Ok(gone.map(|entry| Change {
                before: Some(entry),
                after: None,
            }));
        };
        if self.befores.is_empty() {
            self.read_ahead(brokers)?;
        }
        let place = RecordPosition {
            partition: after.partition,
            offset: after.record.offset.0,
        };
        let pair = self.pairs.pop_front_if(|pair| pair.after == place);
        Ok(Some(Change {
            before: pair.and_then(|_| self.befores.pop_front()?),
            after: Some(after),
        }))
    }

    /// Reads the old records of the next pairs. They are scattered over the log, so reading many
    /// together decodes fewer batches twice.
    fn read_ahead(&mut self, brokers: &mut dyn Brokers) -> Result<(), StateError> {
        let bytes_max = READ_AHEAD_BYTES.min(brokers.memory_bytes() / 2);
        let mut size_bytes = 0;
        let next = self.pairs.iter().take_while(|pair| {
            let fits = size_bytes <= bytes_max;
            size_bytes += pair.before_bytes + size_of::<Entry>();
            fits
        });
        let mut wanted = Vec::from_iter(next.map(|pair| pair.before).zip(0..));
        wanted.sort_unstable();
        let parts = wanted.chunk_by(|one, next| one.0.partition == next.0.partition);
        let parts = parts.map(|same| {
            let offsets = same.iter().map(|(place, _)| place.offset);
            (same[0].0.partition, Offsets::ascending(offsets))
        });
        self.befores.resize(wanted.len(), None);
        let mut slots = wanted.iter();
        Pages::new(&self.from, parts).visit(brokers, |place, record| {
            if let Some(&(_, slot)) = slots.find(|(wanted, _)| *wanted == place) {
                self.befores[slot] = Some(Entry {
                    partition: place.partition,
                    record: record.to_owned(),
                });
            }
        })
    }
}

/// Returns the records of one state that the other state does not have.
fn only_in(state: &State, other: &State) -> Result<Vec<Offsets>, StateError> {
    if state.cut.topic_id == other.cut.topic_id {
        Ok(without(&state.values, &other.values))
    } else if state.cut.is_archived || other.cut.is_archived {
        // An earlier topic of the same name had different records at the same offsets.
        Ok(state.values.to_vec())
    } else {
        Err(StateError::UnknownTopic(state.cut.topic.clone()))
    }
}

/// Subtracts offsets by partition. The topic may have gained partitions between the two cuts.
fn without(these: &[Offsets], those: &[Offsets]) -> Vec<Offsets> {
    let none = Offsets::default();
    let these = these.iter().enumerate();
    these
        .map(|(at, these)| these - those.get(at).unwrap_or(&none))
        .collect()
}

fn count(offsets: &[Offsets]) -> u64 {
    offsets.iter().map(Offsets::len).sum()
}
