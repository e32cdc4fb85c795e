//! The registry of one node. Reads are served from memory. A write is decided on the complete log,
//! and appended only if the log still ends at the same offset, so any node may write.
//!
//! As long as the topic does not exist, there are no threads and no connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ottla_client::cluster::Cluster;
use ottla_client::error::Outcome;
use ottla_client::retry::Backoff;
use ottla_protocol::schema_id::SchemaId;
use parking_lot::Mutex;
use uuid::Uuid;

use crate::TOPIC;
use crate::bodies::Level;
use crate::commands::{Command, Decision};
use crate::error::{Code, Error, Result};
use crate::follower::{Follower, Snapshot};
use crate::parsed::Cache;
use crate::records::Encoded;
use crate::topic::{self, Failure};
use crate::view::View;

/// A write is not retried when less than this remains of its timeout.
const ATTEMPT_MIN: Duration = Duration::from_millis(100);

/// How long the registration of an existing schema waits for the leader, which may know that the
/// schema was deleted.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

pub type Undelete = fn(&mut Cluster) -> Outcome;

pub struct Options {
    pub connect: Box<dyn Fn() -> Outcome<Cluster> + Send + Sync>,
    /// Returns the id of `_schemas`, if it exists. Called on every read.
    pub topic_id: Box<dyn Fn() -> Option<Uuid> + Send + Sync>,
    /// Returns whether a deleted `_schemas` is kept. Records may carry its ids, so nothing is
    /// written until an operator has undeleted or purged it.
    pub is_deleted: Box<dyn Fn() -> bool + Send + Sync>,
    /// If set, the next use of the registry calls this to bring a deleted `_schemas` back.
    pub undelete: Option<Undelete>,
    /// Returns the replication factor for the topic, which the first write creates.
    pub replication_factor: Box<dyn Fn() -> i16 + Send + Sync>,
    /// The compatibility level to use where none is configured.
    pub compatibility: Level,
    /// How long a call waits for the topic's leader.
    pub timeout: Duration,
}

pub struct Registry {
    options: Arc<Options>,
    cache: Cache,
    follower: Mutex<Option<Arc<Follower>>>,
    /// Serializes the writers of this node, because only one of several concurrent appends can
    /// succeed.
    writer: Mutex<Option<Cluster>>,
    is_stopped: AtomicBool,
}

impl Registry {
    pub fn new(options: Options) -> Registry {
        Registry {
            options: options.into(),
            cache: Cache::default(),
            follower: Mutex::default(),
            writer: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Stops the registry. Callers that are waiting to catch up fail immediately, and the threads
    /// exit on their own.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        if let Some(follower) = &*self.follower.lock() {
            follower.retire();
        }
    }

    /// Describes a damaged batch that keeps this node from reading the topic.
    pub fn damage(&self) -> Option<String> {
        let follower = self.follower.lock().clone()?;
        follower.damage()
    }

