//! Builds the TLS configuration and SASL credentials from Java or librdkafka client properties.

pub(crate) mod java_options;
pub(crate) mod msk;

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_client::cluster::Access;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_config::SecurityProtocol;
use ottla_security::sasl::Login;
use ottla_security::tls::{KEYS, Settings};

pub(crate) type Properties = BTreeMap<String, String>;

const PROTOCOL: &str = "security.protocol";

pub(crate) fn is_of_security(key: &str) -> bool {
    let key = key.strip_prefix("schema.registry.").unwrap_or(key);
    [PROTOCOL, "ssl.keystore.type", "ssl.truststore.type"].contains(&key)
        || KEYS.contains(&key)
        || ["sasl.", "basic.auth.", "bearer.auth."]
            .iter()
            .any(|start| key.starts_with(start))
}

pub(crate) fn access(properties: &Properties) -> Outcome<Access> {
    let protocol = protocol(properties)?;
    let tls = protocol.has_tls().then(|| tls(properties, protocol.name()));
    Ok(Access {
        tls: tls.transpose()?,
        login: login(properties)?,
        ..Access::default()
    })
}

pub(crate) fn protocol(properties: &Properties) -> Outcome<SecurityProtocol> {
    let name = properties.get(PROTOCOL).map_or("PLAINTEXT", String::as_str);
    SecurityProtocol::parse(name).ok_or_else(|| {
        let what = format!("\"{name}\" is not a valid {PROTOCOL}");
        Error::new(Reason::InvalidSecurityConfig, ErrorKind::InvalidInput, what)
            .hint("use PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")
    })
}

pub(crate) fn tls(properties: &Properties, protocol: &str) -> Outcome<Arc<rustls::ClientConfig>> {
    let settings = Settings::new(|key| properties.get(key).map(String::as_str));
    let tls = ottla_config::tls::read(&settings).and_then(|read| read.client());
    tls.map_err(|error| unusable(protocol, &error))
}

pub(crate) fn login(properties: &Properties) -> Outcome<Option<Login>> {
    let protocol = protocol(properties)?;
    let read = || match msk::Settings::of(properties) {
        Some(settings) => settings.login(),
        None => Login::from_properties(&|key| properties.get(key).cloned()),
    };
    let login = protocol.has_sasl().then(read).transpose();
    login.map_err(|error| unusable(protocol.name(), &error))
}

fn unusable(protocol: &str, why: &impl ToString) -> Error {
    let what = format!("the client properties for {protocol} cannot be used");
    Error::new(Reason::InvalidSecurityConfig, ErrorKind::InvalidInput, what).why(why.to_string())
}
