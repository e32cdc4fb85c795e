//! The storage of an archive: a directory, or a prefix in an S3-compatible bucket. All calls block.
//!
//! An object is written atomically, and is durable when [`Store::put`] returns.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use object_store::PutMode;

mod bucket;
mod directory;
mod options;
mod roles;

use crate::{StoreError, StoreErrorKind, StoreResult};
use bucket::Bucket;
use directory::{Access, Directory, Existing};
use ottla_storage::archive::BufferPool;

#[derive(Clone)]
pub struct Store {
    url: Arc<str>,
    backend: Arc<Backend>,
    buffers: Option<BufferPool>,
    access: Access,
}

enum Backend {
    Directory(Directory),
    Bucket(Bucket),
}

impl Store {
    /// Opens a store without accessing it. `options` take precedence over options in the URL, which
    /// take precedence over the `AWS_*` variables.
    pub fn open(url: &str, options: &[(String, String)]) -> StoreResult<Store> {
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
            access: Access::Owner,
        })
    }

    /// Returns a clone with a buffer pool, for a job that reads many objects and retains none.
    #[must_use]
    pub fn reusing_memory(&self) -> Store {
        Store {
            buffers: Some(BufferPool::default()),
            ..self.clone()
        }
    }

    /// Makes the umask decide who can read new files in a directory, and not only their owner.
    #[must_use]
    pub fn readable_by_others(self) -> Store {
        Store {
            access: Access::Umask,
            ..self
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
    pub fn get(&self, path: &str, max_bytes: u64) -> StoreResult<Option<Bytes>> {
        self.get_range(path, 0..max_bytes)
    }

    /// Returns as much of a range as the object has, or `None` if the object does not exist.
    pub fn get_range(&self, path: &str, range: Range<u64>) -> StoreResult<Option<Bytes>> {
        let buffers = self.buffers.clone().unwrap_or_default();
        self.either(
            "read",
            path,
            |directory| directory.get(path, &range, &buffers),
            |bucket| bucket.get(path, &range, &buffers),
        )
    }

    /// Writes an object, replacing any existing object of that name.
    pub fn put(&self, path: &str, chunks: Vec<Bytes>) -> StoreResult {
        self.either(
            "write",
            path,
            |directory| directory.put(path, &chunks, Existing::Replace, self.access),
            |bucket| bucket.put(path, &chunks, PutMode::Overwrite),
        )
        .map(drop)
    }

    /// Writes an object unless one of that name exists, and returns false if one does. That may be
    /// the caller's own object, if the request had to be repeated.
    pub fn create(&self, path: &str, chunks: Vec<Bytes>) -> StoreResult<bool> {
        self.either(
            "write",
            path,
            |directory| directory.put(path, &chunks, Existing::Keep, self.access),
            |bucket| bucket.put(path, &chunks, PutMode::Create),
        )
    }

    pub fn delete(&self, path: &str) -> StoreResult {
        self.either(
            "delete",
            path,
            |directory| directory.delete(path),
            |bucket| bucket.delete(path),
        )
    }

    /// Returns the sorted names in `folder`. With `after`, returns only the names of objects that
    /// sort after it.
    pub fn list(&self, folder: &str, after: Option<&str>) -> StoreResult<Vec<String>> {
        self.list_at_most(folder, after, usize::MAX)
    }

    /// Returns the first `limit` names of objects in `folder` that sort after `after`.
    pub fn list_page(&self, folder: &str, after: &str, limit: usize) -> StoreResult<Vec<String>> {
        // Every name of ours sorts after "0", and an empty name cannot be part of a path.
        let mut names = self.list_at_most(folder, Some(after.max("0")), limit.saturating_add(1))?;
        names.truncate(limit);
        Ok(names)
    }

    fn list_at_most(
        &self,
        folder: &str,
        after: Option<&str>,
        limit: usize,
    ) -> StoreResult<Vec<String>> {
        let mut names = self.either(
            "list",
            folder,
            |directory| directory.list(folder),
            |bucket| bucket.list(folder, after, limit),
        )?;
        names.retain(|name| Some(name.as_str()) > after);
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    /// Creates the directory, and removes the partial files of crashed writers.
    pub fn prepare(&self) -> StoreResult {
        let in_directory = |directory: &Directory| directory.prepare(self.access);
        self.either("make", "", in_directory, |_| Ok(()))
    }

    fn either<T>(
        &self,
        verb: &str,
        path: &str,
        in_directory: impl FnOnce(&Directory) -> std::io::Result<T>,
        in_bucket: impl FnOnce(&Bucket) -> StoreResult<T>,
    ) -> StoreResult<T> {
        let outcome = match &*self.backend {
            Backend::Directory(directory) => in_directory(directory)
                .map_err(|error| StoreError::new(StoreErrorKind::Io, error.to_string())),
            Backend::Bucket(bucket) => in_bucket(bucket),
        };
        outcome.map_err(|error| StoreError {
            what: format!("cannot {verb} {}/{path}", self.url.trim_end_matches('/')),
            ..error
        })
    }
}

/// Returns the error for an invalid URL. The URL is not included, because an invalid one may
/// contain a secret.
fn unusable(why: impl Into<String>) -> StoreError {
    StoreError {
        what: "the archive URL is invalid".to_owned(),
        ..StoreError::new(StoreErrorKind::InvalidUrl, why)
    }
}
