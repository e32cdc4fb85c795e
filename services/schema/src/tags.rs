//! Tags on the records and fields of a schema, which the rules of a data contract use to select
//! what to encrypt or check. Each format visits its own entities, and this module matches paths
//! against them.

use std::collections::{BTreeSet, HashMap};
use std::sync::LazyLock;

use regex::Regex;
use serde::{Deserialize, Serialize};

use crate::tree::Tree;
use crate::{Format, Invalid, Schema};

/// The maximum total size of the paths of a schema's entities. Each path repeats all enclosing
/// names.
const MAX_PATHS_BYTES: usize = 16 << 20;
/// The property in which Avro and JSON Schema store tags.
const KEY: &str = "confluent:tags";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum EntityKind {
    #[serde(rename = "sr_record", alias = "SR_RECORD")]
    Record,
    #[serde(rename = "sr_field", alias = "SR_FIELD")]
    Field,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tagged {
    pub kind: EntityKind,
    /// The entity's path, such as `shop.Order.mail` in Avro, `Order.mail` in Protobuf, or
    /// `object.mail` in JSON Schema.
    pub path: String,
    pub tags: Vec<String>,
}

pub(crate) struct Entity {
    pub tagged: Tagged,
    /// Alternative paths that also identify the entity.
    pub other_paths: Vec<String>,
}

/// A callback that is called for each entity of a schema, always in the same order, and may return
/// new tags for it.
pub(crate) type Visit<'a> = dyn FnMut(Entity) -> Result<Option<Vec<String>>, Invalid> + 'a;

impl Schema {
    /// The records and fields that have tags.
    pub fn tags(&self) -> Result<Vec<Tagged>, Invalid> {
        let all = self.entities()?.into_iter().map(|one| one.tagged);
        Ok(all.filter(|one| !one.tags.is_empty()).collect())
    }

    /// Returns the schema text after first adding and then removing tags. Each path must identify
    /// exactly one entity.
    pub fn retagged(&self, add: &[Tagged], remove: &[Tagged]) -> Result<String, Invalid> {
        let entities = self.entities()?;
        let finder = Finder::new(self.format(), &entities);
        let mut changes: HashMap<usize, [Vec<&String>; 2]> = HashMap::new();
        for (side, all) in [add, remove].into_iter().enumerate() {
            for one in all {
                changes.entry(finder.find(one)?).or_default()[side].extend(&one.tags);
            }
        }
        let mut places = 0..;
        self.retag(&mut |entity| {
            let change = places.next().and_then(|place| changes.remove(&place));
            Ok(change.map(|[added, removed]| {
                let mut done = BTreeSet::from_iter(removed);
                let all = entity.tagged.tags.iter().chain(added);
                all.filter(|tag| done.insert(tag)).cloned().collect()
            }))
        })
    }

    fn entities(&self) -> Result<Vec<Entity>, Invalid> {
        let mut all = Vec::new();
        let mut size_bytes = 0;
        self.retag(&mut |entity| {
            size_bytes += entity.tagged.path.len();
            size_bytes += entity.other_paths.iter().map(String::len).sum::<usize>();
            all.push(entity);
            if size_bytes > MAX_PATHS_BYTES {
                Err(paths_too_long())
            } else {
                Ok(None)
            }
        })?;
        Ok(all)
    }
}

pub(crate) fn paths_too_long() -> Invalid {
    Invalid("the paths of the schema's fields are too long to look for tags".to_owned())
}

struct Finder<'a> {
    format: Format,
    /// The indexes of the entities, keyed by their primary paths and by their alternative paths.
    places: [HashMap<(EntityKind, &'a str), Vec<usize>>; 2],
}

impl<'a> Finder<'a> {
    fn new(format: Format, entities: &'a [Entity]) -> Finder<'a> {
        let mut places: [HashMap<_, Vec<usize>>; 2] = Default::default();
        for (place, entity) in entities.iter().enumerate() {
            let tagged = &entity.tagged;
            places[0]
                .entry((tagged.kind, tagged.path.as_str()))
                .or_default()
                .push(place);
            for path in &entity.other_paths {
                places[1]
                    .entry((tagged.kind, path.as_str()))
                    .or_default()
                    .push(place);
            }
        }
        Finder { format, places }
    }

    fn find(&self, wanted: &Tagged) -> Result<usize, Invalid> {
        let path = wanted.path.trim_start_matches('.');
        let key = match self.format {
            Format::Json => without_alternatives(path),
            _ => path.to_owned(),
        };
        let found = self
            .places
            .iter()
            .find_map(|all| all.get(&(wanted.kind, key.as_str())).cloned());
        let what = match wanted.kind {
            EntityKind::Record => "record",
            EntityKind::Field => "field",
        };
        match found.as_deref() {
            Some([only]) => Ok(*only),
            Some(_) => Err(Invalid(format!(
                "more than one {what} has the path '{path:.200}': write the tags into the schema"
            ))),
            None => Err(Invalid(format!(
                "the schema has no {what} '{path:.200}' to tag"
            ))),
        }
    }
}

/// Removes the numbered alternatives from a path. Confluent's library numbers alternatives in its
/// own order, so the numbers cannot be relied on.
pub(crate) fn without_alternatives(path: &str) -> String {
    static STEP: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"(?-u:\b)(any|one|all)of\.[0-9]+\.").expect("a valid pattern")
    });
    STEP.replace_all(path, "").into_owned()
}

/// Visits an entity that is a JSON object.
pub(crate) fn visit_object(
    object: &mut Tree,
    kind: EntityKind,
    [path, other_path]: [String; 2],
    visit: &mut Visit<'_>,
) -> Result<(), Invalid> {
    let tags = object.get(KEY).and_then(Tree::as_array).unwrap_or_default();
    let tags = tags
        .iter()
        .filter_map(Tree::as_str)
        .map(str::to_owned)
        .collect();
    let Tree::Object(entries) = object else {
        return Ok(());
    };
    let entity = Entity {
        tagged: Tagged { kind, path, tags },
        other_paths: vec![other_path],
    };
    let Some(tags) = visit(entity)? else {
        return Ok(());
    };
    let place = entries.iter().position(|(key, _)| key == KEY);
    let new = Some(tags).filter(|tags| !tags.is_empty());
    let new = new.map(|tags| {
        (
            KEY.to_owned(),
            Tree::Array(tags.into_iter().map(Tree::String).collect()),
        )
    });
    let old = place.map_or(entries.len()..entries.len(), |place| place..place + 1);
    entries.splice(old, new);
    Ok(())
}
