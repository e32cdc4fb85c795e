//! The context of one registry request, and the choice of thread for it. In-memory lookups run on
//! the listener thread. Anything that parses, lists or blocks runs on a blocking thread, under a
//! permit. The time spent counts against the user's request quota.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{self, FromRef, FromRequestParts};
use axum::http::header;
use axum::http::request::Parts;
use axum::response::IntoResponse as _;
use ottla_broker::security::quotas::pause_after;
use ottla_registry::bodies::{Content, SchemaTags, Version};
use ottla_registry::commands::{Command, Decision};
use ottla_registry::{Code, Error, Subject, View};
use ottla_security::Principal;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::params::Form;
use super::refusal::{MEDIA, Refusal, Reply};
use super::rights::Rights;
use crate::input::accepted;
use crate::limits::BODY_BYTES_MAX;
use crate::problem::Problem;
use crate::session::UserSession;
use crate::state::{CLIENT_ID, Node, run_blocking};

/// The body of a response, or an error.
pub(super) type BodyResult = Result<Vec<u8>, Error>;

pub(super) fn json(body: &impl Serialize) -> BodyResult {
    serde_json::to_vec(body).map_err(|_| Problem::internal().into())
}

/// The path parameters. Each is empty if the path lacks it. An empty subject means the whole
/// registry.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Names {
    pub(super) subject: String,
    pub(super) version: Option<String>,
    pub(super) id: String,
    pub(super) guid: String,
    pub(super) context: String,
}

impl Names {
    /// Qualifies a subject or a prefix with the context from the path, unless it has its own
    /// context.
    pub(super) fn in_context(&self, name: Option<&str>) -> Option<String> {
        match self.context.as_str() {
            "" => name.map(str::to_owned),
            context => Some(Subject::of_context(context).qualify(name.unwrap_or_default())),
        }
    }
}

pub(super) struct Caller {
    pub(super) session: UserSession,
    pub(super) rights: Rights,
    pub(super) names: Names,
    media: &'static str,
    has_permit: bool,
    worked: Cell<Duration>,
}

impl<S: Send + Sync> FromRequestParts<S> for Caller
where
    Arc<Node>: FromRef<S>,
{
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Caller, Refusal> {
        Arc::<Node>::from_ref(state).kafka()?;
        let session = UserSession::from_request_parts(parts, state).await?;
        let names = extract::Path::<Names>::from_request_parts(parts, state).await;
        let mut names = names.map_err(|why| Refusal::new(400, why.body_text()))?.0;
        names.subject = names.in_context(Some(&names.subject)).unwrap_or_default();
        Ok(Caller {
            names,
            media: media_for(&parts.headers),
            rights: Rights::of(&session)?,
            session,
            has_permit: false,
            worked: Cell::default(),
        })
    }
}

pub(super) fn media_for(headers: &header::HeaderMap) -> &'static str {
    let taken = MEDIA.iter().find(|one| accepted(headers).contains(*one));
    taken.unwrap_or(&MEDIA[0])
}

impl Caller {
    pub(super) fn version(&self) -> Result<Version, Error> {
        self.names.version.as_deref().unwrap_or_default().parse()
    }

