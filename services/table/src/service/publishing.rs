//! The job that repeats one topic's commits in another catalog. It gets them from the committer's
//! memory, so it never waits for the store, and the committer never waits for it.

use std::sync::Arc;
use std::time::Duration;

use ottla_service::{Context, Failure, FailureKind, Job, JobHandle, Next};
use parking_lot::Mutex;
use uuid::Uuid;

use super::{Shared, Topic, failure};
use crate::catalog::Catalog;
use crate::metadata::Snapshot;
use crate::store::{Head, HeadId};

/// After this time, an update that has neither succeeded nor been reported as failing is overdue.
const OVERDUE_AFTER: Duration = Duration::from_secs(60);

/// The committer's side of the job.
pub(super) struct Publisher {
    job: JobHandle,
    exchange: Arc<Mutex<Exchange>>,
    offered: Option<HeadId>,
}

#[derive(Default)]
struct Exchange {
    /// The newest version, until the catalog has it.
    pending: Option<Arc<Head>>,
    /// The table that the catalog follows, and the oldest of its snapshots that the catalog may
    /// still have.
    oldest: Option<(Uuid, Snapshot)>,
}

struct Publishing {
    catalog: Arc<Catalog>,
    topic: Arc<str>,
    exchange: Arc<Mutex<Exchange>>,
}

impl Publisher {
    /// Returns `None` if the broker has no catalog.
    pub(super) fn start(shared: &Shared, topic: &Topic) -> Option<Publisher> {
        let exchange = Arc::<Mutex<Exchange>>::default();
        let job = Publishing {
            catalog: shared.catalog.clone()?,
            topic: Arc::clone(&topic.name),
            exchange: Arc::clone(&exchange),
        };
        let reporter = shared.reporter("updating the catalog", &topic.name);
        Some(Publisher {
            job: shared.publications.start(reporter, job),
            exchange,
            offered: None,
        })
    }

    pub(super) fn offer(&mut self, head: &Head) {
        if self.offered.replace(head.id()) == Some(head.id()) {
            return;
        }
        let head = Arc::new(head.clone());
        let replaced = self.exchange.lock().pending.replace(head);
        // Otherwise the job is running, or is backing off.
        if replaced.is_none() {
            self.job.wake();
        }
    }

    /// Returns the oldest snapshot of this table that the catalog may have, if that is known.
    pub(super) fn oldest_of(&self, head: &Head) -> Option<Snapshot> {
        let (table, snapshot) = self.exchange.lock().oldest.clone()?;
        (table == head.metadata.table_uuid).then_some(snapshot)
    }
}

impl Job for Publishing {
    fn step(&mut self, context: &Context) -> Result<Next, Failure> {
        let Some(head) = self.exchange.lock().pending.clone() else {
            return Ok(Next::Idle(Duration::MAX));
        };
        let deadline = ottla_platform::now() + OVERDUE_AFTER;
        context.reporter.set_deadline(Some(deadline));
        let published = self.catalog.publish(&self.topic, &head);
        published.map_err(|error| of_catalog(failure(error)))?;
        context.reporter.set_deadline(None);
        let oldest = head.metadata.history().first().cloned();
        let mut exchange = self.exchange.lock();
        exchange.oldest = oldest.map(|snapshot| (head.metadata.table_uuid, snapshot));
        exchange.pending.take_if(|it| Arc::ptr_eq(it, &head));
        Ok(Next::Succeeded(Duration::ZERO))
    }
}

fn of_catalog(mut failure: Failure) -> Failure {
    if failure.kind != FailureKind::Permanent {
        let hint = "check the catalog and the keys below ottla.table.catalog";
        failure.hint = Some(hint.to_owned());
    }
    failure
}
