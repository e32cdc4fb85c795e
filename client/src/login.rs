//! SASL authentication of a connection, when it opens and again before its session expires.

use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest, StrBytes};
use ottla_security::sasl::{Attempt, ClientAuthError, Login};

use crate::blocking::{CallError, Client};
use crate::provider;

/// The version of SaslHandshake and SaslAuthenticate. Every broker since Kafka 2.2 supports it, so
/// it is not negotiated.
const VERSION: i16 = 1;

/// Authenticates the connection. Returns the session lifetime, if the broker limits it. `host` is
/// the broker's, or `None` if a broker connects to itself.
pub(crate) fn log_in(
    client: &mut Client,
    login: &Login,
    host: Option<&str>,
) -> Result<Option<Duration>, CallError> {
    let mut login = login.clone();
    if let Some(token) = provider::bearer_token(&login)? {
        login.secret = token;
    }
    let unproven = |error: ClientAuthError| match error.is_transient {
        true => CallError::NoCredentials(error.to_string()),
        false => CallError::Login(error.to_string()),
    };
    let (mut attempt, mut message) = Attempt::begin(&login, host).map_err(unproven)?;
    handshake(client, login.mechanism.name())?;
    loop {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let answer = client.call(VERSION, &request)?;
        if answer.error_code != 0 {
            login.note_refusal();
            let why = answer
                .error_message
                .as_deref()
                .unwrap_or("Authentication failed");
            return Err(CallError::Login(why.to_owned()));
        }
        let Some(next) = attempt.step(&answer.auth_bytes).map_err(unproven)? else {
            // Cap the lifetime, so that time arithmetic cannot overflow. Longer sessions are
            // renewed early.
            let ms = answer.session_lifetime_ms.min(i32::MAX.into());
            return Ok((ms > 0).then(|| Duration::from_millis(ms.unsigned_abs())));
        };
        message = next;
    }
}

fn handshake(client: &mut Client, name: &'static str) -> Result<(), CallError> {
    let request = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(name));
    let answer = client.call(VERSION, &request)?;
    let offered: Vec<&str> = answer.mechanisms.iter().map(|one| &**one).collect();
    Err(CallError::Login(match ErrorCode(answer.error_code) {
        ErrorCode::NONE => return Ok(()),
        ErrorCode::UNSUPPORTED_SASL_MECHANISM => {
            format!(
                "sasl.mechanism is {name}, but the listener accepts only {}",
                offered.join(", ")
            )
        }
        _ => "the listener does not use SASL; set security.protocol to PLAINTEXT or SSL".to_owned(),
    }))
}
