//! The listeners on a thread of their own: they never take a worker from the data path, and answer
//! while the broker still starts.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use ottla_broker::broker::Broker;
use ottla_broker::start::Starting;
use ottla_config::{Config, HttpListener, ListenerName};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::connections::{Bounded, Peer};
use crate::state::Node;
use crate::{LOGGER, routes};

/// How long a stop waits for answers on their way.
pub(crate) const STOP_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("cannot listen on {listener}: {error}")]
    Bind {
        listener: HttpListener,
        error: io::Error,
    },
    #[error("HTTPS cannot be served: {0}")]
    Tls(String),
    #[error("the thread for HTTP cannot be started: {0}")]
    Thread(#[from] io::Error),
}

/// The running listeners; stopped by dropping.
pub struct Http {
    node: Arc<Node>,
    addresses: Vec<SocketAddr>,
    thread: Option<(watch::Sender<()>, JoinHandle<()>)>,
}

impl Http {
    /// Binds all listeners, or none. An unchanged Kafka file says nothing of HTTP: where its port
    /// is taken, such a broker starts without.
    pub fn start(starting: &Starting) -> Result<Http, HttpError> {
        let (config, node) = (&starting.config, Arc::new(Node::new(starting)));
        let mut http = Http {
            node: Arc::clone(&node),
            addresses: Vec::new(),
            thread: None,
        };
        if config.http_listeners.is_empty() {
            return Ok(http);
        }
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.thread_name("http-work").enable_all().build()?;
        let wanted = config
            .static_values
            .named_by_operator("ottla.http.listeners");
        let sockets = match runtime.block_on(bind(&config.http_listeners)) {
            Err(HttpError::Bind { listener, error }) if wanted.is_none() => {
                tracing::warn!(
                    target: LOGGER,
                    "there is no HTTP, so no /metrics and no /ready: {listener} cannot be used \
                     ({error}); ottla.http.listeners chooses another address"
                );
                return Ok(http);
            }
            bound => bound?,
        };
        let addresses = sockets.iter().map(TcpListener::local_addr);
        http.addresses = addresses.collect::<io::Result<_>>()?;
        let has_tls = config.http_listeners.iter().any(|one| one.tls);
        let tls = has_tls
            .then(|| starting.tls_for(&ListenerName::new("HTTPS")))
            .transpose();
        let tls = tls.map_err(|error| HttpError::Tls(error.to_string()))?;
        let bounded = |(socket, listener): (_, &HttpListener)| {
            Bounded::new(
                socket,
                tls.clone().filter(|_| listener.tls),
                Arc::clone(&node),
            )
        };
        let sockets = sockets
            .into_iter()
            .zip(&config.http_listeners)
            .map(bounded)
            .collect();
        warn_of_open_passwords(config);
        let (stop, stopped) = watch::channel(());
        let run = move || {
            runtime.block_on(serve(sockets, node, stopped));
            runtime.shutdown_background();
        };
        let thread = std::thread::Builder::new().name("http".to_owned());
        http.thread = Some((stop, thread.spawn(run)?));
        Ok(http)
    }

    /// From now on the routes tell of this broker, for as long as it is there.
    pub fn show(&self, broker: &Arc<Broker>) {
        self.node.show(broker);
    }

    /// In the order of the configuration, with the port that the system chose for 0.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Before the broker stops, while it still answers: records on their way are stored, and
    /// consumers leave their groups.
    pub fn drain(&self) {
        self.node.drain();
    }
}

impl Drop for Http {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            if thread.join().is_err() {
                tracing::error!(target: LOGGER, "the HTTP thread ended by a defect");
            }
        }
    }
}

fn warn_of_open_passwords(config: &Config) {
    let mut all = config.http_listeners.iter();
    if config.http_needs_login()
        && let Some(open) = all.find(|one| !one.tls && !one.is_loopback())
    {
        tracing::warn!(target: LOGGER, "passwords reach {open} unencrypted: write https:// instead");
    }
}

async fn bind(listeners: &[HttpListener]) -> Result<Vec<TcpListener>, HttpError> {
    let mut sockets = Vec::new();
    for listener in listeners {
        let socket = TcpListener::bind((listener.bind_host(), listener.port)).await;
        let listener = listener.clone();
        sockets.push(socket.map_err(|error| HttpError::Bind { listener, error })?);
    }
    Ok(sockets)
}

/// Until the sender of `stopped` is dropped; then answers on their way may finish.
async fn serve(sockets: Vec<Bounded>, node: Arc<Node>, stopped: watch::Receiver<()>) {
    let until_stop = || {
        let mut stopped = stopped.clone();
        async move {
            let _dropped = stopped.changed().await;
        }
    };
    let mut listeners = tokio::task::JoinSet::new();
    for socket in sockets {
        let routes = routes::router(&node).into_make_service_with_connect_info::<Peer>();
        let server = axum::serve(socket, routes);
        listeners.spawn(server.with_graceful_shutdown(until_stop()).into_future());
    }
    until_stop().await;
    let _cut_off = tokio::time::timeout(STOP_PATIENCE, listeners.join_all()).await;
}
