//! Principals, client identities, and secrets.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;

/// A principal in Kafka's format: `User:alice`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Principal(pub Arc<str>);

impl Principal {
    pub fn user(name: &str) -> Principal {
        Principal(format!("User:{name}").into())
    }

    pub fn anonymous() -> Principal {
        Principal::user("ANONYMOUS")
    }

    /// Returns the name without the principal type.
    pub fn name(&self) -> &str {
        self.0.split_once(':').map_or(&self.0, |(_, name)| name)
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The principal and the address from which requests come.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Identity {
    pub principal: Principal,
    pub host: IpAddr,
    /// The client logged in with a delegation token, so it may not create another one.
    pub by_token: bool,
}

impl Identity {
    pub fn new(principal: Principal, host: IpAddr) -> Identity {
        Identity {
            principal,
            host: host.to_canonical(),
            by_token: false,
        }
    }
}

/// Secret bytes, which are hidden in debug output and compared in constant time.
#[derive(Clone, Default, Eq, Serialize, Deserialize)]
pub struct Secret(Vec<u8>);

impl Secret {
    pub fn new(bytes: impl Into<Vec<u8>>) -> Secret {
        Secret(bytes.into())
    }

    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl PartialEq for Secret {
    /// Compares the hashes, so that the comparison does not leak the length either.
    fn eq(&self, other: &Secret) -> bool {
        let hash = |secret: &Secret| ring::digest::digest(&ring::digest::SHA256, &secret.0);
        hash(self).as_ref().ct_eq(hash(other).as_ref()).into()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}
