//! The current TLS keys and certificates of each listener. They are replaced when their files or
//! settings change and the new material is valid. Existing connections keep the ones they started
//! with.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwap;
use ottla_client::blocking::Access;
use ottla_config::{Config, ListenerName};
use ottla_controller::MetadataImage;
use ottla_metrics::CertificateSample;
use ottla_protocol::types::BrokerId;
use ottla_replica::live_config::LiveConfig;
use ottla_security::Secret;
use ottla_security::tls::{Material, Server, Settings, TlsError, explain};
use parking_lot::Mutex;
use rustls::ClientConfig;

use crate::observe::log_rate_limiter::LogRateLimiter;

/// The TLS configuration of all listeners; see the module documentation.
#[derive(Default)]
pub struct Certificates {
    listeners: BTreeMap<ListenerName, ListenerCertificates>,
    refused: LogRateLimiter,
    reloading: Mutex<()>,
}

struct ListenerCertificates {
    configs: ArcSwap<TlsConfigs>,
    /// The keys and certificates that were last read from the files, and whether they were valid.
    last: Mutex<(Result<Material, TlsError>, bool)>,
}

struct TlsConfigs {
    material: Material,
    server: Option<Arc<Server>>,
    client: Option<Arc<ClientConfig>>,
}

impl TlsConfigs {
    fn new(material: &Material, uses: Uses) -> Result<TlsConfigs, TlsError> {
        Ok(TlsConfigs {
            material: material.clone(),
            server: uses
                .accepts
                .then(|| material.server())
                .transpose()?
                .map(Arc::new),
            client: uses
                .connects
                .then(|| material.broker_as_client())
                .transpose()?,
        })
    }
}

/// How this node uses a listener.
#[derive(Clone, Copy)]
struct Uses {
    /// This node accepts connections on the listener.
    accepts: bool,
    /// This node opens connections to that listener on other nodes.
    connects: bool,
}

/// Returns what this broker sends to prove that a connection is its own. Only ACLs depend on it.
fn broker_proof(config: &Config, image: &MetadataImage) -> Option<Secret> {
    let own = image.brokers.get(BrokerId(config.node_id));
    let own = own.filter(|_| config.rights.has_authorizer)?;
    Some(Secret::new(*own.incarnation_id.as_bytes()))
}

fn uses(config: &Config, name: &ListenerName) -> Uses {
    let replication = &config.replication;
    let reached = replication.controller_listener.as_ref();
    let reached = reached.is_some_and(|(reached, _)| reached == name);
    let mut of_controller = config.controller_listeners.iter();
    match of_controller.position(|one| one.name == *name) {
        None if !reached => Uses {
            accepts: true,
            connects: replication.listener.as_ref() == Some(name),
        },
        _ if !config.is_clustered() => Uses {
            accepts: false,
            connects: false,
        },
        place => Uses {
            accepts: place == Some(0) || replication.admin_addresses.contains_key(name),
            connects: reached,
        },
    }
}

impl Certificates {
    pub fn load(config: &Config) -> Result<Certificates, (ListenerName, TlsError)> {
        let mut listeners = BTreeMap::new();
        for (name, settings) in &config.tls.listeners {
            let uses = uses(config, name);
            if !uses.accepts && !uses.connects {
                continue;
            }
            match ListenerCertificates::load(settings, uses) {
                Ok(loaded) => {
                    listeners.insert(name.clone(), loaded);
                }
                // Earlier releases start without reading the stores of such a listener.
                Err(error) if config.replication.admin_addresses.contains_key(name) => {
                    tracing::warn!(listener = %name, %error, "could not load the TLS certificates");
                }
                Err(error) => return Err((name.clone(), error)),
            }
        }
        let refused = LogRateLimiter::default();
        Ok(Certificates {
            listeners,
            refused,
            reloading: Mutex::default(),
        })
    }

