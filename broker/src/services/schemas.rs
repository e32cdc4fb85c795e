//! Schema validation, for topics that accept only records that reference a schema registered under
//! their subject.
//!
//! A batch is accepted based on this node's in-memory registry. It is rejected only after the node
//! has caught up with the registry's log, because its schema may have just been registered on
//! another node. Catching up waits for a broker, so such batches are queued for a dedicated thread.

use ottla_replica::task::{self, Notifier, Task};
use std::sync::Arc;

use ottla_config::SubjectStrategy;
use ottla_protocol::batch::{Compression, RecordBatch};
use ottla_protocol::record::{RecordError, RecordRef};
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_replica::partition::Partition;
use parking_lot::Mutex;

/// The maximum number of invalid records listed when a batch is rejected.
const NAMED_MAX: usize = 100;

/// This node's copy of the schema registry.
pub trait Catalog: Send + Sync {
    /// Whether schema `id` is registered under `subject`, or `None` if the id is unknown. Does not
    /// block.
    fn belongs(&self, id: SchemaId, subject: &str) -> Option<bool>;
    /// Like `belongs`, for subjects named `prefix` followed by a record name from the schema. This
    /// requires parsing the schema once, so without `may_parse` the result can be `None` even for a
    /// known id.
    fn belongs_by_record(&self, id: SchemaId, prefix: &str, may_parse: bool) -> Option<bool>;
    /// Blocks until this copy has every schema registered before the call.
    fn catch_up(&self) -> Result<(), String>;
    /// Describes a damaged batch that keeps this copy from catching up. Does not block.
    fn damage(&self) -> Option<String> {
        None
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SchemaRefusal {
    /// The index in the batch and the error message of each invalid record. Never empty.
    #[error("record {}: {}", .0[0].0, .0[0].1)]
    Records(Vec<(i32, String)>),
    #[error(transparent)]
    Unreadable(#[from] RecordError),
    #[error("the schema registry is currently unavailable: {0}")]
    Away(String),
}

type PendingLookup = Box<dyn FnOnce(Result<(), SchemaRefusal>) + Send>;

#[derive(Default)]
pub struct Schemas {
    catalog: Option<Arc<dyn Catalog>>,
    pending_lookups: Mutex<Vec<PendingLookup>>,
    notifier: Arc<Notifier>,
    /// Unit tests have no threads, so a lookup runs at once unless the test sets this.
    #[cfg(test)]
    pub(crate) is_queued: std::sync::atomic::AtomicBool,
}

impl Schemas {
    pub(crate) fn new(catalog: Option<Arc<dyn Catalog>>) -> Schemas {
        Schemas {
            catalog,
            ..Schemas::default()
        }
    }

    pub(crate) fn damage(&self) -> Option<String> {
        self.catalog.as_ref()?.damage()
    }

    /// The fast check for network threads, which must not decompress batches or parse schemas.
    /// Returns false if the batch needs the full check.
    pub(crate) fn passes_at_once(&self, partition: &Partition, batch: &RecordBatch) -> bool {
        let is_plain = || batch.header().compression() == Ok(Compression::None);
        !partition.validates_schemas()
            || (is_plain() && self.check_records(partition, batch, false).is_ok())
    }

    pub(crate) fn check(
        &self,
        partition: &Partition,
        batch: &RecordBatch,
    ) -> Result<(), SchemaRefusal> {
        self.check_records(partition, batch, true)
    }

    fn check_records(
        &self,
        partition: &Partition,
        batch: &RecordBatch,
        may_parse: bool,
    ) -> Result<(), SchemaRefusal> {
        let config = partition.config();
        let parts = [
            (
                Part::Key,
                config.key_schema_validation,
                config.key_subject_strategy,
            ),
            (
                Part::Value,
                config.value_schema_validation,
                config.value_subject_strategy,
            ),
        ];
        let checked = parts.into_iter().filter(|(_, is_checked, _)| *is_checked);
        let mut rules: Vec<_> = checked
            .map(|(part, _, strategy)| Rule::new(part, strategy, &partition.topic))
            .collect();
        if rules.is_empty() {
            return Ok(());
        }
        let catalog = self.catalog().map_err(SchemaRefusal::Away)?;
        let mut records = partition.record_validator().records(batch)?;
        let mut named = Vec::new();
        for place in 0.. {
            let Some(record) = records.next_ref().filter(|_| named.len() < NAMED_MAX) else {
                break;
            };
            let record = record?;
            let why = rules
                .iter_mut()
                .find_map(|rule| rule.broken_by(&record, catalog, may_parse));
            named.extend(why.map(|why| (place, why)));
        }
        match named.is_empty() {
            true => Ok(()),
            false => Err(SchemaRefusal::Records(named)),
        }
    }

    pub(crate) fn after_catching_up(
        &self,
        then: impl FnOnce(Result<(), SchemaRefusal>) + Send + 'static,
    ) {
        self.pending_lookups.lock().push(Box::new(then));
        #[cfg(test)]
        if !self.is_queued.load(std::sync::atomic::Ordering::Relaxed) {
            return self.complete_lookups();
        }
        self.notifier.notify();
    }

    /// Catches up with the registry and completes all pending lookups, which share one round trip.
    pub(crate) fn complete_lookups(&self) {
        let pending_lookups = std::mem::take(&mut *self.pending_lookups.lock());
        if !pending_lookups.is_empty() {
            let caught_up = self.catalog().and_then(Catalog::catch_up);
            for then in pending_lookups {
                then(caught_up.clone().map_err(SchemaRefusal::Away));
            }
        }
    }

    fn catalog(&self) -> Result<&dyn Catalog, String> {
        let catalog = self.catalog.as_deref();
        catalog.ok_or_else(|| "this node has no schema registry".to_owned())
    }
}

/// Catches up with the schema registry on behalf of batches that refer to an unknown schema id.
pub(crate) fn lookup_task(schemas: Arc<Schemas>) -> impl Task {
    task::from_fn(Some(Arc::clone(&schemas.notifier)), move |_| {
        schemas.complete_lookups();
        None
    })
}

struct Rule {
    part: Part,
    is_by_record: bool,
    /// The subject or, for a record name strategy, the prefix before the record name.
    subject: String,
    /// The last schema id that passed. Cached because the records of a batch usually share one
    /// schema.
    last_passed: Option<SchemaId>,
}

impl Rule {
    fn new(part: Part, strategy: SubjectStrategy, topic: &str) -> Rule {
        Rule {
            part,
            is_by_record: strategy != SubjectStrategy::Topic,
            subject: match strategy {
                SubjectStrategy::Topic => part.subject(topic),
                SubjectStrategy::Record => String::new(),
                SubjectStrategy::TopicRecord => format!("{topic}-"),
            },
            last_passed: None,
        }
    }

    /// Returns the reason why the record violates this rule, if it does. A null value (tombstone)
    /// or a null key needs no schema.
    fn broken_by(
        &mut self,
        record: &RecordRef<'_>,
        catalog: &dyn Catalog,
        may_parse: bool,
    ) -> Option<String> {
        let bytes = match self.part {
            Part::Key => record.key()?,
            Part::Value => record.value()?,
        };
        let part = self.part.name();
        let subject = &self.subject;
        let header = self.part.header();
        let header = record
            .headers()
            .filter(|(name, _)| *name == header.as_bytes())
            .last();
        let named_in = header.and_then(|(_, value)| value).unwrap_or(bytes);
        let Some((id, _)) = SchemaId::split(named_in) else {
            return Some(format!(
                "the record's {part} has no schema id, which confluent.{part}.schema.validation \
                 requires"
            ));
        };
        if self.last_passed == Some(id) {
            return None;
        }
        let (belongs, rest) = if self.is_by_record {
            (
                catalog.belongs_by_record(id, subject, may_parse),
                "<record name>",
            )
        } else {
            (catalog.belongs(id, subject), "")
        };
        match belongs {
            Some(true) => {
                self.last_passed = Some(id);
                None
            }
            Some(false) => Some(format!(
                "schema {id} of the record's {part} is not registered under {subject}{rest}"
            )),
            None => Some(format!(
                "schema {id} of the record's {part} is not in the registry"
            )),
        }
    }
}
