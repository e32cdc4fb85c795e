//! The meanings that a user can give to fields: sums, versions, and fields that are ignored.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_client::error::{Error, Outcome};

use super::choice::FieldPath;
use super::replay::Value;
use crate::json::{Json, Object, is_same};
use crate::number::{Number, Sum};

#[derive(Clone, Debug, Default, Hash)]
pub struct Rules {
    /// Writes add to these numbers, so an undo subtracts what the chosen writes have added.
    pub sums: Vec<FieldPath>,
    /// A correction has a higher number here than the records before it.
    pub versions: Vec<FieldPath>,
    /// These keep their latest values.
    pub ignored: Vec<FieldPath>,
}

/// How well a rule suits the values of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Missing,
    NoNumber,
    Fits,
}

/// The number of keys with each [`Fit`].
pub(super) type Fits = [u64; 3];

impl Rules {
    /// Returns each field with the name of its meaning, and whether that needs a number.
    fn all(&self) -> impl Iterator<Item = (&FieldPath, &'static str, bool)> {
        let sums = self.sums.iter().map(|it| (it, "a sum", true));
        let versions = self.versions.iter().map(|it| (it, "a version", true));
        let ignored = self.ignored.iter().map(|it| (it, "ignored", false));
        sums.chain(versions).chain(ignored)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }

    /// Whether a rule covers the field with this path, as a plan shows it.
    pub(super) fn covers(&self, field: &str) -> bool {
        self.all().any(|(path, ..)| path.contains(field))
    }

    /// The fields that an undo does not take back.
    pub(super) fn kept(&self) -> impl Iterator<Item = &FieldPath> {
        self.versions.iter().chain(&self.ignored)
    }

