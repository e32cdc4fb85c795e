//! The client side of one SASL authentication.

use super::kerberos::Initiated;
use super::{Login, Mechanism, scram};
use crate::Secret;
use crate::credential::{ITERATIONS, ScramMechanism};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct ClientAuthError {
    pub(super) text: String,
    /// Whether a later attempt may succeed without any change.
    pub is_transient: bool,
}

impl From<&str> for ClientAuthError {
    fn from(text: &str) -> ClientAuthError {
        ClientAuthError {
            text: text.to_owned(),
            is_transient: false,
        }
    }
}

pub struct Attempt(Awaiting);

enum Awaiting {
    EmptyResponse,
    Salt(ClientFirst),
    Signature(Secret),
    Kerberos(Initiated),
}

struct ClientFirst {
    mechanism: ScramMechanism,
    password: Secret,
    nonce: String,
    bare: String,
}

impl Attempt {
    /// Starts an authentication and returns the first message. For OAUTHBEARER, the secret of
    /// `login` is the token. `host` is the server's, or `None` if a node connects to itself. With
    /// Kerberos, this may wait a few seconds for the KDC.
    pub fn begin(login: &Login, host: Option<&str>) -> Result<(Attempt, Vec<u8>), ClientAuthError> {
        let user = login.user.as_bytes();
        let secret = login.secret.expose();
        let (awaits, message) = match login.mechanism {
            Mechanism::Plain => (
                Awaiting::EmptyResponse,
                [b"\0", user, b"\0", secret].concat(),
            ),
            Mechanism::Gssapi => {
                let kerberos = login
                    .kerberos
                    .as_ref()
                    .ok_or("no Kerberos credentials are set")?;
                let (initiated, token) = kerberos.begin(host)?;
                (Awaiting::Kerberos(initiated), token)
            }
            Mechanism::OauthBearer => {
                let mut message = [b"n,,\x01auth=Bearer ", secret, b"\x01"].concat();
                for (name, value) in &login.extensions {
                    message.extend(format!("{name}={value}\x01").bytes());
                }
                message.push(1);
                (Awaiting::EmptyResponse, message)
            }
            Mechanism::Scram(mechanism) => {
                let nonce = scram::nonce().ok_or("the system's random number generator failed")?;
                let token = if login.by_token {
                    ",tokenauth=true"
                } else {
                    ""
                };
                let bare = format!("n={},r={nonce}{token}", scram::escape(&login.user));
                let message = format!("n,,{bare}").into_bytes();
                let password = login.secret.clone();
                (
                    Awaiting::Salt(ClientFirst {
                        mechanism,
                        password,
                        nonce,
                        bare,
                    }),
                    message,
                )
            }
        };
        Ok((Attempt(awaits), message))
    }

    /// Processes the server's message. Returns the next message to send, or `None` if
    /// authentication is complete.
    pub fn step(&mut self, answer: &[u8]) -> Result<Option<Vec<u8>>, ClientAuthError> {
        match &mut self.0 {
            Awaiting::Kerberos(initiated) => {
                let (message, is_last) = initiated.step(answer)?;
                if is_last {
                    self.0 = Awaiting::EmptyResponse;
                }
                Ok(Some(message))
            }
            Awaiting::EmptyResponse if answer.is_empty() => Ok(None),
            Awaiting::EmptyResponse => Err(ClientAuthError::from(
                "the server does not accept the credentials",
            )),
            Awaiting::Salt(first) => {
                let unsound = ClientAuthError::from(
                    "the server sent an invalid SCRAM nonce, salt or iteration count",
                );
                let (message, signature) = first.prove(answer).ok_or(unsound)?;
                self.0 = Awaiting::Signature(signature);
                Ok(Some(message.into_bytes()))
            }
            Awaiting::Signature(expected) if *expected == Secret::new(answer) => Ok(None),
            Awaiting::Signature(_) => Err(ClientAuthError::from(
                "the server's SCRAM signature is wrong: the server does not know the password",
            )),
        }
    }
}

impl ClientFirst {
    /// Returns the client's final message, and the server signature that is expected in response.
    fn prove(&self, challenge: &[u8]) -> Option<(String, Secret)> {
        let challenge = std::str::from_utf8(challenge).ok()?;
        let mut fields = challenge.split(',');
        let nonce = fields.next()?.strip_prefix("r=")?;
        let salt = scram::decode(fields.next()?.strip_prefix("s=")?)?;
        let iterations: u32 = fields.next()?.strip_prefix("i=")?.parse().ok()?;
        // Too few iterations make the proof cheap to crack, and too many let a server waste the
        // client's CPU.
        if !ITERATIONS.contains(&iterations) || !nonce.starts_with(&self.nonce) {
            return None;
        }
        let sign = |key: &Secret, text: &str| scram::sign(self.mechanism, key, text);
        let salted = self.mechanism.salted(&self.password, &salt, iterations);
        let last = format!("c={},r={nonce}", scram::encode("n,,"));
        let auth_message = format!("{},{challenge},{last}", self.bare);
        let key = sign(&salted, "Client Key");
        let proof = scram::xor(
            key.expose(),
            &sign(&self.mechanism.hash(key.expose()), &auth_message),
        );
        let signature = scram::encode(sign(&sign(&salted, "Server Key"), &auth_message).expose());
        Some((
            format!("{last},p={}", scram::encode(proof)),
            Secret::new(format!("v={signature}")),
        ))
    }
}
