//! Registers a new version of a subject. A schema that already exists in the context keeps its id
//! and its stored text.

use std::sync::Arc;

use ottla_schema::Format;

use super::{Command, Decision, not_permitted};
use crate::bodies::{Content, Deleted, Mode, NewSchema, Registered, Version};
use crate::candidate::{Candidate, check_size};
use crate::contract::VERSION_PROPERTY;
use crate::error::{Code, Error, Result};
use crate::index::VersionRef;
use crate::parsed::target;
use crate::records::{Change, Entry};
use crate::stored::Stored;
use crate::subject::{DEFAULT_CONTEXT, Subject};
use crate::view::View;

#[derive(Clone, Debug)]
pub struct Register {
    pub subject: String,
    pub schema: NewSchema,
    pub normalize: bool,
    /// Skips the compatibility check.
    pub force: bool,
}

impl Command for Register {
    type Reply = Registered;

    // Serializers register their schema every time they start.
    const MAY_BE_A_LOOKUP: bool = true;

    fn decide(&self, view: &View<'_>) -> Result<Decision<Registered>> {
        let subject = view.named(&self.subject);
        subject.check_for_schemas()?;
        let imports = matches!(view.mode_in_force(&subject), Mode::Import | Mode::Forward);
        // Some clients send -1 or 0 for no id.
        let id = self.schema.id.filter(|id| *id > 0 || imports && *id == 0);
        let mut new = Candidate::new(view, subject.clone(), &self.schema, self.normalize)?;
        if id.is_some() {
            new.completed = new.sent.content.clone();
        }
        let live: Vec<_> = view.index.history(&subject, Deleted::Without).collect();
        if let Some(known) = self.known(&new, &live, id)? {
            return Ok(view.decision(&[], known.registered()));
        }
        let mode = view.writable(&subject)?;
        if imports != id.is_some() {
            let (needed, rule) = if imports {
                ("read-write", "a new schema must have an id")
            } else {
                ("import", "a schema must not have an id")
            };
            return Err(not_permitted(format!(
                "Subject {subject} is not in {needed} mode; in mode {mode}, {rule}"
            )));
        }
        let version = self.version(view, &subject, imports)?;
        let (id, stored) = match id {
            Some(id) => (id, imported(view, &new, id, version)?),
            None => {
                self.note_version(&mut new.completed, live.first(), version);
                evolved(view, &new, &live, self.force)?
            }
        };
        let entry = Entry {
            id,
            deleted: false,
            stored,
        };
        let made = VersionRef {
            subject: &subject,
            version,
            entry: &entry,
        };
        Ok(view.decision(&changes(view, made), made.registered()))
    }
}

impl Register {
    /// Returns the requested version. A tag change applies to the latest version, even if it
    /// produces the text of an earlier one.
    fn wanted_version(&self) -> Option<i32> {
        self.schema
            .version
            .or_else(|| self.schema.changes_tags().then_some(-1))
    }

    fn known<'a>(
        &self,
        new: &Candidate<'_>,
        live: &[VersionRef<'a>],
        id: Option<i32>,
    ) -> Result<Option<VersionRef<'a>>> {
        let mut versions = live.to_vec();
        match self.wanted_version() {
            Some(-1) => versions.truncate(1),
            Some(number @ 1..) => versions.retain(|one| one.version == number),
            _ => {}
        }
        versions.retain(|one| id.is_none_or(|id| id == one.entry.id));
        if new.settings.adds_to_schemas() {
            new.version_among(&versions, &[&new.completed])
        } else {
            new.version_among(&versions, &[&new.sent.content, &new.completed])
        }
    }

    fn version(&self, view: &View<'_>, subject: &Subject, imports: bool) -> Result<i32> {
        let last = view.index.get(subject, Version::Latest, Deleted::With);
        let next = last.map_or(0, |one| one.version).checked_add(1);
        match (self.schema.version, next) {
            (Some(given @ 1..), _) if imports => Ok(given),
            (Some(given @ 1..), Some(next)) if given != next => Err(Error::invalid_schema(
                format!("the next version of subject '{subject}' is {next}, not {given}"),
            )),
            (_, Some(next)) => Ok(next),
            (_, None) => Err(not_permitted(format!(
                "Subject '{subject}' has no versions left"
            ))),
        }
    }

    /// Writes the version into the metadata if the request specifies a version, or if the schema
    /// inherits metadata that has one.
    fn note_version(&self, content: &mut Content, latest: Option<&VersionRef<'_>>, version: i32) {
        let has_it = |content: &Content| content.property(VERSION_PROPERTY).is_some();
        let inherits = self.schema.metadata.is_none()
            && latest.is_some_and(|one| has_it(&one.entry.stored.content));
        if inherits || has_it(content) || self.wanted_version().is_some_and(|given| given != 0) {
            let properties = &mut content.metadata.get_or_insert_default().properties;
            properties.insert(VERSION_PROPERTY.to_owned(), version.to_string());
        }
    }
}

