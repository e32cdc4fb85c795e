//! The digest of a state. Its formula is in `docs/reference/state.md` and must never change.
//!
//! The digest is a sum, so the order of the records does not matter, and removing a record is as
//! cheap as adding one.

use std::fmt;
use std::ops::{AddAssign, SubAssign};

use ottla_protocol::record::RecordRef;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A number modulo 2^256, the high half first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sum(u128, u128);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    pub keys: u64,
    pub whole: Sum,
    /// The sum over keys and values only, for comparing with the data that applications hold.
    pub without_headers: Sum,
}

impl Digest {
    pub fn add<'a>(
        &mut self,
        key: &[u8],
        value: &[u8],
        headers: impl IntoIterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) {
        let mut hasher = Sha256::new();
        feed(&mut hasher, Some(key));
        feed(&mut hasher, Some(value));
        let mut with_headers = None;
        for (name, value) in headers {
            let hasher = with_headers.get_or_insert_with(|| hasher.clone());
            feed(hasher, Some(name));
            feed(hasher, value);
        }
        let without_headers = Sum::of(hasher);
        *self += Digest {
            keys: 1,
            whole: with_headers.map_or(without_headers, Sum::of),
            without_headers,
        };
    }

    /// Returns the digest of one record. It is zero for a tombstone.
    pub fn of(record: &RecordRef<'_>) -> Digest {
        let mut digest = Digest::default();
        if let (Some(key), Some(value)) = (record.key(), record.value()) {
            digest.add(key, value, record.headers());
        }
        digest
    }
}

/// Hashes a field as a big-endian four-byte length (-1 for null) followed by its bytes.
fn feed(hasher: &mut Sha256, field: Option<&[u8]>) {
    hasher.update(field.map_or(-1, |bytes| bytes.len() as i32).to_be_bytes());
    hasher.update(field.unwrap_or_default());
}

/// Returns a hash that represents a key when the keys of several partitions or cuts are compared.
pub(crate) fn fingerprint(key: &[u8]) -> u128 {
    Sum::of(Sha256::new_with_prefix(key)).0
}

impl Sum {
    fn of(hasher: Sha256) -> Sum {
        let hash = hasher.finalize();
        let halves = hash.as_slice().as_chunks().0;
        Sum(
            u128::from_be_bytes(halves[0]),
            u128::from_be_bytes(halves[1]),
        )
    }

    fn plus(self, other: Sum) -> Sum {
        let (low, carry) = self.1.overflowing_add(other.1);
        Sum(self.0.wrapping_add(other.0).wrapping_add(carry.into()), low)
    }

    fn negated(self) -> Sum {
        Sum(!self.0, !self.1).plus(Sum(0, 1))
    }
}

impl fmt::Display for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}{:032x}", self.0, self.1)
    }
}

impl AddAssign for Digest {
    fn add_assign(&mut self, other: Digest) {
        self.keys = self.keys.wrapping_add(other.keys);
        self.whole = self.whole.plus(other.whole);
        self.without_headers = self.without_headers.plus(other.without_headers);
    }
}

impl SubAssign for Digest {
    fn sub_assign(&mut self, other: Digest) {
        self.keys = self.keys.wrapping_sub(other.keys);
        self.whole = self.whole.plus(other.whole.negated());
        self.without_headers = self.without_headers.plus(other.without_headers.negated());
    }
}
