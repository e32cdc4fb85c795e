//! Replays the records of one key without the chosen writes.
//!
//! A chosen write is skipped, and every other write is merged in as a change of fields. The replay
//! runs twice side by side, once for each [`Side`] of a conflict. The two results differ exactly in
//! the fields that are conflicts.

use std::borrow::Cow;
use std::rc::Rc;

use bytes::Bytes;
use ottla_client::record::Record;
use ottla_client::row;
use ottla_client::value_codec::ValueCodec;
use ottla_protocol::schema_id::Part;

use super::change_event;
use super::choice::FieldPath;
use super::ledger::amount_of;
use super::merge::{Side, merge, without_change};
use super::rules::{Fit, Rules, field, number, total, with_field, with_sums};
use crate::forget::is_erasure;
use crate::json::{Object, differences, is_same};
use crate::number::Number;
use crate::version::Version;

pub(super) type Value = Option<Bytes>;

/// If more fields of a value have the same action, the value is listed as a whole.
const LISTED_FIELDS_MAX: usize = 1_000;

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
    /// The corrected value cannot be built or appended, so the key is left alone.
    Impossible,
    /// A record that the key needs may be gone, or has an unknown writer. The key is left alone.
    Unknown,
    /// A live undo leaves the key alone, because another write came before each of its attempts.
    Busy,
    /// A live undo leaves the key alone, because it has a record in an open transaction.
    InTransaction,
    /// A live undo leaves the key alone, because it is in several partitions.
    Scattered,
    /// A live undo has corrected the field, and a later write has brought the faulty value back.
    Returned,
    /// Another write reached a copy's source just before the correction, which has replaced it.
    Race,
}

impl Action {
    pub fn name(self) -> &'static str {
        match self {
            Action::Undo => "undo",
            Action::Conflict => "conflict",
            Action::Overwrite => "overwrite",
            Action::Impossible => "impossible",
            Action::Unknown => "unknown",
            Action::Busy => "busy",
            Action::InTransaction => "in-transaction",
            Action::Scattered => "scattered",
            Action::Returned => "returned",
            Action::Race => "race",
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
pub(super) struct Replay {
    pub(super) last: Option<Rc<Version>>,
    /// The last record that is not undone. The result gets its schema and its headers.
    last_kept: Option<Rc<Version>>,
    /// The last record that carried no undone change.
    last_clean: Option<Rc<Version>>,
    /// The results for [`Side::Later`] and for [`Side::Earlier`].
    pub(super) later: Value,
    earlier: Value,
    /// The value of the last chosen write, and `earlier` at that time.
    last_chosen: Option<[Value; 2]>,
    /// The value that the last correction has replaced, and `later` at that time.
    last_corrected: Option<[Value; 2]>,
    /// The result for [`Side::Earlier`] if only the writes of other undos are left out.
    earlier_of_others: Option<Value>,
    /// The results may have come from a decoded value.
    has_met_schema: bool,
    /// The last record with a value, or with a change event.
    last_present: Option<Rc<Version>>,
    sums: Option<Rc<[FieldPath]>>,
    /// What the chosen writes have added may have been subtracted already.
    pub(super) has_doubtful_sums: bool,
}

/// The result for one key.
#[derive(Default)]
pub(super) struct Correction {
    pub(super) changes: Vec<FieldChange>,
    /// The record to append, or the reason why it cannot be built.
    pub(super) record: Option<Result<Record, String>>,
    /// The record's value, in the form in which fields are compared.
    pub(super) target: Value,
}

impl Correction {
    /// Lists the changes that will not be made with the `reason` for that.
    pub(super) fn replace_actions(&mut self, reason: Action) {
        let all = self.changes.iter_mut();
        let planned = all.filter(|it| it.action != Action::Conflict);
        planned.for_each(|change| change.action = reason);
    }
}

pub(super) fn merged([old, new, earlier]: [&Value; 3], side: Side) -> Value {
    match merge([old, new, earlier].map(Option::as_deref), side, 0)? {
        Cow::Owned(json) => Some(json.into()),
        Cow::Borrowed(json) if Some(json) == new.as_deref() => new.clone(),
        Cow::Borrowed(_) => earlier.clone(),
    }
}

/// Returns `rest` with the `fields` of `result`.
fn with_fields<'f>(
    rest: &Value,
    fields: impl IntoIterator<Item = &'f FieldPath>,
    result: &Value,
) -> Value {
    fields
        .into_iter()
        .fold(rest.clone(), |value, FieldPath(path)| {
            let json = without_change([result.as_deref(), value.as_deref()], path, 0);
            json.map(|json| json.into_owned().into())
        })
}

impl Replay {
    pub(super) fn new(sums: Rc<[FieldPath]>) -> Replay {
        Replay {
            sums: Some(sums),
            ..Replay::default()
        }
    }

    pub(super) fn sums(&self) -> &[FieldPath] {
        self.sums.as_deref().unwrap_or_default()
    }

