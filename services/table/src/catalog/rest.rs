//! Requests to a REST catalog, with a bearer token, OAuth client credentials or SigV4.
//!
//! The only hosts contacted are those of the settings: redirects are not followed.

use std::time::Duration;

use futures_util::TryStreamExt as _;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpRequest};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_security::Secret;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use reqwest::{Method, StatusCode, Url, redirect};
use serde_json::Value;

use super::failed;

const TIMEOUT: Duration = Duration::from_secs(20);
const ANSWER_BYTES_MAX: usize = 32 << 20;
const WHY_CHARS_MAX: usize = 600;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

pub(super) struct Settings<'a>(pub(super) &'a [(String, String)]);

impl Settings<'_> {
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        let found = self.0.iter().find(|(name, _)| name == key);
        let value = found.map(|(_, value)| value.trim());
        value.filter(|value| !value.is_empty())
    }

    /// Returns a value that must be set, and that goes into a header.
    fn word(&self, key: &str) -> Outcome<String> {
        let value = self.get(key).ok_or_else(|| invalid(key, "is not set"))?;
        match value.bytes().all(|byte| byte.is_ascii_graphic()) {
            true => Ok(value.to_owned()),
            false => Err(invalid(key, "must be ASCII without spaces")),
        }
    }
}

enum Login {
    None,
    Token(Secret),
    OAuth {
        url: Url,
        form: Secret,
        /// The token that was last issued. It is used until a request fails.
        token: Mutex<Option<Secret>>,
    },
    SigV4 {
        credential: AwsCredential,
        service: String,
        region: String,
    },
}

pub(super) struct Rest {
    url: String,
    login: Login,
    /// The configured secrets, which are removed from the text of errors.
    secrets: Vec<Secret>,
    client: HttpClient,
}

pub(super) struct Answer {
    pub(super) status: StatusCode,
    body: Outcome<Value>,
}

impl Answer {
    /// Returns the body of a successful answer, or else the catalog's error.
    pub(super) fn json(self) -> Outcome<Value> {
        self.body
    }
}

impl Rest {
    pub(super) fn new(url: &str, settings: &Settings<'_>) -> Outcome<Rest> {
        let url = checked_url("url", url)?;
        let url = url.as_str().trim_end_matches('/').to_owned();
        let secrets = ["token", "oauth.client.secret", "sigv4.secret.access.key"];
        let secrets = Vec::from_iter(secrets.iter().filter_map(|key| settings.get(key)));
        if secrets.len() > 1 {
            let why = "and the secrets of OAuth and SigV4 exclude each other";
            return Err(invalid("token", why));
        }
        let login = Login::new(&url, settings)?;
        let _was_there = ottla_security::tls::provider().install_default();
        // Each request has a runtime of its own, so no connection can be kept.
        let mut client = reqwest::Client::builder()
            .user_agent(concat!("ottla/", env!("CARGO_PKG_VERSION")))
            .redirect(redirect::Policy::none())
            .pool_max_idle_per_host(0)
            .timeout(TIMEOUT);
        // A machine without CA certificates must still be able to reach a catalog without TLS.
        let is_plain = |url: &str| url.starts_with("http:");
        if is_plain(&url) && settings.get("oauth.url").is_none_or(is_plain) {
            client = client.tls_certs_only(Vec::new());
        }
        let client = client.build();
        let client = client.map_err(|why| invalid("url", &format!("fails: {}", cause(&why))))?;
        Ok(Rest {
            url,
            login,
            secrets: secrets.into_iter().map(Secret::new).collect(),
            client: HttpClient::new(client),
        })
    }

    /// `path` is the part after `/v1/`.
    pub(super) fn get(&self, path: &str) -> Outcome<Answer> {
        self.call(&Method::GET, path, "")
    }

    pub(super) fn post(&self, path: &str, body: &Value) -> Outcome<Answer> {
        self.call(&Method::POST, path, &body.to_string())
    }

    fn call(&self, method: &Method, path: &str, body: &str) -> Outcome<Answer> {
        let url = Url::parse(&format!("{}/v1/{path}", self.url));
        let url = url.map_err(|why| failed(format!("the prefix is invalid: {why}")))?;
        let attempt = || {
            let mut request = request(method, &url, "application/json", body.into())?;
            let token = self.authorize(&mut request)?;
            self.send(request, token.as_ref())
        };
        let answer = attempt()?;
        match &self.login {
            // Catalogs answer with any of these to an expired token.
            Login::OAuth { token, .. } if matches!(answer.status.as_u16(), 401 | 403 | 419) => {
                *token.lock() = None;
                attempt()
            }
            _ => Ok(answer),
        }
    }

    /// Adds the credentials to a request, and returns its bearer token.
    fn authorize(&self, request: &mut HttpRequest) -> Outcome<Option<Secret>> {
        let token = match &self.login {
            Login::None => return Ok(None),
            Login::Token(token) => token.clone(),
            Login::OAuth { url, form, token } => {
                let known = token.lock().clone();
                let fresh = known.map_or_else(|| self.fetch_token(url, form), Ok)?;
                token.lock().insert(fresh).clone()
            }
            Login::SigV4 {
                credential,
                service,
                region,
            } => {
                let signer = AwsAuthorizer::new(credential, service, region);
                let signed = signer.try_authorize(request, None);
                return signed.map(|()| None).map_err(|why| failed(cause(&why)));
            }
        };
        let header = HeaderValue::from_bytes(&[b"Bearer ".as_slice(), token.expose()].concat());
        let header = header.map_err(|_| failed("the token is not valid in a header"))?;
        request.headers_mut().insert(AUTHORIZATION, header);
        Ok(Some(token))
    }

