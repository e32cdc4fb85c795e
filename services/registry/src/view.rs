//! Queries on a snapshot of the index. A query parses schemas only if it returns or formats a
//! schema, or if its documentation says so.
//!
//! A subject or an id is looked up in its own context. [`View::subject_for_id`] can select another
//! context.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_protocol::schema_id::SchemaId;
use ottla_schema::Schema;
use uuid::Uuid;

use crate::bodies::{
    Config, Content, ContextId, Deleted, Level, Mode, Registered, SchemaText, Settings,
    SubjectVersion, Version,
};
use crate::error::{Code, Error, Result};
use crate::index::{Index, VersionRef};
use crate::parsed::{Cache, Source};
use crate::stored::Stored;
use crate::subject::{DEFAULT_CONTEXT, Subject};

pub struct View<'a> {
    pub index: &'a Index,
    pub cache: &'a Cache,
    /// The compatibility level to use where none is configured.
    pub default_level: Level,
}

impl VersionRef<'_> {
    pub(crate) fn registered(self) -> Registered {
        Registered {
            subject: self.subject.to_string(),
            version: self.version,
            id: self.entry.id,
            guid: Some(self.entry.stored.guid),
            content: self.entry.stored.content.clone(),
            deleted: self.entry.deleted,
            schema_tags: None,
            aliases: Vec::new(),
        }
    }

    fn text(self) -> SchemaText {
        let stored = &self.entry.stored;
        SchemaText {
            guid: Some(stored.guid),
            content: stored.content.clone(),
            schema_tags: None,
            max_id: None,
        }
    }
}

impl<'a> View<'a> {
    /// Resolves an alias to the subject that is read and written under this name. An alias of an
    /// alias is not followed.
    pub fn resolve(&self, subject: &str) -> String {
        self.named(subject).to_string()
    }

    pub(crate) fn named(&self, subject: &str) -> Subject {
        let subject = Subject::parse(subject);
        let config = self
            .index
            .configs
            .get(&subject)
            .filter(|_| !subject.is_context());
        match config.and_then(|config| config.settings.alias.as_deref()) {
            None | Some("") => subject,
            Some(alias) => subject.in_same_context(alias),
        }
    }

