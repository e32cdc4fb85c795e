//! What a search sees apart from the values of its keys.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{KeyForm, KeyNumber};

/// A stored key in [`Observations`] is cut off at this length.
pub const SAMPLE_BYTES_MAX: usize = 300;
const WINDOWS_MAX: usize = 10_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observations {
    /// A sample key for each form in which a key has a value.
    pub forms: BTreeMap<KeyForm, Vec<u8>>,
    /// For a searched key: a stored key with a value that contains the same id in another form.
    pub other_spellings: BTreeMap<KeyNumber, Vec<u8>>,
    /// Some of the stored keys with a value that are a searched key followed by a window.
    pub windows: BTreeSet<(KeyNumber, Vec<u8>)>,
    /// The searched keys that have a tombstone, which contains the key itself.
    pub deleted: BTreeSet<KeyNumber>,
    /// The searched keys with a tombstone that has headers of its producer.
    pub deleted_with_headers: BTreeSet<KeyNumber>,
    /// The searched keys that are the value of a header in a record of another key.
    pub in_headers: BTreeSet<KeyNumber>,
}

impl Observations {
    pub(super) fn add_window(&mut self, number: KeyNumber, key: &[u8]) {
        if self.windows.len() < WINDOWS_MAX && key.len() < SAMPLE_BYTES_MAX {
            self.windows.insert((number, key.to_vec()));
        }
    }

    pub fn add(&mut self, other: &Observations) {
        for (form, key) in &other.forms {
            self.forms.entry(*form).or_insert_with(|| key.clone());
        }
        self.other_spellings.extend(other.other_spellings.clone());
        for (number, key) in &other.windows {
            self.add_window(*number, key);
        }
        self.deleted.extend(&other.deleted);
        self.deleted_with_headers
            .extend(&other.deleted_with_headers);
        self.in_headers.extend(&other.in_headers);
    }
}

pub(super) fn sample(key: &[u8]) -> Vec<u8> {
    key[..key.len().min(SAMPLE_BYTES_MAX)].to_vec()
}
