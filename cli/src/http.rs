//! Sends requests to a broker's HTTP listener or to a schema registry, using the TLS settings and
//! credentials from the client properties. Redirects and proxies are deliberately unsupported,
//! because they would send credentials to another host.

mod address;
mod tls;

use std::cell::Cell;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_client::provider::bearer_token;
use ottla_security::sasl::Login;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use ureq::Agent;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{Connector as _, TcpConnector};

use crate::access::{self, Properties};
use crate::fault::Outcome;
pub(crate) use address::{Address, Origin};

/// The response size limit. It exceeds the description of the largest group.
const ANSWER_BYTES_MAX: u64 = 64 * 1024 * 1024;

pub(crate) struct HttpClient {
    pub(crate) address: Address,
    agent: Agent,
    /// An `Authorization` header configured for this server. It takes precedence over `login`.
    pub(crate) own_login: Option<String>,
    /// The credentials for the Kafka listeners.
    login: Option<Login>,
    /// Whether to send `login`. A server that the user named may not be a broker, so it gets the
    /// brokers' credentials only after it has responded with 401 or 403.
    wants_login: Cell<bool>,
}

impl HttpClient {
    pub(crate) fn new(
        address: Address,
        properties: &Properties,
        timeout: Duration,
    ) -> Outcome<HttpClient> {
        let config = Agent::config_builder()
            .timeout_global(Some(timeout))
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None)
            .build();
        let agent = if address.has_tls() {
            let tcp = ().chain(TcpConnector::default());
            let tls = tcp.chain(tls::Tls(access::tls(properties, "HTTPS")?));
            Agent::with_parts(config, tls, DefaultResolver::default())
        } else {
            config.new_agent()
        };
        Ok(HttpClient {
            agent,
            own_login: address.user_info.as_ref().map(|pair| basic(pair.expose())),
            // Delegation tokens, the tokens of MSK and Kerberos are not accepted over HTTP.
            login: access::login(properties)?
                .filter(|it| !it.by_token && it.signer.is_none() && it.kerberos.is_none()),
            wants_login: Cell::new(address.origin == Origin::Guessed || address.is_loopback()),
            address,
        })
    }

    /// Sends a request, and returns the response status and body. The error is a message for the
    /// user.
    pub(crate) fn ask(
        &self,
        method: &str,
        path: &str,
        json: Option<&Value>,
    ) -> Result<(u16, Vec<u8>), String> {
        let once = || {
            self.exchange(method, path, json).map_err(|error| {
                let why = ottla_security::tls::explain(&error.into_io());
                format!("{}: {why}", self.address.url)
            })
        };
        let answer = once()?;
        let has_more = self.own_login.is_none() && self.login.is_some();
        match answer.0 {
            401 | 403 if has_more && !self.wants_login.replace(true) => once(),
            _ => Ok(answer),
        }
    }

    /// Sends a request without a body, and parses the response as JSON.
    pub(crate) fn json(&self, method: &str, path: &str) -> Result<(u16, Value), String> {
        let (status, body) = self.ask(method, path, None)?;
        let other = |_| format!("{} did not respond with JSON", self.address.url);
        Ok((status, serde_json::from_slice(&body).map_err(other)?))
    }

    /// Returns the hint for a 401 response. `flag` is the flag that sets this server's address.
    pub(crate) fn login_hint(&self, flag: &str) -> String {
        let url = &self.address.url;
        if self.address.may_receive_passwords() {
            "check the credentials in the --command-config file".to_owned()
        } else {
            format!(
                "no password was sent, because that address is not known to be safe: pass an \
                 HTTPS address with {flag}, or allow this one with {flag} {url}"
            )
        }
    }

    fn exchange(
        &self,
        method: &str,
        path: &str,
        json: Option<&Value>,
    ) -> Result<(u16, Vec<u8>), ureq::Error> {
        let url = format!("{}{path}", self.address.url);
        let mut request = ureq::http::Request::builder().method(method).uri(url);
        if let Some(login) = self.authorization()? {
            request = request.header("Authorization", login);
        }
        let mut answer = match json {
            Some(json) => {
                let request = request.header("Content-Type", "application/json");
                self.agent.run(request.body(json.to_string())?)
            }
            None if method == "POST" => self.agent.run(request.body("")?),
            None => self.agent.run(request.body(())?),
        }?;
        let body = answer
            .body_mut()
            .with_config()
            .limit(ANSWER_BYTES_MAX)
            .read_to_vec()?;
        Ok((answer.status().as_u16(), body))
    }

    fn authorization(&self) -> std::io::Result<Option<String>> {
        Ok(match (&self.own_login, &self.login) {
            _ if !self.address.may_receive_passwords() => None,
            (Some(own), _) => Some(own.clone()),
            (None, Some(login)) if self.wants_login.get() => {
                Some(match bearer_token(login).map_err(std::io::Error::other)? {
                    Some(token) => bearer(token.expose()),
                    None => basic(&[login.user.as_bytes(), b":", login.secret.expose()].concat()),
                })
            }
            _ => None,
        })
    }
}

pub(crate) fn basic(user_and_password: &[u8]) -> String {
    format!("Basic {}", BASE64.encode(user_and_password))
}

pub(crate) fn bearer(token: &[u8]) -> String {
    format!("Bearer {}", String::from_utf8_lossy(token))
}

/// Percent-encodes a name as one segment of a URL path.
pub(crate) fn path_segment(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'~');
    utf8_percent_encode(name, ESCAPED).to_string()
}
