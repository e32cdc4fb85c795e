//! Folds and filters over the state of a topic. A fold replaces each key's last value with a result
//! of all its events, and a filter then selects among the keys.

mod fold;
mod groups;
mod merge;
mod values;

use ottla_client::data_format::Formats;
use ottla_client::error::{Error, ErrorKind, Reason};
use ottla_client::row;
use ottla_protocol::schema_id::Part;
use ottla_state::topic::{Entries, Entry, Found, History, ResolvedCut, State};
use ottla_state::{Brokers, Offsets, StateError};

pub use fold::Fold;
use fold::Total;
use groups::Groups;
pub use values::Decode;

use crate::filter::Filter;

/// What a reader wants of a state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Selection {
    pub fold: Option<Fold>,
    pub filter: Filter,
    /// A fold may use the remaining events if others have been removed.
    pub allows_partial: bool,
    /// The filter reads these parts in their format, and not with a schema.
    pub formats: Formats,
}

/// The selected record of one key.
pub struct Value {
    /// A fold uses the key's records in all partitions, so it reports no others.
    pub found: Found,
    /// The key has a value, but it does not pass the filter.
    pub is_filtered_out: bool,
    /// The number of records that the topic has lost. It is 0 unless a partial fold is allowed.
    pub removed: u64,
}

/// The selected records of a state, ordered by partition and offset.
pub struct Selected {
    /// See [`Value::removed`].
    pub removed: u64,
    selection: Selection,
    decode: Decode,
    source: Source,
}

enum Source {
    Lasts(Box<Entries>),
    Folds(Box<Groups>, std::vec::IntoIter<Entry>),
}

impl Selection {
    pub fn checked(self) -> Result<Selection, &'static str> {
        match (&self.fold, self.formats.value) {
            (Some(_), Some(_)) => Err("a fold gives JSON, so its values cannot have a format"),
            _ => Ok(self),
        }
    }

    /// Returns true if the selection is the state itself.
    pub fn is_plain(&self) -> bool {
        self.fold.is_none() && self.filter.is_empty()
    }

    /// Returns true if [`Decode`] must include the Protobuf fields that have their default. In a
    /// merge they would replace the values of all earlier events.
    pub fn needs_defaults(&self) -> bool {
        self.fold != Some(Fold::Merge)
    }

    /// Looks up one key. `keys` is as in [`ResolvedCut::get`].
    pub fn get(
        &self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        keys: &[&[u8]],
        decode: &mut Decode,
    ) -> Result<Value, StateError> {
        let (mut found, removed) = match &self.fold {
            None => (cut.get(brokers, keys)?, 0),
            Some(fold) => {
                // The check comes second, so that it notices a removal during the search.
                let history = cut.history(brokers, keys)?;
                let (_, removed) = self.events(brokers, cut)?;
                let found = Found {
                    entry: fold_history(brokers, history, fold, decode)?,
                    others: Vec::new(),
                    is_tied: false,
                };
                (found, removed)
            }
        };
        let passes = found.entry.as_ref().map(|one| self.passes(one, decode));
        let is_filtered_out = passes.transpose()? == Some(false);
        found.entry.take_if(|_| is_filtered_out);
        Ok(Value {
            found,
            is_filtered_out,
            removed,
        })
    }

    fn passes(&self, entry: &Entry, decode: &mut Decode) -> Result<bool, StateError> {
        if self.filter.is_empty() {
            return Ok(true);
        }
        let mut parts = vec![Part::Key, Part::Value];
        parts.retain(|part| self.filter.reads(*part) && self.formats.of(*part).is_none());
        let mut row = row::of_entry(entry);
        let invalid = |why| failed(values::invalid(entry, "filtered", why));
        row.decoded = values::decoded(entry, &parts, decode).map_err(invalid)?;
        if let Some(format) = self.formats.key {
            row.decoded.key = format.shown(row.key, false).map(Box::new);
        }
        if let Some((format, value)) = self.formats.value.zip(row.value) {
            row.decoded.value = format.shown(value, false).map(Box::new);
        }
        let record = row.into_record();
        self.filter.check_times(&record).map_err(invalid)?;
        Ok(self.filter.passes(&record))
    }

    /// Begins to read the selected records. A fold keeps its keys within about `memory_bytes`.
    pub fn read(
        &self,
        brokers: &mut dyn Brokers,
        state: &State,
        decode: Decode,
        memory_bytes: usize,
    ) -> Result<Selected, StateError> {
        let (source, removed) = match &self.fold {
            None => (Source::Lasts(Box::new(state.records().entries())), 0),
            Some(fold) => {
                let (events, removed) = self.events(brokers, &state.cut)?;
                let groups = Groups::new(fold.clone(), state.clone(), events, memory_bytes);
                let none = Vec::new().into_iter();
                (Source::Folds(Box::new(groups), none), removed)
            }
        };
        Ok(Selected {
            removed,
            selection: self.clone(),
            decode,
            source,
        })
    }

    /// Returns the committed records by partition, and the number of removed ones. The gaps in the
    /// offsets show those exactly, also in a mirror, a restored topic or an archive.
    fn events(
        &self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
    ) -> Result<(Vec<Offsets>, u64), StateError> {
        let all = cut.committed(brokers, &[])?;
        if !self.allows_partial
            && let Some((partition, one)) = (0..).zip(&all).find(|(_, one)| one.removed > 0)
        {
            let why = format!(
                "partition {partition} lacks {} of its first {} records, which retention, a trim \
                 or compaction has removed",
                one.removed,
                cut.offsets().0[partition]
            );
            return Err(events_removed(cut, why));
        }
        let removed = all.iter().map(|one| one.removed).sum();
        Ok((all.into_iter().map(|one| one.records).collect(), removed))
    }
}

