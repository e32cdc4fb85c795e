//! The operations of a store, and their deadlines.
//!
//! A method named `start_*` returns a future at once. The other methods wait for a [`Call`].

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use ottla_platform::{block_on, elapsed, now};

use crate::backend::{Answer, Backend};
use crate::owner::{Branch, StandingSource};
use crate::pending::Pending;
use crate::session::{Session, cancelled};
use crate::{Operation, Request, Response, StoreError, StoreErrorKind, StoreResult, Threads};

/// A call gets its timeout once more for each such amount that its backend announces.
const BYTES_PER_TIMEOUT: u32 = 4 << 20;
/// In a directory, the folder that holds files until they are complete and synced.
pub const PARTIAL_FOLDER: &str = ".partial";

/// Returns whether a store's URL names a bucket and not a directory.
pub fn is_bucket(url: &str) -> bool {
    url.split_once(':')
        .is_some_and(|(scheme, _)| ["s3", "gs", "az"].contains(&scheme))
}

/// A handle to a store. Its clones share one session.
#[derive(Clone)]
pub struct Store {
    url: Arc<str>,
    backend: Arc<dyn Backend>,
    timeout: Duration,
    session: Arc<Session>,
    standing: Option<StandingSource>,
    branch: Option<Branch>,
}

impl Store {
    pub(crate) fn new(url: &str, backend: Arc<dyn Backend>, timeout: Duration) -> Store {
        Store {
            url: url.into(),
            backend,
            timeout,
            session: Arc::new(Session::new("store", Threads::default())),
            standing: None,
            branch: None,
        }
    }

    /// Returns a handle for another user of the store. It has its own threads, whose names begin
    /// with `name`, and is cancelled separately.
    #[must_use]
    pub fn session(&self, name: &str, threads: Threads) -> Store {
        Store {
            session: Arc::new(Session::new(name, threads)),
            ..self.clone()
        }
    }

    /// Returns a clone with a buffer pool, for a job that reads many objects and retains none.
    #[must_use]
    pub fn reusing_memory(&self) -> Store {
        Store {
            backend: Arc::clone(&self.backend).reusing_memory(),
            ..self.clone()
        }
    }

    /// Returns a clone that refuses each write and deletion that the standing forbids at that
    /// moment. A job that began before the cluster noticed a rival thus ends at its next request.
    #[must_use]
    pub fn obeying(&self, standing: StandingSource) -> Store {
        Store {
            standing: Some(standing),
            ..self.clone()
        }
    }

    /// Returns a clone that, if it obeys a standing, changes nothing once the cluster has left
    /// `branch`.
    #[must_use]
    pub fn in_branch(&self, branch: Branch) -> Store {
        Store {
            branch: Some(branch),
            ..self.clone()
        }
    }

    fn refusal(&self, operation: &Operation) -> Option<Answer> {
        if self.session.is_cancelled() {
            return Some(cancelled());
        }
        let deletes = match operation {
            Operation::Put(_) | Operation::Create(_) => false,
            Operation::Delete => true,
            Operation::Get(_) | Operation::List { .. } | Operation::Prepare => return None,
        };
        let standing = self.standing.as_ref()?();
        let is_own = |branch: Branch| self.branch.is_none_or(|it| it == branch);
        if standing.branch().is_some_and(is_own) && (!deletes || standing.may_delete()) {
            return None;
        }
        let why = "another cluster owns the store, or may be writing to it";
        Some(Err(StoreError::new(StoreErrorKind::Unavailable, why)))
    }

    /// Returns the URL without its options.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Whether a response has shown that the bucket keeps old versions of its objects.
    pub fn keeps_versions(&self) -> bool {
        self.backend.keeps_versions()
    }

    /// Ends the waits of this session's threads, and fails all its later calls.
    pub fn cancel(&self) {
        self.session.cancel();
    }

    /// Returns how long a thread of this session has been waiting for the oldest open call.
    pub fn longest_wait(&self) -> Duration {
        self.session.oldest_wait().map_or(Duration::ZERO, elapsed)
    }

    /// Returns the first `max_bytes` of an object, or `None` if it does not exist.
    pub fn get(&self, path: &str, max_bytes: u64) -> StoreResult<Option<Bytes>> {
        self.get_range(path, 0..max_bytes)
    }

