//! Whom a server knows: the users of its configuration, those that the cluster stores, and the
//! holders of tokens.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};

use super::{BearerRules, Exchange, KeySet, Login, Mechanism, User, Why, scram};
use crate::Secret;
use crate::credential::{Credentials, ITERATIONS, ScramCredential, ScramMechanism, token_password};

const ITERATIONS_MIN: u32 = *ITERATIONS.start();
/// The salts of so many users make the key from which those of unknown users follow.
const DECOY_SOURCES: usize = 8;

/// What one listener accepts.
#[derive(Clone, Debug, Default)]
pub struct Offer {
    /// Each with its `connections.max.reauth.ms`.
    pub mechanisms: Vec<(Mechanism, Option<u64>)>,
    /// Passwords by user.
    pub plain: BTreeMap<String, Secret>,
    pub bearer: Option<BearerRules>,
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

    /// Lets in the SCRAM user that the nodes log in as, while the cluster stores none of that
    /// name: nothing can be stored before the nodes have logged in to each other.
    pub fn admit_own(&mut self, login: &Login) {
        if let (Mechanism::Scram(mechanism), Some(salt)) = (login.mechanism, scram::nonce()) {
            let credential =
                ScramCredential::new(mechanism, &login.secret, salt.as_bytes(), ITERATIONS_MIN);
            self.own = Some((login.user.clone(), mechanism, credential));
        }
    }

    pub fn has_plain(&self, name: &str, password: &Secret) -> bool {
        let nobody = Secret::default();
        (self.plain.get(name).unwrap_or(&nobody) == password) & !password.expose().is_empty()
    }
}

/// Those of delegation tokens, each derived once: that takes milliseconds.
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

/// All that a login is checked against, at one moment.
pub struct Known<'a> {
    pub offer: &'a Offer,
    pub stored: &'a Credentials,
    pub tokens: Option<&'a TokenCredentials>,
    pub keys: Option<&'a KeySet>,
    pub now_ms: i64,
}

impl<'a> Known<'a> {
    /// Only the users of the configuration, for where there is no metadata yet.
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
        let (rules, keys) = self
            .offer
            .bearer
            .as_ref()
            .zip(self.keys)
            .ok_or(Why::UnknownKey)?;
        rules.check(token, keys, self.now_ms)
    }

    /// Takes milliseconds, for unknown users too.
    pub fn has_scram(&self, mechanism: ScramMechanism, name: &str, password: &Secret) -> bool {
        let (kept, user) = self.scram(mechanism, name, false);
        let given = ScramCredential::new(mechanism, password, &kept.salt, kept.iterations);
        (given.stored_key == kept.stored_key) & user.is_some()
    }

    /// Without a user, a credential that no password fits.
    pub(super) fn scram(
        &self,
        mechanism: ScramMechanism,
        name: &str,
        by_token: bool,
    ) -> (ScramCredential, Option<User>) {
        let decoy = self.decoy(mechanism, name);
        let found = match by_token {
            true => self.token(mechanism, name),
            false => self
                .user(mechanism, name)
                .cloned()
                .zip(Some(User::named(name))),
        };
        found.map_or((decoy, None), |(credential, user)| (credential, Some(user)))
    }

    fn user(&self, mechanism: ScramMechanism, name: &str) -> Option<&ScramCredential> {
        let stored = self
            .stored
            .scram
            .get(name)
            .and_then(|user| user.get(&mechanism));
        let own = self.offer.own.as_ref();
        let own = own.filter(|(user, of, _)| user == name && *of == mechanism);
        stored.or_else(|| own.map(|(_, _, credential)| credential))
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
        };
        Some((credential.clone(), user))
    }

    /// Shaped like a real one, and like that the same on every broker and after a restart. It
    /// follows from salts and not from keys, which would let a stranger test passwords at home.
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
        // Java's salts are text.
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
