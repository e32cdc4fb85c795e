//! Reads schemas from an archive. They must come from the archived cluster, because another cluster
//! has different schemas under the same ids.

use std::sync::Arc;

use ottla_archive::as_of::Archived;
use ottla_protocol::schema_id::{SCHEMAS_TOPIC, SchemaId};
use ottla_registry::bodies::{Deleted, Level, Version};
use ottla_registry::codec::{Missing, Source};
use ottla_registry::{Cache, Error, Index, Record, View};
use ottla_schema::Schema;
use ottla_state::At;

use super::ABSENT;
use super::named::Named;
use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};

/// The source of the schemas for a set of records.
#[derive(Clone)]
pub(crate) enum Schemas {
    Registry,
    Archived(ArchivedSchemas),
    /// The schemas are unavailable, for the given reason.
    Unknown(Fault),
}

#[derive(Clone)]
pub(crate) struct ArchivedSchemas(Arc<(Index, Cache)>);

impl Schemas {
    /// Chooses the schema source for an archive. A registry that the user has named takes
    /// precedence.
    pub(crate) fn of_archive(archive: &Archived, client: &ClientArgs) -> Schemas {
        let found = || -> Outcome<Schemas> {
            if client.registry()?.is_some() {
                return Ok(Schemas::Registry);
            }
            if archive.topic_at(SCHEMAS_TOPIC, i64::MAX).is_some() {
                return ArchivedSchemas::read(archive).map(Schemas::Archived);
            }
            let cluster_id = client.connect()?.metadata(Some(&[]), false)?.cluster_id;
            if archive.is_of_cluster(cluster_id.as_deref()) {
                return Ok(Schemas::Registry);
            }
            let what =
                format!("the archive has no {SCHEMAS_TOPIC} topic, and belongs to another cluster");
            Err(Fault::new(ABSENT, Exit::NotFound, what).why(
                "use --registry to specify the registry that the archived records were \
                     written with",
            ))
        };
        found().unwrap_or_else(Schemas::Unknown)
    }
}

impl ArchivedSchemas {
    fn read(archive: &Archived) -> Outcome<ArchivedSchemas> {
        let brokers = &mut archive.brokers();
        let mut index = Index::default();
        let state = archive
            .resolve_cut(SCHEMAS_TOPIC, &At::Latest)?
            .state(brokers, &[])?;
        let mut entries = state.records().entries();
        while let Some(entry) = entries.next(brokers)? {
            let key = entry.record.key.unwrap_or_default();
            let value = entry.record.value;
            // Skip undecodable records, as the registry does.
            if let Ok(Some(record)) = Record::decode(&key, value.as_deref()) {
                index.apply(record);
            }
        }
        Ok(ArchivedSchemas(Arc::new((index, Cache::default()))))
    }

    fn view(&self) -> View<'_> {
        View {
            index: &self.0.0,
            cache: &self.0.1,
            default_level: Level::None,
        }
    }

    /// Returns the named schemas with their ids, newest first. A subject without a version selects
    /// all versions.
    pub(super) fn all_named(&self, named: &Named) -> Outcome<Vec<(i32, Arc<Schema>)>> {
        let view = self.view();
        let found = || {
            let ids = match named {
                Named::Id(id) => vec![*id],
                Named::Subject(subject) => {
                    let all = view
                        .versions(&subject.name, Deleted::With)?
                        .into_iter()
                        .rev();
                    let versions = subject
                        .version
                        .map_or_else(|| all.map(Version::Number).collect(), |one| vec![one]);
                    let id = |version| Ok(view.version(&subject.name, version, Deleted::With)?.id);
                    versions.into_iter().map(id).collect::<Result<_, Error>>()?
                }
            };
            let parsed = |id| Ok((id, view.schema(SchemaId::Number(id))?));
            ids.into_iter().map(parsed).collect::<Result<_, Error>>()
        };
        found().map_err(|error| {
            Fault::new(ABSENT, Exit::NotFound, "the archive has no such schema").why(error.message)
        })
    }
}

impl Source for ArchivedSchemas {
    fn schema(&mut self, id: SchemaId, subject: &str) -> Result<Arc<Schema>, Missing> {
        let view = self.view();
        view.schema_in_context(id, &view.subject_for(id, subject))
            .map_err(|_| Missing::Schema)
    }

    fn subjects(&mut self, id: i32, subject: &str) -> Vec<String> {
        let view = self.view();
        let versions =
            view.versions_of_id(id, Some(&view.subject_for_id(id, subject)), Deleted::With);
        versions
            .into_iter()
            .flatten()
            .map(|one| one.subject)
            .collect()
    }
}
