//! Authorizes access to subjects by the ACLs of topics. Kafka has no resource type for subjects,
//! and its tools could not manage a new one.
//!
//! A name has the same permissions in every context. Using an alias requires permission on both the
//! alias and its target. Any result derived from references requires Describe on every subject that
//! they lead to.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_broker::broker::Broker;
use ottla_broker::security::authorize::{allows, would_allow};
use ottla_protocol::schema_id::SchemaId;
use ottla_registry::bodies::{Deleted, Reference, SchemaText, Version};
use ottla_registry::{Code, Error, Registry, Subject, View};
use ottla_schema::Schema;
use ottla_security::Identity;
use ottla_security::acl::{CLUSTER, Operation, ResourceType};

use super::refusal::FORBIDDEN;
use crate::session::UserSession;

/// The authorization state of one request.
pub(super) struct Rights {
    /// The user to authorize. `None` if there is no authorizer.
    user: Option<(Arc<Broker>, Identity)>,
    action: Arc<str>,
    /// The decisions already written to the audit log. A request may be evaluated several times,
    /// but is logged once.
    recorded: RefCell<BTreeSet<(Operation, Subject, bool)>>,
    was_refused_an_id: Cell<bool>,
}

fn resource(subject: &Subject) -> (ResourceType, String) {
    let name = &*subject.name;
    let topic = name
        .strip_suffix("-key")
        .or_else(|| name.strip_suffix("-value"));
    match topic.filter(|topic| !topic.is_empty()).unwrap_or(name) {
        "" => (ResourceType::Cluster, CLUSTER.to_owned()),
        // Escape `@`, because the authorizer would treat `a@b` as a view of topic `a`.
        topic => (ResourceType::Topic, topic.replace('@', "%40")),
    }
}

impl Rights {
    pub(super) fn of(session: &UserSession) -> Result<Rights, Error> {
        let user = match &session.user {
            Some(user) if session.config.rights.has_authorizer => {
                Some((session.broker()?, user.clone()))
            }
            _ => None,
        };
        Ok(Rights {
            user,
            action: Arc::clone(&session.action),
            recorded: RefCell::default(),
            was_refused_an_id: Cell::default(),
        })
    }

    /// Returns whether the user may describe the subject. Used to filter listings, and not written
    /// to the audit log.
    pub(super) fn sees(&self, subject: &Subject) -> bool {
        self.user.as_ref().is_none_or(|(broker, user)| {
            let (kind, name) = resource(subject);
            would_allow(broker, user, Operation::Describe, kind, &name)
        })
    }

    pub(super) fn sees_id(&self, view: &View<'_>, id: i32, subject: &str) -> bool {
        let mut holders = view.subjects_of(SchemaId::Number(id), Some(subject));
        self.user.is_none() || holders.any(|one| self.sees(one))
    }

    pub(super) fn need(&self, operation: Operation, subject: &Subject) -> Result<(), Error> {
        let Some((broker, user)) = &self.user else {
            return Ok(());
        };
        let (kind, name) = resource(subject);
        let mut is_allowed = would_allow(broker, user, operation, kind, &name);
        if self
            .recorded
            .borrow_mut()
            .insert((operation, subject.clone(), is_allowed))
        {
            is_allowed = allows(broker, user, operation, kind, &name, &self.action);
        }
        if is_allowed {
            return Ok(());
        }
        let who = &user.principal;
        let operation = operation.name();
        let kind = kind.name();
        let message =
            format!("{who} lacks {operation} on {kind} {name:.300}; ask the cluster's operator");
        Err(Error::new(FORBIDDEN, message))
    }

    /// Requires a cluster-wide permission, because a user who chooses ids can exhaust the ids of
    /// all subjects.
    pub(super) fn need_to_import(&self) -> Result<(), Error> {
        self.need(Operation::AlterConfigs, &Subject::parse(""))
    }

    /// Requires the permission on `subject` and on the target of its alias. Returns the target.
    pub(super) fn need_through(
        &self,
        view: &View<'_>,
        operation: Operation,
        subject: &str,
    ) -> Result<Subject, Error> {
        let named = Subject::parse(subject);
        let meant = Subject::parse(&view.resolve(subject));
        self.need(operation, &named)?;
        if meant != named {
            self.need(operation, &meant)?;
        }
        Ok(meant)
    }

    pub(super) fn need_references<'a>(
        &self,
        view: &View<'a>,
        subject: &Subject,
        references: impl IntoIterator<Item = &'a Reference>,
    ) -> Result<(), Error> {
        if self.user.is_none() {
            return Ok(());
        }
        let reached = view.reached_by(subject, references);
        reached
            .iter()
            .try_for_each(|one| self.need(Operation::Describe, one))
    }

    /// Requires Describe on one of the id's subjects. Returns the id's first subject, in whose
    /// context its references are resolved.
    pub(super) fn need_id<'a>(
        &self,
        view: &View<'a>,
        id: SchemaId,
        subject: Option<&str>,
    ) -> Result<&'a Subject, Error> {
        let mut holders = view.subjects_of(id, subject).peekable();
        let first = *holders.peek().ok_or_else(|| no_schema(&id.to_string()))?;
        let best = holders.find(|one| self.sees(one)).unwrap_or(first);
        self.need(Operation::Describe, best).map_err(|_| {
            self.was_refused_an_id.set(true);
            // The message does not name the subjects, because ids are easy to guess.
            let why = "needs DESCRIBE on the topic of one of its subjects";
            let message = format!("Schema {id} {why}; ask the cluster's operator");
            Error::new(FORBIDDEN, message)
        })?;
        Ok(first)
    }

    /// Reads from the registry. If access to an id is denied, catches up and retries: the id may
    /// just have been registered under one of this user's subjects on another node.
    pub(super) fn read<T>(
        &self,
        registry: &Registry,
        ask: impl Fn(&View<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        match registry.read(&ask) {
            Err(_) if self.was_refused_an_id.get() => {
                registry.catch_up().and_then(|()| registry.read(ask))
            }
            answer => answer,
        }
    }
}

pub(super) fn no_schema(id: &str) -> Error {
    Error::new(Code::SCHEMA_NOT_FOUND, format!("Schema {id:.40} not found"))
}

pub(super) fn text_of(
    view: &View<'_>,
    id: SchemaId,
    subject: Option<&str>,
) -> Result<SchemaText, Error> {
    match id {
        SchemaId::Number(id) => view.by_id(id, subject),
        SchemaId::Guid(guid) => view.by_guid(&guid.to_string()),
    }
}

impl UserSession {
    /// Returns the id of a subject's latest version, if this user may read it. Blocking.
    pub(crate) fn latest_schema_id(&self, subject: &str) -> Result<i32, Error> {
        let rights = Rights::of(self)?;
        self.registry.catch_up()?;
        rights.read(&self.registry, |view| {
            rights.need_through(view, Operation::Describe, subject)?;
            Ok(view.version(subject, Version::Latest, Deleted::Without)?.id)
        })
    }

    /// Returns the schema if this user may read it and everything it refers to. Blocking. Do not
    /// call it on the listener thread.
    pub(crate) fn schema(&self, id: SchemaId, of: &str) -> Result<Arc<Schema>, Error> {
        let rights = Rights::of(self)?;
        rights.read(&self.registry, |view| {
            let of = view.subject_for(id, of);
            let subject = rights.need_id(view, id, Some(&of))?;
            let text = text_of(view, id, Some(&of))?;
            rights.need_references(view, subject, &text.content.references)?;
            view.schema_in_context(id, &of)
        })
    }
}
