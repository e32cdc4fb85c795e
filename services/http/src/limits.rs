//! Limits on connections and request bodies that several parts of the server depend on.

pub(crate) const CONNECTIONS_MAX: usize = 256;
/// The last free connections serve only one request each, so that clients with keep-alive
/// connections cannot lock out health probes.
pub(crate) const RESERVED_CONNECTIONS: usize = 32;

pub(crate) const BODY_BYTES_MAX: usize = 64 << 10;
/// The body limit for produce requests. It fits the largest record that a topic accepts by default,
/// even in base64.
pub(crate) const LARGE_BODY_BYTES_MAX: usize = 4 << 20;
/// How long a request waits for the store of the tables, whose own retries may take minutes.
pub(crate) const STORE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);
