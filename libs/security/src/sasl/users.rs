//! The users that a server can authenticate: those in its configuration, those stored in the
//! cluster's metadata, and the holders of tokens.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};

use super::{
    BearerRules, Exchange, KerberosServer, KeySet, Login, Mechanism, UnsignedRules, User, Why,
    scram,
};
use crate::Secret;
use crate::credential::{
    CredentialId, Credentials, ITERATIONS, ScramCredential, ScramMechanism, token_password,
};

const ITERATIONS_MIN: u32 = *ITERATIONS.start();
/// The number of real users whose salts form the key from which the fake salts of unknown users are
/// derived.
const DECOY_SOURCES: usize = 8;

/// The SASL mechanisms and configured users of one listener.
#[derive(Clone, Debug, Default)]
pub struct Offer {
    /// The enabled mechanisms, each with its `connections.max.reauth.ms`.
    pub mechanisms: Vec<(Mechanism, Option<u64>)>,
    /// Passwords by user.
    pub plain: BTreeMap<String, Secret>,
    pub bearer: Option<BearerRules>,
    /// Set instead of `bearer` if the listener accepts tokens without a signature.
    pub unsigned: Option<UnsignedRules>,
    pub kerberos: Option<Arc<KerberosServer>>,
    own: Option<(String, ScramMechanism, ScramCredential)>,
}

impl Offer {
    pub fn begin(&self, name: &str) -> Option<Exchange> {
        let mechanism = Mechanism::named(name).filter(|one| self.has(*one));
        mechanism.map(Exchange::new)
    }

    pub fn has(&self, mechanism: Mechanism) -> bool {
        self.mechanisms.iter().any(|(one, _)| *one == mechanism)
    }

    /// Returns the mechanism's `connections.max.reauth.ms`, if it is limited.
    pub fn session_ms(&self, mechanism: Mechanism) -> Option<u64> {
        self.mechanisms.iter().find(|(one, _)| *one == mechanism)?.1
    }

    /// Accepts the SCRAM user that the nodes log in as, as long as the cluster stores no user of
    /// that name. This is needed because no credential can be stored before the nodes have
    /// authenticated to each other.
    pub fn admit_own(&mut self, login: &Login) {
        if let (Mechanism::Scram(mechanism), Some(salt)) = (login.mechanism, scram::nonce()) {
            let credential =
                ScramCredential::new(mechanism, &login.secret, salt.as_bytes(), ITERATIONS_MIN);
            self.own = Some((login.user.clone(), mechanism, credential));
        }
    }

    pub fn has_plain(&self, name: &str, password: &Secret) -> bool {
        let no_password = Secret::default();
        (self.plain.get(name).unwrap_or(&no_password) == password) & !password.expose().is_empty()
    }
}

/// A cache of the SCRAM credentials of delegation tokens. Deriving one takes milliseconds.
pub struct TokenCredentials {
    secret_key: Secret,
    derived: Mutex<BTreeMap<(Arc<str>, ScramMechanism), ScramCredential>>,
}

impl TokenCredentials {
    pub fn new(secret_key: Secret) -> TokenCredentials {
        TokenCredentials {
            secret_key,
            derived: Mutex::default(),
        }
    }
}

/// A snapshot of everything that an authentication is checked against.
pub struct Known<'a> {
    pub offer: &'a Offer,
    pub stored: &'a Credentials,
    pub tokens: Option<&'a TokenCredentials>,
    pub keys: Option<&'a KeySet>,
    pub now_ms: i64,
}

