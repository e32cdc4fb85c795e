//! The three-way merge of values, field by field. An array is one field, because its items have no
//! identity: after a later write has reordered them, an earlier value could go to the wrong item.

use std::borrow::Cow;
use std::collections::BTreeMap;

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
