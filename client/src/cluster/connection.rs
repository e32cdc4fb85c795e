//! A connection to one broker, with errors that include a hint for the user.
//!
//! Retries and metadata are deliberately left to `cluster.rs`.

use std::io;
use std::time::Duration;

use crate::blocking::{CallError, Client};
use crate::{ClientError, Software};
use ottla_protocol::messages::{
    ApiVersionsRequest, ProduceRequest, ProduceResponse, Request, Response,
};
use ottla_security::sasl::Login;
use ottla_security::tls;

use super::{ClientOptions, str_bytes};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::retry::Backoff;

const SOFTWARE: Software = Software {
    name: "ottla-cli",
    version: env!("CARGO_PKG_VERSION"),
};

/// The software name with which a connection claims [`crate::blocking::Access::is_service`]. A
/// broker of an earlier release only displays it.
pub const SERVICE_SOFTWARE: &str = "ottla-service";

pub struct Connection {
    client: Client,
    to: Remote,
    options: ClientOptions,
}

/// The details about the peer that error messages need.
struct Remote {
    address: String,
    timeout: Duration,
    protocol: &'static str,
}

impl Connection {
    /// Connects to `host:port` and negotiates API versions.
    pub fn open(address: &str, options: &ClientOptions) -> Outcome<Self> {
        let access = &options.access;
        let timeout = options.timeout;
        let to = Remote {
            address: address.to_owned(),
            timeout,
            protocol: match (&access.tls, &access.login) {
                (None, None) => "PLAINTEXT",
                (Some(_), None) => "SSL",
                (None, Some(_)) => "SASL_PLAINTEXT",
                (Some(_), Some(_)) => "SASL_SSL",
            },
        };
        let opened = Client::open(address, &options.client_id, timeout, access);
        let mut client = opened.map_err(|error| to.fault("a login", error))?;
        let mut software = SOFTWARE;
        if access.is_service {
            software.name = SERVICE_SOFTWARE;
        }
        let learnt = client.learn_versions(software);
        learnt.map_err(|error| to.fault("ApiVersions", error))?;
        let options = options.clone();
        Ok(Self {
            client,
            to,
            options,
        })
    }

    /// Like [`Connection::open`], but retries a login that can succeed with a new ticket or token.
    /// It is for a client that has already logged in, and whose settings are therefore right.
    pub(super) fn open_patiently(address: &str, options: &ClientOptions) -> Outcome<Self> {
        let is_renewable = options
            .access
            .login
            .as_ref()
            .is_some_and(Login::is_renewable);
        let is_transient = |error: &Error| is_renewable && error.reason == Reason::LoginFailed;
        Backoff::within(options.timeout).retry(is_transient, || Connection::open(address, options))
    }

    /// Renews the login if that is due. If the renewal fails, logs in on a new connection, which a
    /// broker may accept where it refuses a renewal. No request is in flight, so none is repeated.
    fn keep_login(&mut self) -> Outcome {
        if !self.client.is_login_due() || self.client.keep_session().is_ok() {
            return Ok(());
        }
        let mut new = Connection::open_patiently(&self.to.address, &self.options)?;
        new.client.outlasts_signals = self.client.outlasts_signals;
        new.set_response_timeout(self.to.timeout)?;
        *self = new;
        Ok(())
    }

    /// An ApiVersions request, whose response also lists the features.
    pub fn versions_request(version: i16) -> ApiVersionsRequest {
        match version {
            ..3 => ApiVersionsRequest::default(),
            _ => ApiVersionsRequest::default()
                .with_client_software_name(str_bytes(SOFTWARE.name))
                .with_client_software_version(str_bytes(SOFTWARE.version)),
        }
    }

    /// The highest version of `R` that this client, the broker and `highest` allow.
    pub fn version_of<R: Request>(&self, highest: i16) -> Outcome<i16> {
        let version = self.client.connection().version_of::<R>(highest);
        version.map_err(|error| self.to.fault(name_of::<R>(), error.into()))
    }

    /// Sets how long to wait for a response.
    pub fn set_response_timeout(&mut self, timeout: Duration) -> Outcome {
        let set = self.client.set_response_timeout(timeout);
        set.map_err(|error| self.to.lost(&error))?;
        self.to.timeout = timeout;
        Ok(())
    }

    /// Makes a call go on waiting for its response after a signal, instead of failing.
    pub(crate) fn outlast_signals(&mut self) {
        self.client.outlasts_signals = true;
    }

