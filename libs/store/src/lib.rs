//! The object store of archives, remote tiers and tables: a directory, a prefix in a bucket of S3,
//! Google Cloud Storage or Azure Blob Storage, or a [`fake`] in memory.
//!
//! An object is written atomically, and is durable when its write has succeeded. A request that has
//! failed or timed out may still take effect later, and any request may take effect twice.
//!
//! No caller's thread touches a file or a socket, so a caller can always give up. Two stores share
//! no thread and no lock.

mod backend;
mod error;
pub mod fake;
mod marker;
pub mod owner;
pub mod pending;
mod pool;
mod real;
mod session;
mod store;

pub use backend::{Operation, Request, Response};
pub use error::{StoreError, StoreErrorKind, StoreResult};
pub use marker::{Marker, MarkerKind};
pub use real::{AwsCredentials, AwsKey};
pub use session::Threads;
pub use store::{Call, PARTIAL_FOLDER, Store, is_bucket};