    /// Looks up one index entry. Moves to a blocking thread only if the result is not available in
    /// memory.
    pub(super) async fn lookup(
        self,
        ask: impl Fn(&Caller, &View<'_>) -> BodyResult + Send + 'static,
    ) -> Reply {
        match self
            .session
            .registry
            .peek(|view| self.timed(|| ask(&self, view)))
        {
            Some(body) => self.answer(Ok(body)).await,
            None => self.work(ask).await,
        }
    }

    pub(super) async fn work(
        self,
        ask: impl Fn(&Caller, &View<'_>) -> BodyResult + Send + 'static,
    ) -> Reply {
        self.reading(move |caller| caller.read(|view| ask(caller, view)))
            .await
    }

    pub(super) async fn reading(
        self,
        work: impl FnOnce(&Caller) -> BodyResult + Send + 'static,
    ) -> Reply {
        let permits = Arc::clone(&self.session.schema_reads);
        self.run_blocking(&permits, work).await
    }

    /// Runs a write on a blocking thread. Writes have their own permits, so writers that wait for a
    /// leader do not block readers.
    pub(super) async fn writing(
        self,
        work: impl FnOnce(&Caller) -> BodyResult + Send + 'static,
    ) -> Reply {
        let permits = Arc::clone(&self.session.schema_writes);
        self.run_blocking(&permits, work).await
    }

    async fn run_blocking(
        mut self,
        permits: &Arc<Semaphore>,
        work: impl FnOnce(&Caller) -> BodyResult + Send + 'static,
    ) -> Reply {
        self.has_permit = true;
        let (result, caller) = run_blocking(permits, move || Ok((work(&self), self))).await?;
        caller.answer(result).await
    }

    /// Reads from the registry. Call it only on a blocking thread.
    pub(super) fn read(&self, ask: impl Fn(&View<'_>) -> BodyResult) -> BodyResult {
        self.rights
            .read(&self.session.registry, |view| self.timed(|| ask(view)))
    }

    /// Executes a command. Call it only on a blocking thread. `check` sees the same view as the
    /// command, so that no alias can change between the two.
    pub(super) fn write<C: Command>(
        &self,
        command: &C,
        check: impl Fn(&View<'_>) -> Result<(), Error>,
    ) -> Result<C::Reply, Error> {
        self.session.registry.write(&Checked {
            caller: self,
            command,
            check,
        })
    }

    /// Formats a schema of `subject` for the response, and returns the requested tags.
    pub(super) fn shape(
        &self,
        view: &View<'_>,
        subject: &Subject,
        content: &mut Content,
        form: &Form,
    ) -> Result<Option<Vec<SchemaTags>>, Error> {
        let parses = form.format.is_some() || form.find_tags.is_some();
        self.needs_permit_if(parses || content.schema.len() > BODY_BYTES_MAX)?;
        if parses {
            self.rights
                .need_references(view, subject, &content.references)?;
        }
        let wanted = form
            .find_tags
            .as_ref()
            .map(|tags| Vec::from_iter(tags.split(',')));
        let tags = wanted
            .map(|wanted| view.find_tags(content, subject, &wanted))
            .transpose()?;
        if let Some(format) = form.format.as_deref().map(str::to_ascii_lowercase) {
            let context = subject.in_same_context("").to_string();
            content.schema = view.formatted(content, Some(&context), &format)?;
        }
        if form
            .reference_format
            .as_ref()
            .is_some_and(|name| name.eq_ignore_ascii_case("qualified"))
        {
            for reference in &mut content.references {
                reference.subject = subject.qualify(&reference.subject);
            }
        }
        Ok(tags)
    }

    /// Fails if long-running work is about to run on the listener thread. The error never reaches
    /// the client: [`Caller::lookup`] retries on a blocking thread.
    pub(super) fn needs_permit_if(&self, is_long: bool) -> Result<(), Error> {
        if is_long && !self.has_permit {
            Err(Error::new(
                Code::TIMEOUT,
                "too much work for the listener thread",
            ))
        } else {
            Ok(())
        }
    }

    fn timed<T>(&self, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let done = work();
        self.worked.set(self.worked.get() + began.elapsed());
        done
    }

    pub(super) async fn answer(self, result: BodyResult) -> Reply {
        let Caller {
            session,
            rights,
            media,
            worked,
            ..
        } = self;
        drop(rights);
        let broker = session
            .broker()
            .ok()
            .filter(|broker| broker.metadata.has_quotas());
        let pause = broker.map_or(Duration::ZERO, |broker| {
            let user = session.principal().unwrap_or_else(Principal::anonymous);
            pause_after(&broker, user.name(), CLIENT_ID, worked.get())
        });
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        Ok((
            [(
                header::CONTENT_TYPE,
                header::HeaderValue::from_static(media),
            )],
            result?,
        )
            .into_response())
    }
}

struct Checked<'a, C, F> {
    caller: &'a Caller,
    command: &'a C,
    check: F,
}

impl<C: Command, F: Fn(&View<'_>) -> Result<(), Error>> Command for Checked<'_, C, F> {
    type Reply = C::Reply;

    const MAY_BE_A_LOOKUP: bool = C::MAY_BE_A_LOOKUP;

    fn decide(&self, view: &View<'_>) -> Result<Decision<C::Reply>, Error> {
        self.caller
            .timed(|| (self.check)(view).and_then(|()| self.command.decide(view)))
    }
}
