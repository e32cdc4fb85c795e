//! Resolves the `ssl.*` keys for each listener.

use std::collections::BTreeMap;
use std::path::Path;

use ottla_security::tls::{Material, Settings, TlsError};

use crate::{Config, Layers, ListenerName, SecurityProtocol, broker_key, load, text};

/// The name of the HTTP listeners in `listener.name.https.ssl.*`.
pub(crate) const HTTPS: &str = "HTTPS";

/// The TLS settings of each listener that uses TLS.
#[derive(Clone, Debug, Default)]
pub struct TlsConfig {
    pub listeners: BTreeMap<ListenerName, Settings>,
}

impl TlsConfig {
    pub(crate) fn new(config: &Config, layers: &Layers<'_>) -> TlsConfig {
        let https = config.all_http_listeners().any(|one| one.tls);
        // HTTPS is treated like SASL_SSL, because its users also log in.
        let https = https.then(|| (ListenerName::new(HTTPS), SecurityProtocol::SaslSsl));
        let bound = config.listeners.iter().chain(&config.controller_listeners);
        let listeners = https
            .into_iter()
            .chain(bound.map(|one| (one.name.clone(), one.protocol)))
            .chain(config.replication.controller_listener.clone())
            .filter(|(_, protocol)| protocol.has_tls())
            .map(|(name, protocol)| (name.clone(), settings(&name, protocol, layers)))
            .collect();
        TlsConfig { listeners }
    }

    pub(crate) fn requires_certificates(&self, listener: &ListenerName) -> bool {
        let settings = self.listeners.get(listener);
        settings.is_some_and(Settings::requires_certificates)
    }
}

fn settings(listener: &ListenerName, protocol: SecurityProtocol, layers: &Layers<'_>) -> Settings {
    // As in Kafka, only the key store and the trust store can change while a listener is open.
    let value = |name: &str, key: &str| {
        let is_of_a_store = key.starts_with("ssl.key") || key.starts_with("ssl.truststore.");
        let dynamic = layers.broker_dynamic(name).filter(|_| is_of_a_store);
        dynamic.or_else(|| layers.static_values().text(name))
    };
    let own = |key: &str| value(&listener.key(key), key);
    // A listener's own store replaces the common one entirely, whether each is given as a file or
    // inline.
    let stores: [&[&str]; 2] = [
        &[
            "ssl.keystore.location",
            "ssl.keystore.key",
            "ssl.keystore.certificate.chain",
        ],
        &["ssl.truststore.location", "ssl.truststore.certificates"],
    ];
    let mut settings = Settings::new(|key| {
        let key = broker_key(key)?.name;
        let inherits = match stores.iter().find(|store| store.contains(&key)) {
            Some(store) => store.iter().all(|key| own(key).is_none()),
            // As in Kafka, a SASL listener requests client certificates only if its
            // listener-specific key says so.
            None => key != "ssl.client.auth" || !protocol.has_sasl(),
        };
        own(key).or_else(|| value(key, key).filter(|_| inherits))
    });
    // A key or a chain that a placeholder took from a file is renewed with that file, like a store.
    let has_own_store = stores[0].iter().any(|key| own(key).is_some());
    for key in ["ssl.keystore.key", "ssl.keystore.certificate.chain"] {
        let name = match has_own_store {
            true => listener.key(key),
            false => key.to_owned(),
        };
        let file = layers.static_values().files.get(&name);
        if let Some(path) = file.filter(|_| layers.broker_dynamic(&name).is_none()) {
            settings.read_from_file(key, path);
        }
    }
    settings
}

/// Reads the files that `settings` name.
pub fn read(settings: &Settings) -> Result<Material, TlsError> {
    settings.with_files(|path| {
        if path.contains("-----BEGIN") {
            return Err("must be the name of a file, not the file's content".to_owned());
        }
        let content = load::read_file(Path::new(path)).map_err(|error| error.to_string())?;
        text::as_utf8(content).map_err(|error| format!("{path}: {error}"))
    })
}
