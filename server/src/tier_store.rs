//! The archive's store as the remote tier sees it. The store's calls block, so they run on
//! pools of threads. A copy that hangs cannot take the threads of the readers, and the read of an
//! index does not wait behind downloads of records.
//!
//! The threads are never joined, because a mount may hang forever.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_archive::catalog::Catalog;
use ottla_client::error::Error;
use ottla_config::tier::TierConfig;
use ottla_protocol::types::TopicId;
use ottla_store::Store;
use ottla_tier::store::{Completion, ObjectStore};
use tokio::runtime::{Builder, Runtime};

/// Reads up to this size, such as those of indexes and heads, have their own threads.
const SMALL_READ_BYTES: u64 = 256 << 10;

/// A pool of threads that start on demand.
struct Pool(Option<Runtime>);

impl Pool {
    fn new(name: &str, threads: usize) -> Pool {
        let mut builder = Builder::new_current_thread();
        let runtime = builder
            .thread_name(name)
            .max_blocking_threads(threads)
            .build();
        Pool(Some(
            runtime.expect("a runtime without I/O driver needs no resources"),
        ))
    }

    fn run<T: Send + 'static, E: Into<Error>>(
        &self,
        done: Completion<T>,
        call: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) {
        let Some(runtime) = &self.0 else { return };
        runtime.spawn_blocking(move || {
            if !done.is_abandoned() {
                done.complete(call().map_err(|error| error.into().summary()));
            }
        });
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

pub(crate) struct TierStore {
    store: Store,
    readers: Pool,
    small_readers: Pool,
    copiers: Pool,
}

impl TierStore {
    pub(crate) fn new(store: Store, config: &TierConfig) -> Arc<TierStore> {
        Arc::new(TierStore {
            store,
            readers: Pool::new("tier-get", config.reader_threads),
            small_readers: Pool::new("tier-get", config.reader_threads),
            copiers: Pool::new("tier-put", config.copier_threads),
        })
    }
}

impl Drop for TierStore {
    fn drop(&mut self) {
        self.store.cancel();
    }
}

impl ObjectStore for TierStore {
    fn get(&self, path: &str, range: Range<u64>, done: Completion<Option<Bytes>>) {
        let store = self.store.clone();
        let path = path.to_owned();
        let pool = match range.end - range.start {
            ..=SMALL_READ_BYTES => &self.small_readers,
            _ => &self.readers,
        };
        pool.run(done, move || store.get_range(&path, range));
    }

    fn put(&self, path: &str, chunks: Vec<Bytes>, done: Completion<()>) {
        let store = self.store.clone();
        let path = path.to_owned();
        self.copiers.run(done, move || store.put(&path, chunks));
    }

    fn delete(&self, path: &str, done: Completion<()>) {
        let store = self.store.clone();
        let path = path.to_owned();
        self.copiers.run(done, move || store.delete(&path));
    }

    fn list(&self, folder: &str, after: Option<(&str, usize)>, done: Completion<Vec<String>>) {
        let store = self.store.clone();
        let folder = folder.to_owned();
        let after = after.map(|(after, limit)| (after.to_owned(), limit));
        self.copiers.run(done, move || match after {
            Some((after, limit)) => store.list_page(&folder, &after, limit),
            None => store.list(&folder, None),
        });
    }

    fn has_backup(&self, topic_id: TopicId, done: Completion<bool>) {
        let store = self.store.clone();
        self.copiers
            .run(done, move || Catalog::open(store)?.has_backup_of(topic_id));
    }
}
