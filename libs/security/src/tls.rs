//! Builds rustls configurations from Kafka's `ssl.*` keys and the contents of the files that they
//! name. The caller reads the files.

mod algorithms;
mod der;
mod encrypted;
mod failures;
mod jks;
mod names;
mod normalize;
mod settings;
mod stores;
mod trust;

use std::collections::BTreeMap;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ServerConfig};

pub use failures::{advice, cause, describe, explain};
pub use names::{MappingRules, subject};
pub use settings::{KEYS, Settings};
use trust::{ClientVerifier, ServerVerifier};

/// A key whose value or file is unusable. The message never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {why}")]
pub struct TlsError {
    pub key: &'static str,
    pub why: String,
}

impl TlsError {
    pub fn new(key: &'static str, why: impl ToString) -> TlsError {
        let why = why.to_string();
        TlsError { key, why }
    }
}

/// TLS settings together with the contents of their files. As long as it compares equal, nothing
/// needs to be reloaded.
#[derive(Clone, PartialEq, Eq)]
pub struct Material {
    settings: Settings,
    files: BTreeMap<&'static str, Vec<u8>>,
}

/// The server-side TLS configuration of a listener.
pub struct Server {
    pub config: Arc<ServerConfig>,
    pub rules: MappingRules,
    /// The earliest expiry time in the certificate chain, in seconds since the Unix epoch.
    pub expires: i64,
}

impl Material {
    pub fn server(&self) -> Result<Server, TlsError> {
        let own = self.own()?.ok_or_else(|| {
            let why = "is not set; name a PEM, PKCS#12 or JKS file with a key and its certificate";
            TlsError::new("ssl.keystore.location", why)
        })?;
        let ends = own.cert.iter().filter_map(|one| trust::validity(one));
        let expires = ends.map(|valid| *valid.end()).min().unwrap_or_default();
        let builder = self.settings.offer(ServerConfig::builder_with_provider)?;
        let builder = match self.settings.client_auth()? {
            None => builder.with_no_client_auth(),
            Some(required) => {
                // Do not fall back to the system's CAs: they issue certificates to any domain
                // owner.
                let why = "is not set, but ssl.client.auth needs a trust store to verify client \
                     certificates";
                let missing = || TlsError::new("ssl.truststore.location", why);
                let trusted = self.trusted()?.ok_or_else(missing)?;
                builder.with_client_cert_verifier(Arc::new(ClientVerifier::new(trusted, required)))
            }
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        // Session resumption is disabled: connections are long-lived, and a resumed session would
        // skip certificate validation.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.ignore_client_order = true;
        Ok(Server {
            config: Arc::new(config),
            rules: self.settings.rules()?,
            expires,
        })
    }

    pub fn client(&self) -> Result<Arc<ClientConfig>, TlsError> {
        self.connecting(false)
    }

    /// Like `client`, but also accepts this broker's own certificate at any address, because a
    /// broker connects to itself over loopback.
    pub fn broker_as_client(&self) -> Result<Arc<ClientConfig>, TlsError> {
        self.connecting(true)
    }

    fn connecting(&self, knows_itself: bool) -> Result<Arc<ClientConfig>, TlsError> {
        let own = self.own()?;
        let itself: Option<CertificateDer<'static>> = own
            .as_ref()
            .filter(|_| knows_itself)
            .and_then(|own| own.cert.first().cloned());
        let of_system = || rustls_native_certs::load_native_certs().certs;
        let trusted = self.trusted()?.unwrap_or_else(of_system);
        let servers = ServerVerifier::new(trusted, itself, self.settings.checks_names());
        let builder = self.settings.offer(ClientConfig::builder_with_provider)?;
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(servers));
        let mut config = match own {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }
}

/// Returns the crypto provider that all TLS connections use.
#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
pub fn provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::CryptoProvider {
        signature_verification_algorithms: *algorithms::ALGORITHMS,
        ..rustls::crypto::ring::default_provider()
    }
}
