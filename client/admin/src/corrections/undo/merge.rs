//! The three-way merge of values, field by field. An array is one field, because its items have no
//! identity: after a later write has reordered them, an earlier value could go to the wrong item.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::json::{Edited, Json, Object, is_same};

/// The value that a field gets if it was changed again after a write that is undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The value from before the undone write.
    Earlier,
    /// The value of the later change.
    Later,
}

/// Applies the change from `old` to `new` to `earlier`, which is `old` without the undone writes.
pub(super) fn merge<'a>(
    [old, new, earlier]: [Json<'a>; 3],
    side: Side,
    depth: usize,
) -> Edited<'a> {
    let result = if old == earlier || new == earlier {
        new
    } else if old == new {
        earlier
    } else if let [Some(old), Some(new), Some(earlier)] =
        [old, new, earlier].map(|json| Object::parse(json, depth))
    {
        let removed = earlier.names().filter(|name| new.get(name).is_none());
        let edit = |name| {
            let three = [old.get(name), new.get(name), earlier.get(name)];
            (name, merge(three, side, depth + 1))
        };
        let names = new.names().chain(removed);
        let names = names.filter(|name| old.get(name) != earlier.get(name));
        return Some(new.edited(names.map(edit).collect()));
    } else if is_same(old, earlier, depth) || is_same(new, earlier, depth) {
        new
    } else if side == Side::Earlier || is_same(old, new, depth) {
        earlier
    } else {
        new
    };
    result.map(Cow::Borrowed)
}

/// Like [`merge`], for a change that another undo has made. It has put values back that the key had
/// before, so each field gets the result that it had then. `history` has the key's values, each
/// with its result, oldest first.
pub(super) fn merge_correction<'a>(
    three: [Json<'a>; 3],
    history: &[[Json<'a>; 2]],
    side: Side,
    depth: usize,
) -> Edited<'a> {
    let [old, new, earlier] = three;
    if is_same(old, new, depth) || is_same(new, earlier, depth) {
        return merge(three, side, depth);
    }
    let parse = |json| Object::parse(json, depth);
    let parse_both = |&[value, result]: &[Json<'a>; 2]| Some([parse(value)?, parse(result)?]);
    let objects = three.map(parse);
    if let [Some(old), Some(new), Some(earlier)] = &objects {
        let history = Vec::from_iter(history.iter().filter_map(parse_both));
        let edit = |name| {
            let three = [old.get(name), new.get(name), earlier.get(name)];
            let of_field = history
                .iter()
                .map(|both| both.each_ref().map(|it| it.get(name)));
            (
                name,
                merge_correction(three, &Vec::from_iter(of_field), side, depth + 1),
            )
        };
        let names = BTreeSet::from_iter(new.names().chain(old.names()).chain(earlier.names()));
        return Some(new.edited(names.into_iter().map(edit).collect()));
    }
    // A deleted object comes back, perhaps with further changes undone.
    if let [None, Some(_), _] = objects
        && let Some(&[then, result]) = history.iter().rfind(|[value, _]| parse(*value).is_some())
        && parse(result).is_some()
    {
        return merge_correction([then, new, result], history, side, depth);
    }
    match history
        .iter()
        .rfind(|[value, _]| is_same(*value, new, depth))
    {
        Some([_, result]) => result.map(Cow::Borrowed),
        None => merge(three, side, depth),
    }
}

/// Returns `new` as if it had not changed the field at `path`. The creation or the deletion of the
/// whole value is not the change of a field.
pub(super) fn without_change<'a>(
    [old, new]: [Json<'a>; 2],
    path: &[String],
    depth: usize,
) -> Edited<'a> {
    let Some((name, rest)) = path.split_first() else {
        return (if is_same(old, new, depth) { new } else { old }).map(Cow::Borrowed);
    };
    let object = |json: Json<'a>| match json {
        None | Some(b"null") if depth > 0 => Some(Object::empty()),
        json => Object::parse(json, depth),
    };
    if let [Some(before), Some(after)] = [old, new].map(object) {
        let field = without_change([before.get(name), after.get(name)], rest, depth + 1);
        if field.as_deref() != after.get(name) {
            let edited = after.edited(BTreeMap::from([(name.as_str(), field)]));
            // An object that the write added only for this field goes with it.
            let is_left_over = *edited == *b"{}" && matches!(old, None | Some(b"null"));
            return if is_left_over {
                old.map(Cow::Borrowed)
            } else {
                Some(edited)
            };
        }
    }
    new.map(Cow::Borrowed)
}
