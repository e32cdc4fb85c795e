//! From the client properties of Java or librdkafka to TLS and a login.

use ottla_cluster_client::cluster::Access;
use ottla_cluster_client::fault::{Exit, Fault, Outcome};
use ottla_config::SecurityProtocol;
use ottla_security::sasl::Login;
use ottla_security::tls::{KEYS, Settings};

use super::Properties;

const PROTOCOL: &str = "security.protocol";

pub(super) fn is_of_security(key: &str) -> bool {
    [PROTOCOL, "ssl.keystore.type", "ssl.truststore.type"].contains(&key)
        || KEYS.contains(&key)
        || key.starts_with("sasl.")
}

pub(super) fn access(properties: &Properties) -> Outcome<Access> {
    let value = |key: &str| properties.get(key).map(String::as_str);
    let name = value(PROTOCOL).unwrap_or("PLAINTEXT");
    let protocol = SecurityProtocol::parse(name).ok_or_else(|| {
        Fault::new("E1003", Exit::Usage, format!("\"{name}\" is no {PROTOCOL}"))
            .hint("write PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")
    })?;
    let unusable = |why: String| {
        let what = format!("the properties for {} cannot be used", protocol.name());
        Fault::new("E1003", Exit::Usage, what).why(why)
    };
    let mut access = Access::default();
    if protocol.has_tls() {
        let tls = ottla_config::tls::read(&Settings::new(value)).and_then(|read| read.client());
        access.tls = Some(tls.map_err(|error| unusable(error.to_string()))?);
    }
    if protocol.has_sasl() {
        let login = Login::from_properties(&|key| properties.get(key).cloned());
        access.login = Some(login.map_err(|error| unusable(error.to_string()))?);
    }
    Ok(access)
}
