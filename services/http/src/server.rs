//! Runs the HTTP listeners on a dedicated thread, so that they never take a worker from the data
//! path and can respond while the broker is still starting.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use axum::Router;
use ottla_broker::broker::Broker;
use ottla_broker::services::schemas::Catalog;
use ottla_config::{Config, HttpListener, ListenerName};
use ottla_net::{BindOptions, Listening};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::app::App;
use crate::connections::{Bounded, Peer};
use crate::state::{LOGGER, Node, NodeParts};
use crate::transport::Tls;
use crate::{registry, router, sampler};

/// How long shutdown waits for responses in flight. In tests it is long enough to distinguish a
/// shutdown that waited from a slow machine.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 120 } else { 5 });

const HTTP_KEY: &str = "ottla.http.listeners";
pub const REGISTRY_KEY: &str = "ottla.schema.registry.listeners";

#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("cannot listen on {listener}: {error}")]
    Bind {
        /// The configuration key that defines the listener.
        key: &'static str,
        listener: HttpListener,
        error: io::Error,
    },
    #[error("HTTPS cannot be served: {0}")]
    Tls(String),
    #[error("cannot start the HTTP thread: {0}")]
    Thread(#[from] io::Error),
}

/// The running listeners. Dropping this stops them.
pub struct Http {
    app: App,
    addresses: Vec<SocketAddr>,
    registry_urls: Vec<String>,
    thread: Option<(watch::Sender<()>, JoinHandle<()>)>,
}

impl Http {
    pub fn start(parts: &NodeParts) -> Result<Http, HttpError> {
        let config = &parts.config;
        let node = Node::new(parts);
        let app = App::new(Arc::clone(&node));
        let mut http = Http {
            app: app.clone(),
            addresses: Vec::new(),
            registry_urls: Vec::new(),
            thread: None,
        };
        if config.all_http_listeners().next().is_none() {
            return Ok(http);
        }
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.thread_name("http-work").enable_all().build()?;
        let without = "HTTP is disabled, including /metrics and /ready";
        let general = runtime.block_on(bind(config, HTTP_KEY, &config.http_listeners, without))?;
        let without = "the schema registry is not served on its own port";
        let own = runtime.block_on(bind(
            config,
            REGISTRY_KEY,
            &config.registry_listeners,
            without,
        ))?;
        http.addresses = general.iter().map(|one| one.address).collect();
        http.registry_urls = if own.is_empty() {
            general
                .iter()
                .map(|one| one.url() + registry::table::PREFIX)
                .collect()
        } else {
            own.iter().map(Bound::url).collect()
        };
        let has_tls = general.iter().chain(&own).any(|one| one.tls);
        let tls = has_tls.then(|| current_tls(parts)).transpose()?;
        let general = general.into_iter().map(|one| (one, router::router(&app)));
        let own = own.into_iter().map(|one| (one, registry::router(&app)));
        let bounded = |(one, routes): (Bound, Router)| {
            let tls = tls.clone().filter(|_| one.tls);
            (Bounded::new(one.socket, tls, Arc::clone(&node)), routes)
        };
        let sockets = general.chain(own).map(bounded).collect();
        warn_of_unencrypted_passwords(config);
        let (stop, stopped) = watch::channel(());
        runtime.spawn(sampler::run(node));
        let run = move || {
            runtime.block_on(serve(sockets, stopped));
            runtime.shutdown_background();
        };
        let thread = std::thread::Builder::new().name("http".to_owned());
        http.thread = Some((stop, thread.spawn(run)?));
        Ok(http)
    }

    /// The schema registry, as the broker needs it to validate records.
    pub fn schema_catalog(&self) -> Arc<dyn Catalog> {
        self.app.node.schema_catalog()
    }

    /// This node's copy of the schema registry, which reads with the broker's permissions.
    pub fn registry(&self) -> Arc<ottla_registry::Registry> {
        Arc::clone(&self.app.node.registry)
    }

