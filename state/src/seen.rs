//! The condition of an append that must not replace a record which its writer has not seen.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Offsets;
use crate::query::{self, REQUEST_BYTES_MAX};

/// The records of one partition that a writer has seen.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Seen {
    /// The writer has seen no record from this offset on.
    pub end: i64,
    /// The records below `end` that were not decided yet.
    pub undecided: Offsets,
}

impl Seen {
    /// Parses the conditions of a Produce request, which are given by partition.
    pub fn from_wire(bytes: &[u8]) -> Option<BTreeMap<i32, Seen>> {
        (bytes.len() <= REQUEST_BYTES_MAX).then(|| query::decode(bytes).ok())?
    }

    /// Returns the first offset from `offset` on that the writer has not seen.
    pub fn next_unseen(&self, offset: i64) -> i64 {
        let undecided = self.undecided.iter_from(offset).next();
        undecided.unwrap_or(self.end).min(self.end).max(offset)
    }
}
