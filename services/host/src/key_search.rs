//! Lets the broker search the archive and the tables for a key, with the settings of its topic.

use std::sync::Arc;

use ottla_archive::key_search::{ArchiveSearch, ExistingTopic};
use ottla_broker::services::stores::StoreSearch;
use ottla_client::error::{Error, Outcome};
use ottla_config::{Config, TopicConfig};
use ottla_replica::assignments::topic_config;
use ottla_state::key_search::{Hit, Place, Report, Scope, Search, Status, signed_ms, sum_ms};
use ottla_store::{Marker, MarkerKind, Store, Threads};
use ottla_table::Tables;
use ottla_table::key_search::MaintainedTable;

use crate::local_broker::LocalBroker;
use crate::standing::standing;
use crate::stores::Stores;
use crate::tables::SchemaSource;

pub(crate) struct Searcher {
    local: Arc<LocalBroker>,
    archive: Option<Store>,
    tables: Option<Tables>,
    schemas: SchemaSource,
}

impl Searcher {
    pub(crate) fn new(
        local: &Arc<LocalBroker>,
        stores: &Stores,
        schemas: &SchemaSource,
    ) -> Searcher {
        Searcher {
            local: Arc::clone(local),
            archive: stores
                .archive
                .as_ref()
                .map(|it| it.session("search", Threads::default())),
            tables: stores.tables.as_ref().map(|it| it.session("search")),
            schemas: Arc::clone(schemas),
        }
    }
}

impl StoreSearch for Searcher {
    fn search(&self, search: &Search, is_wanted: &dyn Fn() -> bool) -> Result<Report, String> {
        let broker = self
            .local
            .get()
            .ok_or("the broker is starting or stopping")?;
        let image = broker.metadata.image();
        let config = broker.live_config();
        let name = search.topic.as_str();
        let id = image.topics.by_name(name).map(|it| it.id);
        let topic = topic_config(&broker.config, &image, &name.into());
        let is_compacted = topic.cleanup_policy.compact;
        let lifetime_ms = lifetime_ms(&config, &topic);
        let report = if search.scope == Scope::Archive {
            let store = self
                .archive
                .as_ref()
                .ok_or("the broker has no ottla.archive.url")?;
            let visible = image.topics.iter().map(|it| (it.id, *it.name == *name));
            let deleted = image
                .topics
                .hidden()
                .map(|(it, was)| (it.id, *was.name == *name));
            let archive = ArchiveSearch {
                search,
                limits: config.record_limits,
                is_wanted,
                topics: visible.chain(deleted).collect(),
                existing: id.map(|id| ExistingTopic {
                    id,
                    is_archived: broker.replicas.hold.is_archived(name),
                    is_tiered: topic.tiering.is_enabled,
                    is_compacted,
                    lifetime_ms,
                }),
                interval_ms: signed_ms(config.archive.interval.as_millis()),
                keep_ms: config.archive.keep.map(|it| signed_ms(it.as_millis())),
                may_delete: standing(&self.local, MarkerKind::Archive).may_delete(),
            };
            let marker = config.archive.id.as_deref().map(Marker::archive);
            in_marked(store, marker.as_ref(), || archive.run(store)).map(|mut report| {
                report.hits.extend(old_versions(store, Place::Archive));
                report
            })
        } else {
            let tables = self
                .tables
                .as_ref()
                .ok_or("the broker has no ottla.table.url")?;
            let table = &topic.table;
            let maintained = id
                .zip(table.kind.as_ref())
                .map(|(id, kind)| MaintainedTable {
                    id,
                    is_log: kind == "log",
                    is_compacted,
                    lifetime_ms: if kind == "log" {
                        table.retention_ms
                    } else {
                        lifetime_ms
                    },
                    delete_lag_ms: table.delete_lag_ms,
                    snapshot_retention: table.snapshot_retention,
                    commit_interval: table.commit_interval,
                });
            let mut schemas = (self.schemas)(name, None);
            let marker = config.table.id.as_deref().map(Marker::tables);
            in_marked(tables.store(), marker.as_ref(), || {
                ottla_table::key_search::search(
                    tables,
                    search,
                    maintained.as_ref(),
                    &mut *schemas,
                    is_wanted,
                )
            })
            .map(|mut report| {
                if report.knows_topic {
                    let hit = old_versions(tables.store(), Place::Table);
                    report.hits.extend(hit);
                }
                report
            })
        };
        report.map_err(|error: Error| error.summary())
    }

    fn stop(&self) {
        let tables = self.tables.iter().map(Tables::store);
        self.archive.iter().chain(tables).for_each(Store::cancel);
    }
}

/// No search reads the old versions of objects, and no deletion removes them.
fn old_versions(store: &Store, place: Place) -> Option<Hit> {
    let note = "the bucket keeps old versions of deleted objects, until its lifecycle rule or you \
                remove them";
    let hit = Hit::new(place, store.url(), Status::MayHave, note);
    store.keeps_versions().then_some(hit)
}

/// A directory whose mount is gone looks empty, so the marker is checked before and after.
fn in_marked(
    store: &Store,
    marker: Option<&Marker>,
    search: impl FnOnce() -> Outcome<Report>,
) -> Outcome<Report> {
    let check = || marker.map_or(Ok(()), |it| it.check(store));
    check()?;
    let report = search()?;
    check()?;
    Ok(report)
}

/// Returns the age by which retention has removed a record, with all others of its segment.
fn lifetime_ms(config: &Config, topic: &TopicConfig) -> Option<i64> {
    let retention_ms = topic.retention_ms.filter(|_| topic.cleanup_policy.delete)?;
    Some(sum_ms(&[
        signed_ms(retention_ms),
        topic.segment_ms,
        topic.file_delete_delay_ms,
        signed_ms(config.log_retention_check_interval_ms),
        signed_ms(config.tier.task_interval.as_millis()),
    ]))
}