    /// Gives the routes access to this broker, for as long as the broker exists.
    pub fn show(&self, broker: &Arc<Broker>) {
        self.app.node.show(broker);
    }

    /// Returns the bound addresses in configuration order, with the actual port where 0 was
    /// configured.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the URLs for a serializer's configuration: the registry's own listeners, or else the
    /// registry's path on the other listeners.
    pub fn registry_urls(&self) -> &[String] {
        &self.registry_urls
    }

    /// Waits until in-flight records are stored and consumers have left their groups. Call it
    /// before the broker stops, while it still serves requests.
    pub fn drain(&self) {
        self.app.drain();
    }
}

impl Drop for Http {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            if thread.join().is_err() {
                tracing::error!(target: LOGGER, "the HTTP thread panicked");
            }
        }
    }
}

/// Returns a function that gives the current certificate, for each new connection.
fn current_tls(parts: &NodeParts) -> Result<Tls, HttpError> {
    let certificates = Arc::clone(&parts.certificates);
    let listener = ListenerName::new("HTTPS");
    let first = certificates.server(&listener);
    let first = first.ok_or_else(|| HttpError::Tls("no listener is configured".to_owned()))?;
    Ok(Arc::new(move || {
        let current = certificates.server(&listener);
        Arc::clone(&current.as_ref().unwrap_or(&first).config)
    }))
}

fn warn_of_unencrypted_passwords(config: &Config) {
    let mut all = config.all_http_listeners();
    if config.http_needs_login()
        && let Some(open) = all.find(|one| !one.tls && !one.is_loopback())
    {
        tracing::warn!(target: LOGGER, "passwords are sent to {open} unencrypted: configure the \
             listener with https:// instead");
    }
}

struct Bound {
    socket: TcpListener,
    address: SocketAddr,
    tls: bool,
}

impl Bound {
    fn url(&self) -> String {
        let scheme = if self.tls { "https" } else { "http" };
        format!("{scheme}://{}", self.address)
    }
}

/// Binds all listeners of `key`, or none. An unchanged Kafka configuration does not mention HTTP,
/// so if a default port is in use, the broker logs `without` and starts without these listeners.
async fn bind(
    config: &Config,
    key: &'static str,
    listeners: &[HttpListener],
    without: &str,
) -> Result<Vec<Bound>, HttpError> {
    let mut all = Vec::new();
    for listener in listeners {
        let same_port = |other: &&HttpListener| other.port == listener.port && other.port != 0;
        let options = BindOptions {
            is_single_family: config.all_http_listeners().filter(same_port).count() > 1,
            ..BindOptions::default()
        };
        match ottla_net::bind(&listener.host, listener.port, &options) {
            Ok(Listening { socket, address }) => all.push(Bound {
                address,
                socket: TcpListener::from_std(socket)?,
                tls: listener.tls,
            }),
            Err(error) if config.static_values.named_by_operator(key).is_none() => {
                tracing::warn!(
                    target: LOGGER,
                    "{without}: {listener} cannot be used ({error}); set {key} to choose another \
                     address"
                );
                return Ok(Vec::new());
            }
            Err(error) => {
                let listener = listener.clone();
                return Err(HttpError::Bind {
                    key,
                    listener,
                    error,
                });
            }
        }
    }
    Ok(all)
}

/// Serves until the sender of `stopped` is dropped, then lets responses in flight finish.
async fn serve(sockets: Vec<(Bounded, Router)>, stopped: watch::Receiver<()>) {
    let until_stop = || {
        let mut stopped = stopped.clone();
        async move {
            let _dropped = stopped.changed().await;
        }
    };
    let mut listeners = tokio::task::JoinSet::new();
    for (socket, routes) in sockets {
        let routes = routes.into_make_service_with_connect_info::<Peer>();
        let server = axum::serve(socket, routes);
        listeners.spawn(server.with_graceful_shutdown(until_stop()).into_future());
    }
    until_stop().await;
    let _cut_off = tokio::time::timeout(STOP_TIMEOUT, listeners.join_all()).await;
}
