//! The storage of an archive: a directory, or a prefix in an S3-compatible bucket. All calls block.
//!
//! An object is written atomically, and is durable when [`Store::put`] returns.

use std::sync::Arc;

use bytes::Bytes;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};

mod bucket;
mod directory;
mod options;
mod roles;

use crate::buffers::BufferPool;
use bucket::Bucket;
use directory::Directory;

#[derive(Clone)]
pub struct Store {
    url: Arc<str>,
    backend: Arc<Backend>,
    buffers: Option<BufferPool>,
}

enum Backend {
    Directory(Directory),
    Bucket(Bucket),
}

impl Store {
    /// Opens a store without accessing it. `options` take precedence over options in the URL, which
    /// take precedence over the `AWS_*` variables.
    pub fn open(url: &str, options: &[(String, String)]) -> Outcome<Store> {
        let (url, backend) = match url.split_once("://") {
            Some(("s3", rest)) => {
                let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
                let bucket = Bucket::open(path, query, options)?;
                (format!("s3://{path}"), Backend::Bucket(bucket))
            }
            Some(("file", path)) if path.starts_with('/') => return Store::open(path, options),
            None if !url.is_empty() && !url.starts_with("s3:") => {
                (url.to_owned(), Backend::Directory(Directory::new(url)))
            }
            _ => return Err(unusable("it is neither a directory nor s3://BUCKET/PREFIX")),
        };
        Ok(Store {
            url: url.into(),
            backend: Arc::new(backend),
            buffers: None,
        })
    }

    /// Returns a clone with a buffer pool, for a job that reads many objects and retains none.
    pub(crate) fn reusing_memory(&self) -> Store {
        Store {
            buffers: Some(BufferPool::default()),
            ..self.clone()
        }
    }

    /// Returns the URL without its options.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Permanently cancels all pending and future bucket requests, in all clones.
    pub fn cancel(&self) {
        if let Backend::Bucket(bucket) = &*self.backend {
            bucket.cancel();
        }
    }

    /// Returns the first `max_bytes` of an object, or `None` if it does not exist.
    pub fn get(&self, path: &str, max_bytes: u64) -> Outcome<Option<Bytes>> {
        let buffers = self.buffers.clone().unwrap_or_default();
        self.either(
            "read",
            path,
            |directory| directory.get(path, max_bytes, &buffers),
            |bucket| bucket.get(path, max_bytes, &buffers),
        )
    }

    /// Writes an object, replacing any existing object of that name.
    pub fn put(&self, path: &str, chunks: Vec<Bytes>) -> Outcome {
        self.either(
            "write",
            path,
            |directory| directory.put(path, &chunks),
            |bucket| bucket.put(path, &chunks),
        )
    }

    pub(crate) fn delete(&self, path: &str) -> Outcome {
        self.either(
            "delete",
            path,
            |directory| directory.delete(path),
            |bucket| bucket.delete(path),
        )
    }

    /// Returns the sorted names in `folder`. With `after`, returns only the names of objects that
    /// sort after it.
    pub(crate) fn list(&self, folder: &str, after: Option<&str>) -> Outcome<Vec<String>> {
        let mut names = self.either(
            "list",
            folder,
            |directory| directory.list(folder),
            |bucket| bucket.list(folder, after),
        )?;
        names.retain(|name| Some(name.as_str()) > after);
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Creates the directory, and removes the partial files of crashed writers.
    pub(crate) fn prepare(&self) -> Outcome {
        self.either("make", "", Directory::prepare, |_| Ok(()))
    }

    fn either<T>(
        &self,
        verb: &str,
        path: &str,
        in_directory: impl FnOnce(&Directory) -> std::io::Result<T>,
        in_bucket: impl FnOnce(&Bucket) -> Outcome<T>,
    ) -> Outcome<T> {
        let outcome = match &*self.backend {
            Backend::Directory(directory) => in_directory(directory).map_err(|error| {
                Error::new(Reason::StoreFailed, ErrorKind::Other, "").why(error.to_string())
            }),
            Backend::Bucket(bucket) => in_bucket(bucket),
        };
        outcome.map_err(|error| Error {
            what: format!("cannot {verb} {}/{path}", self.url.trim_end_matches('/')),
            ..error
        })
    }
}

/// Returns the error for an invalid URL. The URL is not included, because an invalid one may
/// contain a secret.
fn unusable(why: impl Into<String>) -> Error {
    Error::new(
        Reason::InvalidArchiveUrl,
        ErrorKind::InvalidInput,
        "the archive URL is invalid",
    )
    .why(why)
}
