//! Who asks, and what must not be shown.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;

/// As Kafka writes it: `User:alice`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Principal(pub Arc<str>);

impl Principal {
    pub fn user(name: &str) -> Principal {
        Principal(format!("User:{name}").into())
    }

    pub fn anonymous() -> Principal {
        Principal::user("ANONYMOUS")
    }

    /// Without its type.
    pub fn name(&self) -> &str {
        self.0.split_once(':').map_or(&self.0, |(_, name)| name)
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// On whose behalf requests come, and from where.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Identity {
    pub principal: Principal,
    pub host: IpAddr,
    /// Who logged in with a delegation token gets no other.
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

/// Bytes that no log line shows, compared in constant time.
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
    /// By their hashes, so that not even the length shows.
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
