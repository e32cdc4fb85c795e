//! Limits on connections and request bodies that several parts of the server depend on.

pub(crate) const CONNECTIONS_MAX: usize = 256;
/// The last places are for one request each: clients that keep their connections must not lock
/// probes out.
pub(crate) const PASSING_PLACES: usize = 32;

pub(crate) const BODY_BYTES_MAX: usize = 64 << 10;
/// For records: room for the largest that a topic takes by default, also in base64.
pub(crate) const LARGE_BODY_BYTES_MAX: usize = 4 << 20;
/// All large bodies together; further ones wait.
pub(crate) const LARGE_BODIES_BYTES: usize = 64 << 20;
