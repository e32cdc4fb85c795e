//! The source of the schemas that one topic's records refer to.

use std::sync::Arc;

use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_registry::codec::{Missing, Source, may_be_for_keys_of, subject_of};
use ottla_schema::Schema;

use crate::Error;

/// Looks up schemas for one topic. Callers cache the answers.
pub trait Schemas {
    /// Returns `Ok(None)` only if it is certain that no schema has this id.
    fn schema(&mut self, id: SchemaId, part: Part) -> Result<Option<Arc<Schema>>, Error>;

    /// Returns whether the known schema `id` may be one of this topic's key schemas. This is asked
    /// for keys of eight bytes, because a plain long can look like an id and three bytes of data.
    fn is_for_keys(&mut self, id: i32) -> bool;
}

/// The schemas of one topic in a registry.
pub struct TopicSchemas<S> {
    source: S,
    topic: String,
}

impl<S: Source> TopicSchemas<S> {
    pub fn new(source: S, topic: &str) -> TopicSchemas<S> {
        TopicSchemas {
            source,
            topic: topic.to_owned(),
        }
    }
}

impl<S: Source> Schemas for TopicSchemas<S> {
    fn schema(&mut self, id: SchemaId, part: Part) -> Result<Option<Arc<Schema>>, Error> {
        match self.source.schema(id, &subject_of(&self.topic, part)) {
            Ok(schema) => Ok(Some(schema)),
            Err(Missing::Schema) => Ok(None),
            Err(Missing::Registry) => Err(Error(format!(
                "schema {id} cannot be looked up, because the registry is unavailable"
            ))),
        }
    }

    fn is_for_keys(&mut self, id: i32) -> bool {
        let subject = subject_of(&self.topic, Part::Key);
        may_be_for_keys_of(&self.topic, &self.source.subjects(id, &subject))
    }
}
