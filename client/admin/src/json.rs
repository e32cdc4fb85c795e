//! Compares and edits JSON as text, so that numbers keep their digits and unchanged parts keep
//! their bytes. Anything that is not a JSON object is a single field.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;

use crate::fields::{DEPTH_MAX, PATH_BYTES_MAX, child_path};
use crate::number::Number;

/// A value or one of its fields. It is `None` if it is absent.
pub(crate) type Json<'a> = Option<&'a [u8]>;
pub(crate) type Edited<'a> = Option<Cow<'a, [u8]>>;

pub(crate) struct Object<'a> {
    text: &'a [u8],
    members: BTreeMap<String, &'a RawValue>,
}

impl<'a> Object<'a> {
    /// Returns `None` for anything but an object, and for one that is nested too deeply.
    pub(crate) fn parse(json: Json<'a>, depth: usize) -> Option<Object<'a>> {
        let text = begins_with(b'{', json, depth)?;
        let members = serde_json::from_slice(text).ok()?;
        Some(Object { text, members })
    }

    pub(crate) fn empty() -> Object<'a> {
        Object {
            text: b"{}",
            members: BTreeMap::new(),
        }
    }

    pub(crate) fn get(&self, name: &str) -> Json<'a> {
        self.members.get(name).map(|raw| raw.get().as_bytes())
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.members.keys().map(String::as_str)
    }

    /// Returns the text with these members set or removed.
    pub(crate) fn edited(&self, mut edits: BTreeMap<&str, Edited<'_>>) -> Cow<'a, [u8]> {
        edits.retain(|name, new| new.as_deref() != self.get(name));
        if edits.is_empty() {
            return Cow::Borrowed(self.text);
        }
        let start_of = |raw: &RawValue| raw.get().as_ptr().addr() - self.text.as_ptr().addr();
        let mut members = Vec::from_iter(&self.members);
        members.sort_by_key(|(_, raw)| start_of(raw));
        let mut text = Vec::with_capacity(self.text.len());
        if (edits.iter()).all(|(name, new)| new.is_some() && self.get(name).is_some()) {
            let mut copied = 0;
            for (name, raw) in members {
                if let Some(Some(new)) = edits.get(name.as_str()) {
                    text.extend_from_slice(&self.text[copied..start_of(raw)]);
                    text.extend_from_slice(new);
                    copied = start_of(raw) + raw.get().len();
                }
            }
            text.extend_from_slice(&self.text[copied..]);
            return Cow::Owned(text);
        }
        let added = edits.keys().copied().filter(|it| self.get(it).is_none());
        text.push(b'{');
        for name in members.iter().map(|(name, _)| name.as_str()).chain(added) {
            let value = edits
                .get(name)
                .map_or_else(|| self.get(name), Option::as_deref);
            if let Some(value) = value {
                text.extend((text.len() > 1).then_some(b','));
                ottla_client::record::put_json(&name, &mut text);
                text.push(b':');
                text.extend_from_slice(value);
            }
        }
        text.push(b'}');
        Cow::Owned(text)
    }
}

fn begins_with(first: u8, json: Json<'_>, depth: usize) -> Json<'_> {
    json.filter(|text| depth < DEPTH_MAX && text.trim_ascii_start().first() == Some(&first))
}

/// Returns the pairs of items of two arrays with the same length.
fn items<'a>(both: [Json<'a>; 2], depth: usize) -> Option<impl Iterator<Item = [Json<'a>; 2]>> {
    let parse =
        |json| serde_json::from_slice::<Vec<&RawValue>>(begins_with(b'[', json, depth)?).ok();
    let (one, other) = (parse(both[0])?, parse(both[1])?);
    let pair = |(one, other)| [one, other].map(|raw: &'a RawValue| Some(raw.get().as_bytes()));
    (one.len() == other.len()).then(|| one.into_iter().zip(other).map(pair))
}

/// Whether two values mean the same. Programs that rewrite a value differ in their spaces, escapes,
/// order of fields and notation of numbers.
pub(crate) fn is_same(one: Json<'_>, other: Json<'_>, depth: usize) -> bool {
    if one == other {
        return true;
    }
    if let [Some(one), Some(other)] = [one, other].map(|json| Object::parse(json, depth)) {
        return one.members.len() == other.members.len()
            && (one.names()).all(|name| is_same(one.get(name), other.get(name), depth + 1));
    }
    if let Some(mut pairs) = items([one, other], depth) {
        return pairs.all(|[one, other]| is_same(one, other, depth + 1));
    }
    // A whole value that looks like a number or a string need not be JSON.
    let texts = [one, other].map(|json| str::from_utf8(json.filter(|_| depth > 0)?).ok());
    let [Some(one), Some(other)] = texts else {
        return false;
    };
    if let [Some(one), Some(other)] = [one, other].map(Number::parse) {
        return one.compare(&other).is_eq();
    }
    matches!([one, other].map(serde_json::from_str::<String>), [Ok(one), Ok(other)] if one == other)
}

/// Visits the path and both values of each field that differs. The whole value has an empty path.
pub(crate) fn differences<'a>(both: [Json<'a>; 2], visit: &mut dyn FnMut(&str, [Json<'a>; 2])) {
    compare("", both, 0, visit);
}

fn compare<'a>(
    path: &str,
    both: [Json<'a>; 2],
    depth: usize,
    visit: &mut dyn FnMut(&str, [Json<'a>; 2]),
) {
    if both[0] == both[1] {
        return;
    }
    let split = both.map(|json| json.filter(|_| path.len() < PATH_BYTES_MAX));
    if let [Some(one), Some(other)] = split.map(|json| Object::parse(json, depth)) {
        let names = one.names().chain(other.names());
        for name in BTreeSet::from_iter(names.filter(|it| one.get(it) != other.get(it))) {
            let both = [one.get(name), other.get(name)];
            compare(&child_path(path, name), both, depth + 1, visit);
        }
    } else if let Some(pairs) = items(split, depth) {
        for (index, both) in pairs.enumerate() {
            compare(&format!("{path}[{index}]"), both, depth + 1, visit);
        }
    } else if !is_same(both[0], both[1], depth) {
        visit(path, both);
    }
}

/// Returns the fields that have no fields of their own, by path. An array is one field.
pub(crate) fn leaves(json: Json<'_>) -> BTreeMap<String, &[u8]> {
    let mut leaves = BTreeMap::new();
    let mut waiting = vec![(String::new(), json, 0)];
    while let Some((path, json, depth)) = waiting.pop() {
        let object = Object::parse(json.filter(|_| path.len() < PATH_BYTES_MAX), depth);
        match object.filter(|object| !object.members.is_empty()) {
            Some(object) => {
                let child = |name| (child_path(&path, name), object.get(name), depth + 1);
                waiting.extend(object.names().map(child));
            }
            None => leaves.extend(json.map(|json| (path, json))),
        }
    }
    leaves
}
