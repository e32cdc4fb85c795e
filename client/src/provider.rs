//! Requests to an OAuth identity provider: a token for a client, and the signing keys for a broker.
//! Time and response size are limited, and only the configured address is contacted, without
//! redirects or proxies.

use std::io::{self, Read};
use std::sync::{Arc, LazyLock, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ottla_security::Secret;
use ottla_security::sasl::{KeptToken, Login, Place, TokenSource};
use ottla_security::tls;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::blocking::CallError;
use crate::retry::Backoff;

/// The request timeout. A broker waits twice as long for a login.
const TIME_MAX: Duration = Duration::from_secs(5);
/// How long a request for a token is repeated while the provider is unavailable.
const RETRY_MAX: Duration = Duration::from_secs(2);
const BYTES_MAX: u64 = 1 << 20;
const KEPT_SECONDS_MAX: u64 = 3600;

static AGENT: LazyLock<ureq::Agent> = LazyLock::new(|| {
    let roots = rustls_native_certs::load_native_certs().certs;
    let roots: Vec<_> = roots
        .iter()
        .map(|der| Certificate::from_der(der).to_owned())
        .collect();
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&roots))
        .unversioned_rustls_crypto_provider(Arc::new(tls::provider()));
    ureq::Agent::config_builder()
        .tls_config(tls.build())
        .timeout_global(Some(TIME_MAX))
        .max_redirects(0)
        .max_idle_connections(0)
        .proxy(None)
        .build()
        .new_agent()
});

pub fn read(place: &Place) -> io::Result<Vec<u8>> {
    match place {
        Place::File(path) => bounded(std::fs::File::open(path)?),
        Place::Url(url) => body(AGENT.get(url).call()),
    }
}

/// Returns the token for an OAUTHBEARER login, or `None` if `login` has its secret already.
pub fn bearer_token(login: &Login) -> Result<Option<Secret>, CallError> {
    if let Some(signer) = &login.signer {
        return signer.token().map(Some).map_err(CallError::NoCredentials);
    }
    let Some(source) = &login.source else {
        let claims = login.unsigned.as_ref();
        return Ok(claims.map(|claims| claims.token(ottla_platform::wall_ms())));
    };
    token(source, login).map(Some).map_err(|error| {
        let why = format!("cannot get a token from {}: {error}", source.place);
        match source.place {
            Place::Url(_) if is_transient(&error) => CallError::NoCredentials(why),
            _ => CallError::Login(why),
        }
    })
}

/// Returns the current content of the token file, or fetches a token with the client credentials in
/// `login`.
fn token(source: &TokenSource, login: &Login) -> io::Result<Secret> {
    let Place::Url(url) = &source.place else {
        // A token is printable ASCII, so this removes line endings, a byte-order mark and the zero
        // bytes of UTF-16.
        let mut token = read(&source.place)?;
        token.retain(u8::is_ascii_graphic);
        return Ok(Secret::new(token));
    };
    let kept = || source.kept.lock().unwrap_or_else(PoisonError::into_inner);
    let now = Instant::now();
    let old = kept().clone().filter(|old| now < old.usable_until);
    let mut backoff = Backoff::within(RETRY_MAX);
    loop {
        let requested = match &old {
            Some(old) if now < old.renew_at => return Ok(old.token.clone()),
            _ => request_token(url, source, login),
        };
        let new = match (requested, &old) {
            (Ok(new), _) => new,
            (Err(_), Some(old)) => KeptToken {
                renew_at: Instant::now() + RETRY_MAX,
                ..old.clone()
            },
            (Err(error), None) if is_transient(&error) && backoff.wait() => continue,
            (Err(error), None) => return Err(error),
        };
        return Ok(kept().insert(new).token.clone());
    }
}

/// Whether the provider could not be reached or was overloaded, and has not refused the request.
fn is_transient(error: &io::Error) -> bool {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(ureq::Error::StatusCode(status)) => matches!(status, 408 | 429 | 500..),
        Some(ureq::Error::BadUri(_) | ureq::Error::Http(_)) => false,
        Some(_) => true,
        None => error.kind() != io::ErrorKind::Other,
    }
}

fn request_token(url: &str, source: &TokenSource, login: &Login) -> io::Result<KeptToken> {
    let now = Instant::now();
    let pair = [login.user.as_bytes(), b":", login.secret.expose()].concat();
    let basic = format!("Basic {}", BASE64_STANDARD.encode(pair));
    let scope = source.scope.as_deref().map(|scope| ("scope", scope));
    let form = [("grant_type", "client_credentials")]
        .into_iter()
        .chain(scope);
    let answer = body(
        AGENT
            .post(url)
            .header("Authorization", basic)
            .send_form(form),
    )?;
    let answer: serde_json::Value = serde_json::from_slice(&answer).unwrap_or_default();
    let token = answer["access_token"].as_str().map(Secret::new);
    let token = token
        .ok_or_else(|| io::Error::other("the identity provider's response has no access_token"))?;
    let seconds = answer["expires_in"].as_u64().unwrap_or(0);
    let lifetime = Duration::from_secs(seconds.min(2 * KEPT_SECONDS_MAX));
    Ok(KeptToken {
        token,
        renew_at: now + lifetime / 2,
        usable_until: now + lifetime * 9 / 10,
    })
}

fn body(answer: Result<ureq::http::Response<ureq::Body>, ureq::Error>) -> io::Result<Vec<u8>> {
    let answer = answer.map_err(|error| {
        let error = error.into_io();
        let sentence = tls::cause(&error).map(tls::describe);
        sentence.map_or(error, io::Error::other)
    })?;
    if answer.status().is_redirection() {
        Err(io::Error::other(
            "the URL redirects; configure the final URL",
        ))
    } else {
        bounded(answer.into_body().into_reader())
    }
}

fn bounded(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        Err(io::Error::other("the content is larger than 1 MiB"))
    } else {
        Ok(bytes)
    }
}
