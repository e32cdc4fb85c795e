//! The state store abstraction. An image here is the set of keys and values that a coordinator has
//! derived from its partition of an internal topic, with the offset up to which records are
//! applied.
//!
//! One store holds many images, one per partition. Two implementations share one conformance suite:
//! [`MemoryStore`], and RocksDB behind the feature `rocksdb`.
//!
//! The contract:
//!
//! - A write is atomic: its changes and its `applied_to` are stored together or not at all.
//! - After a crash, an image is in the state after one of its writes: the last one after a process
//!   crash, and none older than the last `sync` after a power failure.
//! - An image is derived from a log and may be lost. On [`ImageError::Damaged`], remove the store,
//!   open a new one, and replay the log from its start.
//!
//! There are deliberately no transactions across images, no reads of older states, and no
//! durability guarantee: nothing may be acknowledged merely because it is in an image.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::types::Offset;

pub mod memory;
#[cfg(feature = "rocksdb")]
pub mod rocks;

#[cfg(test)]
mod tests;

pub use memory::MemoryStore;
#[cfg(feature = "rocksdb")]
pub use rocks::{RocksHome, RocksStore};

/// A state store error, classified by how to recover from it.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The store is corrupt. The caller must remove and rebuild it.
    #[error("the state store is damaged: {0}")]
    Damaged(#[source] Source),
    /// The store is already open in this or another process.
    #[error("the state store is in use: {0}")]
    InUse(#[source] Source),
    #[error("the disk of the state store is full: {0}")]
    Full(#[source] Source),
    /// Any other failure. The store must be reopened, and the last write may or may not have been
    /// applied.
    #[error("the state store failed: {0}")]
    Failed(#[source] Source),
}

pub type Source = Box<dyn std::error::Error + Send + Sync>;

/// One key's new value; `None` removes it. Keys and values may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: Bytes,
    pub value: Option<Bytes>,
}

impl Change {
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Change {
        Change {
            key: key.into(),
            value: Some(value.into()),
        }
    }

    pub fn remove(key: impl Into<Bytes>) -> Change {
        Change {
            key: key.into(),
            value: None,
        }
    }
}

/// A scan callback. It returns `ControlFlow::Continue(())` or `ControlFlow::Break(())`.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// The location of a broker's state store. The store is opened on first use, so a broker without
/// groups pays nothing for it.
pub trait StateStoreHome: Send + Sync {
    /// Opens the store, or creates an empty one. At most one store is open per location.
    fn open(&self) -> Result<Arc<dyn StateStore>, ImageError>;
    /// Deletes the store, damaged or not. It must not be open.
    fn destroy(&self) -> Result<(), ImageError>;

    /// Returns a separate location for the key indexes of topics, which are large and short-lived.
    fn for_keys(&self) -> Option<Arc<dyn StateStoreHome>> {
        None
    }

    /// Opens the store. A damaged store is replaced by an empty one, and the error is returned with
    /// it.
    fn open_or_replace(&self) -> Result<(Arc<dyn StateStore>, Option<ImageError>), ImageError> {
        match self.open() {
            Ok(store) => Ok((store, None)),
            Err(damage @ ImageError::Damaged(_)) => {
                self.destroy()?;
                Ok((self.open()?, Some(damage)))
            }
            Err(error) => Err(error),
        }
    }
}

/// A broker's state store. It holds one [`Image`], a set of keys and values, per partition.
pub trait StateStore: Send + Sync {
    /// Opens the image of that name (at most 255 bytes), which is empty if it is new. Panics if
    /// another handle to the same image exists.
    fn image(&self, name: &str) -> Result<Box<dyn Image>, ImageError>;
    /// Deletes the image of that name. Panics if a handle to it exists.
    fn remove(&self, name: &str) -> Result<(), ImageError>;
    /// Makes everything written so far survive a power cut.
    fn sync(&self) -> Result<(), ImageError>;
}

/// The keys and values derived from one partition's log, with the offset up to which they are
/// current.
pub trait Image: Send {
    /// Returns the offset below which records are applied, or `None` if the image was never
    /// written.
    fn applied_to(&self) -> Option<Offset>;
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ImageError>;
    /// Visits the keys that start with `prefix`, in the order of their bytes.
    fn scan(&self, prefix: &[u8], visit: &mut Visit<'_>) -> Result<(), ImageError>;
    /// Applies all changes in order, and `applied_to`, atomically. `applied_to` never decreases:
    /// panics if it does.
    fn write(&mut self, changes: &[Change], applied_to: Offset) -> Result<(), ImageError>;
}

fn assert_name(name: &str) {
    let len = name.len();
    assert!(
        (1..=255).contains(&len),
        "the name of an image must have 1 to 255 bytes, not {len}"
    );
}

fn assert_forward(applied: Option<Offset>, applied_to: Offset) {
    assert!(
        applied.is_none_or(|applied| applied <= applied_to),
        "the applied offset of an image must not decrease from {applied:?} to {applied_to:?}"
    );
}