    /// Returns a version that has this id: one of `subject` if there is any, otherwise another in
    /// the same context.
    fn holder(&self, id: SchemaId, subject: &Subject) -> Result<VersionRef<'a>> {
        let mut own = self.index.history(subject, Deleted::With);
        let found = match id {
            SchemaId::Number(id) => own
                .find(|one| one.entry.id == id)
                .or_else(|| self.index.with_id(&subject.context, id).next()),
            SchemaId::Guid(guid) => own
                .find(|one| one.entry.stored.guid == guid)
                .or_else(|| self.index.with_guid(guid).next()),
        };
        found.ok_or_else(|| Error::no_schema(id))
    }

    /// Returns whether the id belongs to the subject, or `None` if the id is unknown. Soft-deleted
    /// versions count, because their records can still be read.
    pub fn belongs(&self, id: SchemaId, subject: &str) -> Option<bool> {
        let subject = self.named(subject);
        Some(*self.holder(id, &subject).ok()?.subject == subject)
    }

    /// Returns whether one of the id's subjects is `prefix` followed by one of the schema's record
    /// names. Returns `None` if the id is unknown, or if the schema would have to be parsed and
    /// `may_parse` is false.
    pub fn belongs_by_record(&self, id: SchemaId, prefix: &str, may_parse: bool) -> Option<bool> {
        let holder = self.holder(id, &Subject::parse("")).ok()?;
        let known = &holder.entry.stored.record_names;
        if may_parse && known.get().is_none() {
            let Ok(schema) = self.schema(id) else {
                return Some(false);
            };
            known.get_or_init(|| schema.record_names().into_iter().collect());
        }
        let names = known.get()?;
        Some(self.subjects_of(id, None).any(|subject| {
            let name = subject.name.strip_prefix(prefix);
            &*subject.context == DEFAULT_CONTEXT && name.is_some_and(|name| names.contains(name))
        }))
    }

    /// Qualifies `subject` with the context in which it has this id. Consumers name subjects
    /// without a context, so if the subject has the id only in another context, the record was
    /// written there.
    pub fn subject_for_id(&self, id: i32, subject: &str) -> String {
        let named = self.named(subject);
        let has_it = |one: &Subject| {
            self.index
                .history(one, Deleted::With)
                .any(|version| version.entry.id == id)
        };
        if subject.starts_with(":.") || &*named.context != DEFAULT_CONTEXT || has_it(&named) {
            return subject.to_owned();
        }
        let mut others = self.index.contexts.iter().map(|context| Subject {
            context: context.clone(),
            name: named.name.clone(),
        });
        others
            .find(has_it)
            .map_or_else(|| subject.to_owned(), |other| other.to_string())
    }

    /// Returns the parsed schema. A numeric id is looked up in the default context.
    pub fn schema(&self, id: SchemaId) -> Result<Arc<Schema>> {
        self.schema_in_context(id, "")
    }

    /// Returns the subject in whose context `id` is looked up, for a record of `subject`.
    pub fn subject_for(&self, id: SchemaId, subject: &str) -> String {
        match id {
            SchemaId::Number(number) => self.subject_for_id(number, subject),
            SchemaId::Guid(_) => subject.to_owned(),
        }
    }

    /// Returns the parsed schema. A numeric id is looked up in the context of `subject`.
    pub fn schema_in_context(&self, id: SchemaId, subject: &str) -> Result<Arc<Schema>> {
        let source = Source::of(self.index, self.holder(id, &Subject::parse(subject))?)?;
        Ok(self.cache.parse(&source)?.schema.clone())
    }

    /// Returns the schema text in `format`, or unchanged if its schema type has no such format.
    pub fn formatted(
        &self,
        content: &Content,
        subject: Option<&str>,
        format: &str,
    ) -> Result<Arc<str>> {
        let schema = self.parse(content, &self.named(subject.unwrap_or_default()))?;
        Ok(schema
            .formatted(format)
            .map_or_else(|| content.schema.clone(), Arc::from))
    }

    pub(crate) fn parse(&self, content: &Content, subject: &Subject) -> Result<Arc<Schema>> {
        let stored = Stored::new(content.clone());
        let source = Source::gather(self.index, subject, &stored)?;
        Ok(self.cache.parse(&source)?.schema.clone())
    }

    /// Returns the schema with this id. `subject` determines the context.
    pub fn by_id(&self, id: i32, subject: Option<&str>) -> Result<SchemaText> {
        let subject = self.named(subject.unwrap_or_default());
        self.holder(SchemaId::Number(id), &subject)
            .map(VersionRef::text)
    }

    pub fn by_guid(&self, guid: &str) -> Result<SchemaText> {
        self.with_guid(guid)
            .next()
            .map(VersionRef::text)
            .ok_or_else(|| Error::no_schema(guid))
    }

    pub fn ids_of_guid(&self, guid: &str) -> Result<Vec<ContextId>> {
        self.by_guid(guid)?;
        let ids: BTreeSet<_> = self
            .with_guid(guid)
            .map(|one| (one.subject.context.to_string(), one.entry.id))
            .collect();
        Ok(ids
            .into_iter()
            .map(|(context, id)| ContextId { context, id })
            .collect())
    }

    fn with_guid(&self, guid: &str) -> impl Iterator<Item = VersionRef<'a>> {
        Uuid::parse_str(guid)
            .into_iter()
            .flat_map(|guid| self.index.with_guid(guid))
    }

    pub fn max_id(&self, subject: Option<&str>) -> i32 {
        self.index
            .max_id(&self.named(subject.unwrap_or_default()).context)
    }

    pub fn versions_of_id(
        &self,
        id: i32,
        subject: Option<&str>,
        deleted: Deleted,
    ) -> Result<Vec<SubjectVersion>> {
        let context = self.named(subject.unwrap_or_default()).context;
        let mut all: Vec<_> = self.index.with_id(&context, id).collect();
        if all.is_empty() {
            return Err(Error::no_schema(id));
        }
        all.retain(|one| deleted.admits(one));
        all.sort_by_key(|one| (one.subject, one.version));
        let to_body = |one: &VersionRef<'_>| SubjectVersion {
            subject: one.subject.to_string(),
            version: one.version,
        };
        Ok(all.iter().map(to_body).collect())
    }

    fn with_prefix(&self, prefix: &str, deleted: Deleted) -> Vec<VersionRef<'a>> {
        let fits = begins_with(prefix);
        self.index
            .all(deleted)
            .filter(|one| fits(one.subject))
            .collect()
    }

    /// Lists the subjects, in all contexts if there is no prefix. A subject counts as deleted if
    /// all of its versions are.
    pub fn subjects(&self, prefix: Option<&str>, deleted: Deleted) -> Vec<String> {
        let mut all = self.with_prefix(prefix.unwrap_or(":*:"), deleted);
        all.dedup_by_key(|one| one.subject);
        if deleted == Deleted::Only {
            all.retain(|one| {
                self.index
                    .history(one.subject, Deleted::Without)
                    .next()
                    .is_none()
            });
        }
        all.iter().map(|one| one.subject.to_string()).collect()
    }

    /// Returns the aliases that start with `prefix`, grouped by their target subject.
    pub fn aliases(&self, prefix: Option<&str>) -> BTreeMap<Subject, Vec<Subject>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        let fits = begins_with(prefix.unwrap_or_default());
        for alias in self.index.configs.keys().filter(|one| fits(one)) {
            let meant = self.named(&alias.to_string());
            if meant != *alias {
                all.entry(meant).or_default().push(alias.clone());
            }
        }
        all
    }

    /// Lists the versions of the subjects with `prefix`, or by default those of the default
    /// context, and of the subjects that are targets in `aliases`.
    pub fn schemas(
        &self,
        prefix: Option<&str>,
        aliases: &BTreeMap<Subject, Vec<Subject>>,
        deleted: Deleted,
        latest_only: bool,
    ) -> Vec<Registered> {
        let fits = begins_with(prefix.unwrap_or_default());
        let all = self.index.all(deleted);
        let all = Vec::from_iter(
            all.filter(|one| fits(one.subject) || aliases.contains_key(one.subject)),
        );
        let runs = all.chunk_by(|one, next| latest_only && one.subject == next.subject);
        let listed = |one: &VersionRef<'_>| Registered {
            aliases: aliases
                .get(one.subject)
                .into_iter()
                .flatten()
                .map(Subject::to_string)
                .collect(),
            ..one.registered()
        };
        runs.filter_map(<[_]>::last).map(listed).collect()
    }

    /// Returns the subject's versions, latest first. Fails if there are none.
    pub(crate) fn existing(
        &self,
        subject: &Subject,
        deleted: Deleted,
    ) -> Result<Vec<VersionRef<'a>>> {
        let all: Vec<_> = self.index.history(subject, deleted).collect();
        if all.is_empty() {
            Err(Error::no_subject(subject))
        } else {
            Ok(all)
        }
    }

    pub(crate) fn find(
        &self,
        subject: &Subject,
        version: Version,
        deleted: Deleted,
    ) -> Result<VersionRef<'a>> {
        let missing = || {
            self.existing(subject, deleted)
                .err()
                .unwrap_or_else(|| Error::no_version(version))
        };
        self.index
            .get(subject, version, deleted)
            .ok_or_else(missing)
    }

    pub fn versions(&self, subject: &str, deleted: Deleted) -> Result<Vec<i32>> {
        let among = if deleted == Deleted::Only {
            Deleted::With
        } else {
            deleted
        };
        let all = self.existing(&self.named(subject), among)?;
        Ok(all
            .iter()
            .rev()
            .filter(|one| deleted.admits(one))
            .map(|one| one.version)
            .collect())
    }

    pub fn version(&self, subject: &str, version: Version, deleted: Deleted) -> Result<Registered> {
        self.find(&self.named(subject), version, deleted)
            .map(VersionRef::registered)
    }

    /// Returns the ids of the schemas that refer to this version.
    pub fn referenced_by(&self, subject: &str, version: Version) -> Result<Vec<i32>> {
        let deleted = if version == Version::Latest {
            Deleted::Without
        } else {
            Deleted::With
        };
        let place = self.find(&self.named(subject), version, deleted)?.place();
        let references = self
            .index
            .references(Deleted::Without)
            .filter(|(_, to)| *to == place);
        let ids: BTreeSet<i32> = references.map(|(from, _)| from.entry.id).collect();
        Ok(ids.into_iter().collect())
    }

    /// The latest version that has all these properties.
    pub fn with_metadata(
        &self,
        subject: &str,
        properties: &[(String, String)],
        deleted: Deleted,
    ) -> Result<Registered> {
        let found = self
            .existing(&self.named(subject), deleted)?
            .into_iter()
            .find(|one| {
                let content = &one.entry.stored.content;
                properties
                    .iter()
                    .all(|(name, value)| content.property(name) == Some(value))
            });
        found
            .map(VersionRef::registered)
            .ok_or_else(|| Error::no_schema("with this metadata"))
    }

    pub fn contexts(&self) -> Vec<String> {
        let others = self.index.contexts.iter().map(|name| &**name);
        [DEFAULT_CONTEXT]
            .into_iter()
            .chain(others)
            .map(str::to_owned)
            .collect()
    }

    /// Returns the configuration. It always includes the effective compatibility level.
    pub fn config(&self, subject: Option<&str>, default_to_global: bool) -> Result<Config> {
        let subject = Subject::or_default_context(subject);
        let (level, inherited) = self.config_in_force(&subject);
        let settings = match self.index.configs.get(&subject) {
            _ if default_to_global || subject.is_top() => inherited,
            Some(own) => own.settings.clone(),
            None => {
                let message = format!(
                    "Subject '{subject}' does not have subject-level compatibility configured"
                );
                return Err(Error::new(Code::NO_SUBJECT_CONFIG, message));
            }
        };
        Ok(Config {
            compatibility_level: Some(level),
            settings,
        })
    }

    pub(crate) fn config_in_force(&self, subject: &Subject) -> (Level, Settings) {
        let mut level = self.default_level;
        let mut settings = Settings::default();
        for scope in subject.scopes().iter().rev() {
            settings.alias = None;
            settings.alias_for_deks = None;
            if let Some(config) = self.index.configs.get(scope) {
                level = config.level.unwrap_or(level);
                settings = settings.under(config.settings.clone());
            }
        }
        (level, settings)
    }

    pub fn mode(&self, subject: Option<&str>, default_to_global: bool) -> Result<Mode> {
        let subject = Subject::or_default_context(subject);
        if default_to_global || subject.is_top() || self.index.modes.contains_key(&subject) {
            return Ok(self.mode_in_force(&subject));
        }
        let message = format!("Subject '{subject}' does not have subject-level mode configured");
        Err(Error::new(Code::NO_SUBJECT_MODE, message))
    }

    /// The subjects in the context `scope` that have a mode of their own.
    pub fn modes_within(&self, scope: &Subject) -> Vec<Subject> {
        let all = self.index.modes.keys();
        all.filter(|one| !one.is_context() && one.context == scope.context && scope.is_context())
            .cloned()
            .collect()
    }

    pub(crate) fn mode_in_force(&self, subject: &Subject) -> Mode {
        let modes = subject
            .scopes()
            .map(|scope| self.index.modes.get(&scope).copied());
        if modes.contains(&Some(Mode::ReadOnlyOverride)) {
            Mode::ReadOnlyOverride
        } else {
            modes
                .into_iter()
                .flatten()
                .next()
                .unwrap_or(Mode::ReadWrite)
        }
    }
}

/// Returns a filter for subjects with this prefix. A prefix that starts with `:*:` matches in all
/// contexts.
fn begins_with(prefix: &str) -> impl Fn(&Subject) -> bool {
    let anywhere = prefix.strip_prefix(":*:");
    let prefix = Subject::parse(prefix);
    move |subject| match anywhere {
        Some(start) => subject.name.starts_with(start),
        None => subject.context == prefix.context && subject.name.starts_with(&*prefix.name),
    }
}
