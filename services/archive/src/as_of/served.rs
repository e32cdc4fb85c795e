//! Brokers read the cluster's archive on behalf of their clients, which have no credentials for the
//! store and do not learn its location. Topics are looked up by id, so none is found in another
//! cluster's archive.

use std::sync::Arc;

use ottla_client::error::{Error, Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_state::archive::MissingCut;
use ottla_state::query::{Answer, PartitionQuery, Query};
use ottla_state::{At, Refusal, StateError};
use ottla_state_engine::archive::Archive;
use ottla_state_engine::partition::Limits;
use ottla_store::owner::Branch;
use ottla_store::{Store, Threads};
use parking_lot::Mutex;

use super::cache::ObjectCache;
use super::cut::CutFinder;
use super::{Archived, Watch, failed, log};
use crate::catalog::Catalog;

pub struct ServedArchive {
    store: Store,
    /// Returns the branch that has this cluster's backups, if it has one.
    branch: Box<dyn Fn() -> Option<Branch> + Send + Sync>,
    cache_bytes: usize,
    cache: Mutex<Option<Arc<ObjectCache>>>,
}

impl ServedArchive {
    /// Does not access the store. That happens on the first query.
    pub fn new(
        store: Store,
        cache_bytes: usize,
        branch: impl Fn() -> Option<Branch> + Send + Sync + 'static,
    ) -> ServedArchive {
        ServedArchive {
            store: store.session("state", Threads::default()),
            branch: Box::new(branch),
            cache_bytes,
            cache: Mutex::default(),
        }
    }

    /// Returns the cache of the cluster's own branch. A branch that two clusters have shared may
    /// have the records of the other, so it counts as empty.
    fn cache(&self) -> Outcome<Arc<ObjectCache>> {
        let catalog = Catalog::open(self.store.clone())?;
        let own = (self.branch)().filter(|it| catalog.undisputed_until_ms(*it) == i64::MAX);
        let catalog = catalog.on_branch(own.ok_or_else(|| catalog.no_backup())?);
        let mut cache = self.cache.lock();
        cache.take_if(|it| it.catalog.branch() != catalog.branch());
        let new = || Arc::new(ObjectCache::new(catalog, self.cache_bytes));
        Ok(Arc::clone(cache.get_or_insert_with(new)))
    }

    /// Returns the cache in which the cut of a query was found.
    fn last_cache(&self) -> Outcome<Arc<ObjectCache>> {
        let known = self.cache.lock().clone();
        known.map_or_else(|| self.cache(), Ok)
    }

    fn cut(
        &self,
        name: &str,
        id: TopicId,
        at: &At,
        watch: Watch<'_>,
    ) -> Result<Result<Answer, Refusal>, StateError> {
        let archived = match self.cache().and_then(Archived::on) {
            Err(error) if error.reason == Reason::NoArchive => return Ok(Err(Refusal::NoShortcut)),
            archived => archived.map_err(failed)?,
        };
        let Some(topic) = archived.topics.iter().find(|topic| topic.id == id) else {
            return Ok(Err(Refusal::NoShortcut));
        };
        let mut lack: MissingCut = match CutFinder::new(&archived, topic, watch).exact(at) {
            Err(StateError::NotArchived { lack, .. }) => *lack,
            cut => return Ok(Ok(Answer::ArchivedCut(Ok(cut?)))),
        };
        // Permission to read the current topic does not grant access to an earlier topic of the
        // same name.
        if let At::Time(time_ms) = at
            && archived
                .topic_at(name, *time_ms)
                .is_some_and(|then| then.id != id)
        {
            lack.why += " (`ottla state --archive` reads the earlier topic of this name)";
        }
        Ok(Ok(Answer::ArchivedCut(Err(lack))))
    }
}

impl Archive for ServedArchive {
    fn answer(
        &self,
        topic: &str,
        query: &PartitionQuery,
        limits: Limits,
        watch: Watch<'_>,
    ) -> Result<Answer, Refusal> {
        let answer = match &query.ask {
            Query::ArchivedCut(at) => self.cut(topic, query.topic_id, at, watch),
            _ => self
                .last_cache()
                .map_err(failed)
                .and_then(|one| log::state(&one, query, limits, watch)),
        };
        answer.unwrap_or_else(|error| {
            let Error {
                reason, what, why, ..
            } = error.into();
            let id = reason.id();
            if watch(0) {
                tracing::warn!(
                    topic,
                    id,
                    what,
                    why,
                    "could not read a topic's state from the archive"
                );
            }
            let why =
                format!("the archive cannot be read ({id}); see the broker's log for the cause");
            Err(Refusal::Failed(why))
        })
    }

    fn stop(&self) {
        self.store.cancel();
    }
}
