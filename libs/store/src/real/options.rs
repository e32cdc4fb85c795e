//! The options of a store. Those of a bucket are merged from the caller, the URL and the
//! environment.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use super::unusable;
use crate::StoreResult;

#[derive(Clone, Copy)]
pub(super) enum Service {
    S3,
    Google,
    Azure,
}

/// An option, and the environment variables that it falls back on.
type Known = (&'static str, &'static [&'static str]);

const OF_S3: &[Known] = &[
    ("endpoint", &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]),
    ("region", &["AWS_REGION", "AWS_DEFAULT_REGION"]),
    ("access_key_id", &["AWS_ACCESS_KEY_ID"]),
    ("secret_access_key", &["AWS_SECRET_ACCESS_KEY"]),
    ("session_token", &["AWS_SESSION_TOKEN"]),
    ("server_side_encryption", &[]),
    ("sse_kms_key_id", &[]),
    ("virtual_hosted", &[]),
];
const OF_GOOGLE: &[Known] = &[
    ("endpoint", &[]),
    ("access_token", &["GOOGLE_OAUTH_ACCESS_TOKEN"]),
];
const OF_AZURE: &[Known] = &[
    ("endpoint", &[]),
    ("account", &["AZURE_STORAGE_ACCOUNT"]),
    ("account_key", &["AZURE_STORAGE_KEY"]),
    ("sas_token", &["AZURE_STORAGE_SAS_TOKEN"]),
];
const OF_ALL: &[Known] = &[
    ("instance_credentials", &[]),
    ("timeout_ms", &[]),
    ("retries", &[]),
];
const SECRET: [&str; 5] = [
    "secret_access_key",
    "session_token",
    "access_token",
    "account_key",
    "sas_token",
];
/// If the first option is given, the second one is not taken from the environment, where it would
/// belong to other credentials.
const HIDES: [(&str, &str); 2] = [
    ("secret_access_key", "session_token"),
    ("sas_token", "account_key"),
];

impl Service {
    pub(super) fn of_scheme(scheme: &str) -> Option<Service> {
        match scheme {
            "s3" => Some(Service::S3),
            "gs" => Some(Service::Google),
            "az" => Some(Service::Azure),
            _ => None,
        }
    }

    fn options(self) -> Vec<Known> {
        let own = match self {
            Service::S3 => OF_S3,
            Service::Google => OF_GOOGLE,
            Service::Azure => OF_AZURE,
        };
        [own, OF_ALL].concat()
    }
}

pub(super) struct Options(BTreeMap<String, String>);

impl Options {
    pub(super) fn gather(
        service: Service,
        query: &str,
        given: &[(String, String)],
    ) -> StoreResult<Options> {
        let mut all = BTreeMap::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, "true"));
            if SECRET.contains(&name) {
                return Err(unusable(format!(
                    "{name} must not be part of a URL, because URLs are displayed"
                )));
            }
            let value = percent_encoding::percent_decode_str(value).decode_utf8_lossy();
            all.insert(name.to_owned(), value.into_owned());
        }
        all.extend(given.iter().cloned());
        let known = service.options();
        let names = Vec::from_iter(known.iter().map(|(name, _)| *name));
        if let Some(name) = all.keys().find(|name| !names.contains(&name.as_str())) {
            let names = names.join(", ");
            return Err(unusable(format!(
                "\"{name}\" is not one of the options {names}"
            )));
        }
        for (name, hidden) in HIDES {
            if all.contains_key(name) {
                all.entry(hidden.to_owned()).or_default();
            }
        }
        for (name, variables) in known {
            let mut values = variables.iter().filter_map(|name| std::env::var(name).ok());
            if let Some(value) = values.find(|value| !value.is_empty()) {
                all.entry(name.to_owned()).or_insert(value);
            }
        }
        // The values go into HTTP headers, and the request signer panics on characters that are
        // invalid there.
        let is_plain = |value: &str| value.trim().bytes().all(|byte| byte.is_ascii_graphic());
        match all.iter().find(|(_, value)| !is_plain(value)) {
            Some((name, _)) => Err(unusable(format!(
                "{name} must consist of ASCII characters without spaces"
            ))),
            None => Ok(Options(all)),
        }
    }

    /// Returns the options of a directory, which ignores all but the timeout.
    pub(super) fn unchecked(given: &[(String, String)]) -> Options {
        Options(given.iter().cloned().collect())
    }

    pub(super) fn timeout(&self) -> StoreResult<Duration> {
        let timeout_ms = self.parsed("timeout_ms", 60_000_u32)?;
        Ok(Duration::from_millis(timeout_ms.into()))
    }

    pub(super) fn retries(&self) -> StoreResult<usize> {
        self.parsed("retries", 6)
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        Some(self.0.get(name)?.trim()).filter(|value| !value.is_empty())
    }

    pub(super) fn parsed<T: FromStr>(&self, name: &str, default: T) -> StoreResult<T> {
        self.text(name).map_or(Ok(default), |text| {
            text.parse()
                .map_err(|_| unusable(format!("\"{text}\" is not a valid value for {name}")))
        })
    }

    pub(super) fn secrets(&self) -> impl Iterator<Item = &str> {
        SECRET.iter().filter_map(|name| self.text(name))
    }
}
