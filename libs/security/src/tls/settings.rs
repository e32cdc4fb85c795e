//! The `ssl.*` settings of one listener or client, and the parts of their interpretation that need
//! no files.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::version::{TLS12, TLS13};
use rustls::{
    ConfigBuilder, ConfigSide, ServerConfig, SupportedCipherSuite, WantsVerifier, WantsVersions,
};

use super::{MappingRules, Material, TlsError};

/// All keys that are read: Java's, followed by librdkafka's from `ssl.ca.location` on.
pub const KEYS: &[&str] = &[
    "ssl.cipher.suites",
    "ssl.client.auth",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.principal.mapping.rules",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.certificate.location",
    "ssl.certificate.pem",
    "ssl.key.location",
    "ssl.key.pem",
];

const TRUST_STORE: &str = "ssl.truststore.";

#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    values: BTreeMap<&'static str, String>,
    /// The keys for PEM text whose value is the path of a file with that text.
    in_files: BTreeSet<&'static str>,
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.values.keys()).finish()
    }
}

impl Material {
    /// Replaces the trust store by one that was read from [`Settings::trust_store`].
    pub fn with_trust_store(mut self, store: Material) -> Material {
        self.settings
            .values
            .retain(|key, _| !key.starts_with(TRUST_STORE));
        self.settings.values.extend(store.settings.values);
        self.files.retain(|key, _| !key.starts_with(TRUST_STORE));
        self.files.extend(store.files);
        self
    }
}

impl Settings {
    pub fn new<'a>(value_of: impl Fn(&str) -> Option<&'a str>) -> Settings {
        let set = |key: &&'static str| Some((*key, value_of(key)?.trim().to_owned()));
        Settings {
            values: KEYS.iter().filter_map(set).collect(),
            in_files: BTreeSet::new(),
        }
    }

    /// Replaces the PEM text of `key` by the contents of a file.
    pub fn read_from_file(&mut self, key: &'static str, path: &str) {
        self.values.insert(key, path.to_owned());
        self.in_files.insert(key);
    }

    /// Validates the settings as far as possible without reading the files.
    pub fn check(&self) -> Result<(), TlsError> {
        self.offer(ServerConfig::builder_with_provider)?;
        self.client_auth()?;
        self.rules().map(drop)
    }

    pub fn with_files(
        &self,
        read: impl Fn(&str) -> Result<Vec<u8>, String>,
    ) -> Result<Material, TlsError> {
        let mut files = BTreeMap::new();
        let locations = KEYS.iter().filter(|key| key.ends_with(".location"));
        for key in locations.chain(&self.in_files) {
            if let Some(path) = self.get(key) {
                files.insert(*key, read(path).map_err(|why| TlsError::new(key, why))?);
            }
        }
        let settings = self.clone();
        Ok(Material { settings, files })
    }

    /// Returns the settings of the trust store alone.
    pub fn trust_store(&self) -> Settings {
        let mut settings = self.clone();
        settings
            .values
            .retain(|key, _| key.starts_with(TRUST_STORE));
        settings
    }

    pub fn requires_certificates(&self) -> bool {
        self.client_auth() == Ok(Some(true))
    }

    /// Returns a key's value. An empty value, which templates write, counts as unset. So does
    /// `probe`, librdkafka's value for the system's CAs.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        let value = self.values.get(key)?.as_str();
        (!value.is_empty() && (key, value) != ("ssl.ca.location", "probe")).then_some(value)
    }

    /// Returns `None` if clients are not asked for a certificate, and otherwise whether one is
    /// required.
    pub(super) fn client_auth(&self) -> Result<Option<bool>, TlsError> {
        let key = "ssl.client.auth";
        match self.get(key).map(str::to_ascii_lowercase).as_deref() {
            None | Some("none") => Ok(None),
            Some("requested") => Ok(Some(false)),
            Some("required") => Ok(Some(true)),
            Some(_) => Err(TlsError::new(key, "must be required, requested or none")),
        }
    }

    pub(super) fn checks_names(&self) -> bool {
        let algorithm = self.values.get("ssl.endpoint.identification.algorithm");
        !matches!(algorithm.map(String::as_str), Some("" | "none"))
    }

    pub(super) fn rules(&self) -> Result<MappingRules, TlsError> {
        let key = "ssl.principal.mapping.rules";
        let rules = MappingRules::parse(self.get(key).unwrap_or("DEFAULT"));
        rules.map_err(|why| TlsError::new(key, why))
    }

    /// Configures the TLS versions and cipher suites. Obsolete entries, as found in lists copied
    /// from other brokers, are ignored.
    pub(super) fn offer<Side: ConfigSide>(
        &self,
        begin: fn(Arc<CryptoProvider>) -> ConfigBuilder<Side, WantsVersions>,
    ) -> Result<ConfigBuilder<Side, WantsVerifier>, TlsError> {
        let key = "ssl.enabled.protocols";
        let known = [("TLSv1.3", &TLS13), ("TLSv1.2", &TLS12)].into_iter();
        let enabled = |name| self.get(key).is_none_or(|list| list.contains(name));
        let versions: Vec<_> = known
            .filter(|one| enabled(one.0))
            .map(|one| one.1)
            .collect();
        if versions.is_empty() {
            return Err(TlsError::new(key, "must name TLSv1.2 or TLSv1.3"));
        }
        let key = "ssl.cipher.suites";
        let mut provider = super::provider();
        let mut known = provider.cipher_suites.clone();
        known.retain(|suite| versions.contains(&suite.version()));
        if let Some(list) = self.get(key) {
            let named = |name: &str| known.iter().find(|suite| name_of(suite) == name.trim());
            provider.cipher_suites = list.split([',', ':']).filter_map(named).copied().collect();
        }
        let built = begin(Arc::new(provider)).with_protocol_versions(&versions);
        built.map_err(|_| {
            let names: Vec<String> = known.iter().map(name_of).collect();
            TlsError::new(key, format!("must name one of {}", names.join(", ")))
        })
    }
}

/// Returns the suite's IANA name, which Java also uses.
fn name_of(suite: &SupportedCipherSuite) -> String {
    let name = suite.suite().as_str().unwrap_or_default();
    name.replace("TLS13_", "TLS_")
}