    /// Refuses rules that contradict each other, or the `fields` to undo.
    pub(super) fn check(&self, fields: &[FieldPath]) -> Outcome {
        for (at, (one, meaning, _)) in self.all().enumerate() {
            let mut earlier = self.all().take(at);
            let overlaps = |other: &FieldPath| one.is_in(other) || other.is_in(one);
            if let Some((other, other_meaning, _)) = earlier.find(|it| overlaps(it.0)) {
                let what = format!("{other} cannot be {other_meaning} while {one} is {meaning}");
                return Err(Error::invalid_input(what).hint("name each field once"));
            }
        }
        match (fields.iter()).find(|field| self.kept().any(|kept| field.is_in(kept))) {
            Some(field) => Err(Error::invalid_input(format!(
                "{field} cannot be undone, because it is ignored or a version"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the best fit of each rule among some values of a key.
    pub(super) fn fits(&self, values: [&Value; 2]) -> Vec<Fit> {
        let fit = |path: &FieldPath, needs_number: bool, value: &Value| match field(value, path) {
            None | Some(b"null") if needs_number => Fit::Missing,
            None => Fit::Missing,
            Some(json) if needs_number && number(json).is_none() => Fit::NoNumber,
            Some(_) => Fit::Fits,
        };
        let best = |(path, _, needs_number)| {
            let [one, other] = values.map(|value| fit(path, needs_number, value));
            one.max(other)
        };
        self.all().map(best).collect()
    }

    /// Refuses a rule that suits no key, and warns of one that suits only some.
    pub(super) fn check_fits(&self, all: &[Fits], has_events: bool) -> Outcome<Vec<String>> {
        let mut warnings = Vec::new();
        for ((path, meaning, _), &[missing, no_number, fitting]) in self.all().zip(all) {
            let what = format!("{path} cannot be {meaning}");
            if fitting == 0 && no_number > 0 {
                return Err(Error::invalid_input(what).why("the field is not a number"));
            } else if fitting == 0 && missing > 0 {
                let error = Error::invalid_input(what).why("no chosen key has this field");
                return Err(error.hint(match has_events {
                    true => "the fields of a change event's row begin with after., as in a plan",
                    false if path.0 == ["value"] => {
                        "for a binary number, name the format of values"
                    }
                    false => "the plan without this rule shows the paths of the fields",
                }));
            } else if no_number > 0 {
                warnings.push(format!(
                    "{path} is not {meaning} in keys where it is not a number ({no_number} found)"
                ));
            }
        }
        Ok(warnings)
    }

    /// Returns `target` with each version one above the highest in `seen`.
    pub(super) fn with_raised_versions(&self, target: &Value, seen: &[&Value]) -> Value {
        self.versions.iter().fold(target.clone(), |target, path| {
            let fields = seen.iter().filter_map(|value| field(value, path));
            let numbers = fields.filter_map(|json| Some((json, number(json)?)));
            let highest = numbers.max_by(|one, other| one.1.compare(&other.1));
            let raised = highest.and_then(|(json, it)| total([Some(it), number(b"1")], json));
            raised.map_or_else(|| target.clone(), |json| with_field(&target, path, json))
        })
    }
}

/// `value` names a value that is a bare number, as in a fold.
fn is_whole(value: &Value, path: &FieldPath) -> bool {
    path.0 == ["value"] && value.as_deref().and_then(number).is_some()
}

pub(super) fn field<'a>(value: &'a Value, path: &FieldPath) -> Json<'a> {
    if is_whole(value, path) {
        return value.as_deref();
    }
    let mut names = path.0.iter().enumerate();
    names.try_fold(value.as_deref()?, |json, (depth, name)| {
        Object::parse(Some(json), depth)?.get(name)
    })
}

/// Returns `value` with this field, or unchanged if it lacks the object around the field.
pub(super) fn with_field(value: &Value, path: &FieldPath, new: Vec<u8>) -> Value {
    fn set(json: Json<'_>, path: &[String], depth: usize, new: Vec<u8>) -> Option<Vec<u8>> {
        let Some((name, rest)) = path.split_first() else {
            return Some(new);
        };
        let object = Object::parse(json, depth)?;
        let inner = set(object.get(name), rest, depth + 1, new)?;
        let edit = (name.as_str(), Some(Cow::Owned(inner)));
        Some(object.edited(BTreeMap::from([edit])).into_owned())
    }
    let names = if is_whole(value, path) {
        &[][..]
    } else {
        &path.0
    };
    let edited = set(value.as_deref(), names, 0, new);
    edited.map(Bytes::from).or_else(|| value.clone())
}

/// A string that contains only a number counts too, as Protobuf's 64-bit integers need.
pub(super) fn number(json: &[u8]) -> Option<Number> {
    let text = str::from_utf8(json.trim_ascii()).ok()?;
    let unquoted = text.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
    Number::parse(unquoted.unwrap_or(text))
}

/// Returns the sum of the terms, as a string if `like` is one.
pub(super) fn total<const N: usize>(terms: [Option<Number>; N], like: &[u8]) -> Option<Vec<u8>> {
    let mut sum = Sum::default();
    for term in terms {
        sum.add(&term?).ok()?;
    }
    let quote = if like.starts_with(b"\"") { "\"" } else { "" };
    Some(format!("{quote}{}{quote}", sum.text()).into())
}

/// Corrects the sums in `merged`, which is the change from `old` to `new` applied to `earlier`. A
/// sum that is absent or null counts as 0 before a write that sets it.
pub(super) fn with_sums(
    [old, new, earlier]: [&Value; 3],
    merged: Value,
    sums: &[FieldPath],
) -> Value {
    if old == earlier {
        return merged;
    }
    let term = |json: Json<'_>| number(json.filter(|it| *it != b"null").unwrap_or(b"0"));
    sums.iter().fold(merged, |merged, path| {
        let [old, new, earlier] = [old, new, earlier].map(|value| field(value, path));
        let result = field(&merged, path);
        let is_merged_right =
            is_same(old, earlier, 1) && result == new || is_same(old, new, 1) && result == earlier;
        let sum = new.filter(|_| !is_merged_right).and_then(|new| {
            let terms = [term(earlier), number(new), term(old).map(Number::negated)];
            total(terms, new)
        });
        sum.map_or_else(|| merged.clone(), |sum| with_field(&merged, path, sum))
    })
}
