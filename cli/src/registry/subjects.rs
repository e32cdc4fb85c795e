//! Looks up the subjects of the topic that `ottla produce` writes to. The registry is not contacted
//! until a record needs it.

use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_protocol::schema_id::SchemaId;
use ottla_registry::bodies::Registered;
use ottla_registry::import::Subjects;
use ottla_schema::Schema;

use super::named::Subject;
use super::{NO_ADDRESS, Registry, optional};
use crate::arguments::ClientArgs;
use crate::fault::{Fault, Outcome};
use crate::output::notice;

const WARNING_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct RemoteSubjects<'a> {
    client: &'a ClientArgs,
    timeout: Duration,
    registry: OnceCell<Outcome<Registry>>,
    /// The ids and GUIDs of each subject's versions.
    ids: RefCell<HashMap<String, Result<Vec<SchemaId>, String>>>,
}

impl<'a> RemoteSubjects<'a> {
    pub(crate) fn new(client: &'a ClientArgs) -> Self {
        RemoteSubjects {
            client,
            timeout: client.timeout,
            registry: OnceCell::new(),
            ids: RefCell::default(),
        }
    }

    /// Waits only briefly for the registry.
    pub(crate) fn for_warnings(client: &'a ClientArgs) -> Self {
        RemoteSubjects {
            timeout: client.timeout.min(WARNING_TIMEOUT),
            ..Self::new(client)
        }
    }

    fn registry(&self) -> Outcome<&Registry> {
        let found = self
            .registry
            .get_or_init(|| Registry::find(self.client, self.timeout));
        found.as_ref().map_err(Fault::clone)
    }

    pub(crate) fn latest_id(&self, subject: &str) -> Outcome<Option<i32>> {
        let latest = optional(self.registry()?.version(&Subject::whole(subject)))?;
        Ok(latest.map(|it| it.id))
    }

    fn ids_of(&self, subject: &str) -> Outcome<Vec<SchemaId>> {
        let registry = self.registry()?;
        let path = Subject::whole(subject).versions_path() + "?deleted=true";
        let mut ids = Vec::new();
        for version in optional(registry.get::<Vec<i32>>(&path))?.unwrap_or_default() {
            let path = Subject::at(subject, version).version_path() + "?deleted=true";
            let one: Registered = registry.get(&path)?;
            ids.push(SchemaId::Number(one.id));
            ids.extend(one.guid.map(SchemaId::Guid));
        }
        Ok(ids)
    }
}

impl Subjects for &RemoteSubjects<'_> {
    /// A user who may write to a topic need not have access to a registry.
    fn latest(&mut self, subject: &str) -> Result<Option<i32>, String> {
        Ok(self.latest_id(subject).unwrap_or_else(|fault| {
            if fault.why.as_deref() != Some(NO_ADDRESS) {
                notice!(
                    "warning: {subject} is not used, even if it exists: {}",
                    text(fault)
                );
            }
            None
        }))
    }

    fn has(&mut self, subject: &str, id: SchemaId) -> Result<bool, String> {
        let mut all = self.ids.borrow_mut();
        let ids = all
            .entry(subject.to_owned())
            .or_insert_with(|| self.ids_of(subject).map_err(text));
        ids.as_ref()
            .map(|ids| ids.contains(&id))
            .map_err(String::clone)
    }

    fn schema(&mut self, subject: &str, id: SchemaId) -> Result<Arc<Schema>, String> {
        let part = subject.rsplit('-').next().unwrap_or_default();
        let schema = self
            .registry()
            .and_then(|it| it.schema_in_context(id, subject));
        schema
            .map(Arc::new)
            .map_err(|fault| format!("{}; --{part}-schema names another", text(fault)))
    }
}

fn text(fault: Fault) -> String {
    format!(
        "{} ({})",
        fault.what,
        fault.why.as_deref().unwrap_or(fault.id)
    )
}