impl<'a> Known<'a> {
    /// Returns a snapshot with only the users in the configuration, for use before the metadata is
    /// available.
    pub fn configured(offer: &'a Offer) -> Known<'a> {
        static NONE: LazyLock<Credentials> = LazyLock::new(Credentials::default);
        Known {
            offer,
            stored: &NONE,
            tokens: None,
            keys: None,
            now_ms: 0,
        }
    }

    pub fn bearer(&self, token: &str) -> Result<User, Why> {
        if let Some(rules) = &self.offer.unsigned {
            return rules.check(token, self.now_ms);
        }
        let (rules, keys) = self
            .offer
            .bearer
            .as_ref()
            .zip(self.keys)
            .ok_or(Why::UnknownKey)?;
        rules.check(token, keys, self.now_ms)
    }

    /// Checks a password against the user's SCRAM credential. This takes milliseconds, even for
    /// unknown users.
    pub fn scram_user(
        &self,
        mechanism: ScramMechanism,
        name: &str,
        password: &Secret,
    ) -> Option<User> {
        let (kept, user) = self.scram(mechanism, name, false);
        let given = ScramCredential::new(mechanism, password, &kept.salt, kept.iterations);
        user.filter(|_| given.stored_key == kept.stored_key)
    }

    /// Looks up a SCRAM credential. For an unknown user, returns a decoy that no password matches.
    pub(super) fn scram(
        &self,
        mechanism: ScramMechanism,
        name: &str,
        by_token: bool,
    ) -> (ScramCredential, Option<User>) {
        let decoy = self.decoy(mechanism, name);
        let found = if by_token {
            self.token(mechanism, name)
        } else {
            self.user(mechanism, name)
        };
        found.map_or((decoy, None), |(credential, user)| (credential, Some(user)))
    }

    fn user(&self, mechanism: ScramMechanism, name: &str) -> Option<(ScramCredential, User)> {
        let stored = self.stored.scram.get(name);
        let stored = stored.and_then(|user| user.get(&mechanism));
        let own = self.offer.own.as_ref();
        let own = own.filter(|(user, of, _)| user == name && *of == mechanism);
        let user = User {
            // The nodes' own user can log in without a stored credential, so its logins stay.
            credential: own
                .is_none()
                .then(|| CredentialId::Scram(name.into(), mechanism)),
            ..User::named(name)
        };
        let credential = stored.or_else(|| own.map(|(_, _, credential)| credential))?;
        Some((credential.clone(), user))
    }

    fn token(&self, mechanism: ScramMechanism, id: &str) -> Option<(ScramCredential, User)> {
        let (tokens, (id, token)) = self.tokens.zip(self.stored.tokens.get_key_value(id))?;
        let until_ms = Some(token.expiry_ms.min(token.max_ms)).filter(|end| *end > self.now_ms)?;
        let mut derived = tokens.derived.lock().ok()?;
        if derived.len() > 2 * self.stored.tokens.len() {
            derived.retain(|(id, _), _| self.stored.tokens.contains_key(id));
        }
        let credential = derived
            .entry((Arc::clone(id), mechanism))
            .or_insert_with(|| {
                let password = token_password(&tokens.secret_key, id);
                ScramCredential::new(mechanism, &password, id.as_bytes(), ITERATIONS_MIN)
            });
        let user = User {
            principal: token.owner.clone(),
            by_token: true,
            until_ms: Some(until_ms),
            credential: Some(CredentialId::Token(Arc::clone(id))),
        };
        Some((credential.clone(), user))
    }

    /// Builds a fake credential for an unknown user. Like a real one, it has a plausible salt and
    /// is the same on every broker and after a restart. It is derived from real salts, not from
    /// keys, which would let an attacker test passwords offline.
    fn decoy(&self, mechanism: ScramMechanism, name: &str) -> ScramCredential {
        const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
        let users = self.stored.scram.values().take(DECOY_SOURCES);
        let mut real: Vec<_> = users.filter_map(|user| user.get(&mechanism)).collect();
        if real.is_empty() {
            real.extend(self.offer.own.as_ref().map(|(_, _, credential)| credential));
        }
        let key: Vec<u8> = real.iter().flat_map(|one| &one.salt).copied().collect();
        let noise = scram::sign(ScramMechanism::Sha512, &Secret::new(key), name);
        let mut salt = noise.expose().to_vec();
        let model = real.get(usize::from(salt.remove(0)) % real.len().max(1));
        salt.truncate(model.map_or(32, |model| model.salt.len()));
        // Salts generated by Java are text.
        if let Some(model) = model.filter(|model| model.salt.is_ascii()) {
            let base = if model.salt.iter().all(u8::is_ascii_hexdigit) {
                16
            } else {
                36
            };
            salt = salt
                .iter()
                .map(|byte| DIGITS[usize::from(byte % base)])
                .collect();
        }
        ScramCredential {
            salt,
            iterations: model.map_or(ITERATIONS_MIN, |model| model.iterations),
            stored_key: Secret::default(),
            server_key: Secret::default(),
        }
    }
}