    /// Reads from memory without blocking on the network. If this returns `None`, call
    /// [`Registry::read`].
    pub fn peek<T>(&self, ask: impl FnOnce(&View<'_>) -> Result<T>) -> Option<T> {
        ask(&self.view(&self.loaded()?)).ok()
    }

    /// Reads from memory. On a miss, catches up and retries, because another node may have just
    /// written the entry.
    pub fn read<T>(&self, ask: impl Fn(&View<'_>) -> Result<T>) -> Result<T> {
        // A schema is also reported as invalid if one of its references is missing.
        let is_miss =
            |error: &Error| error.status() == 404 || error.error_code == Code::INVALID_SCHEMA;
        match self.loaded().map(|snapshot| ask(&self.view(&snapshot))) {
            Some(answer) if !answer.as_ref().is_err_and(is_miss) => answer,
            _ => ask(&self.view(&self.caught_up(self.deadline())?)),
        }
    }

    /// Returns whether the id belongs to the subject, or `None` if this node does not know the id
    /// yet. Never blocks on the network.
    pub fn belongs(&self, id: SchemaId, subject: &str) -> Option<bool> {
        self.view(&self.loaded()?).belongs(id, subject)
    }

    /// See [`View::belongs_by_record`]. Never blocks on the network.
    pub fn belongs_by_record(&self, id: SchemaId, prefix: &str, may_parse: bool) -> Option<bool> {
        self.view(&self.loaded()?)
            .belongs_by_record(id, prefix, may_parse)
    }

    /// Waits until the index contains every write that was acknowledged before this call.
    pub fn catch_up(&self) -> Result<()> {
        self.caught_up(self.deadline()).map(drop)
    }

    pub fn write<C: Command>(&self, command: &C) -> Result<C::Reply> {
        let deadline = self.deadline();
        // Decide once before taking the writer lock, so that the slow parsing and comparing does
        // not block other writers.
        let decide = |snapshot: Snapshot| command.decide(&self.view(&snapshot));
        let decision = match self.caught_up(deadline.min(Instant::now() + LOOKUP_TIMEOUT)) {
            Ok(snapshot) => decide(snapshot)?,
            Err(_) => match self.loaded().filter(|_| C::MAY_BE_A_LOOKUP).map(decide) {
                Some(Ok(known)) if known.records.is_empty() => known,
                _ => decide(self.caught_up(deadline)?)?,
            },
        };
        if decision.records.is_empty() {
            return Ok(decision.reply);
        }
        let mut unsure = None;
        self.write_locked(command, &mut unsure)
            .map_err(|mut error| {
                if unsure.is_some() && error.status() == 500 {
                    error.message += ". The change may have been stored";
                }
                error
            })
    }

    /// Executes a command under the writer lock. `unsure` is the last decision that was sent
    /// without getting a response.
    fn write_locked<C: Command>(
        &self,
        command: &C,
        unsure: &mut Option<Decision<C::Reply>>,
    ) -> Result<C::Reply> {
        let deadline = self.deadline();
        let late = |why: &str| {
            let message = format!("Topic {TOPIC} was not written in time ({why}); try again");
            Error::new(Code::TIMEOUT, message)
        };
        let mut cluster = self
            .writer
            .try_lock_until(deadline)
            .ok_or_else(|| late("timed out waiting for other writes"))?;
        let mut last_log = None;
        let left = deadline.saturating_duration_since(Instant::now());
        let mut backoff = Backoff::within(left.saturating_sub(ATTEMPT_MIN));
        loop {
            let snapshot = self.caught_up(deadline)?;
            // Check whether the unacknowledged write succeeded. If it were decided again, a
            // successful deletion would be rejected or would delete another version.
            if let Some(stored) = unsure.take_if(|sent| snapshot.index.reflects(&sent.records)) {
                return Ok(stored.reply);
            }
            let decision = command.decide(&self.view(&snapshot))?;
            if decision.records.is_empty() {
                return Ok(decision.reply);
            }
            let log @ (topic_id, end) = (snapshot.topic_id, snapshot.end);
            drop(snapshot);
            let why = match self.append(&mut cluster, topic_id, end, &decision.records) {
                Ok(true) => {
                    drop(cluster);
                    // Catch up so that the next read on this node sees the write. The write is
                    // stored even if this fails.
                    let _ = self.catch_up();
                    return Ok(decision.reply);
                }
                Ok(false) => "other writes or an open transaction kept changing the log end offset"
                    .to_owned(),
                Err(Failure::Refused(error)) => return Err(error),
                Err(Failure::Retriable(why)) => why,
                Err(Failure::Unknown(why)) => {
                    *unsure = Some(decision);
                    why
                }
            };
            if backoff.is_expired() {
                return Err(late(&why));
            }
            if last_log.replace(log) == Some(log) {
                backoff.wait();
            }
        }
    }

    /// Appends the batch. Returns false if the log is not the one that was read, which includes the
    /// case that the topic was just created.
    fn append(
        &self,
        cluster: &mut Option<Cluster>,
        topic_id: Option<Uuid>,
        end: i64,
        batch: &[Encoded],
    ) -> Result<bool, Failure> {
        let cluster = match cluster {
            Some(cluster) => cluster,
            None => cluster.insert((self.options.connect)()?),
        };
        // The id is read first, so that a deletion in between is noticed.
        let current = (self.options.topic_id)();
        if (self.options.is_deleted)() {
            return Err(topic::deleted());
        }
        match current {
            None => topic::create(cluster, (self.options.replication_factor)()).map(|()| false),
            now if now == topic_id => topic::append(cluster, end, batch),
            Some(_) => Ok(false),
        }
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.options.timeout
    }

    fn view<'a>(&'a self, snapshot: &'a Snapshot) -> View<'a> {
        View {
            index: &snapshot.index,
            cache: &self.cache,
            default_level: self.options.compatibility,
        }
    }

    /// Returns the follower of the current topic, or `None` if the topic does not exist.
    fn follower(&self) -> Result<Option<Arc<Follower>>> {
        let mut follower = self.follower.lock();
        if self.is_stopped.load(Ordering::SeqCst) {
            return Err(Error::new(
                Code::STORE,
                "This node is stopping; send the request to another node",
            ));
        }
        let topic_id = (self.options.topic_id)();
        if let Some(outdated) = follower.take_if(|one| !one.follows(topic_id)) {
            outdated.retire();
        }
        if let (None, Some(topic_id)) = (&*follower, topic_id) {
            *follower = Some(Follower::start(self.options.clone(), topic_id)?);
        }
        Ok(follower.clone())
    }

    /// Returns the function that undeletes the topic, if it is to be called now.
    fn pending_undelete(&self) -> Option<Undelete> {
        let undelete = self.options.undelete;
        undelete.filter(|_| (self.options.is_deleted)())
    }

    /// Undeletes the topic if the options ask for that, and waits until this node has seen it.
    fn undelete(&self, deadline: Instant) -> Result<()> {
        let mut backoff = Backoff::within(deadline.saturating_duration_since(Instant::now()));
        while let Some(undelete) = self.pending_undelete() {
            let done = (self.options.connect)().and_then(|mut cluster| undelete(&mut cluster));
            // Another node may have undeleted it at the same time.
            if self.pending_undelete().is_some() && !backoff.wait() {
                let why = done.map_or_else(|error| error.summary(), |()| "timed out".to_owned());
                let message = format!("Topic {TOPIC} was deleted, and cannot be undeleted: {why}");
                return Err(Error::new(Code::STORE, message));
            }
        }
        Ok(())
    }

    fn loaded(&self) -> Option<Snapshot> {
        if self.pending_undelete().is_some() {
            return None;
        }
        match self.follower() {
            Ok(Some(follower)) => follower.loaded(),
            Ok(None) => Some(Snapshot::default()),
            // A stopping node still accepts records with ids that it already knows.
            Err(_) => self.follower.lock().as_ref()?.loaded(),
        }
    }

    fn caught_up(&self, deadline: Instant) -> Result<Snapshot> {
        self.undelete(deadline)?;
        while let Some(follower) = self.follower()? {
            if let Some(snapshot) = follower.catch_up(deadline)? {
                return Ok(snapshot);
            }
        }
        Ok(Snapshot::default())
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.stop();
    }
}
