//! A schema sent by a client: checks whether it is already registered, and whether it is compatible
//! with the versions of its subject. Stored schemas are compared in our canonical form, whichever
//! registry wrote them.

use std::sync::Arc;

use ottla_schema::Format;

use crate::MAX_SCHEMA_BYTES;
use crate::bodies::{Content, Deleted, Level, NewSchema, Reference, Registered, Settings, Version};
use crate::contract::VERSION_PROPERTY;
use crate::error::{Code, Error, Result};
use crate::index::{VersionKey, VersionRef};
use crate::lookups::lookup_key;
use crate::parsed::{Form, Parsed, Source, target};
use crate::stored::Stored;
use crate::subject::Subject;
use crate::view::View;

const MAX_RESERVATIONS_NAMED: usize = 100;

pub(crate) struct Candidate<'a> {
    view: &'a View<'a>,
    pub subject: Subject,
    pub sent: Stored,
    /// The schema with the metadata and rules that it would be stored with.
    pub completed: Content,
    pub normalize: bool,
    pub level: Level,
    pub settings: Settings,
}

impl View<'_> {
    /// Returns the latest version of the subject that has this schema.
    pub fn lookup(
        &self,
        subject: &str,
        schema: &NewSchema,
        normalize: bool,
        deleted: Deleted,
    ) -> Result<Registered> {
        let lookup_key = lookup_key(subject, schema, normalize, deleted);
        let subject = self.named(subject);
        let versions = self.existing(&subject, deleted)?;
        let new = Candidate::new(self, subject, schema, normalize)?;
        let found = new.version_among(&versions, &[&new.sent.content, &new.completed])?;
        let found = found.ok_or_else(|| Error::new(Code::SCHEMA_NOT_FOUND, "Schema not found"))?;
        self.index
            .lookups
            .0
            .keep(lookup_key, found.place(), size_of::<VersionKey>());
        Ok(found.registered())
    }

    /// Returns the cached result of an earlier [`View::lookup`], without parsing or searching.
    pub fn cached_lookup(
        &self,
        subject: &str,
        schema: &NewSchema,
        normalize: bool,
        deleted: Deleted,
    ) -> Option<Registered> {
        let lookup_key = lookup_key(subject, schema, normalize, deleted);
        let (subject, version) = self.index.lookups.0.get(&lookup_key)?;
        let found = self.index.get(&subject, Version::Number(version), deleted);
        found.map(VersionRef::registered)
    }

    /// Returns the reasons why the schema is incompatible with `version`, or by default with the
    /// versions that a registration would check.
    pub fn compatibility(
        &self,
        subject: &str,
        version: Option<Version>,
        schema: &NewSchema,
        normalize: bool,
    ) -> Result<Vec<String>> {
        let subject = self.named(subject);
        let versions = match version {
            None => self.index.history(&subject, Deleted::Without).collect(),
            Some(version) => match self.index.get(&subject, version, Deleted::Without) {
                None if version != Version::Latest => return Err(Error::no_version(version)),
                found => Vec::from_iter(found),
            },
        };
        Candidate::new(self, subject, schema, normalize)?.incompatibilities(&versions)
    }
}

impl<'a> Candidate<'a> {
    pub(crate) fn new(
        view: &'a View<'a>,
        subject: Subject,
        new: &NewSchema,
        normalize: bool,
    ) -> Result<Self> {
        let latest = view.index.get(&subject, Version::Latest, Deleted::Without);
        let latest = latest.map(|one| &one.entry.stored.content);
        let mut content = content_of(new, latest)?;
        for reference in content
            .references
            .iter_mut()
            .filter(|one| one.version == -1)
        {
            reference.version = target(view.index, &subject, reference, Deleted::Without)?.version;
        }
        view.retag(&mut content, &subject, new)?;
        check_size(&content.schema)?;
        let (level, settings) = view.config_in_force(&subject);
        Ok(Candidate {
            completed: content.completed(latest, &settings),
            sent: Stored::new(content),
            normalize: normalize || settings.normalize == Some(true),
            view,
            subject,
            level,
            settings,
        })
    }

