//! The credentials that the cluster stores: SCRAM credentials and delegation tokens.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Serialize};

use crate::{Principal, Secret};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScramMechanism {
    Sha256 = 1,
    Sha512 = 2,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramCredential {
    pub salt: Vec<u8>,
    pub iterations: u32,
    pub stored_key: Secret,
    pub server_key: Secret,
}

/// A delegation token. Its password is not stored: it is the HMAC of the token id under
/// `delegation.token.secret.key`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegationToken {
    pub owner: Principal,
    pub requester: Principal,
    pub renewers: Vec<Principal>,
    pub issued_ms: i64,
    pub expiry_ms: i64,
    pub max_ms: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    /// The SCRAM credentials by user name.
    pub scram: BTreeMap<Arc<str>, BTreeMap<ScramMechanism, ScramCredential>>,
    /// The delegation tokens by token id.
    pub tokens: BTreeMap<Arc<str>, DelegationToken>,
}

/// Names a stored credential. A changed password keeps its id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CredentialId {
    Scram(Arc<str>, ScramMechanism),
    Token(Arc<str>),
}

impl Credentials {
    /// Returns the last time at which the credential is valid, or `None` if it does not exist.
    pub fn valid_until_ms(&self, id: &CredentialId) -> Option<i64> {
        match id {
            CredentialId::Scram(user, mechanism) => {
                self.scram.get(user)?.get(mechanism).map(|_| i64::MAX)
            }
            CredentialId::Token(id) => self.tokens.get(id).map(|it| it.expiry_ms.min(it.max_ms)),
        }
    }
}

/// The range of SCRAM iteration counts that Kafka accepts.
pub const ITERATIONS: RangeInclusive<u32> = 4096..=16_384;

impl ScramMechanism {
    pub const ALL: [ScramMechanism; 2] = [ScramMechanism::Sha256, ScramMechanism::Sha512];

    pub fn from_code(code: i8) -> Option<ScramMechanism> {
        Self::ALL.into_iter().find(|one| *one as i8 == code)
    }

    pub fn name(self) -> &'static str {
        match self {
            ScramMechanism::Sha256 => "SCRAM-SHA-256",
            ScramMechanism::Sha512 => "SCRAM-SHA-512",
        }
    }

    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            ScramMechanism::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            ScramMechanism::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    pub fn hmac(self, key: &[u8], text: &[u8]) -> Secret {
        Secret::new(hmac::sign(&hmac::Key::new(self.algorithms().0, key), text).as_ref())
    }

    pub fn hash(self, bytes: &[u8]) -> Secret {
        Secret::new(digest::digest(self.algorithms().0.digest_algorithm(), bytes).as_ref())
    }

    /// Derives the salted password with PBKDF2. This is deliberately slow and takes milliseconds.
    pub fn salted(self, password: &Secret, salt: &[u8], iterations: u32) -> Secret {
        let (hmac, pbkdf2) = self.algorithms();
        let mut salted = vec![0; hmac.digest_algorithm().output_len()];
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(pbkdf2, iterations, salt, password.expose(), &mut salted);
        Secret::new(salted)
    }
}

impl ScramCredential {
    pub fn new(mechanism: ScramMechanism, password: &Secret, salt: &[u8], iterations: u32) -> Self {
        let salted = mechanism.salted(password, salt, iterations);
        Self::from_salted(mechanism, salted.expose(), salt, iterations)
    }

    /// Builds a credential from the salted password. The salted password is sufficient to log in,
    /// so it is not stored.
    pub fn from_salted(
        mechanism: ScramMechanism,
        salted: &[u8],
        salt: &[u8],
        iterations: u32,
    ) -> Self {
        ScramCredential {
            salt: salt.to_vec(),
            iterations,
            stored_key: mechanism.hash(mechanism.hmac(salted, b"Client Key").expose()),
            server_key: mechanism.hmac(salted, b"Server Key"),
        }
    }

    /// Returns the stored key, the server key and the salt, concatenated.
    pub fn keys(&self) -> Vec<u8> {
        [
            self.stored_key.expose(),
            self.server_key.expose(),
            &self.salt,
        ]
        .concat()
    }

    pub fn from_keys(mechanism: ScramMechanism, keys: &[u8], iterations: u32) -> Option<Self> {
        let key_bytes = mechanism.algorithms().0.digest_algorithm().output_len();
        let (stored_key, rest) = keys.split_at_checked(key_bytes)?;
        let (server_key, salt) = rest.split_at_checked(key_bytes)?;
        Some(ScramCredential {
            salt: salt.to_vec(),
            iterations,
            stored_key: Secret::new(stored_key),
            server_key: Secret::new(server_key),
        })
    }
}

impl DelegationToken {
    pub fn is_expired(&self, now_ms: i64) -> bool {
        self.expiry_ms.min(self.max_ms) < now_ms
    }

    /// Returns true if `principal` may renew and expire the token. As in Kafka, being its requester
    /// is not sufficient.
    pub fn is_managed_by(&self, principal: &Principal) -> bool {
        self.owner == *principal || self.renewers.contains(principal)
    }
}

/// Computes a token's HMAC as Kafka does, so that tokens adopted from Kafka stay valid.
pub fn token_hmac(secret_key: &Secret, id: &str) -> Secret {
    ScramMechanism::Sha512.hmac(secret_key.expose(), id.as_bytes())
}

/// Returns the SCRAM password that a client uses with the token id.
pub fn token_password(secret_key: &Secret, id: &str) -> Secret {
    Secret::new(BASE64_STANDARD.encode(token_hmac(secret_key, id).expose()))
}
