//! Visits the objects and properties of a JSON Schema, as entities that can have tags. A path names
//! each step, as in `object.lines.array.object.price`.

use crate::Invalid;
use crate::tags::{EntityKind, Visit, paths_too_long, visit_object, without_alternatives};
use crate::tree::Tree;

const MAX_PATH_BYTES: usize = 2048;

/// Visits the entities of `schema`. `above` is the path so far, which is empty or ends with a dot.
pub(super) fn walk(schema: &mut Tree, above: &str, visit: &mut Visit<'_>) -> Result<(), Invalid> {
    if above.len() > MAX_PATH_BYTES {
        return Err(paths_too_long());
    }
    let paths = |path: String| [path.clone(), without_alternatives(&path)];
    let is_object = schema.get("type").and_then(Tree::as_str) == Some("object");
    if is_object || schema.get("properties").is_some() {
        visit_object(
            schema,
            EntityKind::Record,
            paths(format!("{above}object")),
            visit,
        )?;
    }
    for (keyword, value) in schema.entries_mut() {
        match keyword.as_str() {
            "properties" => {
                for (name, property) in value.entries_mut() {
                    let path = format!("{above}object.{name}");
                    visit_object(property, EntityKind::Field, paths(path.clone()), visit)?;
                    walk(property, &(path + "."), visit)?;
                }
            }
            "definitions" | "$defs" => {
                for (name, defined) in value.entries_mut() {
                    walk(defined, &format!("{above}object.{keyword}.{name}."), visit)?;
                }
            }
            "anyOf" | "oneOf" | "allOf" => {
                for (place, one) in value.items_mut().iter_mut().enumerate() {
                    walk(
                        one,
                        &format!("{above}{}.{place}.", keyword.to_lowercase()),
                        visit,
                    )?;
                }
            }
            "if" | "then" | "else" => walk(
                value,
                &format!("{above}allof.0.conditional.{keyword}."),
                visit,
            )?,
            "items" => walk(value, &format!("{above}array."), visit)?,
            "not" => walk(value, &format!("{above}not."), visit)?,
            _ => {}
        }
    }
    Ok(())
}
