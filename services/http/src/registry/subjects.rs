//! The routes under `/subjects` and `/compatibility`, which list, read, look up, check, register
//! and delete versions.

use ottla_registry::bodies::{Deleted, Mode, NewSchema, Registered, Verdict};
use ottla_registry::commands::{DeleteSubject, DeleteVersion, Register};
use ottla_registry::{Error, Subject, View};
use ottla_security::acl::Operation::{self, AlterConfigs, Delete, Describe, Write};
use schemars::JsonSchema;
use serde::Deserialize;

use super::caller::{Caller, json};
use super::params::{Form, Listing, Page, Params, SchemaBody, also_deleted, flag};
use super::refusal::{Refusal, Reply};
use crate::input::Query;
use crate::limits::BODY_BYTES_MAX;
use crate::problem::Answer;

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Prefixed {
    /// Only subjects with this prefix. A prefix that starts with `:*:` matches in any context.
    pub(super) subject_prefix: Option<String>,
    #[serde(flatten)]
    pub(super) listing: Listing,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct One {
    /// Also finds a soft-deleted version.
    #[serde(default, deserialize_with = "flag")]
    deleted: bool,
    #[serde(flatten)]
    form: Form,
}

/// Adds `normalize` to the other parameters of a route that receives a schema.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Normalize<T> {
    /// Ignores differences in ordering that have no meaning.
    #[serde(default, deserialize_with = "flag")]
    normalize: bool,
    #[serde(flatten)]
    rest: T,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Registration {
    /// Skips the compatibility check. Requires the permission to change the subject's compatibility
    /// level.
    #[serde(default, deserialize_with = "flag")]
    force: bool,
    #[serde(flatten)]
    form: Form,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Versions {
    /// Includes soft-deleted versions as negative numbers.
    #[serde(default, deserialize_with = "flag")]
    deleted_as_negative: bool,
    #[serde(flatten)]
    listing: Listing,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Verbose {
    /// Adds `messages`, each of which names a rule and a field.
    #[serde(default, deserialize_with = "flag")]
    verbose: bool,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Deletion {
    /// Permanently removes what was already soft-deleted. Records that use a removed id can no
    /// longer be decoded.
    #[serde(default, deserialize_with = "flag")]
    permanent: bool,
}

impl Caller {
    fn need(&self, view: &View<'_>, operation: Operation) -> Result<Subject, Error> {
        self.rights
            .need_through(view, operation, &self.names.subject)
    }

    /// Also requires access to the references of both sides, because incompatibility messages name
    /// fields of referenced schemas.
    fn need_to_compare(
        &self,
        view: &View<'_>,
        operation: Operation,
        new: &NewSchema,
    ) -> Result<Subject, Error> {
        let subject = self.need(view, operation)?;
        let all = new.references.iter().chain(view.references_of(&subject));
        self.rights.need_references(view, &subject, all)?;
        Ok(subject)
    }

    fn shaped(
        &self,
        view: &View<'_>,
        mut one: Registered,
        form: &Form,
    ) -> Result<Registered, Error> {
        one.schema_tags =
            self.shape(view, &Subject::parse(&one.subject), &mut one.content, form)?;
        Ok(one)
    }

    fn by_version(&self, view: &View<'_>, params: &One) -> Result<Registered, Error> {
        self.need(view, Describe)?;
        let found = view.version(
            &self.names.subject,
            self.version()?,
            also_deleted(params.deleted),
        )?;
        self.shaped(view, found, &params.form)
    }
}

pub(super) async fn list(caller: Caller, Params(params): Params<Prefixed>) -> Reply {
    let reply = caller.work(move |caller, view| {
        let prefix = caller.names.in_context(params.subject_prefix.as_deref());
        let mut all = view.subjects(prefix.as_deref(), params.listing.deleted());
        all.retain(|one| caller.rights.sees(&Subject::parse(one)));
        json(&params.listing.page.of(all))
    });
    reply.await
}

pub(super) async fn versions(caller: Caller, Params(params): Params<Versions>) -> Reply {
    let reply = caller.lookup(move |caller, view| {
        caller.need(view, Describe)?;
        let of = |deleted| view.versions(&caller.names.subject, deleted);
        let all = if params.deleted_as_negative {
            let negative = of(Deleted::Only)?.into_iter().map(i32::saturating_neg);
            let mut all = Vec::from_iter(negative.chain(of(Deleted::Without).unwrap_or_default()));
            all.sort_by_key(|version| version.unsigned_abs());
            all
        } else {
            of(params.listing.deleted())?
        };
        json(&params.listing.page.of(all))
    });
    reply.await
}

pub(super) async fn get(caller: Caller, Params(params): Params<One>) -> Reply {
    caller
        .lookup(move |caller, view| json(&caller.by_version(view, &params)?))
        .await
}

pub(super) async fn text(caller: Caller, Params(params): Params<One>) -> Reply {
    let reply = caller.lookup(move |caller, view| {
        let found = caller.by_version(view, &params)?;
        Ok(found.content.schema.as_bytes().into())
    });
    reply.await
}

pub(super) async fn referenced_by(caller: Caller, Params(page): Params<Page>) -> Reply {
    let reply = caller.work(move |caller, view| {
        caller.need(view, Describe)?;
        let mut ids = view.referenced_by(&caller.names.subject, caller.version()?)?;
        ids.retain(|id| caller.rights.sees_id(view, *id, &caller.names.subject));
        json(&page.of(ids))
    });
    reply.await
}

pub(super) async fn with_metadata(
    caller: Caller,
    Params(params): Params<One>,
    pairs: Answer<Query<Vec<(String, String)>>>,
) -> Reply {
    let Query(pairs) = pairs?;
    let [keys, values] = ["key", "value"].map(|name| {
        let given = pairs.iter().filter(|pair| pair.0 == name);
        Vec::from_iter(given.map(|pair| pair.1.clone()))
    });
    if keys.len() != values.len() {
        return Err(Refusal::new(
            400,
            "Each key parameter needs exactly one value parameter",
        ));
    }
    let wanted = Vec::from_iter(keys.into_iter().zip(values));
    let reply = caller.work(move |caller, view| {
        caller.need(view, Describe)?;
        let found =
            view.with_metadata(&caller.names.subject, &wanted, also_deleted(params.deleted))?;
        json(&caller.shaped(view, found, &params.form)?)
    });
    reply.await
}

pub(super) async fn lookup(
    caller: Caller,
    Params(params): Params<Normalize<One>>,
    SchemaBody(schema, _memory_permit): SchemaBody<NewSchema>,
) -> Reply {
    let reply = caller.lookup(move |caller, view| {
        let size_bytes = schema.schema.as_ref().map_or(0, |text| text.len());
        caller.needs_permit_if(size_bytes > BODY_BYTES_MAX || !schema.references.is_empty())?;
        let subject = caller.need(view, Describe)?;
        let deleted = also_deleted(params.rest.deleted);
        caller
            .rights
            .need_references(view, &subject, &schema.references)?;
        let name = &caller.names.subject;
        let known = view.cached_lookup(name, &schema, params.normalize, deleted);
        caller.needs_permit_if(known.is_none())?;
        let found =
            known.map_or_else(|| view.lookup(name, &schema, params.normalize, deleted), Ok)?;
        json(&caller.shaped(view, found, &params.rest.form)?)
    });
    reply.await
}

pub(super) async fn check(
    caller: Caller,
    Params(params): Params<Normalize<Verbose>>,
    SchemaBody(schema, _memory_permit): SchemaBody<NewSchema>,
) -> Reply {
    let version = caller
        .names
        .version
        .as_deref()
        .map(str::parse)
        .transpose()?;
    let reply = caller.reading(move |caller| {
        caller.session.registry.catch_up()?;
        caller.read(|view| {
            caller.need_to_compare(view, Describe, &schema)?;
            let reasons =
                view.compatibility(&caller.names.subject, version, &schema, params.normalize)?;
            json(&Verdict {
                is_compatible: reasons.is_empty(),
                messages: params.rest.verbose.then_some(reasons),
            })
        })
    });
    reply.await
}

pub(super) async fn register(
    caller: Caller,
    Params(params): Params<Normalize<Registration>>,
    SchemaBody(schema, _memory_permit): SchemaBody<NewSchema, true>,
) -> Reply {
    let mut command = Register {
        subject: caller.names.subject.clone(),
        schema,
        normalize: params.normalize,
        force: params.rest.force,
    };
    let reply = caller.writing(move |caller| {
        // Without the permission to force, a compatible schema is still accepted.
        let may_force = |view: &View<'_>| caller.need(view, AlterConfigs);
        let registry = &caller.session.registry;
        command.force = command.force && caller.rights.read(registry, may_force).is_ok();
        let stored = caller.write(&command, |view| {
            let subject = caller.need_to_compare(view, Write, &command.schema)?;
            if command.force {
                may_force(view)?;
            }
            match view.mode(Some(&subject.to_string()), true)? {
                Mode::Import | Mode::Forward => caller.rights.need_to_import(),
                _ => Ok(()),
            }
        })?;
        // The schema is already stored, so a formatting failure must not look like a rejection.
        let shaped =
            caller.read(|view| json(&caller.shaped(view, stored.clone(), &params.rest.form)?));
        shaped.or_else(|_| json(&stored))
    });
    reply.await
}

pub(super) async fn delete(
    caller: Caller,
    Params(Deletion { permanent }): Params<Deletion>,
) -> Reply {
    let reply = caller.writing(move |caller| {
        let subject = caller.names.subject.clone();
        let check = |view: &View<'_>| caller.need(view, Delete).map(drop);
        match caller
            .names
            .version
            .as_deref()
            .map(str::parse)
            .transpose()?
        {
            Some(version) => json(&caller.write(
                &DeleteVersion {
                    subject,
                    version,
                    permanent,
                },
                check,
            )?),
            None => json(&caller.write(&DeleteSubject { subject, permanent }, check)?),
        }
    });
    reply.await
}
