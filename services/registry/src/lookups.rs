//! Schemas that were found by their text, until the index changes. All instances of a producer ask
//! the same when they start, and only the first has the versions searched.

use crate::bodies::{Deleted, NewSchema};
use crate::index::Place;
use crate::parsed::Recent;
use crate::stored::{Digest, digest};

#[derive(Default)]
pub(crate) struct Lookups(pub(crate) Recent<Place>);

pub(crate) fn question(
    subject: &str,
    schema: &NewSchema,
    normalize: bool,
    deleted: Deleted,
) -> Digest {
    let all = (subject, schema, normalize, deleted as u8);
    digest(serde_json::to_vec(&all).expect("all its keys are text"))
}

/// An index is copied in order to be changed.
impl Clone for Lookups {
    fn clone(&self) -> Lookups {
        Lookups::default()
    }
}

/// Indexes are equal whatever they were asked.
impl PartialEq for Lookups {
    fn eq(&self, _: &Lookups) -> bool {
        true
    }
}

impl Eq for Lookups {}

impl std::fmt::Debug for Lookups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}
