//! The server side of one SASL authentication. An unknown user goes through the same steps as a
//! known one, and is rejected at the same point as a wrong password.

use super::kerberos::Accepted;
use super::{Known, Mechanism, scram};
use crate::credential::{CredentialId, ScramMechanism};
use crate::{Principal, Secret};

/// The maximum size of a PLAIN or SCRAM message. SCRAM's first message is kept in memory until the
/// second arrives.
const MESSAGE_BYTES_MAX: usize = 8192;
/// How many characters of an unauthenticated user name are logged.
const CLAIM_CHARS_MAX: usize = 128;

/// An authenticated user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub principal: Principal,
    /// The user authenticated with a delegation token.
    pub by_token: bool,
    /// When the token expires, by the wall clock.
    pub until_ms: Option<i64>,
    /// The stored credential whose deletion ends this login.
    pub credential: Option<CredentialId>,
}

impl User {
    pub fn named(name: &str) -> User {
        User {
            principal: Principal::user(name),
            by_token: false,
            until_ms: None,
            credential: None,
        }
    }
}

pub struct Step {
    pub answer: Vec<u8>,
    /// The authenticated user, or `None` if another message is required.
    pub user: Option<User>,
}

/// Why authentication failed. These messages may be sent to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Why {
    #[error("Invalid username or password")]
    Credentials,
    #[error("the message is malformed for this SASL mechanism")]
    Malformed,
    #[error("the authorization id must be empty or equal to the user name")]
    ActsAsOther,
    #[error("re-authentication must not change the connection's user or mechanism")]
    Changed,
    #[error("the token is not signed by a key that this broker knows")]
    UnknownKey,
    #[error("the token {0}")]
    Token(&'static str),
    #[error("{0}")]
    Kerberos(&'static str),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}{}", detail.as_ref().map_or_else(String::new, |it| format!(" ({it})")))]
pub struct Refusal {
    /// The principal that the client claimed, or anonymous if it gave no name.
    pub claimed: Principal,
    pub why: Why,
    /// More about the cause, which is for the log and not for the client.
    pub detail: Option<String>,
}

impl Why {
    pub fn of(self, name: &str) -> Refusal {
        let name: String = name.chars().take(CLAIM_CHARS_MAX).collect();
        Refusal {
            claimed: Principal::user(&name),
            why: self,
            detail: None,
        }
    }
}

impl From<Why> for Refusal {
    fn from(why: Why) -> Refusal {
        Refusal {
            claimed: Principal::anonymous(),
            why,
            detail: None,
        }
    }
}

pub struct Exchange {
    pub mechanism: Mechanism,
    challenged: Option<Challenged>,
    accepted: Option<Accepted>,
}

impl Exchange {
    pub(super) fn new(mechanism: Mechanism) -> Exchange {
        Exchange {
            mechanism,
            challenged: None,
            accepted: None,
        }
    }

    pub fn step(&mut self, message: &[u8], known: &Known<'_>) -> Result<Step, Refusal> {
        let text = || std::str::from_utf8(message).map_err(|_| Why::Malformed);
        let (answer, user) = match (self.mechanism, self.challenged.take()) {
            (Mechanism::Gssapi, _) => {
                let server = known.offer.kerberos.as_ref().ok_or(Why::Malformed)?;
                return server.step(&mut self.accepted, message);
            }
            (Mechanism::OauthBearer, _) => (String::new(), Some(bearer(text()?, known)?)),
            _ if message.len() > MESSAGE_BYTES_MAX => return Err(Why::Malformed.into()),
            (Mechanism::Plain, _) => (String::new(), Some(plain(text()?, known)?)),
            (Mechanism::Scram(mechanism), None) => {
                let challenged = Challenged::by(mechanism, text()?, known)?;
                (self.challenged.insert(challenged).challenge.clone(), None)
            }
            (Mechanism::Scram(mechanism), Some(challenged)) => {
                let proven = challenged.verify(mechanism, text()?, known);
                let (answer, user) = proven.ok_or_else(|| Why::Credentials.of(&challenged.name))?;
                (answer, Some(user))
            }
        };
        Ok(Step {
            answer: answer.into_bytes(),
            user,
        })
    }
}

fn plain(message: &str, known: &Known<'_>) -> Result<User, Refusal> {
    let [authorization_id, name, password] = message.splitn(4, '\0').collect::<Vec<_>>()[..] else {
        return Err(Why::Malformed.into());
    };
    check_authorization_id(authorization_id, name)?;
    if known.offer.has_plain(name, &Secret::new(password)) {
        Ok(User::named(name))
    } else {
        Err(Why::Credentials.of(name))
    }
}

fn bearer(message: &str, known: &Known<'_>) -> Result<User, Refusal> {
    let (authorization_id, pairs) = after_header(message).ok_or(Why::Malformed)?;
    let auth = pairs
        .split('\x01')
        .find_map(|pair| pair.strip_prefix("auth="));
    let auth = auth.and_then(|auth| auth.split_once(' '));
    let auth = auth.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let user = known.bearer(auth.ok_or(Why::Malformed)?.1.trim())?;
    check_authorization_id(&authorization_id, user.principal.name())?;
    Ok(user)
}

fn check_authorization_id(authorization_id: &str, name: &str) -> Result<(), Refusal> {
    if authorization_id.is_empty() || authorization_id == name {
        Ok(())
    } else {
        Err(Why::ActsAsOther.of(name))
    }
}

/// Parses the GS2 header `n,a=ID,`. Returns the authorization id and the rest of the message. A
/// request for channel binding is rejected.
fn after_header(message: &str) -> Option<(String, &str)> {
    let rest = message.strip_prefix(['n', 'y'])?.strip_prefix(',')?;
    match rest.split_once(',')? {
        ("", rest) => Some((String::new(), rest)),
        (id, rest) => Some((scram::unescape(id.strip_prefix("a=")?)?, rest)),
    }
}

/// The state of a SCRAM exchange between the client's two messages.
struct Challenged {
    name: String,
    by_token: bool,
    header: String,
    bare: String,
    client_nonce: String,
    nonce: String,
    challenge: String,
}

impl Challenged {
    fn by(mechanism: ScramMechanism, message: &str, known: &Known<'_>) -> Result<Self, Refusal> {
        let (authorization_id, bare) = after_header(message).ok_or(Why::Malformed)?;
        let mut fields = bare.split(',');
        let mut field = |prefix: &str| {
            let value = fields.next().and_then(|field| field.strip_prefix(prefix));
            value
                .filter(|value| !value.is_empty())
                .ok_or(Why::Malformed)
        };
        let name = scram::unescape(field("n=")?).ok_or(Why::Malformed)?;
        let client_nonce = field("r=")?.to_owned();
        let by_token = fields.any(|field| field.eq_ignore_ascii_case("tokenauth=true"));
        check_authorization_id(&authorization_id, &name)?;
        let (credential, _) = known.scram(mechanism, &name, by_token);
        let nonce = client_nonce.clone() + &scram::nonce().ok_or(Why::Credentials)?;
        let salt = scram::encode(&credential.salt);
        Ok(Challenged {
            challenge: format!("r={nonce},s={salt},i={}", credential.iterations),
            header: scram::encode(&message[..message.len() - bare.len()]),
            bare: bare.to_owned(),
            name,
            by_token,
            client_nonce,
            nonce,
        })
    }

    fn verify(
        &self,
        mechanism: ScramMechanism,
        message: &str,
        known: &Known<'_>,
    ) -> Option<(String, User)> {
        let (last, proof) = message.rsplit_once(",p=")?;
        let mut fields = last.split(',');
        let header = fields.next()?.strip_prefix("c=")?;
        let before = fields
            .next()?
            .strip_prefix("r=")?
            .strip_suffix(&self.nonce)?;
        // Older versions of librdkafka repeat the client's part of the nonce.
        if header != self.header || !(before.is_empty() || before == self.client_nonce) {
            return None;
        }
        // Look the user up again, because it may have been deleted since the challenge.
        let (credential, user) = known.scram(mechanism, &self.name, self.by_token);
        let auth_message = format!("{},{},{last}", self.bare, self.challenge);
        let signature = scram::sign(mechanism, &credential.stored_key, &auth_message);
        let proof = scram::decode(proof).filter(|proof| proof.len() == signature.expose().len())?;
        if mechanism.hash(&scram::xor(&proof, &signature)) != credential.stored_key {
            return None;
        }
        let signature = scram::sign(mechanism, &credential.server_key, &auth_message);
        Some((format!("v={}", scram::encode(signature.expose())), user?))
    }
}
