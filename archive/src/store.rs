//! Where an archive lies: a directory, or a prefix in an S3-compatible bucket. Calls block.
//!
//! An object is there whole or not at all, and durable when [`Store::put`] returns.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ottla_cluster_client::fault::{Exit, Fault, Outcome};

mod bucket;
mod directory;
mod options;

use bucket::Bucket;
use directory::Directory;

/// So many requests of one job are under way at a time.
pub(crate) const PARALLEL: usize = 4;

#[derive(Clone)]
pub struct Store {
    url: Arc<str>,
    place: Arc<Place>,
}

enum Place {
    Directory(Directory),
    Bucket(Bucket),
}

impl Store {
    /// Reaches nothing yet. `options` count before those in the URL, and these before `AWS_*`.
    pub fn open(url: &str, options: &[(String, String)]) -> Outcome<Store> {
        let (url, place) = match url.split_once("://") {
            Some(("s3", rest)) => {
                let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
                let bucket = Bucket::open(path, query, options)?;
                (format!("s3://{path}"), Place::Bucket(bucket))
            }
            Some(("file", path)) if path.starts_with('/') => return Store::open(path, options),
            None if !url.is_empty() && !url.starts_with("s3:") => {
                (url.to_owned(), Place::Directory(Directory::new(url)))
            }
            _ => return Err(unusable("it is neither a directory nor s3://BUCKET/PREFIX")),
        };
        Ok(Store {
            url: url.into(),
            place: Arc::new(place),
        })
    }

    /// Without options.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Ends all waiting for a bucket, in all clones and for good.
    pub fn cancel(&self) {
        if let Place::Bucket(bucket) = &*self.place {
            bucket.cancel();
        }
    }

    /// The first `max_bytes` of an object, if it exists.
    pub fn get(&self, path: &str, max_bytes: u64) -> Outcome<Option<Bytes>> {
        self.either(
            ("read", path),
            |directory| directory.get(path, max_bytes),
            |bucket| bucket.get(path, max_bytes),
        )
    }

    /// Replaces what has that name.
    pub fn put(&self, path: &str, chunks: Vec<Bytes>) -> Outcome {
        self.either(
            ("write", path),
            |directory| directory.put(path, &chunks),
            |bucket| bucket.put(path, &chunks),
        )
    }

    pub(crate) fn delete(&self, path: &str) -> Outcome {
        self.either(
            ("delete", path),
            |directory| directory.delete(path),
            |bucket| bucket.delete(path),
        )
    }

    /// The names in `folder`, sorted. With `after`, only those of objects that sort behind it.
    pub(crate) fn list(&self, folder: &str, after: Option<&str>) -> Outcome<Vec<String>> {
        let mut names = self.either(
            ("list", folder),
            |directory| directory.list(folder),
            |bucket| bucket.list(folder, after),
        )?;
        names.retain(|name| Some(name.as_str()) > after);
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Makes the directory, and removes what writers that died have left in it.
    pub(crate) fn prepare(&self) -> Outcome {
        self.either(("make", ""), Directory::prepare, |_| Ok(()))
    }

    fn either<T>(
        &self,
        (verb, path): (&str, &str),
        in_directory: impl FnOnce(&Directory) -> std::io::Result<T>,
        in_bucket: impl FnOnce(&Bucket) -> Outcome<T>,
    ) -> Outcome<T> {
        let outcome = match &*self.place {
            Place::Directory(directory) => in_directory(directory)
                .map_err(|error| Fault::new("E2041", Exit::Failed, "").why(error.to_string())),
            Place::Bucket(bucket) => in_bucket(bucket),
        };
        outcome.map_err(|fault| Fault {
            what: format!("cannot {verb} {}/{path}", self.url.trim_end_matches('/')),
            ..fault
        })
    }
}

/// The URL is not repeated: a wrong one may hold a secret.
fn unusable(why: impl Into<String>) -> Fault {
    Fault::new("E2040", Exit::Usage, "the archive's address cannot be used").why(why)
}

/// `work` for each item, since most of a request to a store is waiting. A failure ends all.
pub(crate) fn in_parallel<I: Sync, T: Send>(
    items: &[I],
    work: impl Fn(&I) -> Outcome<T> + Sync,
) -> Outcome<Vec<T>> {
    let has_failed = AtomicBool::new(false);
    let share = |items: &[I]| {
        let left = items
            .iter()
            .take_while(|_| !has_failed.load(Ordering::Relaxed));
        let done: Outcome<Vec<T>> = left.map(&work).collect();
        done.inspect_err(|_| has_failed.store(true, Ordering::Relaxed))
    };
    std::thread::scope(|scope| {
        let shares = items.chunks(items.len().div_ceil(PARALLEL).max(1));
        let threads = Vec::from_iter(shares.map(|items| scope.spawn(|| share(items))));
        let mut all = Vec::new();
        for thread in threads {
            all.extend(joined(thread)?);
        }
        Ok(all)
    })
}

pub(crate) fn joined<T>(thread: std::thread::ScopedJoinHandle<'_, T>) -> T {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
