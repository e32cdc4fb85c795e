//! The schemas that a table has used. The registry may delete them, or be replaced by another one.

use std::sync::Arc;

use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_schema::{Format, Schema, Texts};
use serde::{Deserialize, Serialize};

use crate::{Error, Hints, Schemas};

/// The id under which the schema for values without an id is kept. No registry issues it.
pub(crate) const NAMED: SchemaId = SchemaId::Number(0);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeptSchemas {
    schemas: Vec<Arc<Kept>>,
    /// A generation ends when an id gets another schema. These are the offsets at which each one
    /// ended, by partition.
    ends: Vec<Vec<i64>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Kept {
    id: String,
    is_key: bool,
    since_generation: usize,
    /// See [`Schemas::is_for_keys`].
    is_for_keys: bool,
    #[serde(default)]
    follows: Option<(i32, u16)>,
    texts: Texts,
}

/// A schema that a record refers to.
pub(crate) struct Found {
    pub(crate) schema: Arc<Schema>,
    pub(crate) since_generation: usize,
    pub(crate) is_for_keys: bool,
    /// If an earlier version of its subject has a higher id: the highest one, and the number of
    /// earlier versions. A schema that another subject had first keeps its low id.
    pub(crate) follows: Option<(i32, u16)>,
}

impl KeptSchemas {
    pub(crate) fn generation(&self, partition: i32, offset: i64) -> usize {
        let has_ended = |ends: &&Vec<i64>| ends.get(partition as usize) <= Some(&offset);
        self.ends.iter().take_while(has_ended).count()
    }

    pub(crate) fn key_count(&self) -> usize {
        self.schemas.iter().filter(|it| it.is_key).count()
    }

    pub(crate) fn newest_generation(&self) -> usize {
        self.ends.len()
    }

    /// Returns the number of versions that the named subject has had.
    pub(crate) fn named_count(&self) -> usize {
        let id = NAMED.to_string();
        self.schemas.iter().filter(|it| it.id == id).count()
    }

    pub(crate) fn is_named_json(&self) -> bool {
        let newest = self.get(NAMED, Part::Value, usize::MAX).ok().flatten();
        newest.is_some_and(|it| it.schema.format() == Format::Json)
    }

    fn find(&self, id: SchemaId, part: Part, generation: usize) -> Option<&Arc<Kept>> {
        let id = id.to_string();
        let mut all = self
            .schemas
            .iter()
            .filter(|it| it.id == id && it.is_key == (part == Part::Key));
        all.rfind(|it| it.since_generation <= generation)
    }

    pub(crate) fn get(
        &self,
        id: SchemaId,
        part: Part,
        generation: usize,
    ) -> Result<Option<Found>, Error> {
        let Some(kept) = self.find(id, part, generation) else {
            return Ok(None);
        };
        let schema = kept.texts.parse();
        let schema =
            schema.map_err(|why| Error(format!("the table's schema {id} is invalid: {why}")))?;
        Ok(Some(Found {
            schema: schema.into(),
            since_generation: kept.since_generation,
            is_for_keys: kept.is_for_keys,
            follows: kept.follows,
        }))
    }

    pub(crate) fn keep(&mut self, id: SchemaId, part: Part, found: &Found) {
        self.schemas.push(Arc::new(Kept {
            id: id.to_string(),
            is_key: part == Part::Key,
            since_generation: found.since_generation,
            is_for_keys: found.is_for_keys,
            follows: found.follows,
            texts: found.schema.texts().clone(),
        }));
    }

    /// Lets the newest version of the named subject decode the earlier records too.
    pub(crate) fn apply_newest_named(&mut self) {
        let newest = self
            .find(NAMED, Part::Value, usize::MAX)
            .map(|it| Kept::clone(it));
        self.forget_named();
        self.schemas.extend(newest.map(|it| {
            Arc::new(Kept {
                since_generation: 0,
                ..it
            })
        }));
    }

    pub(crate) fn forget_named(&mut self) {
        self.schemas.retain(|it| it.id != NAMED.to_string());
    }

    /// Takes the registry's changes for the records from `offsets` on. Returns true if the registry
    /// has given a known id to another schema of this topic.
    pub(crate) fn refresh(
        &mut self,
        registry: &mut dyn Schemas,
        hints: &Hints,
        offsets: &[i64],
    ) -> Result<bool, Error> {
        let mut changed = Vec::new();
        for kept in &self.schemas {
            let part = if kept.is_key { Part::Key } else { Part::Value };
            if let Ok(number @ 1..) = kept.id.parse()
                && let id = SchemaId::Number(number)
                && self.find(id, part, usize::MAX) == Some(kept)
                && let Some(schema) = registry.schema(id, part)?
                && *schema.texts() != kept.texts
                && !registry.is_foreign(number, part, hints.subject.as_deref())
            {
                changed.push((id, part, schema));
            }
        }
        let has_reused_id = !changed.is_empty();
        if let Some(subject) = &hints.subject {
            match (
                named(registry, subject, hints)?,
                self.find(NAMED, Part::Value, usize::MAX),
            ) {
                (None, None) => {
                    return Err(Error(format!(
                        "ottla.table.value.subject names {subject:?}, which the registry lacks"
                    )));
                }
                (Some(schema), None) => self.keep(
                    NAMED,
                    Part::Value,
                    &Found {
                        schema,
                        since_generation: 0,
                        is_for_keys: false,
                        follows: None,
                    },
                ),
                (Some(schema), Some(kept)) if *schema.texts() != kept.texts => {
                    changed.push((NAMED, Part::Value, schema))
                }
                _ => {}
            }
        }
        if !changed.is_empty() {
            self.ends.push(offsets.to_vec());
        }
        for (id, part, schema) in changed {
            self.keep(
                id,
                part,
                &Found {
                    schema,
                    since_generation: self.ends.len(),
                    is_for_keys: part == Part::Key,
                    follows: None,
                },
            );
        }
        Ok(has_reused_id)
    }
}

fn named(
    registry: &mut dyn Schemas,
    subject: &str,
    hints: &Hints,
) -> Result<Option<Arc<Schema>>, Error> {
    let schema = registry.newest(subject)?;
    if let Some(schema) = &schema {
        let prefix = schema.value_prefix(hints.message.as_deref());
        prefix.map_err(|why| Error(format!("ottla.table.value.message is wrong: {why}")))?;
    }
    Ok(schema)
}

/// Avro can be read only with the version that has written it, so it needs an id.
pub(crate) fn works_without_id(schema: &Schema) -> bool {
    schema.format() != Format::Avro
}
