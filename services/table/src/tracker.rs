//! Follows a topic's state from cut to cut, and reads only the records in between.
//!
//! A key without a schema is its bytes. If such a key has records in two partitions, the brokers
//! rebuild the state at every cut, as they do for `ottla state dump`. They do not decode keys, so
//! for all other keys the tracker orders the records of different partitions itself.

mod keys;

use std::path::{Path, PathBuf};

use ottla_client::error::Outcome;
use ottla_rows::{Columns, Options, Rules, Scanner};
use ottla_state::topic::ResolvedCut;
use ottla_state::{Brokers, Offsets};

use crate::position::Position;
use crate::records::Records;
use crate::table::Source;
use crate::unconvertible;
use keys::{Failure, Keys};

pub(crate) struct Tracker {
    pub(crate) folder: PathBuf,
    followed: Option<(Position, Rules, Keys)>,
    is_disabled: bool,
    uses_append_times: bool,
    /// The records have shown something that is lost unless the next commit succeeds.
    pub(crate) is_ahead: bool,
}

#[derive(Clone, Default)]
pub(crate) struct KeyState {
    /// The records that have a row.
    pub(crate) values: Records,
    /// Those of them that have placeholders.
    pub(crate) partial: Records,
    /// Those of them that are older than a snapshot which has read their table again.
    pub(crate) unsent: Records,
    /// The records whose placeholders were filled before an earlier event of their key arrived in
    /// another partition.
    pub(crate) premature: Records,
    /// The inserts for keys that still had a row. A later commit may bring that row's delete.
    second_inserts: Records,
    /// The timestamp of a new update or delete whose key has no earlier event in the log.
    pub(crate) without_row_ms: Option<i64>,
}

impl Tracker {
    /// The index of keys has its temporary files in `folder`.
    pub(crate) fn new(folder: &Path) -> Tracker {
        Tracker {
            folder: folder.to_owned(),
            followed: None,
            is_disabled: false,
            uses_append_times: false,
            is_ahead: false,
        }
    }

    pub(crate) fn restart(&mut self) {
        self.followed = None;
    }

    /// Returns the state at a cut, and adds to `columns` what the records say about their history.
    /// `uncommitted` are the records that are new to the table.
    pub(crate) fn state(
        &mut self,
        source: &mut Source<'_>,
        cut: &ResolvedCut,
        columns: &mut Columns,
        options: Options,
        uncommitted: &[Offsets],
    ) -> Outcome<KeyState> {
        if self.is_ahead {
            self.restart();
        }
        let mut scanner = Scanner::new(columns.clone(), options, &mut *source.schemas);
        while !self.is_disabled || scanner.decodes_keys() {
            let why = match self.follow(source.brokers, cut, &mut scanner, options, uncommitted) {
                Ok(state) => {
                    self.is_ahead = scanner.columns().history != columns.history
                        || !state.premature.is_empty()
                        || state.without_row_ms.is_some();
                    *columns = std::mem::take(scanner.columns());
                    return Ok(state);
                }
                Err(Failure::Query(error)) => return Err(error),
                Err(Failure::Outdated) => continue,
                Err(Failure::KeyInTwoPartitions) if scanner.decodes_keys() => {
                    self.uses_append_times = true;
                    continue;
                }
                Err(Failure::KeyInTwoPartitions) => "a key occurs in two partitions".to_owned(),
                Err(Failure::Index(error)) => format!("the index of its keys failed: {error}"),
            };
            if scanner.decodes_keys() {
                return Err(unconvertible(ottla_rows::Error(why)));
            }
            let topic = &cut.topic;
            tracing::warn!(topic, why, "each commit of this table reads the whole log");
            self.is_disabled = true;
        }
        let state = cut.state(source.brokers, &[])?;
        let partitions = 0..cut.bases().len() as i32;
        Ok(KeyState {
            values: partitions.map(|at| state.offsets(at).clone()).collect(),
            ..KeyState::default()
        })
    }

    fn follow(
        &mut self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        scanner: &mut Scanner<'_>,
        options: Options,
        uncommitted: &[Offsets],
    ) -> Result<KeyState, Failure> {
        let rules = scanner.columns().history.rules;
        let step = self.followed.as_ref().map(|it| it.0.step(brokers, cut));
        let known = step.transpose()?.zip(self.followed.take());
        let known = known.filter(|(step, (position, earlier_rules, _))| {
            // A new leader may still have records that its predecessor had deleted.
            let mut starts = position.starts().0.into_iter().zip(cut.bases());
            let has_same_past = starts.all(|(start, basis)| start <= basis.start);
            has_same_past
                && step.truncated.is_empty()
                && step.missing.is_empty()
                && *earlier_rules == rules
        });
        let (step, mut keys) = match known {
            Some((step, (.., keys))) => (step, keys),
            None => {
                let mut keys = Keys::new(&self.folder);
                keys.uses_append_times = self.uses_append_times && scanner.decodes_keys();
                keys.has_events = options.unwrap_debezium && scanner.decodes_keys();
                (Position::default().step(brokers, cut)?, keys)
            }
        };
        let state = keys.read(brokers, cut, scanner, &step.records, uncommitted)?;
        self.followed = Some((step.to, rules, keys));
        Ok(state)
    }
}
