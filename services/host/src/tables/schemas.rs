//! The schemas of one topic in this node's copy of the registry, read with the broker's rights.

use std::sync::Arc;

use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_registry::Registry;
use ottla_registry::bodies::{Deleted, Version};
use ottla_registry::codec::may_be_for_keys_of;
use ottla_rows::{Error, Schemas};
use ottla_schema::Schema;

pub(super) struct LocalSchemas {
    pub(super) registry: Arc<Registry>,
    pub(super) topic: String,
    /// The topic from which this one was restored, if the cluster still has it.
    pub(super) original: Option<Arc<str>>,
}

fn unless_unavailable<T>(found: Result<T, ottla_registry::Error>) -> Result<Option<T>, Error> {
    match found {
        Err(error) if error.status() >= 500 => Err(Error(
            "a schema cannot be looked up, because the registry is unavailable".to_owned(),
        )),
        found => Ok(found.ok()),
    }
}

impl LocalSchemas {
    fn subjects(&self, id: i32, part: Part) -> Vec<String> {
        let subject = part.subject(&self.topic);
        let versions = self.registry.read(|view| {
            view.versions_of_id(id, Some(&view.subject_for_id(id, &subject)), Deleted::With)
        });
        Vec::from_iter(versions.into_iter().flatten().map(|it| it.subject))
    }
}

impl Schemas for LocalSchemas {
    fn schema(&mut self, id: SchemaId, part: Part) -> Result<Option<Arc<Schema>>, Error> {
        let subject = part.subject(&self.topic);
        unless_unavailable(
            self.registry
                .read(|view| view.schema_in_context(id, &view.subject_for(id, &subject))),
        )
    }

    fn is_for_keys(&mut self, id: i32) -> bool {
        may_be_for_keys_of(&self.topic, &self.subjects(id, Part::Key))
    }

    fn is_foreign(&mut self, id: i32, part: Part, named: Option<&str>) -> bool {
        let own = part.subject(&self.topic);
        // A subject may be an alias of another one.
        let is_own = self.registry.read(|view| {
            let has_it = |subject| view.belongs(SchemaId::Number(id), subject) == Some(true);
            Ok(has_it(&own) || named.is_some_and(has_it))
        });
        let trusted = [
            Some(&self.topic[..]),
            self.original.as_deref(),
            named.and_then(|it| it.strip_suffix("-value")),
        ];
        let is_of_another_topic = |subject: &String| {
            let topic = subject
                .strip_suffix("-key")
                .or_else(|| subject.strip_suffix("-value"));
            topic.is_some_and(|it| !trusted.contains(&it.rsplit(':').next()))
        };
        !is_own.unwrap_or(false) && self.subjects(id, part).iter().all(is_of_another_topic)
    }

    fn earlier_ids(&mut self, id: i32, part: Part) -> Result<Vec<i32>, Error> {
        let own = part.subject(&self.topic);
        let ids = self.registry.read(|view| {
            let own = view.subject_for_id(id, &own);
            let places = view.versions_of_id(id, Some(&own), Deleted::With)?;
            let Some(place) = places.iter().min_by_key(|it| it.subject != own) else {
                return Ok(Vec::new());
            };
            let earlier = view
                .versions(&place.subject, Deleted::With)?
                .into_iter()
                .filter(|it| *it < place.version);
            earlier
                .map(|it| {
                    Ok(view
                        .version(&place.subject, Version::Number(it), Deleted::With)?
                        .id)
                })
                .collect()
        });
        unless_unavailable(ids).map(Option::unwrap_or_default)
    }

    fn newest(&mut self, subject: &str) -> Result<Option<Arc<Schema>>, Error> {
        unless_unavailable(self.registry.read(|view| {
            let newest = view.version(subject, Version::Latest, Deleted::Without)?;
            view.schema_in_context(SchemaId::Number(newest.id), &newest.subject)
        }))
    }
}
