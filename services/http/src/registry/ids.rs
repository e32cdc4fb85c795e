//! The routes under `/schemas`: a schema by its id or its GUID, and where it is used.

use ottla_protocol::schema_id::SchemaId;
use ottla_registry::bodies::{SchemaText, SubjectVersion};
use ottla_registry::{Code, Error, Subject, View};
use ottla_schema::Format;
use schemars::JsonSchema;
use serde::Deserialize;

use super::caller::{Caller, json};
use super::params::{Form, Listing, Params, flag};
use super::refusal::Reply;
use super::rights::{no_schema, text_of};
use super::subjects::Prefixed;

/// The size limit of a listing, because the whole response is built in memory.
const LISTED_BYTES_MAX: usize = 64 << 20;

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ById {
    /// Looks up the id in this subject's context, or in the context in which the subject has that
    /// id.
    subject: Option<String>,
    /// Adds `maxId`, the highest id in the context.
    #[serde(default, deserialize_with = "flag")]
    fetch_max_id: bool,
    #[serde(flatten)]
    form: Form,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Uses {
    /// Looks up the id in this subject's context, or in the context in which the subject has that
    /// id.
    subject: Option<String>,
    #[serde(flatten)]
    listing: Listing,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct All {
    /// Only the latest version of each subject.
    #[serde(default, deserialize_with = "flag")]
    latest_only: bool,
    /// Also returns subjects whose alias has the prefix, and adds `aliases`.
    #[serde(default, deserialize_with = "flag")]
    aliases: bool,
    /// Only versions with a rule of this type, such as `ENCRYPT`.
    rule_type: Option<String>,
    #[serde(flatten)]
    subjects: Prefixed,
}

impl Caller {
    fn number(&self) -> Result<i32, Error> {
        self.names.id.parse().map_err(|_| no_schema(&self.names.id))
    }

    fn id(&self) -> Result<SchemaId, Error> {
        match self.names.guid.as_str() {
            "" => self.number().map(SchemaId::Number),
            guid => guid
                .parse()
                .map(SchemaId::Guid)
                .map_err(|_| no_schema(guid)),
        }
    }

    /// Returns the subject that determines the context of the id.
    fn subject_for(&self, view: &View<'_>, params: Option<&str>) -> Option<String> {
        let subject = self.names.in_context(params)?;
        Some(match self.number() {
            Ok(id) => view.subject_for_id(id, &subject),
            Err(_) => subject,
        })
    }

    fn by_id(&self, view: &View<'_>, params: &ById) -> Result<SchemaText, Error> {
        let subject = self.subject_for(view, params.subject.as_deref());
        let id = self.id()?;
        let subject = subject.as_deref();
        let holder = self.rights.need_id(view, id, subject)?;
        let mut text = text_of(view, id, subject)?;
        text.schema_tags = self.shape(view, holder, &mut text.content, &params.form)?;
        text.max_id = params.fetch_max_id.then(|| view.max_id(subject));
        Ok(text)
    }

    fn uses(&self, view: &View<'_>, params: &Uses) -> Result<Vec<SubjectVersion>, Error> {
        let subject = self.subject_for(view, params.subject.as_deref());
        let id = self.number()?;
        let subject = subject.as_deref();
        self.rights.need_id(view, SchemaId::Number(id), subject)?;
        let mut all = view.versions_of_id(id, subject, params.listing.deleted())?;
        all.retain(|one| self.rights.sees(&Subject::parse(&one.subject)));
        Ok(all)
    }
}

pub(super) async fn get(caller: Caller, Params(params): Params<ById>) -> Reply {
    caller
        .lookup(move |caller, view| json(&caller.by_id(view, &params)?))
        .await
}

pub(super) async fn text(caller: Caller, Params(params): Params<ById>) -> Reply {
    caller
        .lookup(move |caller, view| {
            Ok(caller
                .by_id(view, &params)?
                .content
                .schema
                .as_bytes()
                .into())
        })
        .await
}

pub(super) async fn versions(caller: Caller, Params(params): Params<Uses>) -> Reply {
    caller
        .lookup(move |caller, view| json(&params.listing.page.of(caller.uses(view, &params)?)))
        .await
}

pub(super) async fn subjects(caller: Caller, Params(params): Params<Uses>) -> Reply {
    let reply = caller.lookup(move |caller, view| {
        let mut all = caller.uses(view, &params)?;
        all.dedup_by(|one, other| one.subject == other.subject);
        json(&params.listing.page.of(all.iter().map(|one| &one.subject)))
    });
    reply.await
}

pub(super) async fn of_guid(caller: Caller) -> Reply {
    let reply = caller.lookup(|caller, view| {
        caller.rights.need_id(view, caller.id()?, None)?;
        let mut all = view.ids_of_guid(&caller.names.guid)?;
        all.retain(|one| {
            caller
                .rights
                .sees_id(view, one.id, &format!(":{}:", one.context))
        });
        json(&all)
    });
    reply.await
}

pub(super) async fn all(caller: Caller, Params(params): Params<All>) -> Reply {
    let reply = caller.work(move |caller, view| {
        let Prefixed {
            subject_prefix,
            listing,
        } = &params.subjects;
        let prefix = caller.names.in_context(subject_prefix.as_deref());
        let mut aliases = view.aliases(prefix.as_deref());
        aliases.retain(|_, names| {
            names.retain(|name| params.aliases && caller.rights.sees(name));
            !names.is_empty()
        });
        let mut all = view.schemas(
            prefix.as_deref(),
            &aliases,
            listing.deleted(),
            params.latest_only,
        );
        all.retain(|one| {
            let has_rule = |kind| one.content.has_rule_of_type(kind);
            params.rule_type.as_deref().is_none_or(has_rule)
                && caller.rights.sees(&Subject::parse(&one.subject))
        });
        let page = listing.page.of(all);
        if page
            .iter()
            .map(|one| one.content.schema.len())
            .sum::<usize>()
            > LISTED_BYTES_MAX
        {
            let hint = "request fewer schemas with subjectPrefix, latestOnly, offset and limit";
            let message = format!("These schemas have more than {LISTED_BYTES_MAX} bytes; {hint}");
            return Err(Error::new(Code::TOO_LARGE, message));
        }
        json(&page)
    });
    reply.await
}

pub(super) async fn types(caller: Caller) -> Reply {
    caller.answer(json(&Format::ALL)).await
}
