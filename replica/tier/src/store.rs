//! The tier's requests to the archive's store, and the deadline of each of them. A request may take
//! effect after its caller has given up, and more than once.

use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::task::Poll;
use std::time::Instant;

use bytes::Bytes;
use ottla_config::tier::TierConfig;
use ottla_protocol::types::TopicId;
use ottla_store::owner::{Standing, StandingSource};
use ottla_store::{Marker, Store, Threads};

use crate::{Tier, TierError};

/// A result that may come later, or never. An error is a sentence that names the cause.
pub type Answer<T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send>>;

#[derive(Clone)]
pub struct TierStore {
    pub store: Store,
    /// Finds out, without blocking, whether a kept backup has the topic. Only a prune deletes such
    /// a topic's records.
    pub has_backup: fn(&Store, TopicId) -> Answer<bool>,
    pub standing: StandingSource,
}

impl TierStore {
    /// Gives the tier threads that the other users of the store cannot take.
    pub(crate) fn with_own_threads(self, config: &TierConfig) -> TierStore {
        let threads = Threads {
            reads: config.reader_threads,
            writes: config.copier_threads,
        };
        let store = self.store.session("tier", threads);
        TierStore { store, ..self }
    }
}

/// A request that has been started.
pub(crate) struct Call<'a, T> {
    tier: &'a Tier,
    answer: Answer<T>,
    deadline: Instant,
    what: String,
}

impl<T> Call<'_, T> {
    /// Waits for the result, or until the deadline.
    pub(crate) async fn result(mut self) -> Result<T, TierError> {
        let result = poll_fn(|context| match self.answer.as_mut().poll(context) {
            Poll::Pending if self.tier.clock.now() >= self.deadline => {
                Poll::Ready(Err(format!("the request to {} timed out", self.what)))
            }
            poll => poll,
        });
        result.await.map_err(|why| TierError::Store(why.into()))
    }
}

impl Tier {
    /// Returns whether this broker may write to the archive and delete from it.
    pub(crate) fn standing(&self) -> Standing {
        let store = self.store.as_ref();
        store.map_or(Standing::Unowned, |store| (store.standing)())
    }

    /// Gives a request `ottla.tier.request.timeout.ms` to complete.
    pub(crate) fn call<T>(&self, what: String, answer: Answer<T>) -> Call<'_, T> {
        Call {
            tier: self,
            answer,
            deadline: self.clock.now() + self.config().tier.request_timeout,
            what,
        }
    }

    fn request<T: Send + 'static>(
        &self,
        what: String,
        start: impl FnOnce(&Store) -> ottla_store::Call<T>,
    ) -> Call<'_, T> {
        let call = self.store.as_ref().map(|it| start(&it.store));
        let answer = async move {
            let call = call.ok_or_else(|| TURNED_OFF.to_owned())?;
            call.await.map_err(|error| error.to_string())
        };
        self.call(what, Box::pin(answer))
    }

    /// Reads a range of an object that must exist and have that range.
    pub(crate) async fn get(&self, path: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        let size_bytes = range.end - range.start;
        let call = self.request(format!("read {path}"), |store| store.start_get(path, range));
        match call.result().await? {
            Some(bytes) if bytes.len() as u64 == size_bytes => Ok(bytes),
            Some(_) => Err(TierError::damaged(path, "is truncated")),
            None => {
                // A mount that is gone lacks every object.
                self.check_mark().await?;
                Err(TierError::damaged(path, "is missing"))
            }
        }
    }

    pub(crate) fn put(&self, path: &str, chunks: Vec<Bytes>) -> Call<'_, ()> {
        let what = format!("write {path}");
        // A step may have begun before the cluster noticed a rival.
        if !self.standing().may_write() {
            let refusal = Err("this cluster may not write to the archive now".to_owned());
            return self.call(what, Box::pin(std::future::ready(refusal)));
        }
        self.request(what, |store| store.start_put(path, chunks))
    }

    pub(crate) fn delete(&self, path: &str) -> Call<'_, ()> {
        self.request(format!("delete {path}"), |store| store.start_delete(path))
    }

    /// With `after`, the result has the first `limit` names that sort after it.
    pub(crate) async fn list(
        &self,
        folder: &str,
        after: Option<(&str, usize)>,
    ) -> Result<Vec<String>, TierError> {
        let (after, limit) = after.unzip();
        let call = self.request(format!("list {folder}"), |store| {
            store.start_list(folder, after, limit.unwrap_or(usize::MAX))
        });
        call.result().await
    }

    pub(crate) async fn has_backup(&self, topic_id: TopicId) -> Result<bool, TierError> {
        let Some(TierStore {
            store, has_backup, ..
        }) = &self.store
        else {
            return Err(TierError::Store(TURNED_OFF.into()));
        };
        let what = "read the newest backup".to_owned();
        self.call(what, has_backup(store, topic_id)).result().await
    }

    /// Fails unless the store is the archive that the cluster has initialized.
    pub(crate) async fn check_mark(&self) -> Result<(), TierError> {
        let marker = self.config().archive.id.as_deref().map(Marker::archive);
        let marker = marker.ok_or_else(|| TierError::Store(NOT_INITIALIZED.into()))?;
        let what = format!("read {}", marker.path());
        let call = self.request(what, |store| marker.start_check(store));
        call.result().await
    }
}

const NOT_INITIALIZED: &str = "the brokers have not initialized the archive: the store is down, or \
    the location belongs to another cluster; the log of the first broker has the cause";
pub(crate) const TURNED_OFF: &str =
    "this broker lacks remote.log.storage.system.enable=true or ottla.archive.url";
