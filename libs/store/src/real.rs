//! Opens a directory or a bucket. The requests of both block, so they run on a session's threads.

use std::sync::Arc;

use ottla_storage::archive::BufferPool;

use crate::backend::{Answer, Backend};
use crate::pending::Pending;
use crate::pool::Pool;
use crate::{Request, Store, StoreError, StoreErrorKind, StoreResult};

mod aws_credentials;
mod bucket;
mod clients;
mod directory;
mod failure;
mod options;
mod roles;

pub use aws_credentials::{AwsCredentials, AwsKey};
use bucket::Bucket;
use directory::{Access, Directory};
use options::{Options, Service};

#[derive(Clone)]
enum Medium {
    Directory(Arc<Directory>),
    Bucket(Arc<Bucket>),
}

struct Real {
    medium: Medium,
    buffers: Option<BufferPool>,
}

impl Store {
    /// Opens a store without accessing it. `options` take precedence over options in the URL, which
    /// take precedence over environment variables.
    pub fn open(url: &str, options: &[(String, String)]) -> StoreResult<Store> {
        open(url, options, Access::Owner)
    }

    /// Like [`Store::open`], but the umask decides who can read new files in a directory, and not
    /// only their owner.
    pub fn open_readable_by_others(url: &str, options: &[(String, String)]) -> StoreResult<Store> {
        open(url, options, Access::Umask)
    }
}

fn open(url: &str, options: &[(String, String)], access: Access) -> StoreResult<Store> {
    if let Some((scheme, rest)) = url.split_once("://")
        && let Some(service) = Service::of_scheme(scheme)
    {
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let bucket = Arc::new(Bucket::open(service, path, query, options)?);
        let timeout = bucket.call_timeout;
        let url = format!("{scheme}://{path}");
        return Ok(Store::new(&url, backend(Medium::Bucket(bucket)), timeout));
    }
    match url.split_once("://") {
        Some(("file", path)) if path.starts_with('/') => open(path, options, access),
        None if !url.is_empty() && !crate::is_bucket(url) => {
            let directory = Medium::Directory(Arc::new(Directory::new(url, access)));
            let timeout = Options::unchecked(options).timeout()?;
            Ok(Store::new(url, backend(directory), timeout))
        }
        _ => Err(unusable(
            "it is neither a directory nor s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
             az://CONTAINER/PREFIX",
        )),
    }
}

fn backend(medium: Medium) -> Arc<dyn Backend> {
    Arc::new(Real {
        medium,
        buffers: None,
    })
}

impl Backend for Real {
    fn start(&self, request: Request, pool: &Pool) -> Pending<Answer> {
        let medium = self.medium.clone();
        let buffers = self.buffers.clone().unwrap_or_default();
        pool.run(move |done| match &medium {
            Medium::Directory(directory) => directory
                .execute(&request, &buffers, done)
                .map_err(|error| StoreError::new(StoreErrorKind::Io, error.to_string())),
            Medium::Bucket(bucket) => bucket.execute(&request, &buffers),
        })
    }

    fn reusing_memory(self: Arc<Self>) -> Arc<dyn Backend> {
        Arc::new(Real {
            medium: self.medium.clone(),
            buffers: Some(BufferPool::default()),
        })
    }

    fn keeps_versions(&self) -> bool {
        matches!(&self.medium, Medium::Bucket(bucket) if bucket.keeps_versions())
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