    pub fn serves(&self, api_key: i16) -> bool {
        self.client.connection().serves(api_key)
    }

    /// Sends `request` at `version` and waits for the response.
    pub fn call<R>(&mut self, version: i16, request: &R) -> Outcome<R::Response>
    where
        R: Request,
        R::Response: Response,
    {
        self.keep_login()?;
        let answer = self.client.call(version, request);
        answer.map_err(|error| self.to.fault(name_of::<R>(), error))
    }

    /// Sends a few pipelined Produce requests without copying their records.
    pub(crate) fn produce(
        &mut self,
        highest: i16,
        requests: &[ProduceRequest],
    ) -> Outcome<Vec<ProduceResponse>> {
        let version = self.version_of::<ProduceRequest>(highest)?;
        self.keep_login()?;
        let answers = self.client.produce(version, requests);
        answers.map_err(|error| self.to.fault("Produce", error))
    }

    /// Sends a request that gets no response (Produce with acks=0).
    pub fn send_oneway<R: Request>(&mut self, version: i16, request: &R) -> Outcome {
        self.keep_login()?;
        let sent = self.client.send_oneway(version, request);
        sent.map_err(|error| self.to.fault(name_of::<R>(), error))
    }
}

impl Remote {
    fn fault(&self, api: &str, error: CallError) -> Error {
        let error = match error {
            CallError::Unreachable(error) => {
                let what = format!("cannot connect to {}", self.address);
                return Error::new(Reason::ConnectFailed, ErrorKind::Unavailable, what)
                    .why(error.to_string())
                    .hint(how_to_start(&self.address));
            }
            CallError::Login(why) => {
                let what = format!("cannot log in to {}", self.address);
                return Error::new(Reason::LoginFailed, ErrorKind::AccessDenied, what).why(why);
            }
            CallError::NoCredentials(why) => {
                let what = format!("cannot log in to {}", self.address);
                return Error::new(Reason::LoginFailed, ErrorKind::Unavailable, what)
                    .why(why)
                    .hint("try again when the source of the credentials is available");
            }
            CallError::Io(error) => return self.lost(&error),
            CallError::Client(error) => error,
        };
        let why = error.to_string();
        match error {
            ClientError::Encode(_) => {
                let what = "the request cannot be encoded";
                Error::new(Reason::EncodeFailed, ErrorKind::Other, what).why(why)
            }
            ClientError::NotServed | ClientError::TooDifferent { .. } => {
                let what = format!("{} does not support {api}", self.address);
                Error::new(Reason::UnsupportedApi, ErrorKind::Other, what).why(why)
            }
            ClientError::Garbled(_) => {
                let what = format!("{} sent an unreadable response", self.address);
                Error::new(Reason::MalformedResponse, ErrorKind::Other, what)
                    .why(why)
                    .hint(
                        "this happens with an HTTP port, or with a TLS port when \
                         security.protocol is not set",
                    )
            }
            ClientError::Refused(code) => Error::broker("requesting the API versions", code, None),
        }
    }

    fn lost(&self, error: &io::Error) -> Error {
        if let Some(cause) = tls::cause(error) {
            let what = format!("TLS with {} failed", self.address);
            return Error::new(Reason::TlsFailed, ErrorKind::AccessDenied, what)
                .why(tls::describe(cause))
                .hint(tls::advice(cause));
        }
        let waited = matches!(
            error.kind(),
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
        );
        let why = if waited {
            format!("no response within {} ms", self.timeout.as_millis())
        } else {
            error.to_string()
        };
        let what = format!("lost the connection to {}", self.address);
        let cause = if waited { "be slow" } else { "have stopped" };
        let hint = format!(
            "the broker may {cause}, or this port expects a security.protocol other than {}",
            self.protocol
        );
        Error::new(Reason::ConnectionLost, ErrorKind::Unavailable, what)
            .why(why)
            .hint(hint)
    }
}

fn name_of<R: Request>() -> &'static str {
    ottla_protocol::api::facts(R::KEY).map_or("?", |facts| facts.name)
}

/// Returns the hint for a failed connection attempt.
fn how_to_start(address: &str) -> String {
    let start = match address.rsplit_once(':') {
        Some(("localhost" | "127.0.0.1", "9092")) => "`ottla dev` starts one".to_owned(),
        Some(("localhost" | "127.0.0.1", port)) => {
            format!("`ottla dev --port {port}` starts one")
        }
        _ => "check the address".to_owned(),
    };
    format!("is a broker running there? {start}")
}