    /// Returns as much of a range as the object has, or `None` if the object does not exist.
    pub fn get_range(&self, path: &str, range: Range<u64>) -> StoreResult<Option<Bytes>> {
        self.start_get(path, range).wait()
    }

    /// Writes an object, replacing any existing object of that name.
    pub fn put(&self, path: &str, chunks: Vec<Bytes>) -> StoreResult {
        self.start_put(path, chunks).wait()
    }

    /// Like [`Store::put`], but returns false if the object exists and the store refuses to replace
    /// it. Google does that without the right to delete, and so does a retention policy.
    pub fn replace(&self, path: &str, chunks: Vec<Bytes>) -> StoreResult<bool> {
        match self.put(path, chunks) {
            Err(error) if error.kind == StoreErrorKind::Denied => match self.get(path, 1) {
                Ok(Some(_)) => Ok(false),
                _ => Err(error),
            },
            written => written.map(|()| true),
        }
    }

    /// Writes an object unless one of that name exists, and returns false if one does. That may be
    /// the caller's own object, if the request had to be repeated.
    pub fn create(&self, path: &str, chunks: Vec<Bytes>) -> StoreResult<bool> {
        let is_new = |response: Response| Ok(matches!(response, Response::Done));
        self.start(path, Operation::Create(chunks), is_new).wait()
    }

    /// Deletes an object, if it exists.
    pub fn delete(&self, path: &str) -> StoreResult {
        self.start_delete(path).wait()
    }

    /// Returns the sorted names of the objects and folders in `folder`. With `after`, the folder
    /// must have only objects, and the result has the names that sort after it.
    pub fn list(&self, folder: &str, after: Option<&str>) -> StoreResult<Vec<String>> {
        self.start_list(folder, after, usize::MAX).wait()
    }

    /// Returns the names and the first bytes of the partial files that are still there after a
    /// second, as those of a crashed writer are.
    pub fn abandoned_files(&self) -> StoreResult<Vec<(String, Bytes)>> {
        let names = self.list(PARTIAL_FOLDER, None)?;
        if !names.is_empty() {
            ottla_platform::sleep(Duration::from_secs(1));
        }
        let mut files = Vec::new();
        for name in names {
            let start = self.get(&format!("{PARTIAL_FOLDER}/{name}"), 64)?;
            files.extend(start.filter(|it| !it.is_empty()).map(|it| (name, it)));
        }
        Ok(files)
    }

    /// Creates the directory, and removes the partial files of crashed writers.
    pub fn prepare(&self) -> StoreResult {
        self.start("", Operation::Prepare, |_| Ok(())).wait()
    }

    pub fn start_get(&self, path: &str, range: Range<u64>) -> Call<Option<Bytes>> {
        self.start(path, Operation::Get(range), |response| match response {
            Response::Object(bytes) => Ok(bytes),
            _ => unreachable!("a backend answers a read with an object"),
        })
    }

    pub fn start_put(&self, path: &str, chunks: Vec<Bytes>) -> Call<()> {
        self.start(path, Operation::Put(chunks), |_| Ok(()))
    }

    pub fn start_delete(&self, path: &str) -> Call<()> {
        self.start(path, Operation::Delete, |_| Ok(()))
    }

    /// The result has only the first `limit` names.
    pub fn start_list(&self, folder: &str, after: Option<&str>, limit: usize) -> Call<Vec<String>> {
        // Every name of ours sorts after "0", and an empty name cannot be part of a path.
        let after = after.map(|after| after.max("0").to_owned());
        let operation = Operation::List {
            after: after.clone(),
            // A bucket may also list `after` itself.
            limit: limit.saturating_add(1),
        };
        self.start(folder, operation, move |response| {
            let Response::Names(mut names) = response else {
                unreachable!("a backend answers a listing with names");
            };
            names.retain(|name| Some(name) > after.as_ref());
            names.sort_unstable();
            names.dedup();
            names.truncate(limit);
            Ok(names)
        })
    }

