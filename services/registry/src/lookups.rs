//! Caches lookups by schema text until the index changes. All instances of a producer make the same
//! lookup at startup, and only the first one searches the versions.

use crate::bodies::{Deleted, NewSchema};
use crate::index::VersionKey;
use crate::parsed::Recent;
use crate::stored::{Digest, digest};

#[derive(Default)]
pub(crate) struct Lookups(pub(crate) Recent<VersionKey>);

pub(crate) fn lookup_key(
    subject: &str,
    schema: &NewSchema,
    normalize: bool,
    deleted: Deleted,
) -> Digest {
    let all = (subject, schema, normalize, deleted as u8);
    digest(serde_json::to_vec(&all).expect("all map keys are strings"))
}

/// A clone starts with an empty cache, because an index is cloned only in order to be changed.
impl Clone for Lookups {
    fn clone(&self) -> Lookups {
        Lookups::default()
    }
}

/// The cache does not affect the equality of indexes.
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
