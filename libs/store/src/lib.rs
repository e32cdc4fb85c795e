//! The object store of archives, remote tiers and tables.

mod error;
mod real;

pub use error::{StoreError, StoreErrorKind, StoreResult};
pub use real::Store;
