//! The requests that a store sends to its backend, and their responses.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::StoreResult;
use crate::pending::Pending;
use crate::pool::Pool;

pub struct Request {
    /// The path of an object or a folder, relative to the store's URL.
    pub path: String,
    pub operation: Operation,
}

/// [`Store`](crate::Store) documents the operations.
pub enum Operation {
    Get(Range<u64>),
    Put(Vec<Bytes>),
    Create(Vec<Bytes>),
    Delete,
    /// A backend may ignore both fields, and need not sort the names.
    List {
        after: Option<String>,
        limit: usize,
    },
    Prepare,
}

pub enum Response {
    /// The response to `Get`. It is `None` if the object does not exist.
    Object(Option<Bytes>),
    /// The response to `List`.
    Names(Vec<String>),
    /// `Create` has found an object of that name.
    Exists,
    Done,
}

pub(crate) type Answer = StoreResult<Response>;

pub(crate) trait Backend: Send + Sync {
    /// Starts a request without blocking. The answer may never come. `pool` is for work that
    /// blocks.
    fn start(&self, request: Request, pool: &Pool) -> Pending<Answer>;

    /// Returns a backend for the same objects whose reads share a pool of buffers.
    fn reusing_memory(self: Arc<Self>) -> Arc<dyn Backend>;

    fn keeps_versions(&self) -> bool {
        false
    }
}

/// Writes the operation and the path, such as `put PATH`.
impl fmt::Display for Request {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = &self.path;
        match &self.operation {
            Operation::Get(range) => write!(out, "get {path} {range:?}"),
            Operation::Put(_) => write!(out, "put {path}"),
            Operation::Create(_) => write!(out, "create {path}"),
            Operation::Delete => write!(out, "delete {path}"),
            Operation::List { after, .. } => {
                write!(out, "list {path} {}", after.as_deref().unwrap_or_default())
            }
            Operation::Prepare => out.write_str("prepare"),
        }
    }
}