    fn fetch_token(&self, url: &Url, form: &Secret) -> Outcome<Secret> {
        let media = "application/x-www-form-urlencoded";
        let request = request(&Method::POST, url, media, form.expose().to_vec())?;
        let answer = self.send(request, None).and_then(Answer::json);
        let answer = answer.map_err(|error| {
            let why = error.why.clone().unwrap_or_default();
            error.why(format!("the request for a token failed: {why}"))
        })?;
        let token = answer["access_token"].as_str();
        let token = token.filter(|token| !token.is_empty()).map(Secret::new);
        token.ok_or_else(|| failed("the answer to the request for a token has no access_token"))
    }

    fn send(&self, request: HttpRequest, token: Option<&Secret>) -> Outcome<Answer> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build();
        let runtime = runtime.map_err(|why| failed(why.to_string()))?;
        let exchanged = runtime.block_on(self.exchange(request));
        // Dropping the runtime would wait for a DNS lookup that has timed out.
        runtime.shutdown_background();
        let (status, bytes) = exchanged?;
        let body = match status.is_success() {
            true => serde_json::from_slice(&bytes)
                .map_err(|why| failed(format!("its answer is not JSON: {why}"))),
            false => Err(self.refusal(status, &bytes, token)),
        };
        Ok(Answer { status, body })
    }

    async fn exchange(&self, request: HttpRequest) -> Outcome<(StatusCode, Vec<u8>)> {
        let response = self.client.execute(request).await;
        let response = response.map_err(|why| failed(cause(&why)))?;
        let status = response.status();
        let mut body = response.into_body().bytes_stream();
        let mut bytes = Vec::new();
        while let Some(chunk) = body.try_next().await.map_err(|why| failed(cause(&why)))? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() > ANSWER_BYTES_MAX {
                let why = format!("its answer has more than {ANSWER_BYTES_MAX} bytes");
                return Err(failed(why));
            }
        }
        Ok((status, bytes))
    }

    fn refusal(&self, status: StatusCode, body: &[u8], token: Option<&Secret>) -> Error {
        let json: Value = serde_json::from_slice(body).unwrap_or_default();
        let message = json["error"]["message"].as_str().map(str::to_owned);
        let mut text = message.unwrap_or_else(|| String::from_utf8_lossy(body).into_owned());
        for secret in self.secrets.iter().chain(token) {
            let secret = String::from_utf8_lossy(secret.expose());
            text = text.replace(&*secret, "[hidden]");
            text = text.replace(&encoded(&secret), "[hidden]");
        }
        let text = text.chars().filter(|c| !c.is_control());
        let text: String = text.take(WHY_CHARS_MAX).collect();
        let why = format!("it answers {status}: {text}");
        match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Error::new(Reason::StoreAccessDenied, ErrorKind::AccessDenied, "").why(why)
            }
            _ => failed(why),
        }
    }
}

impl Login {
    fn new(catalog_url: &str, settings: &Settings<'_>) -> Outcome<Login> {
        let has = |keys: [&str; 2]| keys.iter().any(|key| settings.get(key).is_some());
        if has(["oauth.client.id", "oauth.client.secret"]) {
            let mut form = "grant_type=client_credentials".to_owned();
            for (name, key) in [
                ("client_id", "oauth.client.id"),
                ("client_secret", "oauth.client.secret"),
            ] {
                let value = settings.get(key);
                let value = value.ok_or_else(|| invalid(key, "is not set"))?;
                form = format!("{form}&{name}={}", encoded(value));
            }
            if let Some(scope) = settings.get("oauth.scope") {
                form = format!("{form}&scope={}", encoded(scope));
            }
            let default = format!("{catalog_url}/v1/oauth/tokens");
            return Ok(Login::OAuth {
                url: checked_url("oauth.url", settings.get("oauth.url").unwrap_or(&default))?,
                form: Secret::new(form),
                token: Mutex::default(),
            });
        }
        if has(["sigv4.access.key.id", "sigv4.secret.access.key"]) {
            return Ok(Login::SigV4 {
                credential: AwsCredential {
                    key_id: settings.word("sigv4.access.key.id")?,
                    secret_key: settings.word("sigv4.secret.access.key")?,
                    token: None,
                },
                service: settings.word("sigv4.service")?,
                region: settings.word("sigv4.region")?,
            });
        }
        Ok(match settings.get("token") {
            Some(_) => Login::Token(Secret::new(settings.word("token")?)),
            None => Login::None,
        })
    }
}

fn request(method: &Method, url: &Url, media: &'static str, body: Vec<u8>) -> Outcome<HttpRequest> {
    let mut request = HttpRequest::new(body.into());
    *request.method_mut() = method.clone();
    let uri = url.as_str().parse();
    *request.uri_mut() = uri.map_err(|_| failed(format!("{url} is not a valid URL")))?;
    let media = HeaderValue::from_static(media);
    request.headers_mut().insert(CONTENT_TYPE, media);
    Ok(request)
}

/// The URL is not part of the error, because an invalid one may contain a secret.
fn checked_url(key: &str, text: &str) -> Outcome<Url> {
    let is_web = |url: &Url| ["http", "https"].contains(&url.scheme());
    let url = Url::parse(text).ok().filter(is_web);
    url.filter(|_| !text.contains(['@', '?', '#']))
        .ok_or_else(|| invalid(key, "must have the form http[s]://HOST[:PORT][/PATH]"))
}

pub(super) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

fn invalid(key: &str, why: &str) -> Error {
    Error::invalid_input(format!("ottla.table.catalog.{key} {why}"))
}

/// Returns the innermost cause, which says why a connection failed.
fn cause(error: &(dyn std::error::Error + 'static)) -> String {
    let all = std::iter::successors(Some(error), |&cause| cause.source());
    all.last().unwrap_or(error).to_string()
}
