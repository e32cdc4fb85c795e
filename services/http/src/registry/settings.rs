//! The routes for configurations, modes and contexts, and those that clients use to recognize a
//! registry. Settings apply to the name itself, even if it is an alias.

use std::collections::BTreeSet;

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse as _;
use ottla_registry::bodies::{ConfigChange, Deleted, Mode, ModeBody};
use ottla_registry::commands::{
    Command, DeleteConfig, DeleteContext, DeleteMode, SetConfig, SetMode,
};
use ottla_registry::{Code, Error, Subject, View};
use ottla_security::acl::Operation::{self, AlterConfigs, Describe};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use super::caller::{BodyResult, Caller, json, media_for};
use super::params::{Page, Params, flag};
use super::refusal::Reply;
use crate::input::Body;
use crate::problem::Answer;
use crate::state::NodeExtractor;

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Inherited {
    /// Returns the effective setting, even if the subject has none of its own.
    #[serde(default, deserialize_with = "flag")]
    default_to_global: bool,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Forced {
    /// Sets IMPORT even if schemas exist.
    #[serde(default, deserialize_with = "flag")]
    force: bool,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Recursive {
    /// For a context, also deletes the modes of its subjects.
    #[serde(default, deserialize_with = "flag")]
    recursive: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Contexts {
    /// Only contexts with this prefix, including the leading dot.
    context_prefix: Option<String>,
    #[serde(flatten)]
    page: Page,
}

impl Caller {
    /// Checks the permission and returns the subject whose settings are addressed, or `None` for
    /// the global settings.
    fn scope(&self, operation: Operation) -> Result<Option<String>, Error> {
        let subject = &self.names.subject;
        self.rights.need(operation, &Subject::parse(subject))?;
        Ok((!subject.is_empty()).then(|| subject.clone()))
    }

    async fn change<C: Command + Send + 'static>(
        self,
        command: C,
        to_body: fn(&C::Reply) -> BodyResult,
    ) -> Reply {
        self.writing(move |caller| to_body(&caller.write(&command, |_| Ok(()))?))
            .await
    }
}

fn mode_body(mode: &impl ToString) -> BodyResult {
    json(&ModeBody {
        mode: Some(mode.to_string()),
    })
}

pub(super) async fn config(caller: Caller, Params(params): Params<Inherited>) -> Reply {
    let subject = caller.scope(Describe)?;
    caller
        .lookup(move |_, view| json(&view.config(subject.as_deref(), params.default_to_global)?))
        .await
}

pub(super) async fn set_config(caller: Caller, body: Answer<Body<ConfigChange>>) -> Reply {
    let subject = caller.scope(AlterConfigs)?;
    let Body(change) = body?;
    if let Some(alias) = change
        .settings
        .alias
        .as_deref()
        .filter(|one| !one.is_empty())
    {
        caller.rights.need(Describe, &Subject::parse(alias))?;
    }
    caller.change(SetConfig { subject, change }, json).await
}

pub(super) async fn delete_config(caller: Caller) -> Reply {
    let subject = caller.scope(AlterConfigs)?;
    caller.change(DeleteConfig { subject }, json).await
}

pub(super) async fn mode(caller: Caller, Params(params): Params<Inherited>) -> Reply {
    let subject = caller.scope(Describe)?;
    caller
        .lookup(move |_, view| mode_body(&view.mode(subject.as_deref(), params.default_to_global)?))
        .await
}

pub(super) async fn set_mode(
    caller: Caller,
    Params(Forced { force }): Params<Forced>,
    body: Answer<Body<ModeBody>>,
) -> Reply {
    let subject = caller.scope(AlterConfigs)?;
    let Some(mode) = body?.0.mode.as_deref().map(str::parse).transpose()? else {
        let command = DeleteMode {
            subject,
            recursive: false,
        };
        let reply = caller.writing(move |caller| match caller.write(&command, |_| Ok(())) {
            Err(error) if error.error_code != Code::SUBJECT_NOT_FOUND => Err(error),
            _ => json(&json!({})),
        });
        return reply.await;
    };
    if matches!(mode, Mode::Import | Mode::Forward) {
        caller.rights.need_to_import()?;
    }
    caller
        .change(
            SetMode {
                subject,
                mode,
                force,
            },
            mode_body,
        )
        .await
}

pub(super) async fn delete_mode(
    caller: Caller,
    Params(Recursive { recursive }): Params<Recursive>,
) -> Reply {
    let command = DeleteMode {
        subject: caller.scope(AlterConfigs)?,
        recursive,
    };
    let reply = caller.writing(move |caller| {
        let check = |view: &View<'_>| {
            let within = view.modes_within(&Subject::parse(&caller.names.subject));
            let mut gone = within.iter().filter(|_| recursive);
            gone.try_for_each(|subject| caller.rights.need(AlterConfigs, subject))
        };
        mode_body(&caller.write(&command, check)?)
    });
    reply.await
}

pub(super) async fn contexts(caller: Caller, Params(params): Params<Contexts>) -> Reply {
    let reply = caller.work(move |caller, view| {
        let mut all = view.contexts();
        let top = Subject::parse("");
        all.retain(|one| one.starts_with(params.context_prefix.as_deref().unwrap_or_default()));
        if !caller.rights.sees(&top) {
            let subjects = view.subjects(None, Deleted::With);
            let seen = subjects
                .iter()
                .map(|one| Subject::parse(one))
                .filter(|one| caller.rights.sees(one));
            let seen = BTreeSet::from_iter(seen.chain([top]).map(|one| one.context));
            all.retain(|context| seen.contains(context.as_str()));
        }
        json(&params.page.of(all))
    });
    reply.await
}

pub(super) async fn delete_context(caller: Caller) -> Reply {
    let context = caller.names.context.clone();
    caller.change(DeleteContext { context }, json).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(super) async fn root(node: NodeExtractor, headers: HeaderMap) -> Reply {
    node.kafka()?;
    Ok(([(header::CONTENT_TYPE, media_for(&headers))], "{}").into_response())
}

pub(super) async fn cluster_id(caller: Caller) -> Reply {
    let id = caller
        .session
        .broker()?
        .metadata
        .image()
        .cluster_id
        .to_string();
    let clusters = json!({"kafka-cluster": id, "schema-registry-cluster": "schema-registry"});
    caller
        .answer(json(
            &json!({"id": id, "scope": {"path": [], "clusters": clusters}}),
        ))
        .await
}

pub(super) async fn version(caller: Caller) -> Reply {
    caller
        .answer(json(
            &json!({"version": env!("CARGO_PKG_VERSION"), "commitId": ""}),
        ))
        .await
}
