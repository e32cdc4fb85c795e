//! Finds, adds and removes the tags in a schema's text.

use ottla_schema::Tagged;

use crate::bodies::{Content, Deleted, NewSchema, SchemaEntity, SchemaTags, Version};
use crate::error::{Error, Result};
use crate::parsed::Source;
use crate::subject::Subject;
use crate::view::View;

impl NewSchema {
    pub(crate) fn changes_tags(&self) -> bool {
        !self.schema_tags_to_add.is_empty() || !self.schema_tags_to_remove.is_empty()
    }
}

impl View<'_> {
    /// Returns the records and fields of a schema of `subject` that have one of the `wanted` tags.
    /// `*` matches any tag.
    pub fn find_tags(
        &self,
        content: &Content,
        subject: &Subject,
        wanted: &[&str],
    ) -> Result<Vec<SchemaTags>> {
        let all = self.parse(content, subject)?.tags();
        let is_wanted = |tag: &String| wanted.contains(&"*") || wanted.contains(&tag.as_str());
        let all = all.map_err(Error::invalid_schema)?.into_iter();
        let found = all
            .filter(|one| one.tags.iter().any(is_wanted))
            .map(|one| SchemaTags {
                schema_entity: SchemaEntity {
                    entity_path: one.path,
                    entity_type: one.kind,
                },
                tags: one.tags,
            });
        Ok(found.collect())
    }

    /// Applies the tag changes that `new` requests to `content`.
    pub(crate) fn retag(
        &self,
        content: &mut Content,
        subject: &Subject,
        new: &NewSchema,
    ) -> Result<()> {
        let mut add = Vec::new();
        let latest = self.index.get(subject, Version::Latest, Deleted::Without);
        if let Some(latest) = latest.filter(|_| new.propagate_schema_tags) {
            let parsed = self.cache.parse(&Source::of(self.index, latest)?)?;
            add = parsed.schema.tags().map_err(Error::invalid_schema)?;
        }
        if add.is_empty() && !new.changes_tags() {
            return Ok(());
        }
        add.extend(new.schema_tags_to_add.iter().map(tagged));
        let remove = Vec::from_iter(new.schema_tags_to_remove.iter().map(tagged));
        let text = self.parse(content, subject)?.retagged(&add, &remove);
        content.schema = text.map_err(Error::invalid_schema)?.into();
        Ok(())
    }
}

fn tagged(one: &SchemaTags) -> Tagged {
    Tagged {
        kind: one.schema_entity.entity_type,
        path: one.schema_entity.entity_path.clone(),
        tags: one.tags.clone(),
    }
}