/// Checks a new version, and returns its id and content. An equal schema keeps the id that it has.
fn evolved(
    view: &View<'_>,
    new: &Candidate<'_>,
    live: &[VersionRef<'_>],
    force: bool,
) -> Result<(i32, Arc<Stored>)> {
    let subject = &new.subject;
    let context = &new.subject.context;
    for reference in &new.completed.references {
        target(view.index, subject, reference, Deleted::Without)?;
    }
    if new.settings.validate_new_schemas == Some(true) {
        new.parsed()?
            .schema
            .check_defaults()
            .map_err(Error::invalid_schema)?;
    }
    let reasons = if force {
        Vec::new()
    } else {
        new.incompatibilities(live)?
    };
    if !reasons.is_empty() {
        let message = format!(
            "Schema being registered is incompatible with an earlier schema for subject \
             \"{subject}\" under {}: {}",
            new.level,
            reasons.join("; ")
        );
        return Err(Error::new(Code::INCOMPATIBLE, message));
    }
    if let Some(same) = new.id_among(view.index.distinct(context))? {
        return Ok((same.entry.id, same.entry.stored.clone()));
    }
    let id = view.index.max_id(context).checked_add(1);
    let id = id.ok_or_else(|| not_permitted(format!("Context '{context}' has no ids left")))?;
    Ok((id, to_stored(new, false)?))
}

/// Checks that an imported id and version conflict with no other schema, and returns the content.
fn imported(view: &View<'_>, new: &Candidate<'_>, id: i32, version: i32) -> Result<Arc<Stored>> {
    let subject = &new.subject;
    let stored = match view.index.with_id(&subject.context, id).next() {
        None => to_stored(new, true)?,
        Some(holder) if new.id_among(vec![holder])?.is_some() => holder.entry.stored.clone(),
        Some(_) => {
            let message = format!(
                "Overwrite new schema with id {id} is not permitted, because the id belongs to \
                 another schema; import into a new context"
            );
            return Err(not_permitted(message));
        }
    };
    match view
        .index
        .get(subject, Version::Number(version), Deleted::With)
    {
        Some(taken) if taken.entry.id != id => {
            let message = format!(
                "Version {version} of subject '{subject}' has id {}",
                taken.entry.id
            );
            Err(Error::new(Code::ID_MISMATCH, message))
        }
        _ => Ok(stored),
    }
}

fn to_stored(new: &Candidate<'_>, imports: bool) -> Result<Arc<Stored>> {
    let mut content = new.completed.clone();
    let parsed = new.parsed()?;
    let is_descriptor =
        content.schema_type == Format::Protobuf && !content.schema.contains([';', '{']);
    // An import keeps its text, because the GUID that records carry is derived from it.
    if new.normalize {
        content.schema = parsed.schema.normalized().into();
        content.references.sort();
    } else if !imports || is_descriptor {
        content.schema = parsed.schema.canonical().into();
    }
    check_size(&content.schema)?;
    Ok(Stored::new(content).into())
}

fn changes(view: &View<'_>, made: VersionRef<'_>) -> Vec<Change> {
    let mut changes = Vec::new();
    let name = made.subject.context.clone();
    if &*name != DEFAULT_CONTEXT && !view.index.contexts.contains(&name) {
        changes.push(Change::Context { name, exists: true });
    }
    changes.push(Change::Schema(
        made.subject.clone(),
        made.version,
        Some(made.entry.clone()),
    ));
    // A schema that is registered again replaces its soft-deleted version.
    for old in view.index.history(made.subject, Deleted::Only) {
        let is_needed = || {
            view.index
                .references(Deleted::With)
                .any(|(_, to)| to == old.place())
        };
        if old.entry.id == made.entry.id && old.version < made.version && !is_needed() {
            changes.push(old.tombstone());
        }
    }
    changes
}