    /// Begins again with a record whose value does not depend on the earlier ones.
    pub(super) fn restart(&mut self, version: Rc<Version>) {
        *self = Replay {
            has_met_schema: version.has_schema,
            later: version.json.clone(),
            earlier: version.json.clone(),
            last_kept: Some(Rc::clone(&version)),
            last_clean: Some(Rc::clone(&version)),
            sums: self.sums.take(),
            ..Replay::default()
        };
        self.set_last(version);
    }

    fn set_last(&mut self, version: Rc<Version>) {
        if version.entry.record.value.is_some() {
            self.last_present = Some(Rc::clone(&version));
        }
        self.last = Some(version);
    }

    /// Whether the last record is not undone.
    pub(super) fn ends_in_kept_record(&self) -> bool {
        let both = self.last.as_ref().zip(self.last_kept.as_ref());
        both.is_some_and(|(last, kept)| Rc::ptr_eq(last, kept))
    }

    /// Adds the next record. A chosen one comes with the fields to undo, where none means all.
    pub(super) fn add(&mut self, version: Rc<Version>, chosen: Option<&[&FieldPath]>) -> Skipped {
        let old = self.last.as_ref().and_then(|last| last.json.clone());
        // The tombstone after the event of a deletion is undone together with that event.
        let follows_event = self.last.as_ref().is_some_and(|last| last.event.is_some());
        let is_tombstone = version.entry.record.value.is_none() && !is_erasure(&version.entry);
        if follows_event && old.is_none() && is_tombstone {
            if self.ends_in_kept_record() {
                self.restart(version);
                return Skipped::Nothing;
            }
            self.set_last(version);
            return Skipped::All;
        }
        self.add_change(&old, version, chosen)
    }

    /// Adds the record of an earlier undo, as far as it differs from the `result` of leaving out
    /// the writes that it names.
    pub(super) fn add_correction(&mut self, result: &Value, version: Rc<Version>) -> Skipped {
        if is_same(result.as_deref(), version.json.as_deref(), 0) {
            // A key in several partitions has the same correction in each.
            if let Some(last) = self.last.as_ref().filter(|it| it.json != version.json) {
                self.last_corrected = Some([last.json.clone(), self.later.clone()]);
            }
            self.set_last(version);
            return Skipped::All;
        }
        self.add_change(result, version, None)
    }

    /// Gives a sum these amounts for [`Side::Later`] and for [`Side::Earlier`].
    pub(super) fn set_sum(&mut self, path: &FieldPath, amounts: [Number; 2]) {
        let last = self.last_value().clone();
        for (result, amount) in [&mut self.later, &mut self.earlier]
            .into_iter()
            .zip(amounts)
        {
            let is_right = amount_of(result, path).is_some_and(|it| it.compare(&amount).is_eq());
            if result.is_none() || is_right {
                continue;
            }
            let like = field(&last, path).unwrap_or_default();
            if let Some(json) = total([Some(amount)], like) {
                *result = with_field(result, path, json);
            }
        }
    }

    fn add_change(
        &mut self,
        old: &Value,
        version: Rc<Version>,
        chosen: Option<&[&FieldPath]>,
    ) -> Skipped {
        let new = with_fields(
            &version.json,
            chosen.unwrap_or_default().iter().copied(),
            old,
        );
        let skipped = match chosen {
            Some([]) => Skipped::All,
            _ if new == version.json => Skipped::Nothing,
            _ if is_same(old.as_deref(), new.as_deref(), 0) => Skipped::All,
            _ => Skipped::Part,
        };
        // A deletion that is not undone is final, because it may have erased personal data.
        if skipped == Skipped::Nothing && new.is_none() {
            self.restart(version);
            return skipped;
        }
        // A period that ends at the present includes the record of an earlier run.
        let is_written = |result: &Value| {
            let result = match chosen {
                Some(fields @ [_, ..]) => with_fields(old, fields.iter().copied(), result),
                _ => result.clone(),
            };
            is_same(result.as_deref(), version.json.as_deref(), 0)
        };
        if skipped != Skipped::Nothing
            && let Some(earlier) = self.earlier_result()
            && (is_written(&self.later) || earlier != self.later && is_written(&earlier))
        {
            self.set_last(version);
            return Skipped::All;
        }
        if skipped != Skipped::All {
            self.has_met_schema |= version.has_schema;
            // Any write shows that its writer wants the key to exist, even if it changes nothing.
            let [later, earlier] = [[old, &new, &self.later], [old, &new, &self.earlier]];
            let result = merged(later, Side::Later).or_else(|| new.clone());
            let later = with_sums(later, result, self.sums());
            self.earlier = with_sums(earlier, merged(earlier, Side::Earlier), self.sums());
            self.later = later;
            self.last_kept = Some(Rc::clone(&version));
            if self.earlier == version.json {
                self.last_clean = Some(Rc::clone(&version));
            }
        }
        if skipped != Skipped::Nothing {
            self.last_chosen = Some([version.json.clone(), self.earlier.clone()]);
        }
        self.set_last(version);
        skipped
    }