impl Selected {
    pub fn next(&mut self, brokers: &mut dyn Brokers) -> Result<Option<Entry>, StateError> {
        while let Some(entry) = self.source.next(brokers, &mut self.decode)? {
            if self.selection.passes(&entry, &mut self.decode)? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Reads all records, and returns their offsets by partition, for [`State::only`].
    pub fn offsets(mut self, brokers: &mut dyn Brokers) -> Result<Vec<Offsets>, StateError> {
        let mut offsets = Vec::new();
        while let Some(Entry { partition, record }) = self.next(brokers)? {
            let at = partition as usize;
            offsets.resize_with(offsets.len().max(at + 1), Offsets::default);
            offsets[at].insert(record.offset.0);
        }
        Ok(offsets)
    }
}

impl Source {
    fn next(
        &mut self,
        brokers: &mut dyn Brokers,
        decode: &mut Decode,
    ) -> Result<Option<Entry>, StateError> {
        match self {
            Source::Lasts(entries) => entries.next(brokers),
            Source::Folds(groups, at_hand) => {
                while at_hand.as_slice().is_empty()
                    && let Some(entries) = groups.next(brokers, decode)?
                {
                    *at_hand = entries.into_iter();
                }
                Ok(at_hand.next())
            }
        }
    }
}

fn fold_history(
    brokers: &mut dyn Brokers,
    history: History,
    fold: &Fold,
    decode: &mut Decode,
) -> Result<Option<Entry>, StateError> {
    let mut events = history.into_entries();
    let mut total = Total::default();
    let mut last = None;
    while let Some(event) = events.next(brokers)? {
        total.add(fold, &event, decode);
        last = Some(event);
    }
    last.map_or(Ok(None), |last| total.into_entry(&last).map_err(failed))
}

fn events_removed(cut: &ResolvedCut, why: String) -> StateError {
    let topic = &cut.topic;
    let what = format!("\"{topic}\" cannot be folded, because some of its events are gone");
    let error = Error::new(Reason::EventsRemoved, ErrorKind::NotFound, what);
    failed(error.why(why).hint(
        "--partial folds the remaining events, and --archive with an earlier --at may have all; \
         a topic keeps its events with cleanup.policy=delete and retention.ms=-1",
    ))
}

fn failed(error: Error) -> StateError {
    StateError::Client(Box::new(error))
}
