//! Stores objects in an S3-compatible bucket, using object_store on a dedicated runtime.
//!
//! The only hosts contacted are the endpoint and, if no access key is given, the credentials
//! service.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::path::Path;
use object_store::{ClientOptions, GetOptions, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use ottla_storage::archive::BufferPool;
use tokio::runtime::{Handle, Runtime};

use super::options::Options;
use super::{roles, unusable};
use crate::backend::Answer;
use crate::{Operation, Request, Response, StoreError, StoreErrorKind, StoreResult};

/// The timeout of a whole call, as a multiple of the request timeout. A listing may consist of many
/// pages.
const TIMEOUTS_PER_CALL: u32 = 10;
const WHY_CHARS_MAX: usize = 600;
/// The options that are passed to object_store with the prefix `aws_`.
const PASSED_ON: [&str; 6] = [
    "region",
    "access_key_id",
    "secret_access_key",
    "session_token",
    "server_side_encryption",
    "sse_kms_key_id",
];
const TRUST_HINT: &str =
    "set SSL_CERT_FILE to a PEM file with the certificate authorities to trust";

pub(super) struct Bucket {
    s3: AmazonS3,
    /// The client for a bucket with Object Lock, which requires a checksum header that other stores
    /// reject.
    with_checksums: AmazonS3,
    needs_checksums: AtomicBool,
    prefix: Path,
    options: Options,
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
    pub(super) fn open(path: &str, query: &str, given: &[(String, String)]) -> StoreResult<Bucket> {
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        if !is_name(name) {
            return Err(unusable(
                "s3:// must be followed by the name of a bucket; host and credentials are options",
            ));
        }
        let options = Options::gather(query, given)?;
        let timeout = options.timeout()?;
        let _was_there = ottla_security::tls::provider().install_default();
        let build = |builder: AmazonS3Builder| {
            builder.build().map_err(|error| match causes(&error) {
                why if why.contains("CA certificates") => unusable(why).hint(TRUST_HINT),
                why => unusable(why),
            })
        };
        let builder = builder(&options, timeout)?.with_bucket_name(name);
        let s3 = build(builder.clone())?;
        let builder = builder.with_credentials(s3.credentials().clone());
        let with_checksums = build(builder.with_checksum_algorithm(Checksum::SHA256))?;
        let prefix = Path::parse(prefix).map_err(|error| unusable(error.to_string()))?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name("archive-store")
            .enable_all()
            .build()
            .map_err(|error| unusable(error.to_string()))?;
        Ok(Bucket {
            s3,
            with_checksums,
            needs_checksums: AtomicBool::new(false),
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
            Operation::Put(chunks) => self.put(path, chunks, PutMode::Overwrite),
            Operation::Create(chunks) => self.put(path, chunks, PutMode::Create),
            Operation::Delete => {
                self.wait(self.s3.delete(&self.path(path)))?;
                Ok(Response::Done)
            }
            Operation::List { after, limit } => {
                let names = self.list(path, after.as_deref(), *limit)?;
                Ok(Response::Names(names))
            }
            Operation::Prepare => Ok(Response::Done),
        }
    }

    fn get(
        &self,
        path: &str,
        range: &Range<u64>,
        buffers: &BufferPool,
    ) -> StoreResult<Option<Bytes>> {
        let options = GetOptions::default().with_range(Some(range.clone()));
        self.wait(async {
            let found = match self.s3.get_opts(&self.path(path), options).await {
                Err(error @ object_store::Error::NotFound { .. })
                    if !causes(&error).contains("NoSuchBucket") =>
                {
                    return Ok(None);
                }
                // A range request fails if the object ends before the range, even at offset 0.
                Err(error) if causes(&error).contains("416 Range") => {
                    return Ok(Some(Bytes::new()));
                }
                other => other?,
            };
            let size = found.meta.size.min(range.end).saturating_sub(range.start) as usize;
            let mut bytes = buffers.take(size);
            let mut body = found.into_stream();
            while bytes.len() <= size
                && let Some(chunk) = body.try_next().await?
            {
                bytes.extend_from_slice(&chunk);
            }
            bytes.truncate(size);
            Ok(Some(buffers.freeze(bytes)))
        })
    }

    fn put(&self, path: &str, chunks: &[Bytes], mode: PutMode) -> Answer {
        let path = self.path(path);
        let put = async |s3: &AmazonS3| {
            let payload = chunks.iter().cloned().collect();
            match s3.put_opts(&path, payload, mode.clone().into()).await {
                Err(object_store::Error::AlreadyExists { .. }) if mode == PutMode::Create => {
                    Ok(Response::Exists)
                }
                done => done.map(|_| Response::Done),
            }
        };
        self.wait(async {
            if !self.needs_checksums.load(Ordering::Relaxed) {
                match put(&self.s3).await {
                    Err(error) if causes(&error).to_lowercase().contains("content-md5") => {
                        self.needs_checksums.store(true, Ordering::Relaxed);
                    }
                    done => return done,
                }
            }
            put(&self.with_checksums).await
        })
    }

    fn list(&self, folder: &str, after: Option<&str>, limit: usize) -> StoreResult<Vec<String>> {
        let name = |path: Path| path.filename().unwrap_or_default().to_owned();
        let prefix = self.path(folder);
        if let Some(after) = after {
            let after = self.path(&format!("{folder}/{after}"));
            let objects = self.s3.list_with_offset(Some(&prefix), &after).take(limit);
            return self.wait(objects.map_ok(|object| name(object.location)).try_collect());
        }
        let found = self.wait(self.s3.list_with_delimiter(Some(&prefix)))?;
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

    fn wait<T>(&self, call: impl Future<Output = object_store::Result<T>>) -> StoreResult<T> {
        // A timer can be created only inside the runtime.
        let limited = async { tokio::time::timeout(self.call_timeout, call).await };
        match self.handle.block_on(limited) {
            Ok(done) => done.map_err(|error| self.explained(&error)),
            Err(_) => Err(StoreError::timed_out()),
        }
    }

    fn explained(&self, error: &object_store::Error) -> StoreError {
        // A store that rejects a signature quotes the request, including its session token.
        let hide = |text: String, secret| text.replace(secret, "[hidden]");
        let text = self.options.secrets().fold(causes(error), hide);
        let element = |name: &str| Some(text.split_once(name)?.1.split_once('<')?.0);
        let why = match element("<Code>").zip(element("<Message>")) {
            Some((code, message)) => format!("the store answers {code}: {message}"),
            None => text.clone(),
        };
        let why: String = why
            .chars()
            .filter(|c| !c.is_control())
            .take(WHY_CHARS_MAX)
            .collect();
        if let Some(cause) = ottla_security::tls::cause(error) {
            let hint = format!(
                "the store's certificate must be valid now, and for the endpoint's host; \
                     {TRUST_HINT}"
            );
            let why = ottla_security::tls::describe(cause);
            return failed(&format!("TLS with the store failed: {why}")).hint(hint);
        }
        // Listings report every HTTP status as the same kind of error, so inspect the text.
        if text.contains("403 Forbidden") || text.contains("401 Unauthorized") {
            let why = format!("the credentials are refused; {why}");
            StoreError::new(StoreErrorKind::Denied, why)
        } else if text.contains("timed out") {
            StoreError::new(StoreErrorKind::TimedOut, why)
        } else {
            failed(&why)
        }
    }
}

fn failed(why: &str) -> StoreError {
    StoreError::new(StoreErrorKind::Unavailable, why)
}

fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let all = std::iter::successors(error.source(), |&cause| cause.source());
    all.map(ToString::to_string)
        .fold(error.to_string(), |text, cause| {
            if text.contains(&cause) {
                text
            } else {
                format!("{text}: {cause}")
            }
        })
}

fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
}

/// Returns the credential options of the platform's role, if no access key is given.
fn role(options: &Options) -> StoreResult<Vec<(Key, String)>> {
    let has_key = ["access_key_id", "secret_access_key"]
        .iter()
        .all(|name| options.text(name).is_some());
    if options.parsed("instance_credentials", false)? || has_key {
        return Ok(Vec::new());
    }
    let hint = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the container a role";
    roles::of_environment().ok_or_else(|| StoreError {
        kind: StoreErrorKind::Denied,
        what: "there are no credentials for the archive".to_owned(),
        why: None,
        hint: Some(hint.to_owned()),
    })
}

fn builder(options: &Options, timeout: Duration) -> StoreResult<AmazonS3Builder> {
    let role = role(options)?;
    if !options.text("region").is_none_or(is_name) {
        return Err(unusable("the region must be a name such as eu-west-1"));
    }
    let mut client = ClientOptions::new().with_timeout(timeout);
    // Objects are deleted one at a time, and some stores do not support bulk deletes.
    let mut builder = AmazonS3Builder::new().with_disable_bulk_delete(true);
    if let Some(endpoint) = options.text("endpoint") {
        let url = reqwest::Url::parse(endpoint).ok().filter(|url| {
            ["http", "https"].contains(&url.scheme())
                && url.domain().is_none_or(is_name)
                && !endpoint.contains(['@', '?', '#'])
        });
        let url = url.ok_or_else(|| {
            unusable("the endpoint must have the form https://HOST or http://HOST:PORT")
        })?;
        // A machine without CA certificates must still be able to reach a store without TLS.
        let is_plain = url.scheme() == "http";
        client = client
            .with_allow_http(is_plain)
            .with_no_system_certificates(is_plain && role.is_empty());
        builder = builder.with_endpoint(url.as_str().trim_end_matches('/'));
    }
    for name in PASSED_ON {
        if let Some((key, value)) = format!("aws_{name}").parse().ok().zip(options.text(name)) {
            builder = builder.with_config(key, value);
        }
    }
    for (key, value) in role {
        builder = builder.with_config(key, value);
    }
    let retry = RetryConfig {
        max_retries: options.parsed("retries", 6)?,
        retry_timeout: timeout * 2,
        ..RetryConfig::default()
    };
    Ok(builder
        .with_virtual_hosted_style_request(options.parsed("virtual_hosted", false)?)
        .with_client_options(client)
        .with_retry(retry))
}