    /// Returns an upper estimate of the size in memory.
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
        let [faulty, then] = self.last_chosen.as_ref()?;
        let mut earlier = merged([faulty, &self.earlier, then], Side::Later);
        if let Some([faulty, then]) = &self.last_corrected {
            let corrected = merged([faulty, &self.later, then], Side::Later);
            earlier = merged([&self.later, &earlier, &corrected], Side::Later);
        }
        if let Some(of_others) = &self.earlier_of_others {
            earlier = merged([of_others, &earlier, &self.later], Side::Later);
        }
        // A sum may return to its faulty value by chance.
        for path in self.sums() {
            let [later, sum] = [&self.later, &self.earlier].map(|it| field(it, path));
            let are_numbers = [later, sum].iter().all(|it| it.and_then(number).is_some());
            if let Some(sum) = sum.filter(|_| sum == later || are_numbers) {
                earlier = with_field(&earlier, path, sum.to_vec());
            }
        }
        Some(earlier)
    }

    /// `others` is a replay that leaves out only the writes of other undos.
    pub(super) fn ignore_conflicts_of(&mut self, others: &Replay) {
        self.earlier_of_others = others.earlier_result();
    }

    /// Returns the key's last value, or the one before its deletion.
    fn last_value(&self) -> &Value {
        match [&self.last, &self.last_present].map(Option::as_deref) {
            [Some(last), _] | [_, Some(last)] if last.json.is_some() => &last.json,
            _ => &self.later,
        }
    }

    pub(super) fn fits(&self, rules: &Rules) -> Vec<Fit> {
        rules.fits([self.last_value(), &self.later])
    }

    pub(super) fn finish(
        &self,
        side: Side,
        fields: &[FieldPath],
        rules: &Rules,
        topic: &str,
        codec: &mut dyn ValueCodec,
    ) -> Correction {
        let (Some(last), Some(earlier)) = (&self.last, self.earlier_result()) else {
            return Correction::default();
        };
        // A conflict over an object must not change those of its fields that are not named.
        let [later, earlier] = [&self.later, &earlier].map(|result| match fields {
            [] => result.clone(),
            _ => with_fields(&last.json, fields, result),
        });
        let [later, earlier] =
            [later, earlier].map(|result| with_fields(&result, rules.kept(), self.last_value()));
        let (target, of_conflicts) = match side {
            Side::Later => (&later, Action::Conflict),
            Side::Earlier => (&earlier, Action::Overwrite),
        };
        let mut changes = Vec::new();
        list(Action::Undo, [&last.json, &later], &mut changes);
        let mut is_changed = match side {
            Side::Later => !changes.is_empty(),
            Side::Earlier => !is_same(last.json.as_deref(), earlier.as_deref(), 0),
        };
        list(of_conflicts, [&later, &earlier], &mut changes);
        changes.retain(|change| is_changed || change.action == Action::Conflict);
        let kept = self.last_kept.as_ref();
        if !is_changed
            && target.is_some()
            && let Some(kept) = kept.filter(|it| it.has_schema != last.has_schema)
            && !self
                .record(last, target, topic, codec)
                .is_ok_and(|it| it.value.as_deref() == last.entry.record.value.as_deref())
        {
            // The write kept all fields, but wrote plain JSON into a topic with a schema.
            let values = [last, kept].map(|it| &it.entry.record.value);
            list(Action::Undo, values, &mut changes);
            is_changed = true;
        }
        let faulty = self.last_chosen.as_ref().map_or(&None, |it| &it[0]);
        let seen = [self.last_value(), &self.later, &self.earlier, faulty];
        let target = match is_changed {
            true => rules.with_raised_versions(target, &seen),
            false => None,
        };
        let mut correction = Correction {
            changes,
            record: is_changed.then(|| self.record(last, &target, topic, codec)),
            target,
        };
        if let Some(Err(_)) = correction.record {
            correction.replace_actions(Action::Impossible);
        }
        correction
    }

    fn record(
        &self,
        last: &Version,
        target: &Value,
        topic: &str,
        codec: &mut dyn ValueCodec,
    ) -> Result<Record, String> {
        let like = |version: &Version| row::of_entry(&version.entry).into_record();
        if let Some(present) = &self.last_present
            && let Some(event) = &present.event
            && let Some(event) =
                change_event::between(event, [&last.json, target], ottla_platform::wall_ms())
        {
            let value = match present.has_schema {
                true => {
                    codec.encode_like(topic, &present.entry, &String::from_utf8_lossy(&event))?
                }
                false => event,
            };
            return Ok(Record {
                value: Some(value),
                ..like(present)
            });
        }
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
        if kept.event.is_some() {
            return Err("only some of its values are change events".to_owned());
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
    let change = |field: &str, [now, earlier]: [Option<&[u8]>; 2]| FieldChange {
        action,
        field: field.to_owned(),
        now: now.map(Vec::from),
        earlier: earlier.map(Vec::from),
    };
    let both = both.map(Option::as_deref);
    let first = into.len();
    differences(both, &mut |field, values| {
        if into.len() <= first + LISTED_FIELDS_MAX {
            into.push(change(field, values));
        }
    });
    if into.len() > first + LISTED_FIELDS_MAX {
        into.truncate(first);
        into.push(change("", both));
    }
}
