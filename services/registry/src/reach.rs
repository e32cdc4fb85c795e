//! Finds the subjects that an id or a reference leads to, for authorization.

use std::collections::BTreeSet;

use ottla_protocol::schema_id::SchemaId;

use crate::bodies::{Deleted, Reference};
use crate::parsed::target;
use crate::subject::Subject;
use crate::view::View;

impl<'a> View<'a> {
    /// Returns the subjects that use the id, including soft-deleted ones. `subject` determines the
    /// context of a numeric id.
    pub fn subjects_of(
        &self,
        id: SchemaId,
        subject: Option<&str>,
    ) -> Box<dyn Iterator<Item = &'a Subject> + 'a> {
        let context = self.named(subject.unwrap_or_default()).context;
        match id {
            SchemaId::Number(id) => {
                Box::new(self.index.with_id(&context, id).map(|one| one.subject))
            }
            SchemaId::Guid(guid) => Box::new(self.index.with_guid(guid).map(|one| one.subject)),
        }
    }

    /// Returns the references of all versions that a new version of `subject` may be compared with.
    pub fn references_of(&self, subject: &Subject) -> Vec<&'a Reference> {
        let all = self.index.history(subject, Deleted::Without);
        all.flat_map(|one| &one.entry.stored.content.references)
            .collect()
    }

    /// Returns all subjects that these references of `subject` name, directly or indirectly,
    /// whether or not they exist.
    pub fn reached_by(
        &self,
        subject: &Subject,
        references: impl IntoIterator<Item = &'a Reference>,
    ) -> BTreeSet<Subject> {
        let mut left: Vec<_> = references.into_iter().map(|to| (subject, to)).collect();
        let mut seen = BTreeSet::new();
        while let Some((from, to)) = left.pop() {
            if seen.insert((from.in_same_context(&to.subject), to.version))
                && let Ok(found) = target(self.index, from, to, Deleted::With)
            {
                let next = found.entry.stored.content.references.iter();
                left.extend(next.map(|to| (found.subject, to)));
            }
        }
        seen.into_iter().map(|(subject, _)| subject).collect()
    }
}