    /// Runs blocking calls on a thread of this session, for a caller that must not block.
    pub fn start_job<T: Send + 'static, E: From<StoreError> + Send + 'static>(
        &self,
        job: impl FnOnce(Store) -> Result<T, E> + Send + 'static,
    ) -> Pending<Result<T, E>> {
        let store = self.clone();
        self.session.jobs.run(move |_| job(store))
    }

    pub(crate) fn start<T>(
        &self,
        path: &str,
        operation: Operation,
        finish: impl Fn(Response) -> StoreResult<T> + Send + Sync + 'static,
    ) -> Call<T> {
        let verb = match operation {
            Operation::Get(_) => "read",
            Operation::Put(_) | Operation::Create(_) => "write",
            Operation::Delete => "delete",
            Operation::List { .. } => "list",
            Operation::Prepare => "make",
        };
        let answer = if let Some(refusal) = self.refusal(&operation) {
            let answer = Pending::<Answer>::default();
            answer.completion().complete(refusal);
            answer
        } else {
            let pool = self.session.pool_for(&operation);
            let path = path.to_owned();
            self.backend.start(Request { path, operation }, pool)
        };
        Call {
            store: self.clone(),
            what: format!("cannot {verb} {}", self.url_of(path)),
            answer,
            finish: Box::new(finish),
        }
    }

    pub(crate) fn url_of(&self, path: &str) -> String {
        format!("{}/{path}", self.url.trim_end_matches('/'))
    }
}

/// A request that has been started. Dropping it abandons the request.
///
/// [`Call::wait`] applies the store's deadline. Code that polls a call as a future has its own
/// clock, and must drop the call at its own deadline.
#[must_use]
pub struct Call<T> {
    store: Store,
    what: String,
    answer: Pending<Answer>,
    finish: Box<dyn Fn(Response) -> StoreResult<T> + Send + Sync>,
}

impl<T> Call<T> {
    /// Blocks until the result is there, the deadline has passed, or the session is cancelled.
    pub fn wait(mut self) -> StoreResult<T> {
        let began = now();
        self.store.session.add_wait(began, self.answer.completion());
        loop {
            let size_bytes = self.answer.size_bytes();
            let timeouts = 1.0 + size_bytes as f64 / f64::from(BYTES_PER_TIMEOUT);
            let deadline = began + self.store.timeout.mul_f64(timeouts);
            match block_on(&mut self.answer, Some(deadline)) {
                Some(answer) => return self.result(answer),
                None if self.answer.size_bytes() > size_bytes => {}
                None => return self.result(Err(StoreError::timed_out())),
            }
        }
    }

    fn result(&self, answer: Answer) -> StoreResult<T> {
        let response = answer.map_err(|error| StoreError {
            what: self.what.clone(),
            ..error
        })?;
        (self.finish)(response)
    }
}

impl<T> Future for Call<T> {
    type Output = StoreResult<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<StoreResult<T>> {
        let answer = ready!(Pin::new(&mut self.answer).poll(context));
        Poll::Ready(self.result(answer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pool::Pool;

    const TIMEOUT: Duration = Duration::from_millis(5);

    /// Announces a size, and answers when the store's timeout has passed several times. With a size
    /// of 0 it never answers.
    struct Slow(u64);

    impl Backend for Slow {
        fn start(&self, _: Request, _: &Pool) -> Pending<Answer> {
            let answer = Pending::<Answer>::default();
            let done = answer.completion();
            done.will_transfer(self.0);
            if self.0 > 0 {
                std::thread::spawn(move || {
                    ottla_platform::sleep(TIMEOUT * 10);
                    done.complete(Ok(Response::Done));
                });
            }
            answer
        }

        fn reusing_memory(self: Arc<Self>) -> Arc<dyn Backend> {
            self
        }
    }

    #[test]
    fn a_transfer_gets_more_time_than_a_request_that_hangs_at_its_start() {
        let put = |size_bytes| {
            let store = Store::new("/slow", Arc::new(Slow(size_bytes)), TIMEOUT);
            store.put("a", Vec::new()).map_err(|error| error.kind)
        };
        assert_eq!(put(0), Err(StoreErrorKind::TimedOut));
        assert_eq!(put(1 << 40), Ok(()));
    }
}