    /// Reloads the certificates. Reads files, so it may block on the disk.
    pub fn reload(&self, config: &LiveConfig) {
        // Otherwise a periodic reload could restore the stores of an earlier configuration.
        let _reloading = self.reloading.lock();
        let config = &config.get();
        for (name, settings) in &config.tls.listeners {
            if let Some(listener) = self.listeners.get(name) {
                let uses = uses(config, name);
                listener.reload(name, settings, uses);
                let is_valid = listener.last.lock().1;
                if !is_valid {
                    // The first error has been logged already.
                    let _ = listener.reload_trust_store(name, settings, uses);
                }
            }
        }
    }

    /// Returns `None` if the listener does not use TLS.
    pub fn server(&self, listener: &ListenerName) -> Option<Arc<Server>> {
        self.listeners.get(listener)?.configs.load().server.clone()
    }

    pub fn client(&self, listener: &ListenerName) -> Option<Arc<ClientConfig>> {
        self.listeners.get(listener)?.configs.load().client.clone()
    }

    /// The TLS configuration and the login for the inter-broker listener of any broker.
    pub fn inter_broker_access(&self, config: &Config, image: &MetadataImage) -> Access {
        let listener = config.replication.listener.as_ref();
        Access {
            tls: listener.and_then(|name| self.client(name)),
            login: config.sasl.between_brokers.clone(),
            broker_proof: broker_proof(config, image),
            ..Access::default()
        }
    }

    pub(crate) fn samples(&self) -> Vec<CertificateSample> {
        let sample = |(name, listener): (&ListenerName, &ListenerCertificates)| {
            Some(CertificateSample {
                listener: Arc::clone(&name.0),
                expires: self.server(name)?.expires,
                is_stale: !listener.last.lock().1,
            })
        };
        self.listeners.iter().filter_map(sample).collect()
    }

    /// Logs, with rate limiting, why a connection could not be secured. Returns false if the
    /// connection merely broke, as happens with port probes.
    pub fn note_refusal(&self, peer: &str, error: &io::Error, now: Instant) -> bool {
        use io::ErrorKind::{InvalidData, PermissionDenied};
        let is_refusal = matches!(error.kind(), InvalidData | PermissionDenied);
        if is_refusal && let Some(left_out) = self.refused.admit(now) {
            tracing::warn!(
                peer,
                left_out,
                "could not establish a secure connection: {}",
                explain(error)
            );
        }
        is_refusal
    }
}

impl ListenerCertificates {
    fn load(settings: &Settings, uses: Uses) -> Result<ListenerCertificates, TlsError> {
        let material = ottla_config::tls::read(settings)?;
        let configs = ArcSwap::from_pointee(TlsConfigs::new(&material, uses)?);
        let last = Mutex::new((Ok(material), true));
        Ok(ListenerCertificates { configs, last })
    }

    /// Applies the trust store alone, so that a bad key store does not keep a client trusted.
    fn reload_trust_store(
        &self,
        listener: &ListenerName,
        settings: &Settings,
        uses: Uses,
    ) -> Result<(), TlsError> {
        let store = ottla_config::tls::read(&settings.trust_store())?;
        let in_use = self.configs.load_full();
        let material = in_use.material.clone().with_trust_store(store);
        if material != in_use.material {
            self.configs
                .store(Arc::new(TlsConfigs::new(&material, uses)?));
            tracing::info!(%listener, "reloaded the trust store, and kept the old key store");
        }
        Ok(())
    }

    fn reload(&self, listener: &ListenerName, settings: &Settings, uses: Uses) {
        let read = ottla_config::tls::read(settings);
        if self.last.lock().0 == read {
            return;
        }
        let material = read.as_ref().map_err(TlsError::clone);
        let configs = material.and_then(|material| TlsConfigs::new(material, uses));
        let is_valid = configs.is_ok();
        match configs {
            Ok(configs) => {
                self.configs.store(Arc::new(configs));
                tracing::info!(%listener, "reloaded the TLS certificates");
            }
            Err(error) => {
                tracing::warn!(
                    %listener,
                    "could not reload the TLS certificates; the old ones remain in use: {error}"
                )
            }
        }
        *self.last.lock() = (read, is_valid);
    }
}