    fn source(&self) -> Result<Source<'_>> {
        Source::gather(self.view.index, &self.subject, &self.sent)
    }

    pub(crate) fn parsed(&self) -> Result<Arc<Parsed>> {
        self.view.cache.parse(&self.source()?)
    }

    /// Returns the first version that has this schema, with the metadata and rules of one of
    /// `contracts`.
    pub(crate) fn version_among<'b>(
        &self,
        versions: &[VersionRef<'b>],
        contracts: &[&Content],
    ) -> Result<Option<VersionRef<'b>>> {
        let with = |contract: &Content| -> Vec<VersionRef<'b>> {
            let all = versions.iter().copied();
            all.filter(|one| contract.has_contract_of(&one.entry.stored.content))
                .collect()
        };
        let mut versions: Vec<_> = contracts
            .iter()
            .flat_map(|contract| with(contract))
            .collect();
        let found = self.same_among(versions.clone())?;
        if found.is_some() || !self.sent.content.references.is_empty() {
            return Ok(found);
        }
        versions.retain(|one| !one.entry.stored.content.references.is_empty());
        Ok(self.same_in(Form::Resolved, &versions)?.first().copied())
    }

    /// Returns the first version whose id can be reused for the completed schema.
    pub(crate) fn id_among<'b>(
        &self,
        mut all: Vec<VersionRef<'b>>,
    ) -> Result<Option<VersionRef<'b>>> {
        all.retain(|one| {
            let new = &self.completed;
            let old = &one.entry.stored.content;
            new.has_contract_of(old)
                && new.property(VERSION_PROPERTY) == old.property(VERSION_PROPERTY)
        });
        self.same_among(all)
    }

    fn same_among<'b>(&self, mut all: Vec<VersionRef<'b>>) -> Result<Option<VersionRef<'b>>> {
        let references = sorted(&self.sent.content.references);
        all.retain(|one| {
            let old = &one.entry.stored.content;
            old.schema_type == self.sent.content.schema_type
                && sorted(&old.references) == references
        });
        // An exact text match also finds schemas that another registry accepted and our parser
        // would reject.
        if let Some(exact) = all
            .iter()
            .find(|one| one.entry.stored.digest == self.sent.digest)
        {
            return Ok(Some(*exact));
        }
        let (wide, narrow) = if self.normalize {
            (Form::ComparableNormalized, Form::Normalized)
        } else {
            (Form::Comparable, Form::Canonical)
        };
        // Schemas that are equal only as printed by Confluent's libraries may have separate ids, so
        // prefer the stricter match.
        let alike = self.same_in(wide, &all)?;
        Ok(self
            .same_in(narrow, &alike)?
            .first()
            .or_else(|| alike.first())
            .copied())
    }

    fn same_in<'b>(&self, form: Form, all: &[VersionRef<'b>]) -> Result<Vec<VersionRef<'b>>> {
        let parsed = self.parsed()?;
        let is_same = |one: &VersionRef<'_>| {
            let stored = || self.view.cache.digest(self.view.index, *one, form);
            parsed
                .digest(form)
                .is_some_and(|sent| stored() == Some(sent))
        };
        Ok(all.iter().copied().filter(is_same).collect())
    }

    /// With `validateFields`, checks that reserved names stay reserved and that no top-level field
    /// uses one.
    fn reservations(&self, previous: Option<&VersionRef<'_>>) -> Result<Vec<String>> {
        if self.settings.validate_fields != Some(true) {
            return Ok(Vec::new());
        }
        let reserved = self.completed.reserved();
        let before = previous
            .map(|one| one.entry.stored.content.reserved())
            .unwrap_or_default();
        let dropped = before.difference(&reserved).map(|name| {
            format!(
                "RESERVED_FIELD_REMOVED at /{name}: confluent:reserved must continue to list it"
            )
        });
        let fields = self.parsed()?.schema.top_level_fields();
        let taken = fields
            .iter()
            .filter(|name| reserved.contains(name.as_str()))
            .map(|name| {
                format!(
                    "FIELD_CONFLICTS_WITH_RESERVED_FIELD at /{name}: the name is listed in \
                     confluent:reserved"
                )
            });
        Ok(dropped.chain(taken).take(MAX_RESERVATIONS_NAMED).collect())
    }

    /// Returns all reasons for the first of `versions` with which the schema is incompatible.
    pub(crate) fn incompatibilities(&self, versions: &[VersionRef<'_>]) -> Result<Vec<String>> {
        let new = self.source()?;
        self.view.cache.parse(&new)?;
        let count = match self.level {
            Level::None => 0,
            Level::Backward | Level::Forward | Level::Full => 1,
            _ => usize::MAX,
        };
        let group = self.settings.compatibility_group.as_deref();
        let is_in_group = |old: &&VersionRef<'_>| {
            let old = &old.entry.stored.content;
            group.is_none_or(|name| old.property(name) == self.completed.property(name))
        };
        let mut reasons = versions.iter().filter(is_in_group).take(count).map(|old| {
            self.compare(&new, *old).unwrap_or_else(|error| {
                let version = old.version;
                vec![format!(
                    "version {version} cannot be compared ({error}); delete it, or set the \
                     level NONE for this registration"
                )]
            })
        });
        let reasons = reasons.find(|reasons| !reasons.is_empty());
        Ok([
            self.reservations(versions.first())?,
            reasons.unwrap_or_default(),
        ]
        .concat())
    }

    fn compare(&self, new: &Source<'_>, old: VersionRef<'_>) -> Result<Vec<String>> {
        let source = Source::of(self.view.index, old)?;
        let name = format!("version {}", old.version);
        let new = (new, "the new schema");
        let old = (&source, name.as_str());
        let pairs = match self.level {
            Level::Backward | Level::BackwardTransitive => vec![(new, old)],
            Level::Forward | Level::ForwardTransitive => vec![(old, new)],
            _ => vec![(new, old), (old, new)],
        };
        let mut reasons = Vec::new();
        for (reader, writer) in pairs {
            for reason in self
                .view
                .cache
                .cannot_read(reader.0, writer.0, self.settings.policy())?
            {
                reasons.push(format!(
                    "{reason} (reader: {}, writer: {})",
                    reader.1, writer.1
                ));
            }
        }
        Ok(reasons)
    }
}

