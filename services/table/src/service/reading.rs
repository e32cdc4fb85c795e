//! The job that reads the commits of another broker.

use std::sync::Arc;

use ottla_client::error::Outcome;
use ottla_platform::{elapsed, now};
use ottla_service::{Context, Failure, Job, JobHandle, Next};
use parking_lot::Mutex;

use super::status::Status;
use super::{POLL_INTERVAL, Shared, Topic, failure};
use crate::store::TableStore;

pub(super) struct Reading {
    shared: Arc<Shared>,
    status: Arc<Mutex<Status>>,
    store: TableStore,
}

impl Reading {
    pub(super) fn start(
        shared: &Arc<Shared>,
        status: &Arc<Mutex<Status>>,
        topic: &Topic,
    ) -> JobHandle {
        let job = Reading {
            shared: Arc::clone(shared),
            status: Arc::clone(status),
            store: shared.tables.of(&topic.name, topic.id),
        };
        let reporter = shared.reporter("reading the table", &topic.name);
        shared.reads.start(reporter, job)
    }

    fn read(&self) -> Outcome {
        let Some(marker) = self.shared.host.marker() else {
            return Ok(());
        };
        self.shared.tables.check_marker(&marker)?;
        let Some(version) = self.store.newest_version()? else {
            return Ok(());
        };
        let known = self.status.lock().head.filter(|it| it.version == version);
        if known.map_or(Ok(false), |known| self.store.has(known))? {
            return Ok(());
        }
        let head = self.store.read_head(version)?;
        self.shared.accept(&self.status, &marker, &head)
    }
}

impl Job for Reading {
    fn step(&mut self, _: &Context) -> Result<Next, Failure> {
        // The commits of another cluster must not release the records of this one.
        if self.shared.is_paused() {
            return Ok(Next::Idle(POLL_INTERVAL));
        }
        let began = now();
        if let Err(error) = self.read() {
            self.status.lock().note_failure(&error, now());
            return Err(failure(error));
        }
        let mut status = self.status.lock();
        status.is_checked = true;
        let interval = status.topic.interval;
        Ok(Next::Succeeded(interval.saturating_sub(elapsed(began))))
    }
}
