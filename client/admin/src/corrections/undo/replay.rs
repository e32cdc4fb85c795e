//! Replays the records of one key without the chosen writes.
//!
//! A chosen write is skipped, and every other write is merged in as a change of fields. The replay
//! runs twice side by side, once for each [`Side`] of a conflict. The two results differ exactly in
//! the fields that are conflicts. The record of an earlier run agrees with one of the results, so a
//! second run finds nothing to do.

use std::borrow::Cow;
use std::rc::Rc;

use bytes::Bytes;
use ottla_client::record::Record;
use ottla_client::row;
use ottla_client::value_codec::ValueCodec;
use ottla_protocol::schema_id::Part;

use super::choice::{FieldPath, is_correction};
use super::merge::{Side, merge, merge_correction, without_change};
use crate::json::{Edited, Object, differences, is_same};
use crate::version::Version;

type Value = Option<Bytes>;

/// What an undo does to one field, or to a whole value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FieldChange {
    pub action: Action,
    /// The path of the field. It is empty for the whole value.
    pub field: String,
    pub now: Option<Vec<u8>>,
    pub earlier: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// The field gets its earlier value.
    Undo,
    /// The field was changed again, and keeps that value.
    Conflict,
    /// The field was changed again, and gets its earlier value all the same.
    Overwrite,
    /// The value with the earlier field cannot be encoded, so the key is left alone.
    Impossible,
}

impl Action {
    pub fn name(self) -> &'static str {
        match self {
            Action::Undo => "undo",
            Action::Conflict => "conflict",
            Action::Overwrite => "overwrite",
            Action::Impossible => "impossible",
        }
    }
}

/// How much of a write's change is left out of the replay.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Skipped {
    Nothing,
    Part,
    All,
}

#[derive(Default)]
pub(super) struct Replay<'a> {
    /// The fields to undo, where none means all.
    fields: &'a [FieldPath],
    pub(super) last: Option<Rc<Version>>,
    /// The last record that is not undone. The result gets its schema and its headers.
    last_kept: Option<Rc<Version>>,
    /// The last record that carried no undone change.
    last_clean: Option<Rc<Version>>,
    /// The results for [`Side::Later`] and for [`Side::Earlier`].
    later: Value,
    earlier: Value,
    /// The value of the last chosen write, and `earlier` at that time.
    last_chosen: Option<[Value; 2]>,
    /// Whether another write has deleted the key since the last chosen one.
    is_deleted: bool,
    /// The results may have come from a decoded value.
    has_met_schema: bool,
    /// Each value that was replaced, with `later` and `earlier` at its time.
    history: Option<Vec<[Value; 3]>>,
    /// The record of a different undo was met, so the replay must be repeated with a history.
    pub(super) lacks_history: bool,
}

/// The result for one key.
#[derive(Default)]
pub(super) struct Correction {
    pub(super) changes: Vec<FieldChange>,
    /// The record to append, or the reason why it cannot be built.
    pub(super) record: Option<Result<Record, String>>,
}

fn merged([old, new, earlier]: [&Value; 3], side: Side) -> Value {
    match merge([old, new, earlier].map(Option::as_deref), side, 0)? {
        Cow::Owned(json) => Some(json.into()),
        Cow::Borrowed(json) if Some(json) == new.as_deref() => new.clone(),
        Cow::Borrowed(_) => earlier.clone(),
    }
}

fn owned(json: Edited<'_>) -> Value {
    json.map(|json| json.into_owned().into())
}

