//! The source of the schemas that one topic's records refer to.

use std::sync::Arc;

use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_schema::Schema;

use crate::Error;

/// Looks up schemas for one topic. Callers cache the answers.
pub trait Schemas {
    /// Returns `Ok(None)` only if it is certain that no schema has this id.
    fn schema(&mut self, id: SchemaId, part: Part) -> Result<Option<Arc<Schema>>, Error>;

    /// Returns whether the known schema `id` may be one of this topic's key schemas. This is asked
    /// for keys of eight bytes, because a plain long can look like an id and three bytes of data.
    fn is_for_keys(&mut self, id: i32) -> bool;

    /// Returns whether the known schema `id` is registered only for other topics, and not under the
    /// subject `named`. A record with this id may then come from another registry.
    fn is_foreign(&mut self, _id: i32, _part: Part, _named: Option<&str>) -> bool {
        false
    }

    /// Returns the ids of the versions that precede the known schema `id` in its subject.
    fn earlier_ids(&mut self, _id: i32, _part: Part) -> Result<Vec<i32>, Error> {
        Ok(Vec::new())
    }

    /// Returns the newest schema of a subject. Only a committer asks for it.
    fn newest(&mut self, _subject: &str) -> Result<Option<Arc<Schema>>, Error> {
        Ok(None)
    }
}

/// A registry without schemas.
pub struct NoSchemas;

impl Schemas for NoSchemas {
    fn schema(&mut self, _: SchemaId, _: Part) -> Result<Option<Arc<Schema>>, Error> {
        Ok(None)
    }

    fn is_for_keys(&mut self, _: i32) -> bool {
        false
    }
}
