//! The job that reads the commits of another broker, and looks for signs that the other broker is
//! still at work.
//!
//! On the committer it only checks the marker. So a store that fails is reported without a break
//! when the commits move to another broker, and until this broker can use the store again.

use std::sync::Arc;

use bytes::Bytes;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_platform::{elapsed, now};
use ottla_protocol::types::BrokerId;
use ottla_service::{Context, Failure, Job, Next};
use parking_lot::Mutex;

use super::status::{PROGRESS_INTERVAL, Status};
use super::{Role, Shared, Topic, failure};
use crate::store::TableStore;

pub(super) struct Reading {
    shared: Arc<Shared>,
    status: Arc<Mutex<Status>>,
    store: TableStore,
    /// The committer's last sign of progress.
    progress: Option<Bytes>,
}

impl Reading {
    pub(super) fn new(shared: &Arc<Shared>, status: &Arc<Mutex<Status>>, topic: &Topic) -> Reading {
        Reading {
            shared: Arc::clone(shared),
            status: Arc::clone(status),
            store: shared.readers_tables.of(&topic.name, topic.id),
            progress: None,
        }
    }

    pub(super) fn read(&mut self, topic: &Topic) -> Outcome {
        let marker = self.shared.host.marker();
        if let Some(marker) = &marker {
            self.shared.readers_tables.check_marker(marker)?;
        }
        let Role::Reader { committer } = topic.role else {
            return Ok(());
        };
        if let Some(marker) = &marker {
            self.read_head(marker)?;
        }
        let awaited_since = self.status.lock().awaited_since;
        let is_at_work = match committer {
            _ if elapsed(awaited_since) < PROGRESS_INTERVAL => false,
            Some(_) if topic.shows_progress => self.has_new_progress()?,
            Some(committer) => self.check_has_store(committer).map(|()| true)?,
            None => false,
        };
        if is_at_work {
            self.status.lock().awaited_since = now();
        }
        Ok(())
    }

    fn read_head(&self, marker: &str) -> Outcome {
        let Some(version) = self.store.newest_version()? else {
            self.status.lock().note_no_head();
            return Ok(());
        };
        let known = self.status.lock().head.filter(|it| it.version == version);
        if known.map_or(Ok(false), |known| self.store.has(known))? {
            return Ok(());
        }
        let head = self.store.read_head(version)?;
        self.shared.accept(&self.status, marker, &head)
    }

    fn has_new_progress(&mut self) -> Outcome<bool> {
        let earlier = self.progress.clone();
        self.progress = self.store.progress()?;
        Ok(self.progress.is_some() && self.progress != earlier)
    }

    /// A committer that has a store reports its own delays.
    fn check_has_store(&self, committer: BrokerId) -> Outcome {
        let mut cluster = self.shared.host.connect()?;
        let url = cluster.broker_config(committer.0, "ottla.table.url")?;
        if url.is_some_and(|url| !url.is_empty()) {
            return Ok(());
        }
        let what = format!("broker {committer} must commit the table, but has no ottla.table.url");
        Err(Error::new(Reason::NoTable, ErrorKind::Unavailable, what)
            .hint("set ottla.table.url on every broker, and restart them"))
    }
}

impl Job for Reading {
    fn step(&mut self, _: &Context) -> Result<Next, Failure> {
        let began = now();
        let topic = self.status.lock().topic.clone();
        self.read(&topic).map_err(failure)?;
        Ok(Next::Succeeded(
            topic.interval.saturating_sub(elapsed(began)),
        ))
    }
}
