//! Visits the records and fields of an Avro schema's stored text, as entities that can have tags.

use super::{Avro, MAX_DEPTH};
use crate::Invalid;
use crate::tags::{EntityKind, Visit, visit_object};
use crate::tree::Tree;

impl Avro {
    pub(crate) fn retag(&self, visit: &mut Visit<'_>) -> Result<String, Invalid> {
        let mut tree = Tree::parse_within(&self.canonical(), MAX_DEPTH)?;
        walk(&mut tree, "", visit)?;
        Ok(tree.to_string())
    }
}

fn walk(tree: &mut Tree, space: &str, visit: &mut Visit<'_>) -> Result<(), Invalid> {
    let text = |tree: &Tree, key| tree.get(key).and_then(Tree::as_str).map(str::to_owned);
    for branch in tree.items_mut() {
        walk(branch, space, visit)?;
    }
    for key in ["items", "values"] {
        tree.get_mut(key)
            .map_or(Ok(()), |inner| walk(inner, space, visit))?;
    }
    let Some(name) = tree.get("fields").and_then(|_| text(tree, "name")) else {
        return Ok(());
    };
    let space = text(tree, "namespace").unwrap_or_else(|| space.to_owned());
    let paths = |short: String| {
        [
            format!("{space}.{short}")
                .trim_start_matches('.')
                .to_owned(),
            short,
        ]
    };
    visit_object(tree, EntityKind::Record, paths(name.clone()), visit)?;
    for field in tree
        .get_mut("fields")
        .map(Tree::items_mut)
        .unwrap_or_default()
    {
        let short = format!("{name}.{}", text(field, "name").unwrap_or_default());
        visit_object(field, EntityKind::Field, paths(short), visit)?;
        field
            .get_mut("type")
            .map_or(Ok(()), |inner| walk(inner, &space, visit))?;
    }
    Ok(())
}