impl<'a> Replay<'a> {
    /// Returns a replay whose size does not grow with the number of records.
    pub(super) fn new(fields: &'a [FieldPath]) -> Replay<'a> {
        Replay {
            fields,
            ..Replay::default()
        }
    }

    pub(super) fn with_history(fields: &'a [FieldPath]) -> Replay<'a> {
        Replay {
            history: Some(Vec::new()),
            ..Replay::new(fields)
        }
    }

    /// Begins again with the key's record at the start of the period.
    pub(super) fn begin_with(&mut self, version: Version) {
        self.last_chosen = None;
        self.accept(version);
    }

    /// Makes a record the result.
    fn accept(&mut self, version: Version) {
        let version = Rc::new(version);
        self.has_met_schema = version.has_schema;
        self.later = version.json.clone();
        self.earlier = version.json.clone();
        self.last_kept = Some(Rc::clone(&version));
        self.last_clean = Some(Rc::clone(&version));
        self.last = Some(version);
    }

    pub(super) fn add(&mut self, version: Version, is_chosen: bool) -> Skipped {
        let old = self.last.as_ref().and_then(|last| last.json.clone());
        if let Some(history) = &mut self.history {
            history.push([&old, &self.later, &self.earlier].map(Value::clone));
        }
        let new = match is_chosen {
            true => self.narrowed(old.clone(), &version.json),
            false => version.json.clone(),
        };
        let skipped = match self.fields {
            [] if is_chosen => Skipped::All,
            _ if new == version.json => Skipped::Nothing,
            _ if is_same(old.as_deref(), new.as_deref(), 0) => Skipped::All,
            _ => Skipped::Part,
        };
        if skipped == Skipped::Nothing && self.last_chosen.is_some() && is_correction(&version) {
            self.add_correction(&old, version);
            return skipped;
        }
        // A deletion that is not undone is final, because it may have erased personal data.
        if skipped == Skipped::Nothing && new.is_none() {
            self.is_deleted = true;
            self.accept(version);
            return skipped;
        }
        let version = Rc::new(version);
        // A period that ends at the present includes the record of an earlier run.
        if skipped != Skipped::Nothing && self.side_of(&version).is_some() {
            self.last = Some(version);
            return Skipped::All;
        }
        if skipped != Skipped::All {
            // Any write shows that its writer wants the key to exist, even if it changes nothing.
            self.later = merged([&old, &new, &self.later], Side::Later).or_else(|| new.clone());
            self.earlier = merged([&old, &new, &self.earlier], Side::Earlier);
            self.keep(&version);
        }
        if skipped != Skipped::Nothing {
            self.last_chosen = Some([version.json.clone(), self.earlier.clone()]);
            self.is_deleted = false;
        }
        self.last = Some(version);
        skipped
    }

    fn keep(&mut self, version: &Rc<Version>) {
        self.has_met_schema |= version.has_schema;
        self.last_kept = Some(Rc::clone(version));
        if self.earlier == version.json {
            self.last_clean = Some(Rc::clone(version));
        }
    }

    /// Returns the side whose result this record has.
    fn side_of(&self, version: &Version) -> Option<Side> {
        let earlier = self.earlier_result()?;
        let is_written = |result: &Value| is_same(result.as_deref(), version.json.as_deref(), 0);
        if is_written(&earlier) {
            return Some(Side::Earlier);
        }
        (earlier != self.later && is_written(&self.later)).then_some(Side::Later)
    }

    /// Adds the record of an earlier undo. That is no change of its own, and so causes no conflict.
    fn add_correction(&mut self, old: &Value, version: Version) {
        let side = self.side_of(&version);
        match (side, &self.history) {
            (Some(Side::Earlier), _) => return self.accept(version),
            (Some(Side::Later), _) => self.later = version.json.clone(),
            (None, None) => self.lacks_history = true,
            (None, Some(history)) => {
                let corrected = |result: &Value, column: usize, side| {
                    let history = history
                        .iter()
                        .map(|it| [it[0].as_deref(), it[column].as_deref()]);
                    let three = [old, &version.json, result].map(Option::as_deref);
                    let json = merge_correction(three, &Vec::from_iter(history), side, 0);
                    self.narrowed(owned(json), &version.json)
                };
                (self.later, self.earlier) = (
                    corrected(&self.later, 1, Side::Later),
                    corrected(&self.earlier, 2, Side::Earlier),
                );
                self.is_deleted = version.json.is_none() && self.later.is_none();
                if self.is_deleted {
                    return self.accept(version);
                }
            }
        }
        // After a chosen write, the record may have the schema and the headers of another such.
        let follows_kept =
            self.last.as_ref().map(Rc::as_ptr) == self.last_kept.as_ref().map(Rc::as_ptr);
        let version = Rc::new(version);
        if version.json.is_some() && (side.is_some() || follows_kept) {
            self.keep(&version);
        }
        self.last = Some(version);
    }

    /// Returns an upper estimate of the size in memory, without the history.
    pub(super) fn size_bytes(&self) -> usize {
        let versions = [&self.last, &self.last_kept, &self.last_clean]
            .into_iter()
            .flatten();
        let values = [&self.later, &self.earlier].into_iter();
        let values = values.chain(self.last_chosen.iter().flatten()).flatten();
        versions
            .map(|it| it.size_bytes())
            .chain(values.map(Bytes::len))
            .sum()
    }

    /// Returns the result for [`Side::Earlier`], if any write was chosen.
    fn earlier_result(&self) -> Option<Value> {
        // A writer with a stale copy can bring a faulty value back after it was corrected. That is
        // a conflict, so that the user hears of it.
        let [faulty, then] = self.last_chosen.as_ref().filter(|_| !self.is_deleted)?;
        let earlier = merged([faulty, &self.earlier, then], Side::Later);
        Some(self.narrowed(earlier, &self.later))
    }

    /// Returns `result` with all fields that are not to be undone taken from `rest`.
    fn narrowed(&self, result: Value, rest: &Value) -> Value {
        if self.fields.is_empty() {
            return result;
        }
        self.fields
            .iter()
            .fold(rest.clone(), |value, FieldPath(path)| {
                owned(without_change(
                    [result.as_deref(), value.as_deref()],
                    path,
                    0,
                ))
            })
    }

    pub(super) fn finish(&self, side: Side, topic: &str, codec: &mut dyn ValueCodec) -> Correction {
        let (Some(last), Some(earlier)) = (&self.last, self.earlier_result()) else {
            return Correction::default();
        };
        let (target, of_conflicts) = match side {
            Side::Later => (&self.later, Action::Conflict),
            Side::Earlier => (&earlier, Action::Overwrite),
        };
        let mut changes = Vec::new();
        list(Action::Undo, [&last.json, &self.later], &mut changes);
        let mut is_changed = match side {
            Side::Later => !changes.is_empty(),
            Side::Earlier => !is_same(last.json.as_deref(), earlier.as_deref(), 0),
        };
        list(of_conflicts, [&self.later, &earlier], &mut changes);
        changes.retain(|change| is_changed || change.action == Action::Conflict);
        let kept = self.last_kept.as_ref();
        if !is_changed
            && target.is_some()
            && let Some(kept) = kept.filter(|it| it.has_schema != last.has_schema)
        {
            // The write kept all fields, but wrote plain JSON into a topic with a schema.
            let values = [last, kept].map(|it| &it.entry.record.value);
            list(Action::Undo, values, &mut changes);
            is_changed = true;
        }
        let record = is_changed.then(|| self.record(last, target, topic, codec));
        if let Some(Err(_)) = record {
            let planned = changes
                .iter_mut()
                .filter(|it| it.action != Action::Conflict);
            planned.for_each(|change| change.action = Action::Impossible);
        }
        Correction { changes, record }
    }

    fn record(
        &self,
        last: &Version,
        target: &Value,
        topic: &str,
        codec: &mut dyn ValueCodec,
    ) -> Result<Record, String> {
        let like = |version: &Version| row::of_entry(&version.entry).into_record();
        let Some(target) = target.as_deref() else {
            let mut record = Record {
                value: None,
                ..like(last)
            };
            record
                .headers
                .retain(|(name, _)| name == Part::Key.header().as_bytes());
            return Ok(record);
        };
        let kept = self.last_kept.as_deref().unwrap_or(last);
        let clean = self.last_clean.as_deref();
        if kept.json.as_deref() == Some(target) {
            return Ok(like(kept));
        }
        let is_object = |json| Object::parse(json, 0).is_some();
        let is_plain =
            !kept.has_schema && (!self.has_met_schema || is_object(kept.json.as_deref()));
        let value = match str::from_utf8(target) {
            _ if is_plain => Ok(target.to_vec()),
            Ok(target) if kept.has_schema => codec.encode_like(topic, &kept.entry, target),
            _ => Err("its values have different formats".to_owned()),
        };
        match value {
            Ok(value) => Ok(Record {
                value: Some(value),
                ..like(kept)
            }),
            Err(why) => {
                let is_result = |it: &&Version| is_same(it.json.as_deref(), Some(target), 0);
                clean.filter(is_result).map(like).ok_or(why)
            }
        }
    }
}

fn list(action: Action, both: [&Value; 2], into: &mut Vec<FieldChange>) {
    differences(both.map(Option::as_deref), &mut |field, [now, earlier]| {
        into.push(FieldChange {
            action,
            field: field.to_owned(),
            now: now.map(Vec::from),
            earlier: earlier.map(Vec::from),
        });
    });
}
