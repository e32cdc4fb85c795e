//! Topics that take only records which name a schema of their subject.
//!
//! A batch passes by what this node has in memory. It is refused only after the node has caught up
//! with the registry's log, since its schema may have been registered at another node a moment ago.
//! That waits for a broker, so such batches queue for a thread of their own.

use ottla_replica::task::{Executor, Notifier, Task};
use std::sync::Arc;
use std::time::Instant;

use ottla_config::SubjectStrategy;
use ottla_protocol::batch::{Compression, RecordBatch};
use ottla_protocol::record::{RecordError, RecordRef};
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_replica::partition::Partition;
use parking_lot::Mutex;

/// So many records of a batch are named in its refusal.
const NAMED_MAX: usize = 100;

/// This node's copy of the schema registry.
pub trait Catalog: Send + Sync {
    /// `None` for an unknown id. Does not wait.
    fn belongs(&self, id: SchemaId, subject: &str) -> Option<bool>;
    /// The same for the subjects named `prefix` and a record of the schema. That takes parsing it
    /// once, so without `may_parse` the answer can be `None` for a known id.
    fn belongs_by_record(&self, id: SchemaId, prefix: &str, may_parse: bool) -> Option<bool>;
    /// Waits until it has all that was registered before the call.
    fn catch_up(&self) -> Result<(), String>;
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SchemaRefusal {
    /// Places in the batch, and why; never empty.
    #[error("record {}: {}", .0[0].0, .0[0].1)]
    Records(Vec<(i32, String)>),
    #[error(transparent)]
    Unreadable(#[from] RecordError),
    #[error("the schemas of the records cannot be looked up now: {0}")]
    Away(String),
}

type Doubt = Box<dyn FnOnce(Result<(), SchemaRefusal>) + Send>;

#[derive(Default)]
pub struct Schemas {
    catalog: Option<Arc<dyn Catalog>>,
    doubts: Mutex<Vec<Doubt>>,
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

    /// For the threads of the data path, which open no codec and parse no schema for this.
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
        let mut records = partition.record_work().records(batch)?;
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
        self.doubts.lock().push(Box::new(then));
        #[cfg(test)]
        if !self.is_queued.load(std::sync::atomic::Ordering::Relaxed) {
            return self.settle_doubts();
        }
        self.notifier.notify();
    }

    /// All that wait share one round trip.
    pub(crate) fn settle_doubts(&self) {
        let doubts = std::mem::take(&mut *self.doubts.lock());
        if !doubts.is_empty() {
            let caught_up = self.catalog().and_then(Catalog::catch_up);
            for then in doubts {
                then(caught_up.clone().map_err(SchemaRefusal::Away));
            }
        }
    }

    fn catalog(&self) -> Result<&dyn Catalog, String> {
        let catalog = self.catalog.as_deref();
        catalog.ok_or_else(|| "this node has no schema registry".to_owned())
    }
}

/// Catches up with the registry for the batches that name an unknown schema.
pub(crate) struct SchemaLookupTask(pub(crate) Arc<Schemas>);

impl Task for SchemaLookupTask {
    fn run(&mut self, _: &dyn Executor) -> Option<Instant> {
        self.0.settle_doubts();
        None
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.0.notifier))
    }
}

struct Rule {
    part: Part,
    is_by_record: bool,
    /// If it is named by record, what comes before the record's name.
    subject: String,
    /// The records of a batch mostly have one schema.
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

    /// A tombstone has no schema, and neither has a missing key.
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
        let (part, subject, header) = (self.part.name(), &self.subject, self.part.header());
        let header = record
            .headers()
            .filter(|(name, _)| *name == header.as_bytes())
            .last();
        let named_in = header.and_then(|(_, value)| value).unwrap_or(bytes);
        let Some((id, _)) = SchemaId::split(named_in) else {
            return Some(format!(
                "its {part} has no schema id, which confluent.{part}.schema.validation asks for"
            ));
        };
        if self.last_passed == Some(id) {
            return None;
        }
        let (belongs, rest) = match self.is_by_record {
            true => (
                catalog.belongs_by_record(id, subject, may_parse),
                "<its record's name>",
            ),
            false => (catalog.belongs(id, subject), ""),
        };
        match belongs {
            Some(true) => {
                self.last_passed = Some(id);
                None
            }
            Some(false) => Some(format!(
                "schema {id} of its {part} is no version of {subject}{rest}"
            )),
            None => Some(format!("schema {id} of its {part} is not in the registry")),
        }
    }
}
