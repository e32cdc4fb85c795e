//! The job that commits one topic's tables, and deletes the files of their expired snapshots.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_client::error::{Outcome, Reason};
use ottla_client::state::Remote;
use ottla_platform::{elapsed, now};
use ottla_service::{Context, Failure, Job, JobHandle, Next};
use parking_lot::Mutex;

use super::publishing::Publisher;
use super::status::Status;
use super::{POLL_INTERVAL, Shared, Topic, failure};
use crate::committer::Committer;
use crate::losses::{cluster_at, had_log_table};
use crate::table::Source;
use crate::writer::Writer;

pub(super) struct Committing {
    shared: Arc<Shared>,
    status: Arc<Mutex<Status>>,
    committer: Option<Committer>,
    publisher: Option<Publisher>,
}

impl Committing {
    pub(super) fn start(
        shared: &Arc<Shared>,
        status: &Arc<Mutex<Status>>,
        topic: &Topic,
    ) -> JobHandle {
        let job = Committing {
            shared: Arc::clone(shared),
            status: Arc::clone(status),
            committer: None,
            publisher: Publisher::start(shared, topic),
        };
        let reporter = shared.reporter("committing the table", &topic.name);
        shared.commits.start(reporter, job)
    }

    fn new_committer(&self, topic: &Topic) -> Committer {
        let status = Arc::clone(&self.status);
        let note_progress = move || status.lock().progressed_at = now();
        let tables = self.shared.tables.watched_by(note_progress);
        let committer = Committer::new(&tables, &topic.name, topic.id, &self.shared.host.scratch());
        let shared = Arc::clone(&self.shared);
        let Topic { name, id, .. } = topic.clone();
        committer.with_history(Box::new(move |time_ms| {
            // A mirror or a restored topic inherits the times of removals that preceded it.
            if id.created_ms() > Some(time_ms) || shared.had_log_table.lock().contains(&id) {
                return Ok(false);
            }
            let past = cluster_at(&mut shared.host.connect()?, time_ms)?;
            let marker = shared.host.marker();
            Ok(had_log_table(&past, &name, marker.as_deref()))
        }))
    }

    fn commit(&mut self, topic: &Topic, writer: Writer, context: &Context) -> Outcome {
        let shared = &self.shared;
        let mut cluster = shared.host.connect()?;
        let marker = match shared.host.marker() {
            Some(marker) => marker,
            None => {
                shared.tables.mark(&shared.new_marker, &mut cluster)?;
                shared.new_marker.clone()
            }
        };
        shared.tables.check_marker(&marker)?;
        let known = self.committer.take();
        let mut committer = known.unwrap_or_else(|| self.new_committer(topic));
        committer.marker = Some(marker.clone());
        committer.writer = writer;
        committer.settings.clone_from(&topic.settings);
        let mut last = None;
        // A query that waits for a broker repeats its numbers.
        let watcher = |done: u64, total: u64| {
            if last.replace((done, total)) != Some((done, total)) {
                self.status.lock().progressed_at = now();
            }
            !context.is_stopped() && !shared.is_paused()
        };
        let committed = committer.commit(
            &mut Source {
                brokers: &mut Remote::new(&mut cluster)
                    .within(4 * shared.tables.file_bytes)
                    .watched_by(watcher),
                schemas: &mut *shared.host.schemas(&topic.name),
            },
            &topic.definition,
            topic.retention,
        );
        if let Some(head) = committer.head() {
            // An error drops the committer, because the real store may not have its head.
            shared.accept(&self.status, &marker, head)?;
            if let Some(publisher) = self.publisher.as_mut().filter(|_| head.backlog() == 0) {
                publisher.offer(head);
            }
        }
        let committer = self.committer.insert(committer);
        committed?;
        self.status.lock().is_checked = true;
        if !shared.host.standing().may_delete() {
            return Ok(());
        }
        let Some(publisher) = &self.publisher else {
            return committer.sweep(topic.retention, None);
        };
        match committer.head().and_then(|it| publisher.oldest_of(it)) {
            Some(in_catalog) => committer.sweep(topic.retention, Some(&in_catalog)),
            None => Ok(()),
        }
    }
}

impl Job for Committing {
    fn step(&mut self, context: &Context) -> Result<Next, Failure> {
        // This is read first, so that no commit has a branch whose conflict has not ended.
        let writer = Writer::of(&self.shared.host.ownership());
        if self.shared.is_paused() {
            return Ok(Next::Idle(POLL_INTERVAL));
        }
        let began = now();
        let mut status = self.status.lock();
        status.progressed_at = began;
        let topic = status.topic.clone();
        drop(status);
        if let Err(error) = self.commit(&topic, writer, context) {
            if let Reason::StoreFailed | Reason::StoreAccessDenied = error.reason {
                self.shared.doubts_writes.store(true, Ordering::Relaxed);
            }
            self.status.lock().note_failure(&error, now());
            return Err(failure(error));
        }
        Ok(Next::Succeeded(
            topic.interval.saturating_sub(elapsed(began)),
        ))
    }
}
