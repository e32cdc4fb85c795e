//! Stores objects in a bucket of any service, using object_store on a dedicated runtime.

use std::future::ready;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutMode};
use ottla_storage::archive::BufferPool;
use tokio::runtime::{Handle, Runtime};

use super::clients::{self, Clients, is_name};
use super::failure::{self, causes};
use super::options::{Options, Service};
use super::unusable;
use crate::backend::Answer;
use crate::{Operation, Request, Response, StoreError, StoreErrorKind, StoreResult};

/// The timeout of a whole call, as a multiple of the request timeout. A listing may consist of many
/// pages.
const TIMEOUTS_PER_CALL: u32 = 10;
/// No object is this large. A store ignores a range whose end it cannot parse as a signed number.
const RANGE_END_MAX: u64 = 1 << 48;
/// A range from 0 that is this long usually asks for a whole object.
const WHOLE_BYTES_MIN: u64 = 1 << 16;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

pub(super) struct Bucket {
    clients: Clients,
    service: Service,
    needs_checksums: AtomicBool,
    has_seen_version: AtomicBool,
    ignores_long_ranges: AtomicBool,
    prefix: Path,
    options: Options,
    retries: usize,
    pub(super) call_timeout: Duration,
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Drop for Bucket {
    /// Shuts the runtime down in the background. Dropping it would wait for pending DNS lookups,
    /// and would panic inside another runtime.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Bucket {
    pub(super) fn open(
        service: Service,
        path: &str,
        query: &str,
        given: &[(String, String)],
    ) -> StoreResult<Bucket> {
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        if !is_name(name) {
            return Err(unusable(
                "the URL must begin with the name of a bucket; host and credentials are options",
            ));
        }
        let options = Options::gather(service, query, given)?;
        let timeout = options.timeout()?;
        let _was_there = ottla_security::tls::provider().install_default();
        let clients = clients::build(service, name, &options)?;
        let prefix = Path::parse(prefix).map_err(|error| unusable(error.to_string()))?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name("archive-store")
            .enable_all()
            .build()
            .map_err(|error| unusable(error.to_string()))?;
        Ok(Bucket {
            clients,
            retries: options.retries()?,
            service,
            needs_checksums: AtomicBool::new(false),
            has_seen_version: AtomicBool::new(false),
            ignores_long_ranges: AtomicBool::new(false),
            prefix,
            options,
            call_timeout: timeout * TIMEOUTS_PER_CALL,
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }

    pub(super) fn execute(&self, request: &Request, buffers: &BufferPool) -> Answer {
        let path = &request.path;
        match &request.operation {
            Operation::Get(range) => self.get(path, range, buffers).map(Response::Object),
            Operation::Put(chunks) => self.put(path, chunks, PutMode::Overwrite, buffers),
            Operation::Create(chunks) => self.put(path, chunks, PutMode::Create, buffers),
            Operation::Delete => self.delete(path),
            Operation::List { after, limit } => {
                let names = self.list(path, after.as_deref(), *limit)?;
                Ok(Response::Names(names))
            }
            Operation::Prepare => Ok(Response::Done),
        }
    }

    /// Google numbers the generations of all objects, so its responses say nothing about this.
    pub(super) fn keeps_versions(&self) -> bool {
        !matches!(self.service, Service::Google) && self.has_seen_version.load(Ordering::Relaxed)
    }

    /// Some stores give the version `null` to the objects of a bucket without versioning.
    fn note_version(&self, version: Option<&str>) {
        if version.is_some_and(|it| !["", "null"].contains(&it)) {
            self.has_seen_version.store(true, Ordering::Relaxed);
        }
    }

    fn get(
        &self,
        path: &str,
        range: &Range<u64>,
        buffers: &BufferPool,
    ) -> StoreResult<Option<Bytes>> {
        let client = &self.clients.usual;
        let path = self.path(path);
        self.wait(async || {
            let wanted = range.start..range.end.min(RANGE_END_MAX);
            let is_whole = range.start == 0
                && range.end >= WHOLE_BYTES_MIN
                && self.ignores_long_ranges.load(Ordering::Relaxed);
            let options = GetOptions::default().with_range((!is_whole).then_some(wanted));
            let mut found = client.get_opts(&path, options).await;
            if found.as_ref().is_err_and(failure::has_ignored_range) {
                self.ignores_long_ranges.store(true, Ordering::Relaxed);
                found = client.get_opts(&path, GetOptions::default()).await;
            }
            let found = match found {
                Err(error) if failure::is_missing_object(&error) => return Ok(None),
                // A range request fails if the object ends before the range, even at offset 0.
                Err(error) if causes(&error).contains("416 Range") => {
                    return Ok(Some(Bytes::new()));
                }
                other => other?,
            };
            self.note_version(found.meta.version.as_deref());
            let size = found.meta.size.min(range.end).saturating_sub(range.start) as usize;
            let mut bytes = buffers.take(size);
            let mut unwanted = range.start.saturating_sub(found.range.start) as usize;
            let mut body = found.into_stream();
            while bytes.len() <= size
                && let Some(chunk) = body.try_next().await?
            {
                let skipped = unwanted.min(chunk.len());
                unwanted -= skipped;
                bytes.extend_from_slice(&chunk[skipped..]);
            }
            bytes.truncate(size);
            Ok(Some(buffers.freeze(bytes)))
        })
    }

    fn put(&self, name: &str, chunks: &[Bytes], mode: PutMode, buffers: &BufferPool) -> Answer {
        let path = self.path(name);
        let written = self.wait(async || {
            loop {
                let with_checksums = self.clients.with_checksums.as_ref();
                let needs_checksums = self.needs_checksums.load(Ordering::Relaxed);
                let client = with_checksums.filter(|_| needs_checksums);
                let client = client.unwrap_or(&self.clients.usual);
                let payload = chunks.iter().cloned().collect();
                match client.put_opts(&path, payload, mode.clone().into()).await {
                    Ok(stored) => {
                        self.note_version(stored.version.as_deref());
                        return Ok(Response::Done);
                    }
                    Err(error)
                        if mode == PutMode::Create && failure::is_existing_object(&error) =>
                    {
                        return Ok(Response::Exists);
                    }
                    Err(error) if !needs_checksums && failure::asks_for_checksum(&error) => {
                        self.needs_checksums.store(true, Ordering::Relaxed);
                    }
                    Err(error) => return Err(error),
                }
            }
        });
        // A write is repeated after a lost response or an interrupted backup. Google refuses that
        // without the right to delete, although the object is as it should be.
        let is_refused = matches!(&written, Err(error) if error.kind == StoreErrorKind::Denied);
        if is_refused && mode == PutMode::Overwrite && self.has_content(name, chunks, buffers) {
            return Ok(Response::Done);
        }
        written
    }

    fn has_content(&self, path: &str, chunks: &[Bytes], buffers: &BufferPool) -> bool {
        let size_bytes: usize = chunks.iter().map(Bytes::len).sum();
        let stored = self.get(path, &(0..size_bytes as u64 + 1), buffers);
        matches!(stored, Ok(Some(bytes)) if bytes.iter().eq(chunks.iter().flatten()))
    }

    /// Amazon accepts the deletion of a missing object, and Google and Azure answer with 404.
    fn delete(&self, path: &str) -> Answer {
        let path = self.path(path);
        self.wait(async || match self.clients.usual.delete(&path).await {
            Err(error) if !failure::is_missing_object(&error) => Err(error),
            _ => Ok(Response::Done),
        })
    }

    fn list(&self, folder: &str, after: Option<&str>, limit: usize) -> StoreResult<Vec<String>> {
        let client = &self.clients.usual;
        let name = |path: Path| path.filename().unwrap_or_default().to_owned();
        let prefix = self.path(folder);
        if let Some(after) = after {
            let after = self.path(&format!("{folder}/{after}"));
            return self.wait(async || {
                // Azurite ignores the offset.
                let objects = client.list_with_offset(Some(&prefix), &after);
                let objects = objects.try_filter(|object| ready(object.location > after));
                let names = objects.take(limit).map_ok(|object| name(object.location));
                names.try_collect::<Vec<String>>().await
            });
        }
        let found = self.wait(async || client.list_with_delimiter(Some(&prefix)).await)?;
        let objects = found.objects.into_iter().map(|object| object.location);
        // Web consoles create a folder as an empty object with the folder's name.
        let inside = objects
            .chain(found.common_prefixes)
            .filter(|path| *path != prefix);
        Ok(inside.map(name).collect())
    }

    fn path(&self, path: &str) -> Path {
        self.prefix
            .parts()
            .chain(Path::from(path).parts())
            .collect()
    }

    /// object_store repeats a request according to its HTTP status. This also repeats it if only
    /// the store's error code says that it may succeed.
    fn wait<T>(&self, call: impl AsyncFn() -> object_store::Result<T>) -> StoreResult<T> {
        let repeated = async {
            let mut delay = RETRY_DELAY_MIN;
            for _ in 0..self.retries {
                match call().await {
                    Err(error) if failure::is_transient(&error) => {}
                    done => return done,
                }
                tokio::time::sleep(delay).await;
                delay = RETRY_DELAY_MAX.min(delay * 2);
            }
            call().await
        };
        // A timer can be created only inside the runtime.
        let limited = async { tokio::time::timeout(self.call_timeout, repeated).await };
        match self.handle.block_on(limited) {
            Ok(done) => done.map_err(|error| failure::explained(&error, &self.options)),
            Err(_) => Err(StoreError::timed_out()),
        }
    }
}