fn sorted(references: &[Reference]) -> Vec<&Reference> {
    let mut sorted = Vec::from_iter(references);
    sorted.sort();
    sorted
}

fn content_of(new: &NewSchema, latest: Option<&Content>) -> Result<Content> {
    let metadata = new.metadata.clone();
    let mut rule_set = new.rule_set.clone();
    rule_set.iter_mut().try_for_each(|rules| rules.check())?;
    let Some(text) = new.schema.as_deref().filter(|text| !text.trim().is_empty()) else {
        // An empty schema text must not be mistaken for a request to register the latest version
        // again.
        let latest =
            latest.filter(|_| metadata.is_some() || rule_set.is_some() || new.changes_tags());
        let latest = latest.ok_or_else(|| Error::invalid_schema("it is empty"))?;
        return Ok(Content {
            metadata,
            rule_set,
            ..latest.clone()
        });
    };
    check_size(text)?;
    let schema_type = match new.schema_type.as_deref() {
        None | Some("") => Format::Avro,
        Some(name) => {
            let known = Format::ALL
                .into_iter()
                .find(|one| one.name().eq_ignore_ascii_case(name));
            let why = || format!("schemaType '{name:.40}' is not AVRO, JSON or PROTOBUF");
            known.ok_or_else(|| Error::invalid_schema(why()))?
        }
    };
    Ok(Content {
        schema_type,
        references: new.references.clone(),
        metadata,
        rule_set,
        schema: text.into(),
    })
}

pub(crate) fn check_size(text: &str) -> Result<()> {
    if text.len() <= MAX_SCHEMA_BYTES {
        return Ok(());
    }
    let message = format!(
        "The schema has {} bytes, and the limit is {MAX_SCHEMA_BYTES}; split it with references",
        text.len()
    );
    Err(Error::new(Code::TOO_LARGE, message))
}
